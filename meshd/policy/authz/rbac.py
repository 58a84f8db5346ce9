"""The filter for Envoy's ``rbac`` in an EnvoyFilter. It allows or denies requests by the first policy that matches. Pure.

Source: Envoy's ``source/extensions/filters/common/rbac``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from meshd.net.http.headers import RequestHead, ResponseHead
from meshd.policy.authz import attributes
from meshd.policy.authz.filter import DENIED_BODY
from meshd.policy.cidr import compile_blocks
from meshd.policy.context import filter_step
from meshd.policy.metadata import compile_metadata_match
from meshd.protocol.snapshot.matches import HeaderMatch, Recorder
from meshd.protocol.snapshot.matching import compile_header, compile_string, headers_for
from meshd.protocol.snapshot.rbac import RBAC_NAME, ConnectionRbac, RbacAttribute, RbacCondition, RbacRules
from meshd.request.exchange import ConnectionInfo, Denial, Exchange, Reply

Test = Callable[[Exchange], object]


def _certificate_names(exchange: Exchange) -> list[bytes]:
    """The URIs, the DNS names and the subject of the client. A certificate without a trusted issuer has no names."""
    connection = exchange.connection
    names = [f"spiffe://{connection.principal}"] if connection.principal else []
    if (tls := connection.handshake) is not None and tls.trusted:
        names += (*tls.peer_uris, *tls.peer_dns, tls.peer_subject)
    return [each.encode("utf-8", "surrogateescape") for each in names if each]


_TEXTS: Final[dict[RbacAttribute, Callable[[Exchange], list[bytes]]]] = {
    RbacAttribute.PATH: lambda exchange: [attributes.path(exchange)],
    RbacAttribute.SERVER_NAME: lambda exchange: [attributes.server_name(exchange)],
    RbacAttribute.PRINCIPAL: _certificate_names,
}
_ADDRESSES: Final[dict[RbacAttribute, Callable[[Exchange], str]]] = {
    RbacAttribute.SOURCE_IP: lambda exchange: exchange.connection.peer.host,
    RbacAttribute.DIRECT_REMOTE_IP: attributes.source_ip,
    RbacAttribute.REMOTE_IP: attributes.remote_ip,
}


def _header_test(match: HeaderMatch) -> Test:
    read, holds = headers_for(match.name), compile_header(match)
    return lambda exchange: holds(read(exchange.request))


def _attribute_test(attribute: RbacAttribute, condition: RbacCondition) -> Test:
    if attribute in _ADDRESSES:
        address, inside = _ADDRESSES[attribute], compile_blocks((condition.block,))
        return lambda exchange: inside(address(exchange))
    if condition.text is None:
        return lambda exchange: exchange.connection.tls or exchange.connection.mtls
    read, holds = _TEXTS[attribute], compile_string(condition.text)
    return lambda exchange: any(map(holds, read(exchange)))


def _compile(condition: RbacCondition, earlier: Sequence[Test]) -> Test:
    tests = [*(earlier[each] for each in condition.parts), *map(_header_test, condition.headers)]
    if condition.metadata is not None:
        tests.append(compile_metadata_match(condition.metadata))
    if condition.attribute is not None:
        tests.append(_attribute_test(condition.attribute, condition))
    combine, invert = any if condition.one_of else all, condition.invert
    if len(tests) == 1 and not invert:
        return tests[0]
    return lambda exchange: combine(test(exchange) for test in tests) != invert


class RbacFilter:
    """The head filter.

    Raises (when created):
        ConfigError: a regular expression or an address block is invalid.
    """

    decides_only = True

    def __init__(self, rules: RbacRules) -> None:
        self._rules = rules
        tests: list[Test] = []
        for each in rules.conditions:
            tests.append(_compile(each, tests))
        self._policies = [(name, tests[index]) for name, index in rules.policies]

    def _match(self, exchange: Exchange) -> str | None:
        return next((name for name, test in self._policies if test(exchange)), None)

    def _describe(self, policy: str | None) -> str:
        action = f"{'shadow ' if self._rules.shadow else ''}{'DENY' if self._rules.denies else 'ALLOW'}"
        return f"no {action} policy matches" if policy is None else f"the {action} policy {policy} matches"

    def request(self, exchange: Exchange) -> Reply | None:
        rules, policy = self._rules, self._match(exchange)
        allowed = (policy is None) == rules.denies
        result_key, policy_key = rules.metadata_keys
        policy_entry = {policy_key: policy} if policy else {}
        exchange.note({RBAC_NAME: {result_key: "allowed" if allowed else "denied", **policy_entry}})
        if allowed or rules.shadow:
            return None
        detail = f"rbac_access_denied_matched_policy[{'_'.join((policy or 'none').split())}]"
        return Reply(403, body=DENIED_BODY, detail=detail, reason=f"{rules.resource}: {self._describe(policy)}")

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """Decide, and report the policy to a recorder."""
        reason = self._describe(self._match(exchange))
        if any(each.metadata is not None for each in self._rules.conditions):
            reason += ", without the metadata of scripts and authorizers"
        record(filter_step("rbac", reason, self._rules.resource))
        return self.request(exchange)


class ConnectionRbacFilter:
    """The filter for connections. Raises as ``RbacFilter``."""

    def __init__(self, specification: ConnectionRbac) -> None:
        self._filter = RbacFilter(specification.rules)

    def accept(self, connection: ConnectionInfo) -> Denial | None:
        return _denial(self._filter.request(_connection_exchange(connection)))

    def explain(self, connection: ConnectionInfo, record: Recorder) -> Denial | None:
        """Decide, and report the policy to a recorder."""
        return _denial(self._filter.explain(_connection_exchange(connection), record))


def _connection_exchange(connection: ConnectionInfo) -> Exchange:
    return Exchange(connection, RequestHead(b"", b""), 0.0)


def _denial(reply: Reply | None) -> Denial | None:
    return None if reply is None else Denial(reply.detail, reply.reason)
