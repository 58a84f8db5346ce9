"""The policies that Envoy cannot enforce itself, and the filters with which it asks its supervisor. Pure.

The supervisor runs the filters of meshd's own proxy (``runtime/policies.py``). Envoy calls it with ``ext_proc``, because
``ext_authz`` can neither send every status nor show a response to a filter. TCP connections use ``ext_authz``.

A call names its policies and its route by their digests. So the supervisor decides with the configuration that Envoy has
for this request, even if it already has a newer one.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator
from functools import lru_cache
from itertools import groupby
from typing import Final, TypeVar

import attrs

from meshd.envoy.context import POLICIES_CLUSTER
from meshd.envoy.filters import ext_authz, rbac
from meshd.envoy.filters.predicates import created_if, has_mark
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.filters.rbac_matchers import PERMISSIONS
from meshd.envoy.values import METADATA_NAMESPACE, REPLY_NAMESPACE, Json, duration, extension
from meshd.policy.chain import position_of
from meshd.policy.limits.filter import ENVOY_NAME as LIMITS_NAMESPACE
from meshd.policy.lists.filter import kind_of
from meshd.policy.lists.parser import EntryType
from meshd.policy.metadata import TOKENS_NAME
from meshd.protocol.snapshot.filters import (
    AccessList,
    AccessLists,
    Adapter,
    AuthorizationRule,
    CredentialRemoval,
    FilterSpec,
    HttpsRedirect,
    Password,
    Quotas,
    RateLimits,
    RoutePasswords,
    Scoped,
)
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.route import Origin, Route, RouteMatch
from meshd.protocol.snapshot.spellings import with_all_spellings
from meshd.text import to_base64url
from meshd.units import HOURS, MINUTES

Spec = TypeVar("Spec")

MAX_LIST_ENTRIES: Final = 1_000
"""Envoy compares the entries of a list one by one. This many take about 10 µs of each request."""
DECISION_TIMEOUT: Final = 1 * HOURS
"""The longest that Envoy allows. Filters have their own timeouts, and pings detect a supervisor that hangs."""
CONNECTION_TIMEOUT: Final = 1 * MINUTES
"""The same for a TCP connection, which waits at most for a list to load."""

POLICIES_HEADER: Final = "x-meshd-policies"
ROUTE_HEADER: Final = "x-meshd-route"
CHAIN_HEADER: Final = "x-meshd-chain"
ADDRESSES_HEADER: Final = "x-meshd-addresses"
IDENTITY_HEADER: Final = "x-meshd-identity"
SERVER_NAME_HEADER: Final = "x-meshd-server-name"
"""The metadata of a call. The client's headers are inside of its message, so they cannot replace these."""
ROUTE_DIGEST: Final = "digest"
HTTPS_REDIRECT: Final = "https_redirect"
"""Keys in the metadata of a route."""
MAX_CACHED_DIGESTS: Final = 4096
"""With more different routes, each translation computes their digests again."""
_ADDRESSES: Final = (
    "%DOWNSTREAM_TLS_VERSION% %DOWNSTREAM_DIRECT_REMOTE_ADDRESS% %DOWNSTREAM_REMOTE_ADDRESS% %DOWNSTREAM_LOCAL_ADDRESS%"
)
_NAME: Final = "meshd.policies"
_SOURCE_ATTRIBUTES: Final = ("source.labels", "source.name", "source.workload.")


@attrs.frozen(cache_hash=True)
class Delegated:
    """Neighbouring filters that the supervisor runs in one call."""

    filters: tuple[FilterSpec, ...]
    http: bool = True
    """False for the filters of TCP connections."""

    @property
    def digest(self) -> str:
        """Their name in a call."""
        return _digest(self)

    def of_type(self, kind: type[Spec]) -> list[Spec]:
        """Those of one type, without their scopes."""
        inner = (spec.filter if isinstance(spec, Scoped) else spec for spec in self.filters)
        return [spec for spec in inner if isinstance(spec, kind)]


@lru_cache(maxsize=64)
def _digest(delegated: Delegated) -> str:
    return _value_digest(delegated)


@lru_cache(maxsize=MAX_CACHED_DIGESTS)
def _route_digest(route: Route) -> str:
    return _value_digest(route)


def _value_digest(value: object) -> str:
    return hashlib.sha256(repr(value).encode(errors="replace")).hexdigest()[:16]


def name_route(named: dict[str, Route], route: Route) -> str:
    """Add the parts of a route that policies read to ``named``, and return their digest."""
    origin = Origin(route.origin.resource, route.origin.rule)
    for_policies = Route("", RouteMatch(route.match.path), route.action, route.filters, origin=origin)
    digest = _route_digest(for_policies)
    named[digest] = for_policies
    return digest


def is_delegated(spec: FilterSpec, *, http: bool) -> bool:
    """Whether the supervisor enforces a policy, or a part of it."""
    match spec:
        case Scoped():
            return is_delegated(spec.filter, http=http)
        case AccessLists():
            return any(_is_too_much_for_envoy(access_list, http=http) for access_list in spec.lists)
        case RateLimits():
            return http and any(limit.shared for limit in spec.limits)
        case RoutePasswords() | CredentialRemoval() | HttpsRedirect():
            return http
    return http and isinstance(spec, Password | Quotas | MixerRules | Adapter)


def _is_too_much_for_envoy(access_list: AccessList, *, http: bool) -> bool:
    if kind_of(access_list.by) is EntryType.VALUES and not http:
        # Connections have no headers, so the entries do not matter.
        return False
    is_loaded = bool(access_list.file or access_list.url or access_list.secret)
    return is_loaded or len(access_list.entries) > MAX_LIST_ENTRIES


def in_order(filters: Iterable[FilterSpec], *, http: bool) -> list[FilterSpec | Delegated]:
    """The filters in the order of ``policy/chain.py``. At each position, Envoy's own come first, which saves calls."""

    def asks(spec: FilterSpec) -> bool:
        return is_delegated(spec, http=http)

    ordered = sorted(_with_separate_shared_limits(filters), key=lambda spec: (position_of(spec), asks(spec)))
    result: list[FilterSpec | Delegated] = []
    for is_call, group in groupby(ordered, asks):
        specs = tuple(group)
        result += _calls(specs, http=http) if is_call else specs
    return result


def _calls(specs: Iterable[FilterSpec], *, http: bool) -> list[Delegated]:
    """A call ends after a filter that can change the route, because only Envoy selects routes."""
    groups: list[list[FilterSpec]] = [[]]
    for spec in specs:
        groups[-1].append(spec)
        if changes_route(spec):
            groups.append([])
    return [Delegated(tuple(group), http) for group in groups if group]


def changes_route(spec: FilterSpec) -> bool:
    """Whether Envoy may select the route again after this filter of the supervisor."""
    return isinstance(spec, MixerRules) and any(rule.request for rule in spec.rules)


def _with_separate_shared_limits(filters: Iterable[FilterSpec]) -> Iterator[FilterSpec]:
    for spec in filters:
        if not isinstance(spec, RateLimits):
            yield spec
            continue
        for shared in (False, True):
            if limits := tuple(limit for limit in spec.limits if limit.shared is shared):
                yield RateLimits(limits)


def delegated_filters(listeners: Iterable[Listener]) -> dict[str, Delegated]:
    """All that Envoy may ask about, by their digests."""
    found: set[Delegated] = set()
    for listener in listeners:
        for chain in listener.every_chain:
            steps = in_order(chain.filters, http=False)
            if chain.http is not None:
                steps += in_order(chain.http.filters, http=True)
            found.update(step for step in steps if isinstance(step, Delegated))
    return {delegated.digest: delegated for delegated in found}


def calls_supervisor(chain: FilterChain) -> bool:
    """Whether Envoy asks about some requests of a chain."""
    return chain.http is not None and any(is_delegated(spec, http=True) for spec in chain.http.filters)


def reads_source_workload(filters: Iterable[FilterSpec]) -> bool:
    """Whether a Mixer rule needs the workload that the caller's proxy names in a header."""
    expressions: list[str] = []
    for spec in filters:
        for rule in spec.rules if isinstance(spec, MixerRules) else ():
            expressions.append(rule.match)
            for action in rule.actions:
                expressions += [text for _, text in action.values]
                expressions += [charge.when for charge in action.charges]
            for header in (*rule.request, *rule.response):
                expressions += header.values
    return any(attribute in text for text in expressions for attribute in _SOURCE_ATTRIBUTES)


def scopes_of(delegated: Delegated) -> list[AuthorizationRule] | None:
    """The rules for the traffic that needs the call; None if all does. They may select too much, but never too little."""
    rules: list[AuthorizationRule | None] = []
    for spec in delegated.filters:
        if isinstance(spec, RateLimits):
            rules += [limit.only for limit in spec.limits]
        elif isinstance(spec, Quotas):
            rules += [quota.only for quota in spec.quotas]
        elif isinstance(spec, CredentialRemoval):
            rules += [rule for rule, _ in spec.sites]
        elif not isinstance(spec, RoutePasswords | HttpsRedirect):
            rules.append(spec.rule if isinstance(spec, Scoped) else None)
    scopes = [rule for rule in rules if rule is not None and rule != AuthorizationRule()]
    return [*map(with_all_spellings, dict.fromkeys(scopes))] if len(scopes) == len(rules) else None


def call_filters(delegated: Delegated, origin: ConnectionOrigin) -> list[Json]:
    """The HTTP filters, or the network filters."""
    scopes = scopes_of(delegated)
    mark = f"{_NAME} {delegated.digest}"
    writer = rbac.RuleWriter(origin, denies=True)
    policies = [writer.policy(rule) for rule in ([AuthorizationRule()] if scopes is None else scopes)]
    policies += _route_scopes(delegated, writer)
    selector = rbac.mark_filter(mark, policies, origin) | {"name": f"{_NAME}.scope"}
    if not origin.http:
        return [selector, _connection_call(delegated, mark, origin)]
    call = _request_call(delegated, origin)
    return [call] if scopes is None else [selector, created_if(has_mark(mark), call)]


def _route_scopes(delegated: Delegated, writer: rbac.RuleWriter) -> Iterator[Json]:
    """The RBAC policies for the filters that ``scopes_of`` leaves out, because they depend on the route."""

    def on_routes(rule: AuthorizationRule, key: str, values: Iterable[Json]) -> Json:
        policy = writer.policy(rule)
        is_route = PERMISSIONS.any_of([_route_metadata(key, value) for value in values])
        return policy | {"permissions": [PERMISSIONS.all_of([is_route, *policy["permissions"]])]}

    for redirect in delegated.of_type(HttpsRedirect):
        for custom in redirect.policies:
            yield from (on_routes(rule, HTTPS_REDIRECT, [{"bool_match": True}]) for rule in custom.rules)
    for spec in delegated.of_type(RoutePasswords):
        for each in spec.passwords:
            resources = dict.fromkeys(resource for resource, _ in each.routes)
            names = [{"string_match": {"exact": name}} for name in resources]
            yield on_routes(with_all_spellings(each.rule), "resource", names)


def _route_metadata(key: str, value: Json) -> Json:
    matcher = {"filter": METADATA_NAMESPACE, "path": [{"key": key}], "value": value}
    return {"sourced_metadata": {"metadata_matcher": matcher, "metadata_source": "ROUTE"}}


def _request_call(delegated: Delegated, origin: ConnectionOrigin) -> Json:
    return extension(
        _NAME,
        "envoy.extensions.filters.http.ext_proc.v3.ExternalProcessor",
        stat_prefix="meshd",
        grpc_service=_supervisor(delegated, origin, protocol="%PROTOCOL%"),
        # The supervisor asks for a response only if a filter reads it.
        processing_mode={"request_header_mode": "SEND", "response_header_mode": "SKIP"},
        allow_mode_override=True,
        message_timeout=duration(DECISION_TIMEOUT),
        status_on_error={"code": 503},
        mutation_rules={"allow_all_routing": True, "allow_envoy": True},
        metadata_options={
            "forwarding_namespaces": {"untyped": [TOKENS_NAME]},
            "receiving_namespaces": {"untyped": [REPLY_NAMESPACE, LIMITS_NAMESPACE]},
        },
        emit_client_span=False,
    )


def _connection_call(delegated: Delegated, mark: str, origin: ConnectionOrigin) -> Json:
    is_marked = {
        "filter": rbac.NETWORK_FILTER,
        "path": [{"key": rbac.mark_key(mark)}],
        "value": {"present_match": True},
    }
    return extension(
        ext_authz.NETWORK_FILTER,
        ext_authz.NETWORK_TYPE,
        stat_prefix="meshd",
        grpc_service=_supervisor(delegated, origin, protocol="TCP") | {"timeout": duration(CONNECTION_TIMEOUT)},
        transport_api_version="V3",
        filter_enabled_metadata=is_marked,
    )


def _supervisor(delegated: Delegated, origin: ConnectionOrigin, *, protocol: str) -> Json:
    """The ``GrpcService``. Envoy fills the formats in its metadata from the client's connection."""
    listener, chain = to_base64url(origin.listener.encode()), to_base64url(origin.chain.encode())
    metadata = {
        POLICIES_HEADER: delegated.digest,
        CHAIN_HEADER: f"{listener}.{chain}.{origin.port}",
        ADDRESSES_HEADER: f"{protocol} {_ADDRESSES}",
        SERVER_NAME_HEADER: "%REQUESTED_SERVER_NAME%",
    }
    if origin.http:
        metadata[ROUTE_HEADER] = f"%METADATA(ROUTE:{METADATA_NAMESPACE}:{ROUTE_DIGEST})%"
    if origin.verified:
        metadata[IDENTITY_HEADER] = "%DOWNSTREAM_PEER_URI_SAN%"
    return {
        "envoy_grpc": {"cluster_name": POLICIES_CLUSTER},
        "initial_metadata": [{"key": name, "value": value} for name, value in metadata.items()],
    }
