"""Each field of a snapshot is translated for Envoy, refused, reported, or listed here with a reason.

A field counts as handled if the translation reads it, and another value changes the resources, the refusal or the
reported omissions. The search finds such a pair of values by the types of the fields. It begins with ``SAMPLES``, and
also varies one other field of the same object. If a field needs more to have an effect, add a sample.
"""

from __future__ import annotations

import functools
import json
import sys
import types
import typing
from collections import defaultdict, deque
from contextlib import contextmanager
from enum import Enum
from itertools import product

import attrs
import pytest

from meshd.app.envoy.translation import SnapshotTranslator
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.envoy.patches.resources import apply_patches
from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.protocol.snapshot import filters
from meshd.protocol.snapshot.cluster import (
    Cluster,
    Discovery,
    Endpoint,
    EndpointGroup,
    TlsMode,
    Tunnel,
    UpstreamTls,
    Zones,
)
from meshd.protocol.snapshot.codec import hints_of
from meshd.protocol.snapshot.envoy import (
    ClusterCondition,
    EnvoyPatch,
    EnvoyPatches,
    ListenerCondition,
    RouteCondition,
)
from meshd.protocol.snapshot.formats import GATES
from meshd.protocol.snapshot.listener import (
    DownstreamTls,
    FilterChain,
    FilterChainMatch,
    HttpManager,
    HttpOverrides,
    Listener,
    TcpProxy,
)
from meshd.protocol.snapshot.matches import (
    Direction,
    HeaderMatch,
    HeaderOperations,
    MatchKind,
    Percent,
    RouteMatch,
    StringMatch,
)
from meshd.protocol.snapshot.root import AccessLog, BothAccessLogs, BothMeasures, ServedPort, Snapshot, Telemetry
from meshd.protocol.snapshot.route import Forward, Origin, Route, RouteTable, Session, VirtualHost, WeightedCluster
from meshd.protocol.snapshot.tracing import Collector, Form, Tag, TagKind, Tracing
from tests.support.servers.envoy import envoy_path, static_bootstrap, translated
from tests.support.system.programs import run_command

pytestmark = pytest.mark.slow

REFUSED = (
    *("BodyLimit", "ConnectionRbac", "CustomMatch", "GlobalRateLimit", "HeaderMutations", "InsertedFilter"),
    *("LocalRateLimit", "LocalReplies", "LuaScript", "NginxLocation", "RbacRules"),
    *("ResponseCompression", "ResponseDecompression", "RouteCors", "TokenRequirements"),
)
"""The filters with which the translation refuses a snapshot, so their fields do not matter."""
DELEGATED = ("Adapter", "MixerRules", "Password", "Quotas", "RoutePasswords", "CredentialRemoval", "HttpsRedirect")
"""The supervisor runs these filters, with all their fields."""
WITHOUT_CONTENT = ("MetadataMatch", "MixerReports", "SecretHeaders", "SecretHeader")
"""The only field with such a value is refused or reported, whatever its content is."""
IGNORED = {
    "The process beside Envoy uses it.": """
        Snapshot.probe Snapshot.concurrency Snapshot.process Snapshot.secrets Snapshot.on_demand Snapshot.tunnels
        Cluster.service_name Cluster.service_namespace Cluster.tcp_refusal Cluster.addresses Endpoint.peer Measures.changes
        Snapshot.trust_domain RateLimit.redis AccessList.refresh AccessList.fail_open Scoped.resources
    """,
    "It moves the listeners of services, which robustness/right_service checks.": "Listener.kept_addresses",
    "Envoy keeps sessions only by their cookie, as docs/traffic/load-balancing.md says.": "Session.by_visitor",
    "Envoy's retries cannot depend on who has sent a response.": "Cluster.opaque",
    "It only explains a decision or an error of meshd's own proxy.": """
        FilterChain.strict TcpProxy.missing Forward.missing Cluster.tls_reason Cluster.health_problem Cluster.rules
        Cluster.external AuthorizationPolicy.stands_in DirectResponse.reason AccessList.content Origin.section
        AuthorizationPolicy.reason TcpProxy.origin LogCollector.provider Tracing.provider
    """,
    "Only a refused field or filter uses it.": """
        Route.variants
        HeaderPolicies.path_normalization
    """,
    "Envoy has the same information from another field, or finds it itself.": """
        Cluster.subset Cluster.version VirtualHost.service ExternalAuthorization.identity LogCollector.node Tracing.client
        HttpManager.any_upgrade Peer.principal
    """,
    "Only the metrics of meshd's own proxy have this name of the service.": "ServedPort.name ServedPort.namespace",
    "It is the name of its origin in messages.": "HeaderRule.resource HeaderRule.rule EnvoyPatch.path EnvoyPatch.resource",
    "Envoy refuses each upgrade that is not allowed.": "HttpManager.disabled_upgrades",
    "Envoy decodes the text of a call while it arrives, and keeps none of it.": "GrpcWeb.max_text_size",
}
RELEASED_PROTECTIONS = """
    AccessList.secret Adapter.threads AuthRequest.request_headers AuthRequest.script AuthRequest.variables
    AuthorizationRule.claims AuthorizationRule.pseudo_headers Cluster.tcp_refusal ConnectionLimits.least_retries
    ConnectionLimits.max_concurrent_streams ConnectionLimits.retry_interval ConnectionLimits.retry_percent
    DownstreamTls.certificate_hashes DownstreamTls.ecdh_curves DownstreamTls.key_hashes DownstreamTls.revocations
    Endpoint.via ExternalAuthorization.appended_headers ExternalAuthorization.context
    ExternalAuthorization.hidden_headers ExternalAuthorization.mark_failures ExternalAuthorization.metadata_headers
    ExternalAuthorization.metadata_namespaces ExternalAuthorization.only_if ExternalAuthorization.path
    ExternalAuthorization.resource Forwarding.recursive Listener.addresses Listener.service NginxLocation.added_headers
    NginxLocation.address_rules NginxLocation.forwarding NginxLocation.input_headers
    NginxLocation.lookups NginxLocation.script NginxLocation.server_script NginxLocation.variables
    Route.disabled_upgrades Route.variants RouteMatch.claims Snapshot.envoy Snapshot.packs Source.not_request_principals
    Source.request_principals StringMatch.decoded TokenRule.keys_cluster TokenRule.refresh TokenRule.required
    UpstreamTls.cipher_suites UpstreamTls.ecdh_curves UpstreamTls.revocations UpstreamTls.validation
"""
PROTECTING = {*RELEASED_PROTECTIONS.split(), *(part for each in GATES if each.protects for part in each.covers)}
MAX_PLACES = 16
"""The objects of a class that the search tries before it gives up."""

HOST = "10.0.0.1"
VARIABLE = "OTEL_RESOURCE_ATTRIBUTES"
TEXT = StringMatch(MatchKind.EXACT, "/a")
RULE = filters.AuthorizationRule(
    (filters.Source(),), (filters.Operation(ports=(1,)),), (filters.Condition("request.headers[a]", (TEXT,)),)
)
POLICY = filters.AuthorizationPolicy("a", (RULE,))
EXAMPLES = {
    StringMatch: TEXT,
    filters.AuthorizationPolicy: POLICY,
    filters.TokenRule: filters.TokenRule("a", keys_url="https://a.example/keys"),
    filters.AccessList: filters.AccessList("a", entries=(HOST,)),
    filters.FaultAbort: filters.FaultAbort(Percent(1)),
    DownstreamTls: DownstreamTls("a", "b"),
    UpstreamTls: UpstreamTls(TlsMode.MUTUAL, client_certificate="/a", private_key="/b"),
    Tag: Tag("a", TagKind.HEADER, "a"),
    Session: Session("a", lifetime=1),
    Zones: Zones("a", (("a", 3), ("b", 1)), 3),
}
"""Valid values with an effect, for the classes whose types alone do not give one."""


def sample(cluster=Cluster("a", service="a", port=80), patches=(), telemetry=Telemetry(), **listener):
    match = RouteMatch(TEXT, claims=(HeaderMatch("[a]", TEXT),))
    route = Route("a", match, Forward((WeightedCluster(cluster.name), WeightedCluster("b"))), origin=Origin("a"))
    listener = {"name": "a", "port": 80, "direction": Direction.GATEWAY, "chains": (http_chain(),), **listener}
    endpoints = (Endpoint(HOST, 80, mtls=True, locality="a"), Endpoint("10.0.0.2", 80, locality="b"))
    return Snapshot(
        listeners=(Listener(**listener),),
        route_tables=(RouteTable("http.80", (VirtualHost("a", ("a",), (route,)),)),),
        clusters=(cluster,),
        endpoints=(EndpointGroup(cluster.name, endpoints),),
        telemetry=telemetry,
        envoy=EnvoyPatches(patches) if patches else None,
    )


def http_chain(*specifications, **more):
    return FilterChain("a", http=HttpManager("http.80", filters=specifications), **more)


def patched(part, operation, destination="outbound|80||a", telemetry=Telemetry(), **more):
    return sample(Cluster(destination), (EnvoyPatch("a", "a", part, operation, '{"name": "b"}', **more),), telemetry)


INBOUND = "inbound|80||"
CHECKS = (
    filters.LocalSites((StringMatch(MatchKind.EXACT, "a"),), ("10.0.0.1",), ("10.0.0.2",)),
    filters.Scoped(("a",), RULE, filters.AccessLists((EXAMPLES[filters.AccessList],))),
    filters.Authorization((POLICY,), watched=(filters.WatchedPolicy("DENY", POLICY),)),
    filters.ExternalAuthorization("a", (POLICY,), cluster="a", max_body_size=1),
    filters.RateLimitService("a", "a", (filters.RateLimitDescriptor((filters.DescriptorEntry("a"),), RULE),)),
    filters.HeaderPolicies((filters.HeaderRule("a", 1, request=HeaderOperations(("a",))),)),
    Tracing("a", Collector(Form.OTLP_HTTP, "a", "a", headers_from_environment=(("a", VARIABLE),))),
)
SAMPLES = [
    sample(),
    sample(chains=(http_chain(*CHECKS),), default_destination_port=1),
    sample(
        Cluster("a", service="a", headless=True, http2=True, tls=UpstreamTls(TlsMode.AUTO)),
        telemetry=Telemetry(access_log=AccessLog(encoding="JSON")),
        chains=(http_chain(Tracing("a", Collector(Form.ZIPKIN, "a", "a")), tls=DownstreamTls()),),
    ),
    sample(Cluster("a", tls=UpstreamTls(TlsMode.ISTIO_MUTUAL))),
    sample(
        Cluster(INBOUND, Discovery.ORIGINAL_DESTINATION, tunnel=Tunnel("a")),
        telemetry=Telemetry(measures=BothMeasures(), access_logs=BothAccessLogs()),
        direction=Direction.INBOUND,
        chains=(
            FilterChain("a", tcp=TcpProxy.to(INBOUND)),
            http_chain(match=FilterChainMatch(application_protocols=("http/1.1",))),
        ),
    ),
    sample(
        direction=Direction.INBOUND,
        chains=(http_chain(match=FilterChainMatch(application_protocols=("istio-h2",)), tls=DownstreamTls()),),
    ),
    patched("HTTP_FILTER", "ADD"),
    patched("HTTP_FILTER", "INSERT_BEFORE", listener=ListenerCondition(port=1)),
    patched("LISTENER_FILTER", "INSERT_BEFORE"),
    patched("HTTP_ROUTE", "MERGE"),
    patched("HTTP_ROUTE", "MERGE", routes=RouteCondition(action="REDIRECT")),
    patched(
        "CLUSTER",
        "REMOVE",
        INBOUND,
        Telemetry(served=(ServedPort(INBOUND, "a", "a", "a"),)),
        cluster=ClusterCondition(service="a"),
    ),
]
"""The search adds objects of all other classes to the first one."""


def outcome(snapshot):
    """All that the translation gives, or its exception."""
    translator = SnapshotTranslator(EnvoySockets("/run"), EnvoyLimits(), "-")
    try:
        addresses = {each.name: Address(HOST, 8080) for each in snapshot.listeners if each.bound}
        result = translator.translate(snapshot, addresses, None)
        differences = set(translator.differences)
        if snapshot.envoy is not None:
            result = apply_patches(result, snapshot, differences.add, {}, {})
    except Exception as error:  # noqa: BLE001 - a generated value may be one that the compiler never writes
        return error
    return result, differences


def members(hint):
    return typing.get_args(hint) if typing.get_origin(hint) in (typing.Union, types.UnionType) else (hint,)


@functools.cache
def fields_of(kind):
    hints = hints_of(kind)
    return {field.name: hints[field.name] for field in attrs.fields(kind)}


@functools.cache
def example(hint):
    kind = members(hint)[0]
    if kind in EXAMPLES:
        return EXAMPLES[kind]
    if typing.get_origin(kind) is tuple:
        return tuple(example(each) for each in typing.get_args(kind) if each is not Ellipsis)
    if attrs.has(kind):
        required = (each.name for each in attrs.fields(kind) if each.default is attrs.NOTHING)
        return kind(**{name: example(fields_of(kind)[name]) for name in required})
    return next(iter(kind)) if issubclass(kind, Enum) else {str: "a", int: 1, float: 1.0, bool: True}.get(kind)


def other_values(hint, value, *, is_deep):
    """``is_deep``: also change the fields of an object."""
    for kind in members(hint):
        arguments = typing.get_args(kind)
        if Ellipsis in arguments:
            found = [(), *((*(value or ()), example(each)) for each in members(arguments[0]))]
        elif isinstance(kind, type) and issubclass(kind, Enum):
            found = list(kind)
        else:
            found = {str: ["b", ""], int: [2, 0], float: [2.0, 0.0], bool: [True, False]}.get(kind) or [example(kind)]
        yield from (each for each in found if each != value)
        if is_deep and type(value) is kind and attrs.has(kind):
            for name, inner in fields_of(kind).items():
                changes = other_values(inner, getattr(value, name), is_deep=True)
                yield from (attrs.evolve(value, **{name: each}) for each in changes)


def reachable(hint, skipped, found=None):
    """The fields below a type, as pairs of a class and a name. ``skipped`` has names of classes and of fields."""
    found = set() if found is None else found
    if attrs.has(hint) and hint.__name__ not in skipped:
        for name, inner in fields_of(hint).items():
            if (hint, name) not in found and f"{hint.__name__}.{name}" not in skipped:
                found.add((hint, name))
                reachable(inner, skipped, found)
    for each in typing.get_args(hint):
        reachable(each, skipped, found)
    return found


@contextmanager
def reads_of(kind, name):
    """Records the reads of a field. A copy or a comparison of the whole object is no read."""
    slot, reads = vars(kind)[name], []

    def read(value):
        if sys._getframe(1).f_code.co_name not in {"evolve", "__eq__", "__hash__", "__repr__"}:
            reads.append(name)
        return slot.__get__(value)

    setattr(kind, name, property(read, slot.__set__))
    try:
        yield reads
    finally:
        setattr(kind, name, slot)


@attrs.frozen
class Place:
    """An object of a snapshot. ``put`` returns the snapshot with another object there."""

    value: object
    put: typing.Callable = lambda new: new
    path: tuple = ()

    def inner(self, name):
        """The objects in a field."""
        value, path = getattr(self.value, name), (*self.path, (type(self.value), name))

        def put(new):
            return self.put(attrs.evolve(self.value, **{name: new}))

        if not isinstance(value, tuple):
            return [Place(value, put, path)] if attrs.has(type(value)) else []
        return [
            Place(each, lambda new, at=at: put((*value[:at], new, *value[at + 1 :])), path)
            for at, each in enumerate(value)
            if attrs.has(type(each))
        ]

    def variations(self, name, *, is_deep=False):
        """The same place with other values of a field."""
        for value in other_values(fields_of(type(self.value))[name], getattr(self.value, name), is_deep=is_deep):
            yield Place(attrs.evolve(self.value, **{name: value}), self.put, self.path)


def has_effect(changed, name, before):
    kind, snapshot = type(changed.value), changed.put(changed.value)
    with reads_of(kind, name) as reads:
        after = outcome(snapshot)
    if f"{kind.__name__}.{name}" in PROTECTING and not isinstance(after, Exception):
        # A line in the log does not replace a protection.
        return bool(reads) and after[0] != before[0]
    return bool(reads) and after != before


def places(is_wanted):
    """The objects of the samples, and then those that could be added. Each comes with its outcome, which is no refusal."""
    present, added = deque((at, Place(each)) for at, each in enumerate(SAMPLES)), deque()
    seen = set()
    while queue := present or added:
        at, place = queue.popleft()
        kind, key = type(place.value), (at, place.path, place.value)
        if kind.__name__ in SKIPPED or not is_wanted(kind) or key in seen:
            continue
        seen.add(key)
        if not isinstance(before := outcome(place.put(place.value)), Exception):
            yield place, before
            for name in (name for name in fields_of(kind) if f"{kind.__name__}.{name}" not in SKIPPED):
                queue.extend((at, each) for each in place.inner(name))
                if at == 0:
                    added.extend((at, new) for each in place.variations(name) for new in each.inner(name)[-1:])


def unhandled(fields):
    """The names of the fields for which the search finds no effect."""
    wanted, visited = defaultdict(list), defaultdict(list)
    for kind, name in sorted(fields, key=lambda field: field[1]):
        wanted[kind].append(name)
    classes_below = functools.cache(lambda kind: {each for each, _ in reachable(kind, SKIPPED)} | {kind})

    def is_open(kind):
        return wanted[kind] and len(visited[kind]) < MAX_PLACES

    def search(place, before):
        wanted[type(place.value)] = [
            name
            for name in wanted[type(place.value)]
            if not any(has_effect(each, name, before) for each in place.variations(name, is_deep=True))
        ]

    for place, before in places(lambda kind: any(map(is_open, classes_below(kind)))):
        if is_open(type(place.value)):
            visited[type(place.value)].append(place)
            search(place, before)
    for kind, found in visited.items():
        for varied in (each for place in found for name in fields_of(kind) for each in place.variations(name)):
            if wanted[kind] and not isinstance(before := outcome(varied.put(varied.value)), Exception):
                search(varied, before)
    return sorted(f"{kind.__name__}.{name}" for kind, names in wanted.items() for name in names)


IGNORED_FIELDS = sorted(name for names in IGNORED.values() for name in names.split())
SKIPPED = frozenset((*REFUSED, *DELEGATED, *WITHOUT_CONTENT, *IGNORED_FIELDS))


def test_each_field_is_handled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "a=b")
    assert unhandled(reachable(Snapshot, SKIPPED)) == [], (
        "translate it in meshd/envoy, refuse or report it in meshd/envoy/unsupported.py, or add it to IGNORED"
    )


def test_the_ignored_fields_exist() -> None:
    assert set(IGNORED_FIELDS) <= {f"{kind.__name__}.{name}" for kind, name in reachable(Snapshot, REFUSED)}
    assert len(IGNORED_FIELDS) == len(set(IGNORED_FIELDS))


def test_the_refused_filters_are_refused_everywhere() -> None:
    kinds = {each.__name__: each for each in typing.get_args(filters.FilterSpec)}
    paths = ("listeners chains", "listeners chains http", "route_tables virtual_hosts routes")
    for name, path in (*product(REFUSED, paths), *product(DELEGATED, (paths[0], paths[2]))):
        place = functools.reduce(lambda outer, field: outer.inner(field)[0], path.split(), Place(sample()))
        snapshot = place.put(attrs.evolve(place.value, filters=(example(kinds[name]),)))
        result = outcome(snapshot)
        assert isinstance(result, ConfigError) or any(difference.refuses for difference in result[1]), (name, path)


def test_envoy_accepts_the_rare_settings(tmp_path) -> None:
    manager = HttpManager("http.80", request_timeout=2, limits=HttpOverrides(max_requests=3))
    edits = HeaderOperations(set_if_present=(("a", "1"),), add_if_absent=(("b", "2"),))
    route = Route("a", RouteMatch(), Forward((WeightedCluster("a", request_headers=edits),)))
    snapshot = attrs.evolve(
        sample(chains=(FilterChain("a", http=manager),)),
        route_tables=(RouteTable("http.80", (VirtualHost("a", ("a",), (route,)),)),),
    )
    text = json.dumps(static_bootstrap(translated(snapshot, str(tmp_path)), str(tmp_path)))
    for part in ('"request_timeout": "2s"', '"max_requests_per_connection": 3', '"OVERWRITE_IF_EXISTS"'):
        assert part in text
    judged = run_command([envoy_path(), "--mode", "validate", "--config-yaml", text, "-l", "error"])
    assert judged.returncode == 0, judged.stderr
