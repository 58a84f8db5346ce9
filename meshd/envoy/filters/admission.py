"""Applies the RBAC rules of a TCP chain before Envoy connects to the server. Pure.

Envoy's RBAC filter decides at the client's first byte. A server that sends first, such as MySQL, would greet a denied
client before that, and waiting for the byte would stall the allowed ones. So the same rules also become a CEL expression,
which Envoy evaluates for the new connection. For a denied one, it selects a cluster that does not exist, and so does an
error in the evaluation. The RBAC filters remain.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import attrs
import re2

from meshd.certs.spiffe.id import SCHEME
from meshd.envoy.filters import ext_authz, rbac
from meshd.envoy.filters.attributes import PEER_IDENTITY, STRING_FUNCTIONS, cel_string, string_state
from meshd.envoy.values import Json, extension
from meshd.policy.authz.attributes import accounts_of
from meshd.protocol.snapshot.matches import MatchKind, StringMatch

RUNTIME_FLAGS: Final = {"envoy.reloadable_features.tcp_proxy_delay_route_selection": True}
"""Without this, Envoy selects the cluster before the TLS handshake."""
MAX_EARLY_DATA_SIZE: Final = 64 * 1024
"""Maximum number of bytes of a client that wait until the upstream connection is open."""
MAX_EXPRESSION_LENGTH: Final = 90_000
"""The parser of CEL accepts 100,000 characters."""
MAX_PATTERN_SIZE: Final = 90
"""Envoy's CEL accepts RE2 programs with 100 instructions. Their number depends a little on the version of RE2."""

_TRUE, _FALSE = "true", "false"
_UNKNOWN: Final = "\0"
"""Stands for a test that CEL cannot express. No literal contains it, because ``cel_string`` escapes it."""
_ADDRESS_OPERATORS: Final = {
    "remote_ip": "DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT",
    "direct_remote_ip": "DOWNSTREAM_DIRECT_REMOTE_ADDRESS_WITHOUT_PORT",
    "destination_ip": "DOWNSTREAM_LOCAL_ADDRESS_WITHOUT_PORT",
}


@attrs.frozen
class Admission:
    """How a TCP chain keeps denied clients from its server."""

    filters: tuple[Json, ...] = ()
    """They follow the filters of the policies."""
    connect_mode: str = ""
    calls_authorizer: bool = False

    @property
    def waits_for_client(self) -> bool:
        """Whether a server that sends first cannot work."""
        return self.connect_mode == "ON_DOWNSTREAM_DATA"

    @property
    def proxy_settings(self) -> Json:
        """Fields of the ``tcp_proxy``."""
        if not self.connect_mode:
            return {}
        return {"upstream_connect_mode": self.connect_mode, "max_early_data_bytes": MAX_EARLY_DATA_SIZE}


def plan_admission(guards: Sequence[Json], *, port: int, tls: bool, client_sends_first: bool = False) -> Admission:
    """The admission for a chain with these network filters.

    Args:
        guards: The translated policies.
        port: The original port of all connections; 0 if it is unknown.
        tls: Whether the chain terminates TLS.
        client_sends_first: Whether this is certain. RBAC alone then decides, and logs the name of the policy.
    """
    writer = _ExpressionWriter(port)
    denials = []
    for index, guard in enumerate(guards):
        if guard["name"] == ext_authz.NETWORK_FILTER:
            selector = guards[index - 1]["typed_config"]["shadow_rules"]
            if _ExpressionWriter(port).denial(selector) != _FALSE:
                return Admission(connect_mode="ON_DOWNSTREAM_DATA", calls_authorizer=True)
        elif guard["name"] == rbac.NETWORK_FILTER and "rules" in guard["typed_config"]:
            denials.append(writer.denial(guard["typed_config"]["rules"]))
    is_denied = _any(denials)
    if is_denied == _FALSE:
        return Admission()
    if client_sends_first or _UNKNOWN in is_denied or len(is_denied) > MAX_EXPRESSION_LENGTH:
        return Admission(connect_mode="ON_DOWNSTREAM_DATA")
    cluster: Json = {
        "object_key": "envoy.tcp_proxy.cluster",
        "format_string": {"text_format_source": {"inline_string": f"%CEL({is_denied} ? 'denied' : '')%"}},
        "skip_if_empty": True,
    }
    if writer.needs_string_functions:
        cluster["format_string"]["formatters"] = [STRING_FUNCTIONS]
    states = [*writer.networks.values(), cluster]
    kind = "envoy.extensions.filters.network.set_filter_state.v3.Config"
    if tls:
        return Admission(
            (extension("meshd.admission", kind, on_downstream_tls_handshake=states),), "ON_DOWNSTREAM_TLS_HANDSHAKE"
        )
    return Admission((extension("meshd.admission", kind, on_new_connection=states),))


@attrs.define
class _ExpressionWriter:
    port: int
    networks: dict[str, Json] = attrs.field(factory=dict)
    """CEL cannot compare address ranges. So the filter state has the connection's network for each prefix length."""
    needs_string_functions: bool = False

    def denial(self, rules: Json) -> str:
        """The expression for the connections that an ``RBAC`` message denies."""
        if rules["action"] == "LOG":
            return _FALSE
        policies = rules["policies"].values()
        matches = _any(
            _all([self._any_of(policy["permissions"]), self._any_of(policy["principals"])]) for policy in policies
        )
        return matches if rules["action"] == "DENY" else _not(matches)

    def _any_of(self, tests: Iterable[Json]) -> str:
        terms = []
        values_by_state: dict[str, list[str]] = {}
        for kind, argument in _alternatives(tests):
            if kind in _ADDRESS_OPERATORS:
                key = f"meshd.{kind}/{argument['prefix_len']}"
                self.networks[key] = string_state(key, f"%{_ADDRESS_OPERATORS[kind]}({argument['prefix_len']})%")
                values_by_state.setdefault(key, []).append(_network_text(argument))
            elif kind == "filter_state":
                values_by_state.setdefault(argument["key"], []).append(argument["string_match"]["exact"])
            else:
                terms.append(self._test(kind, argument))
        for key, values in values_by_state.items():
            listed = ",".join(f"b{cel_string(value)}" for value in values)
            terms.append(f"('{key}' in filter_state && filter_state['{key}'] in [{listed}])")
        return _any(terms)

    def _test(self, kind: str, argument: Any) -> str:
        match kind:
            case "any":
                return _TRUE
            case "not_id" | "not_rule":
                return _not(self._any_of([argument]))
            case "and_ids" | "and_rules":
                return _all(self._any_of([test]) for test in argument[kind.removeprefix("and_")])
            case "destination_port" if self.port:
                return _TRUE if argument == self.port else _FALSE
            case "destination_port":
                return f"(destination.port == {argument})"
            case "requested_server_name":
                return self._matches("connection.requested_server_name", argument)
            case "authenticated":
                return _all([f"has({PEER_IDENTITY})", self._matches(PEER_IDENTITY, argument["principal_name"])])
        return _UNKNOWN

    def _matches(self, text: str, matcher: Json) -> str:
        match matcher:
            case {"ignore_case": True}:
                pass
            case {"exact": value}:
                return f"({text} == {cel_string(value)})"
            case {"prefix": value}:
                return f"{text}.startsWith({cel_string(value)})"
            case {"suffix": value}:
                return f"{text}.endsWith({cel_string(value)})"
            case {"safe_regex": {"regex": value}}:
                pattern = f"^(?:{value})$"
                if re2.compile(pattern).programsize <= MAX_PATTERN_SIZE:
                    return f"{text}.matches({cel_string(pattern)})"
                principal = value.removeprefix(f"{SCHEME}(?:").removesuffix(")")
                if accounts := accounts_of([StringMatch(MatchKind.REGEX, principal)]):
                    return _any(self._has_account(text, account.decode()) for account in accounts)
        return _UNKNOWN

    def _has_account(self, identity: str, account: str) -> str:
        """``account_pattern`` for a SPIFFE ID, without a size limit. ``account`` is ``ns/NAMESPACE/sa/NAME``."""
        self.needs_string_functions = True
        namespace, _, name = account.rpartition("/sa/")
        namespace_part, name_part = cel_string(f"/{namespace}/"), cel_string(f"/sa/{name}/")
        principal = f"({identity} + '/').substring({len(SCHEME)})"
        after_namespace = f"{principal}.substring({principal}.indexOf({namespace_part}) + {len(namespace) + 1})"
        has_scheme = f"{identity}.startsWith({cel_string(SCHEME)})"
        return _all([has_scheme, f"{principal}.contains({namespace_part})", f"{after_namespace}.contains({name_part})"])


def _alternatives(tests: Iterable[Json]) -> Iterator[tuple[str, Any]]:
    """The kind and the argument of each permission or principal, also of those in a nested "or"."""
    for test in tests:
        [(kind, argument)] = test.items()
        if kind.startswith("or_"):
            yield from _alternatives(argument[kind.removeprefix("or_")])
        else:
            yield kind, argument


def _network_text(cidr: Json) -> str:
    """A ``CidrRange`` as Envoy writes it."""
    address = ipaddress.ip_address(cidr["address_prefix"])
    if isinstance(address, ipaddress.IPv6Address) and address.ipv4_mapped is not None:
        return f"::ffff:{address.ipv4_mapped}/{cidr['prefix_len']}"
    return f"{address}/{cidr['prefix_len']}"


def _not(term: str) -> str:
    return {_TRUE: _FALSE, _FALSE: _TRUE}.get(term, f"!{term}")


def _any(terms: Iterable[str]) -> str:
    return _join(terms, " || ", neutral=_FALSE)


def _all(terms: Iterable[str]) -> str:
    return _join(terms, " && ", neutral=_TRUE)


def _join(terms: Iterable[str], operator: str, *, neutral: str) -> str:
    """Constants are folded, so that a rule for another port leaves a chain alone."""
    relevant = [term for term in terms if term != neutral]
    if not relevant:
        return neutral
    if _not(neutral) in relevant:
        return _not(neutral)
    if len(relevant) == 1:
        return relevant[0]
    return f"({operator.join(relevant)})"
