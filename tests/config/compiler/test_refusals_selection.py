"""Which calls a compiled snapshot refuses, because meshd cannot carry out their protection.

``test_refusals.py`` sends a part of these cases through real proxies.
"""

from __future__ import annotations

import json
from typing import Any

import attrs
import pytest
import trio

from meshd.analysis.explain.request import Call, RequestOptions
from meshd.config.compiler.refusals import _matches_cluster, chain_test, matches_host, refused_clusters
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.unsupported.parts import Chains, Clusters, Routes
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import CANARY_SUBSET
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, VirtualHost
from tests.support.builders.compiled import GATEWAY, REVIEWS_SIDECAR, compile_for, is_refused
from tests.support.builders.configurations import CUSTOM, PROVIDER
from tests.support.builders.configurations import SITE as PLAIN_SITE
from tests.support.builders.documents import documents
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import (
    ACCEPTED,
    DENY,
    DISABLE,
    DISCOVERED,
    EXTENSION,
    FOR_SERVICE,
    GATEWAY_CASES,
    HOSTS,
    INGRESS_CASES,
    LOGIN,
    OPEN_CASES,
    PATHS,
    PLAIN,
    RBAC,
    REGISTRY_ONLY,
    REVIEWS,
    ROUTES,
    SETTINGS,
    SIDECAR_CASES,
    SITE_URLS,
    TWO_SITES,
    TYPES,
    USES_WAYPOINT,
    WAYPOINT,
    at_gateway,
    attached,
    envoy_filter,
    for_target,
    guard,
    ingress,
    login,
    old_rbac,
    security,
    wasm,
    waypoint_user,
)
from tests.support.builders.resources import app_service, static_service
from tests.support.features import needs_features
from tests.support.mesh.proxies import UNDECLARED, start_proxy

SERVICES = documents(
    app_service("reviews", "{name: http, port: 80, targetPort: 9080}, {name: tcp, port: 7000}")
    + static_service("shop.test", "10.0.0.8", number=8080)
    + static_service("db.test", "10.0.0.9", number=5432, protocol="TCP")
)
WEB = documents(static_service("web.default.svc.cluster.local", "10.0.0.7", number=9080))
NETWORKING = "networking.istio.io/v1"
MUTUAL = RequestOptions(tls="mtls", peer="spiffe://cluster.local/ns/default/sa/web")
CALLS = {
    "http": (Direction.INBOUND, Call.of("GET", "http://reviews:9080/", MUTUAL)),
    "plaintext": (Direction.INBOUND, Call.of("GET", "http://reviews:9080/")),
    "tcp": (Direction.INBOUND, Call.of("GET", "tcp://reviews:7000", MUTUAL)),
    "undeclared": (Direction.INBOUND, Call.of("GET", "http://reviews:1234/", MUTUAL)),
    "shop": (Direction.OUTBOUND, Call.of("GET", "http://shop.test:8080/")),
    "db": (Direction.OUTBOUND, Call.of("GET", "tcp://db.test:5432", RequestOptions(address="192.0.2.9"))),
    "unknown": (Direction.OUTBOUND, Call.of("GET", "tcp://192.0.2.1:4321")),
}
"""The calls to and from the sidecar of ``reviews``."""
ALL_HTTP = "http plaintext undeclared"
ALL_INBOUND = f"{ALL_HTTP} tcp"
TO_SERVICE = "http plaintext tcp"
INBOUND, OUTBOUND = "SIDECAR_INBOUND", "SIDECAR_OUTBOUND"
HOST = "reviews.default.svc.cluster.local"
TLS_SOCKET = {"transport_socket": {"name": "tls", "typed_config": {"@type": "a.v3.Tls"}}}
ALL_HOSTS = {"egress": [{"hosts": ["*/*"]}]}
ONLY_REVIEWS = {"workloadSelector": {"labels": {"app": "reviews"}}}


def invalid_sidecar(namespace: str, **spec: Any) -> str:
    return guard(NETWORKING, "Sidecar", {**REGISTRY_ONLY, "egres": [], **spec}, name="invalid", namespace=namespace)


def network_filter(context: str, **match: Any) -> dict[str, Any]:
    return patch("NETWORK_FILTER", "INSERT_FIRST", RBAC, context, **match)


def on_chain(**conditions: Any) -> str:
    return envoy_filter(network_filter(INBOUND, listener={"filterChain": conditions}))


def on_cluster(context: str, **conditions: Any) -> str:
    return envoy_filter(patch("CLUSTER", "MERGE", TLS_SOCKET, context, cluster=conditions))


def on_table(context: str, **conditions: Any) -> str:
    value = {"typed_per_filter_config": {"login": LOGIN["typed_config"]}}
    return envoy_filter(patch("HTTP_ROUTE", "MERGE", value, context, routeConfiguration=conditions))


def script(code: str) -> str:
    return guard("extensions.istio.io/v1alpha1", "TrafficExtension", {"lua": {"inlineCode": code}})


def old_policy(kind: str = "Policy", namespace: str = "default", **spec: Any) -> str:
    return guard("authentication.istio.io/v1alpha1", kind, spec, namespace=namespace)


ORIGINS = [{"jwt": {}}]
MTLS = [{"mtls": {}}]
TO_TCP = {"to": [{"operation": {"ports": ["7000"]}}]}
ON_TCP = {"key": "destination.port", "values": ["7000"]}
WRONG_RULE = {"to": [{"operation": {"ports": ["9080"], "methd": ["POST"]}}]}
SIDECARS = {
    "nothing": ("", ""),
    "inbound": (envoy_filter(login(INBOUND), app="reviews"), ALL_HTTP),
    "outbound": (envoy_filter(login(OUTBOUND)), "shop"),
    "any context": (envoy_filter(login("ANY")), f"{ALL_HTTP} shop"),
    "gateways": (envoy_filter(login("GATEWAY")), ""),
    "other workload": (envoy_filter(login(INBOUND), app="ratings"), ""),
    "other namespace": (envoy_filter(login(INBOUND), namespace="other"), ""),
    "root namespace": (envoy_filter(login(INBOUND), namespace="istio-system"), ALL_HTTP),
    "accepted": (envoy_filter(login("ANY"), annotations=ACCEPTED), ""),
    "not accepted": (envoy_filter(login(INBOUND), annotations=dict.fromkeys(ACCEPTED, "false")), ALL_HTTP),
    "invalid context": (envoy_filter(login("INBOUND")), f"{ALL_HTTP} shop"),
    "misspelt patches": (envoy_filter(login(INBOUND)).replace("configPatches", "patches"), " ".join(CALLS)),
    "two filters": (
        envoy_filter(login(INBOUND, listener={"portNumber": 9080}), network_filter(INBOUND, listener={"portNumber": 7000}))
        + envoy_filter(network_filter(OUTBOUND, listener={"portNumber": 5432}), name="second"),
        f"{TO_SERVICE} db",
    ),
    "beside a policy": (
        envoy_filter(login(INBOUND, listener={"portNumber": 1234}), login(INBOUND, listener={"filterChain": {"transportProtocol": "raw_buffer"}}))
        + security("AuthorizationPolicy", {"action": "DENY", "rules": [{"to": [{"operation": {"ports": ["9080"]}}]}]}),
        "http plaintext",
    ),
    "network filter": (envoy_filter(network_filter(INBOUND)), ALL_INBOUND),
    "outbound network filter": (envoy_filter(network_filter(OUTBOUND)), "shop db unknown"),
    "listener": (envoy_filter(network_filter(OUTBOUND, listener={"name": "0.0.0.0_5432"})), "db"),
    "chain name": (on_chain(name="0.0.0.0_7000"), "tcp"),
    "chain port": (on_chain(destinationPort=7000), "tcp"),
    "chain transport": (on_chain(transportProtocol="tls"), "http tcp undeclared"),
    "chain without TLS": (on_chain(transportProtocol="raw_buffer"), "plaintext"),
    "chain protocols": (on_chain(applicationProtocols="istio,istio-peer-exchange"), "http tcp"),
    "chain of HTTP": (on_chain(filter={"name": "envoy.filters.network.http_connection_manager"}), ALL_HTTP),
    "chain of TCP": (on_chain(filter={"name": "envoy.filters.network.tcp_proxy"}), "tcp"),
    "listener filter": (
        envoy_filter(patch("LISTENER_FILTER", "INSERT_FIRST", LOGIN, INBOUND, listener={"filterChain": {"name": "other"}})),
        ALL_INBOUND,
    ),
    "new chain": (
        envoy_filter(patch("FILTER_CHAIN", "ADD", {"filter_chain_match": {"destination_port": 7000}, "filters": [RBAC]}, INBOUND)),
        "tcp",
    ),
    "new chain of a port": (envoy_filter(patch("FILTER_CHAIN", "ADD", {"filters": [RBAC]}, INBOUND, listener={"portNumber": 7000})), "tcp"),
    "chain with a filter": (
        envoy_filter(patch("FILTER_CHAIN", "MERGE", TLS_SOCKET, INBOUND, listener={"filterChain": {"filter": {"name": "tcp_proxy"}}})),
        ALL_INBOUND,
    ),
    "other outbound port": (envoy_filter(login(OUTBOUND, listener={"portNumber": 80})), ""),
    "beside tokens": (envoy_filter(login(INBOUND)) + security("RequestAuthentication", {"jwtRules": [{"issuer": "a"}]}), ALL_HTTP),
    "changed chain": (
        envoy_filter(patch("FILTER_CHAIN", "MERGE", TLS_SOCKET, INBOUND, listener={"filterChain": {"destinationPort": 7000}})),
        "tcp",
    ),
    "changed listener": (envoy_filter(patch("LISTENER", "MERGE", {"listener_filters": [LOGIN]}, INBOUND)), ALL_INBOUND),
    "new listener": (envoy_filter(patch("LISTENER", "ADD", {"listener_filters": [LOGIN]}, INBOUND)), ""),
    "removed chain": (envoy_filter(patch("FILTER_CHAIN", "REMOVE", {}, INBOUND, listener={"portNumber": 7000})), "tcp"),
    "removed filter": (envoy_filter(patch("HTTP_FILTER", "REMOVE", {}, INBOUND)), ""),
    "discovered filter": (
        envoy_filter(patch("EXTENSION_CONFIG", "ADD", LOGIN, "ANY"), patch("HTTP_FILTER", "INSERT_FIRST", DISCOVERED, INBOUND)),
        ALL_HTTP,
    ),
    "cluster by service": (on_cluster(OUTBOUND, service="db.test"), "db"),
    "cluster by port": (on_cluster(OUTBOUND, portNumber=8080), "shop"),
    "cluster by name": (on_cluster(OUTBOUND, name="outbound|5432||db.test"), "db"),
    "cluster by subset": (on_cluster("ANY", subset="v1"), ""),
    "inbound cluster by name": (on_cluster(INBOUND, name="inbound|7000||"), "tcp"),
    "cluster of other ports": (on_cluster(INBOUND, name="InboundPassthroughCluster"), "undeclared"),
    "inbound cluster by port": (on_cluster(INBOUND, portNumber=80), "http plaintext"),
    "inbound cluster by target port": (on_cluster(INBOUND, portNumber=9080), "http plaintext"),
    "new cluster": (envoy_filter(patch("CLUSTER", "ADD", TLS_SOCKET, OUTBOUND)), ""),
    "bootstrap": (envoy_filter(patch("BOOTSTRAP", "MERGE", TLS_SOCKET, "ANY")), ""),
    "listener with a chain's conditions": (
        envoy_filter(patch("LISTENER", "MERGE", {"listener_filters": [LOGIN]}, INBOUND, listener={"filterChain": {"name": "other"}})),
        ALL_INBOUND,
    ),
    "network extension": (
        guard("extensions.istio.io/v1alpha1", "TrafficExtension", {"wasm": {"url": "oci://a", "type": "NETWORK"}}),
        " ".join(CALLS),
    ),
    "table by its own name": (on_table(OUTBOUND, name="8080"), "shop"),
    "table by port": (on_table("ANY", portNumber=8080), "shop"),
    "inbound table by port": (on_table("ANY", portNumber=9080), "http plaintext"),
    "table by name": (on_table(OUTBOUND, name="80"), ""),
    "table of a gateway": (on_table(OUTBOUND, name="http.8080"), ""),
    "table with a gateway's conditions": (on_table(OUTBOUND, portName="a", gateway="b/c"), "shop"),
    "wasm": (wasm(selector=REVIEWS), f"{ALL_HTTP} shop"),
    "wasm elsewhere": (wasm(selector={"matchLabels": {"app": "ratings"}}), ""),
    "wasm for clients": (wasm(match=[{"mode": "CLIENT"}]), "shop"),
    "wasm for a port": (wasm(type="NETWORK", match=[{"mode": "SERVER", "ports": [{"number": 7000}]}]), "tcp"),
    "wasm for a gateway without a name": (wasm(targetRefs=[{"kind": "Gateway", "name": ""}]), ""),
    "wasm for a service": (wasm(**FOR_SERVICE), TO_SERVICE),
    "script": (script("function envoy_on_request(h) h:respond({}) end"), f"{ALL_HTTP} shop"),
    "harmless script": (script("function envoy_on_request(h) h:logInfo('a') end"), ""),
    "service": (security("AuthorizationPolicy", FOR_SERVICE), TO_SERVICE),
    "single target": (security("AuthorizationPolicy", {"targetRef": FOR_SERVICE["targetRefs"][0]}), TO_SERVICE),
    "service, deny": (security("AuthorizationPolicy", {**FOR_SERVICE, "action": "DENY", "rules": [{}]}), TO_SERVICE),
    "service, audit": (security("AuthorizationPolicy", {**FOR_SERVICE, "action": "AUDIT", "rules": [{}]}), ""),
    "service, dry run": (security("AuthorizationPolicy", FOR_SERVICE, annotations={"istio.io/dry-run": "true"}), ""),
    "service, tokens": (security("RequestAuthentication", {**FOR_SERVICE, "jwtRules": [{"issuer": "a"}]}), TO_SERVICE),
    "service entry": (for_target("ServiceEntry", "db", "networking.istio.io"), "db"),
    "waypoint of a namespace": (
        WAYPOINT + waypoint_user("Namespace", USES_WAYPOINT) + for_target("Gateway", "waypoint"),
        f"{TO_SERVICE} shop db",
    ),
    "waypoint of an entry": (WAYPOINT + waypoint_user("ServiceEntry", USES_WAYPOINT) + for_target("Gateway", "waypoint"), "shop"),
    "unused waypoint": (WAYPOINT + for_target("Gateway", "waypoint"), ""),
    "all waypoints": (
        waypoint_user("ServiceEntry", USES_WAYPOINT) + for_target("GatewayClass", "istio-waypoint", namespace="istio-system"),
        "shop",
    ),
    "invalid tokens": (security("RequestAuthentication", {"jwtRules": [{"isuer": "a"}]}), ALL_HTTP),
    "invalid list": (security("AccessList", {"entries": ["x"]}, "meshd.dev/v1"), ALL_INBOUND),
    "invalid adapter": (security("Adapter", {"fil": "a.py"}, "meshd.dev/v1"), ALL_HTTP),
    "invalid rate limit": (security("RateLimit", {"limit": []}, "meshd.dev/v1"), ""),
    "misspelt selector": (security("AuthorizationPolicy", {"selectr": REVIEWS}), ALL_INBOUND),
    "misspelt kind": (security("AuthorisationPolicy", {"selector": REVIEWS}), ALL_INBOUND),
    "wrong version": (security("AuthorizationPolicy", {"selector": REVIEWS}, "security.istio.io/v2"), ALL_INBOUND),
    "wrong group": (security("AuthorizationPolicy", {"selector": REVIEWS}, "security.istio.com/v1"), ALL_INBOUND),
    "misspelt selector of others": (security("AuthorizationPolicy", {"selectr": {"app": "ratings"}}), ""),
    "unreadable selector": (security("AuthorizationPolicy", {"selector": "reviews"}), ""),
    "selector with a wildcard": (security("AuthorizationPolicy", {"selector": {"app": "reviews", "a": "*"}}), ALL_INBOUND),
    "misspelt target": (security("AuthorizationPolicy", {"targetRef": [{"kind": "Service", "name": "reviews"}]}), TO_SERVICE),
    "misspelt labels of a filter": (envoy_filter(login(INBOUND), app="ratings").replace('"labels"', '"matchLabels"'), ""),
    "invalid, accepted": (security("Adapter", {"fil": "a.py"}, "meshd.dev/v1", annotations=ACCEPTED), ""),
    "invalid dry run": (security("AuthorizationPolicy", {"rulez": []}, annotations={"istio.io/dry-run": "true"}), ""),
    "invalid audit": (security("AuthorizationPolicy", {"action": "AUDIT", "rules": [WRONG_RULE]}), ""),
    "invalid allow rule": (security("AuthorizationPolicy", {"rules": [WRONG_RULE, TO_TCP]}), ALL_HTTP),
    "invalid deny rule": (security("AuthorizationPolicy", {"action": "DENY", "rules": [{**TO_TCP, "form": []}]}), "tcp"),
    "invalid deny condition": (
        security("AuthorizationPolicy", {"action": "DENY", "rules": [{"when": [{"key": "no", "values": ["a"]}, ON_TCP]}]}),
        "tcp",
    ),
    "deny rules that are no list": (security("AuthorizationPolicy", {"action": "DENY", "rules": TO_TCP}), ALL_INBOUND),
    "deny rule that is no object": (security("AuthorizationPolicy", {"action": "DENY", "rules": ["a"]}), ALL_INBOUND),
    "allow rules that are no list": (security("AuthorizationPolicy", {"rules": TO_TCP}), ALL_INBOUND),
    "invalid action": (security("AuthorizationPolicy", {"action": "deny", "rules": [TO_TCP]}), ALL_INBOUND),
    "custom without a provider": (security("AuthorizationPolicy", {"action": "CUSTOM", "rules": [TO_TCP]}), "tcp"),
    "invalid mode of a port": (
        security("PeerAuthentication", {"selector": REVIEWS, "portLevelMtls": {"9080": {"mode": "strict"}}}),
        "plaintext",
    ),
    "misspelt mtls": (security("PeerAuthentication", {"mtsl": {"mode": "STRICT"}}), "plaintext"),
    "invalid permissive": (security("PeerAuthentication", {"mtls": {"mode": "PERMISSIVE"}, "a": 1}), ""),
    "invalid open Sidecar": (guard("networking.istio.io/v1", "Sidecar", {"egres": []}), ""),
    "invalid mode": (security("PeerAuthentication", {"mtls": {"mode": "strict"}}), "plaintext"),
    "invalid Sidecar": (guard("networking.istio.io/v1", "Sidecar", {**REGISTRY_ONLY, "egres": []}), "unknown"),
    "invalid MeshConfig": (SETTINGS, "unknown"),
    "IstioOperator": (
        guard("install.istio.io/v1alpha1", "IstioOperator", {"meshConfig": REGISTRY_ONLY}, namespace="istio-system"),
        "unknown",
    ),
    "open IstioOperator": (guard("install.istio.io/v1alpha1", "IstioOperator", {}), ""),
    "invalid MeshConfig, other Sidecar": (SETTINGS + guard(NETWORKING, "Sidecar", ALL_HOSTS), "unknown"),
    "invalid MeshConfig, overridden": (SETTINGS + guard(NETWORKING, "Sidecar", {"outboundTrafficPolicy": {"mode": "ALLOW_ANY"}}), ""),
    "invalid root Sidecar": (invalid_sidecar("istio-system"), "unknown"),
    "invalid root Sidecar, overridden": (invalid_sidecar("istio-system") + guard(NETWORKING, "Sidecar", ALL_HOSTS), ""),
    "invalid root Sidecar with a selector": (invalid_sidecar("istio-system", **ONLY_REVIEWS), ""),
    "invalid Sidecar with a selector": (invalid_sidecar("default", **ONLY_REVIEWS), "unknown"),
    "invalid Sidecar below a root Sidecar": (invalid_sidecar("default") + guard(NETWORKING, "Sidecar", ALL_HOSTS, namespace="istio-system"), "unknown"),
    "invalid Sidecar, second": (invalid_sidecar("default") + guard(NETWORKING, "Sidecar", ALL_HOSTS), "unknown"),
    "invalid Sidecar, overridden": (invalid_sidecar("default") + guard(NETWORKING, "Sidecar", ALL_HOSTS | ONLY_REVIEWS), ""),
    "invalid Sidecar, empty selector": (invalid_sidecar("default") + guard(NETWORKING, "Sidecar", ALL_HOSTS | {"workloadSelector": {}}), "unknown"),
    "opa": (SIDECAR_CASES["opa"][0], ALL_HTTP),
    "old tokens": (old_policy(origins=ORIGINS), ALL_INBOUND),
    "old tokens elsewhere": (old_policy(namespace="other", origins=ORIGINS), ""),
    "old tokens of a service": (old_policy(origins=ORIGINS, targets=[{"name": "reviews"}]), TO_SERVICE),
    "invalid old tokens": (
        old_policy(origins=ORIGINS, targets=[{"name": "reviews"}]).replace('"guard"', '"guard", "labels": 1'),
        TO_SERVICE,
    ),
    "old tokens of ports": (
        old_policy(origins=ORIGINS, targets=[{"name": "reviews", "ports": [{"name": "tcp"}, {"number": 81}]}]),
        "tcp",
    ),
    "old optional tokens": (old_policy(origins=ORIGINS, originIsOptional=True), ""),
    "old mutual TLS": (old_policy("MeshPolicy", "other", peers=[{"jwt": {}}, *MTLS]), "plaintext"),
    "old optional mutual TLS": (old_policy(peers=MTLS, peerIsOptional=True), ""),
    "old permissive TLS": (old_policy(peers=[{"mtls": {"mode": "PERMISSIVE"}}, {"mtls": {"allowTls": True}}]), ""),
    "old rbac": (old_rbac("ON"), ALL_INBOUND),
    "old rbac without a mode": (old_rbac(None), ""),
    "old rbac, off": (old_rbac("OFF"), ""),
    "old rbac, permissive": (old_rbac("ON", enforcementMode="PERMISSIVE"), ""),
    "old rbac, included namespace": (old_rbac("ON_WITH_INCLUSION", inclusion={"namespaces": ["default"]}), ALL_INBOUND),
    "old rbac, included service": (old_rbac("ON_WITH_INCLUSION", inclusion={"services": [HOST]}), TO_SERVICE),
    "old rbac, excluded namespace": (old_rbac("ON_WITH_EXCLUSION", exclusion={"namespaces": ["default"]}), ""),
    "old rbac, excluded service": (old_rbac("ON_WITH_EXCLUSION", exclusion={"services": [HOST]}), "undeclared"),
}  # fmt: skip


@needs_features("mixer")
@pytest.mark.parametrize("case", SIDECARS)
def test_sidecar(case: str) -> None:
    text, refused = SIDECARS[case]
    snapshot = compile_for(REVIEWS_SIDECAR, text, SERVICES)
    assert {name for name, call in CALLS.items() if is_refused(snapshot, *call)} == set(refused.split())


def entry(port: int, protocol: str, **spec: Any) -> str:
    ports = [{"name": "a", "number": port, "protocol": protocol}]
    return guard(NETWORKING, "ServiceEntry", {"hosts": ["other.test"], "ports": ports, **spec}, name="other")


@pytest.mark.parametrize(
    "text",
    [
        envoy_filter(network_filter(OUTBOUND, listener={"portNumber": 8443})),
        on_table("ANY", name="missing"),
        on_table("ANY", vhost={"name": "missing"}),
        PLAIN.partition("---")[0] + "---\n" + wasm(targetRefs=[{"kind": "Gateway", "name": "site"}]),
    ],
    ids=["port of a gateway", "table", "host", "gateway"],
)
def test_a_refusal_that_selects_nothing_changes_nothing(text: str) -> None:
    changed, unchanged = (compile_for(REVIEWS_SIDECAR, entry(443, "TLS") + each, SERVICES) for each in (text, ""))
    assert (changed.listeners, changed.route_tables) == (unchanged.listeners, unchanged.route_tables)


def test_outbound_refusals_need_no_filter_chain() -> None:
    """The explicit ports of a proxy use only the route tables, and the destinations of the chains."""
    snapshot = compile_for(REVIEWS_SIDECAR, SIDECARS["outbound network filter"][0], SERVICES)
    (table,) = (each for each in snapshot.route_tables if each.name == "8080")
    (listener,) = (each for each in snapshot.listeners if each.port == 5432 and each.service)
    assert {type(route.action) for host in table.virtual_hosts for route in host.routes} == {DirectResponse}
    assert not {name for chain in listener.every_chain for name, _ in chain.tcp.clusters} & {
        each.name for each in snapshot.clusters
    }


@pytest.mark.parametrize(
    ("text", "names"),
    [(old_rbac("ON"), set()), (on_cluster(OUTBOUND, portNumber=7000), {f"outbound|7000||{HOST}"})],
    ids=["inbound", "outbound"],
)
def test_only_refused_outbound_clusters_get_no_new_endpoints(text: str, names: set[str]) -> None:
    assert refused_clusters(compile_for(REVIEWS_SIDECAR, "", SERVICES), Mesh.of(documents(text)).refusals) == names


def test_a_refused_cluster_does_not_use_the_address_of_a_request() -> None:
    snapshot = compile_for(
        REVIEWS_SIDECAR, entry(81, "HTTP", resolution="NONE") + on_cluster(OUTBOUND, portNumber=81), ()
    )
    assert [(each.headless, each.dynamic_dns) for each in snapshot.clusters if each.port == 81] == [(False, False)]


@pytest.mark.parametrize("resolution", ["DNS", "STATIC"])
def test_a_refused_cluster_has_no_endpoints(resolution: str) -> None:
    text = entry(81, "HTTP", resolution=resolution, endpoints=[{"address": "10.0.0.9"}])
    snapshots = (compile_for(REVIEWS_SIDECAR, text + each, ()) for each in ("", on_cluster(OUTBOUND, portNumber=81)))
    assert [any(one.endpoints for one in each.endpoints if "|81|" in one.cluster) for each in snapshots] == [
        True,
        False,
    ]


def test_a_refusal_enables_http_10_only_where_it_would_pass_as_tcp() -> None:
    listeners = compile_for(REVIEWS_SIDECAR, SIDECARS["inbound"][0], SERVICES).listeners
    chains = [chain for each in listeners for chain in each.every_chain if chain.http and chain.http.accept_http_10]
    assert [(each.match.destination_port, each.tls) for each in chains] == [(0, None)]


def for_host(name: str) -> str:
    exemption = patch("VIRTUAL_HOST", "MERGE", DISABLE, OUTBOUND, routeConfiguration={"vhost": {"name": name}})
    return envoy_filter(login(OUTBOUND), exemption)


@pytest.mark.parametrize(
    ("text", "refused"),
    [(for_host("reviews:80"), False), (for_host("other:80"), True), (SIDECARS["old tokens of a service"][0], False)],
    ids=["short name", "other name", "inbound policy"],
)
def test_calls_to_the_own_service(text: str, refused: bool) -> None:
    own = guard(NETWORKING, "WorkloadEntry", {"address": "10.0.0.2", "labels": {"app": "reviews"}})
    snapshot = compile_for(REVIEWS_SIDECAR, own + text, SERVICES)
    assert is_refused(snapshot, Direction.OUTBOUND, Call.of("GET", "http://reviews/")) == refused


def test_the_certificate_of_a_port_is_no_mutual_tls() -> None:
    tls = {"mode": "SIMPLE", "serverCertificate": "/a", "privateKey": "/b"}
    listener = {"port": {"number": 9080, "protocol": "HTTPS", "name": "a"}, "defaultEndpoint": "0.0.0.0:80", "tls": tls}
    text = guard(NETWORKING, "Sidecar", {"workloadSelector": {"labels": {"app": "reviews"}}, "ingress": [listener]})
    text += security("PeerAuthentication", {"mtls": {"mode": "DISABLE"}})
    snapshots = (compile_for(REVIEWS_SIDECAR, text + each, SERVICES) for each in ("", old_policy(peers=MTLS)))
    call = Call.of("GET", "https://reviews:9080/")
    assert [is_refused(each, Direction.INBOUND, call) for each in snapshots] == [False, True]


HTTP_10 = b"GET / HTTP/1.0\r\nhost: a.test\r\n\r\n"


async def test_http_10_does_not_pass_as_tcp(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, "", UNDECLARED)
    assert await proxy.forwards(HTTP_10)
    for text in (envoy_filter(login(INBOUND)), on_table(INBOUND)):
        proxy.load(text.replace('"guard"', '"guard", "namespace": "other"'))
        assert not await proxy.forwards(HTTP_10)


async def test_a_real_gateway(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, PLAIN_SITE + new_route({"prefix": "/admin"}), GATEWAY)
    assert [await proxy.status(), await proxy.status("/admin")] == [200, 403]
    assert await proxy.forwards(HTTP_10, port=80)
    assert not await proxy.forwards(HTTP_10.replace(b"/", b"/admin", 1), port=80)
    proxy.load(PLAIN_SITE + GATEWAYS["cluster"][0])
    assert await proxy.status() == 503
    to_authorizer = patch("CLUSTER", "MERGE", TLS_SOCKET, "GATEWAY", cluster={"service": "login.test"})
    proxy.load(PLAIN_SITE + PROVIDER + CUSTOM + at_gateway(to_authorizer))
    assert (await proxy.status(), await proxy.status("/admin"), proxy.login.requests) == (200, 403, [])


CODE = "function envoy_on_request(h) h:headers():remove('a') end"
LUA = {"name": "lua", "typed_config": {"@type": f"{TYPES}.http.lua.v3.Lua", "inline_code": CODE}}
TRANSLATED = envoy_filter(patch("HTTP_FILTER", "INSERT_FIRST", LUA, INBOUND))


@pytest.mark.parametrize(
    ("text", "proxy", "refused"),
    [
        (TRANSLATED, {}, False),
        (SIDECARS["inbound"][0], {"envoy": True}, False),
        (SIDECARS["old rbac"][0], {"envoy": True}, True),
    ],
    ids=["translated", "Envoy runs it", "Envoy does not run it"],
)
def test_only_proxies_without_support_refuse(text: str, proxy: dict[str, Any], *, refused: bool) -> None:
    assert is_refused(compile_for(attrs.evolve(REVIEWS_SIDECAR, **proxy), text, SERVICES), *CALLS["http"]) == refused


def refused_urls(
    text: str, urls: tuple[str, ...], proxy: ProxyAttributes = GATEWAY, sites: tuple[Any, ...] = ()
) -> set[str]:
    snapshot = compile_for(proxy, text, (*WEB, *sites))
    return {url for url in urls if is_refused(snapshot, Direction.GATEWAY, Call.of("GET", f"http://{url}"))}


def disabled(operation: str = "MERGE", context: str = "GATEWAY", **match: Any) -> str:
    return at_gateway(login("GATEWAY"), patch("VIRTUAL_HOST", operation, DISABLE, context, **match))


def new_route(match: dict[str, Any], **conditions: Any) -> str:
    return at_gateway(
        patch("HTTP_ROUTE", "INSERT_FIRST", {"match": match, **DENY}, "GATEWAY", routeConfiguration=conditions)
    )


def for_routes(part: str, **conditions: Any) -> str:
    value = {"typed_per_filter_config": {"login": LOGIN["typed_config"]}}
    return at_gateway(patch(part, "MERGE", value, "GATEWAY", routeConfiguration=conditions))


SITES = documents(TWO_SITES)
URLS = SITE_URLS
ADMIN_ROUTE = (
    "{name: admin, match: [{uri: {prefix: /admin}}], route: [{destination: {host: web, port: {number: 9080}}}]}"
)
GATEWAY_SERVICE = guard(
    "v1",
    "Service",
    {"selector": {"istio": "ingressgateway"}, "ports": [{"name": "http", "port": 80}]},
    namespace="istio-system",
)
GATEWAYS = {
    **GATEWAY_CASES,
    "disabled for a port": (disabled(routeConfiguration={"portNumber": 81}), set(URLS) - {URLS[2]}),
    "table of a port": (for_routes("ROUTE_CONFIGURATION", portNumber=81), {URLS[2]}),
    "disabled for some versions": (disabled(proxy={"proxyVersion": "^1\\.9.*"}), URLS),
    "disabled at sidecars": (disabled(context=OUTBOUND), URLS),
    "disabled at waypoints": (disabled(context="WAYPOINT", waypoint={"portNumber": 80}), URLS),
    "disabled in a new host": (disabled("ADD"), URLS),
    "disabled by an invalid resource": (
        at_gateway(login("GATEWAY"))
        + envoy_filter(patch("VIRTUAL_HOST", "MERGE", DISABLE, "GATEWAY", unknown=1), name="other", namespace="istio-system"),
        URLS,
    ),
    "another filter is disabled": (disabled().replace('"login": {', '"other": {'), URLS),
    "enabled again": (disabled().replace('"disabled": true', '"disabled": false').replace("ext_authz", "cors"), URLS),
    "a network filter is disabled": (
        at_gateway(
            patch("NETWORK_FILTER", "INSERT_FIRST", RBAC, "GATEWAY"),
            patch("VIRTUAL_HOST", "MERGE", {"typed_per_filter_config": {each: {"disabled": True} for each in ("", "rbac")}}, "GATEWAY"),
        ),
        URLS,
    ),
    "routes that redirect": (for_routes("HTTP_ROUTE", vhost={"route": {"action": "REDIRECT"}}), ()),
    "table with the conditions of a host": (for_routes("ROUTE_CONFIGURATION", vhost={"name": "other"}), URLS),
    "host with the conditions of a route": (for_routes("VIRTUAL_HOST", vhost={"route": {"name": "other"}}), URLS),
    "new route in capitals": (new_route({"path": "/ADMIN"}), ()),
    "new exact route": (new_route({"path": "/ADMIN", "case_sensitive": False}), {URLS[1]}),
    "new route with a pattern": (new_route({"safe_regex": {"regex": "/a.*"}}), {URLS[1]}),
    "new route with an invalid pattern": (new_route({"safe_regex": {"regex": "/a("}}), URLS),
    "new route of a domain": (new_route({}, vhost={"domainName": "A.test"}), URLS[:3]),
    "new route of a table": (new_route({}, name="http.8080"), set(URLS) - {URLS[2]}),
    "two new hosts": (
        at_gateway(*(patch("VIRTUAL_HOST", "ADD", {"domains": [each], "routes": [DENY]}, "GATEWAY") for each in ("a.test:80", "b.test"))),
        URLS[:4],
    ),
    "cluster": (at_gateway(patch("CLUSTER", "MERGE", TLS_SOCKET, "GATEWAY", cluster={"portNumber": 9080})), URLS),
    "invalid tokens": (security("RequestAuthentication", {"jwtRules": [{"isuer": "a"}]}, namespace="istio-system"), URLS),
    "old tokens": (GATEWAY_SERVICE + old_policy(namespace="istio-system", origins=ORIGINS, targets=[{"name": "guard"}]), URLS),
    "old tokens of another service": (old_policy(namespace="istio-system", origins=ORIGINS, targets=[{"name": "a"}]), ()),
    "calls to the gateway": (
        GATEWAY_SERVICE + at_gateway(patch("CLUSTER", "MERGE", TLS_SOCKET, OUTBOUND, cluster={"service": "guard.istio-system.svc.cluster.local"})),
        (),
    ),
    "old mutual TLS": (GATEWAY_SERVICE + old_policy(namespace="istio-system", peers=MTLS, targets=[{"name": "guard"}]), ()),
}  # fmt: skip


@pytest.mark.parametrize("case", GATEWAYS)
def test_gateway(case: str) -> None:
    text, refused = GATEWAYS[case]
    assert refused_urls(text, URLS, GATEWAY, SITES) == set(refused)


def server(number: int, protocol: str, host: str, name: str = "a", **tls: str) -> dict[str, Any]:
    return {"port": {"number": number, "name": name, "protocol": protocol}, "hosts": [host], "tls": tls or None}


def gateway(name: str, *servers: Any) -> str:
    return guard(NETWORKING, "Gateway", {"selector": {"istio": "ingressgateway"}, "servers": servers}, name=name)


TO_WEB = {"route": [{"destination": {"host": "web", "port": {"number": 9080}}}]}
SECURE = {"mode": "SIMPLE", "credentialName": "site"}
SERVERS = documents(
    gateway("one", server(80, "HTTP", "*"), server(443, "HTTPS", "a.test", "first", **SECURE), server(444, "HTTPS", "*", "any", **SECURE))
    + gateway("two", server(443, "HTTPS", "b.test", "second", **SECURE), server(443, "TLS", "c.test", mode="PASSTHROUGH"))
    + guard(NETWORKING, "VirtualService", {"hosts": ["a.test", "b.test"], "gateways": ["one", "two"], "http": [TO_WEB]})
    + guard(NETWORKING, "VirtualService", {"hosts": ["c.test"], "gateways": ["two"], "tls": [{"match": [{"sniHosts": ["c.test"]}], **TO_WEB}]}, name="c")
    + guard(NETWORKING, "VirtualService", {"hosts": ["*"], "gateways": ["one"], "http": [{"name": "rest", **TO_WEB}]}, name="d")
)  # fmt: skip
SERVER_URLS = {
    "plain-a": "http://a.test/",
    "plain-b": "http://b.test/",
    "address": "http://[::1]/",
    "a": "https://a.test/",
    "b": "https://b.test/",
    "passed": "https://c.test/",
    "any": "https://a.test:444/",
}
SERVER_CASES = {
    "nothing": ("", ""),
    "transport": (at_gateway(network_filter("GATEWAY", listener={"filterChain": {"transportProtocol": "tls"}})), "a b passed any"),
    "server name": (at_gateway(login("GATEWAY", listener={"filterChain": {"sni": "A.test"}})), "a"),
    "port name": (for_routes("HTTP_ROUTE", portName="second"), "b"),
    "gateway": (for_routes("HTTP_ROUTE", gateway="default/one"), "a any"),
    "second name of a host": (for_routes("VIRTUAL_HOST", vhost={"name": "b.test:80"}), "plain-a plain-b"),
    "disabled for the second name": (disabled(routeConfiguration={"vhost": {"name": "b.test:80"}}), "plain-a plain-b address a b any"),
    "new host with an address": (
        at_gateway(patch("VIRTUAL_HOST", "ADD", {"domains": ["[::1]"], "routes": [DENY]}, "GATEWAY")),
        "address",
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", SERVER_CASES)
def test_several_servers(case: str) -> None:
    text, refused = SERVER_CASES[case]
    snapshot = compile_for(GATEWAY, text, (*WEB, *SERVERS))
    calls = {name: Call.of("GET", url) for name, url in SERVER_URLS.items()}
    assert [name for name, call in calls.items() if is_refused(snapshot, Direction.GATEWAY, call)] == refused.split()


@pytest.mark.parametrize(("conditions", "port"), [({"portNumber": 81}, 81), ({"name": "0.0.0.0_8080"}, 80)])
def test_a_supported_patch_selects_listeners_in_the_same_way(conditions: dict[str, Any], port: int) -> None:
    value = {"name": "envoy.filters.listener.proxy_protocol"}
    text = at_gateway(patch("LISTENER_FILTER", "INSERT_FIRST", value, "GATEWAY", listener=conditions))
    assert [each.port for each in compile_for(GATEWAY, text, SITES).listeners if each.proxy_protocol] == [port]


@pytest.mark.parametrize(
    ("rule", "refused"),
    [
        ({"fault": {"abort": {"httpStatus": 403, "percentage": {"value": 100}}}, **TO_WEB}, True),
        ({"directResponse": {"status": 403}}, True),
        ({"directResponse": {"status": 200}}, False),
        ({"fault": {"delay": {"fixedDelay": "1s"}}, **TO_WEB}, False),
    ],
    ids=["abort", "error", "success", "delay"],
)
def test_only_a_rule_that_refuses_ignores_its_pseudo_headers(rule: dict[str, Any], refused: bool) -> None:
    match = [{"headers": {":method": {"exact": "GET"}, "a": {"exact": "b"}}}]
    text = TWO_SITES.replace(ADMIN_ROUTE, json.dumps({"match": match, **rule}))
    hosts = (host for table in compile_for(GATEWAY, text, WEB).route_tables for host in table.virtual_hosts)
    first = next(host.routes[0] for host in hosts if "a.test" in host.domains)
    assert ([each.name for each in first.match.headers] == ["a"]) == refused


@pytest.mark.parametrize(
    "rule",
    [
        '{match: [{uri: {prefix: /admin}}], directResponse: {status: 403, bdy: "no"}}',
        '{match: [{uri: {prefix: /admin}, headers: {":method": {exact: GET}}}], directResponse: {status: 403}}',
    ],
    ids=["invalid", "pseudo-header"],
)
def test_a_route_that_refuses_still_does(rule: str) -> None:
    assert refused_urls(TWO_SITES.replace(ADMIN_ROUTE, rule), URLS) == {URLS[1]}


NAMED_GATEWAY = ProxyAttributes("gateway", labels=(("gateway.networking.k8s.io/gateway-name", "site"),))
AUDIT = {"action": "AUDIT", "rules": [{}]}
SITE = {"targetRefs": [{"group": "gateway.networking.k8s.io", "kind": "Gateway", "name": "site"}]}
GATEWAY_API = {
    "filter": (ROUTES % ("", EXTENSION), GATEWAY, "a.test/"),
    "accepted filter": (ROUTES % ("meshd.dev/accept-unenforced: 'true'", EXTENSION), GATEWAY, ""),
    "invalid filter": (ROUTES % ("", EXTENSION.replace("name:", "nam:")), GATEWAY, "a.test/"),
    "policy of a route": (PLAIN + attached("SecurityPolicy", "HTTPRoute", "a"), GATEWAY, "a.test/"),
    "policy of a gateway": (PLAIN + attached("SecurityPolicy", "Gateway", "site"), GATEWAY, "a.test/ b.test/"),
    "harmless policy": (PLAIN + attached("BackendTrafficPolicy", "Gateway", "site"), GATEWAY, ""),
    "proxy without the label": (PLAIN + security("AuthorizationPolicy", {**SITE, "rules": [{}]}), GATEWAY, "a.test/ b.test/"),
    "proxy with the label": (PLAIN + security("AuthorizationPolicy", {**SITE, "rules": [{}]}), NAMED_GATEWAY, ""),
    "audit": (PLAIN + security("AuthorizationPolicy", {**SITE, **AUDIT}), GATEWAY, ""),
    "wasm": (PLAIN + wasm(**SITE), NAMED_GATEWAY, "a.test/ b.test/"),
    "wasm without the label": (PLAIN + wasm(**SITE), GATEWAY, "a.test/ b.test/"),
    "policy of a service": (PLAIN + for_target("Service", "site", ""), GATEWAY, ""),
    "filter that is disabled at waypoints": (
        PLAIN + at_gateway(login("GATEWAY"))
        + guard("networking.istio.io/v1alpha3", "EnvoyFilter", {**SITE, "configPatches": [patch("VIRTUAL_HOST", "MERGE", DISABLE, "WAYPOINT", waypoint={"portNumber": 80})]}),
        NAMED_GATEWAY,
        "a.test/ b.test/",
    ),
    "wasm of a service": (PLAIN + wasm(targetRefs=[{"kind": "Service", "name": "site"}]), NAMED_GATEWAY, ""),
    "wasm of another gateway": (PLAIN + wasm(**SITE).replace("site", "other"), GATEWAY, ""),
}  # fmt: skip


@pytest.mark.parametrize("case", GATEWAY_API)
def test_gateway_api(case: str) -> None:
    text, proxy, refused = GATEWAY_API[case]
    assert refused_urls(text, HOSTS, proxy) == set(refused.split())


OPEN = documents(OPEN_CASES)
GUARD = INGRESS_CASES["prefix"][0]
INGRESSES = {
    **INGRESS_CASES,
    "patterns of another Ingress": (GUARD + ingress("b", "/b", use_regex="true", limit_rps="1"), PATHS[:3]),
    "annotation of no controller": (
        GUARD.replace('"annotations": {', '"annotations": {"use-regex": "true", '),
        PATHS[:2],
    ),
    "no patterns": (GUARD + ingress("b", "/b", use_regex="False"), PATHS[:2]),
}


@pytest.mark.parametrize("case", INGRESSES)
def test_ingress(case: str) -> None:
    text, refused = INGRESSES[case]
    assert refused_urls(text, PATHS, sites=OPEN) == set(refused)


@pytest.mark.parametrize(
    ("conditions", "matches"),
    [({"service": "alias"}, True), ({"service": "shop"}, True), ({"subset": "v1"}, True), ({"subset": "v2"}, False)],
)
def test_the_cluster_of_a_subset(conditions, matches) -> None:
    assert _matches_cluster(Clusters(**conditions), Cluster("outbound|80|v1|alias", service="shop")) == matches


@pytest.mark.parametrize(("domain", "matches"), [("shop", True), ("shop:80", True), ("shop:81", False)])
def test_a_domain_may_have_its_port(domain, matches) -> None:
    assert matches_host(Routes(domain=domain), VirtualHost("a", ("shop",), ()), {80}, exactly=True) == matches


@pytest.mark.parametrize("subset", ["", CANARY_SUBSET])
def test_the_name_of_a_cluster_also_selects_the_subsets_of_its_rollout(subset):
    assert _matches_cluster(Clusters(name=f"outbound|80|{subset}|a"), Cluster(f"outbound|80|{CANARY_SUBSET}|a"))


@pytest.mark.parametrize(
    ("chains", "expected"), [(Chains(transport="tls"), ["port", "service"]), (Chains(listener="other"), ["other"])]
)
def test_only_the_listener_of_a_service_stands_for_a_chain_with_a_server_name(chains, expected):
    plain, named = FilterChain("a"), FilterChain("a", match=FilterChainMatch(server_names=("a",)))
    listeners = (
        Listener("port", 443, Direction.OUTBOUND, (named,)),
        Listener("service", 443, Direction.OUTBOUND, (plain,), service="a"),
        Listener("other", 80, Direction.OUTBOUND, (plain,)),
    )
    test = chain_test(Snapshot(listeners=listeners), chains)
    assert [each.name for each in listeners if test(each, each.chains[0])] == expected


def test_an_inbound_refusal_changes_no_route_table() -> None:
    refused, usual = (compile_for(REVIEWS_SIDECAR, text, SERVICES) for text in (SIDECARS["inbound"][0], ""))
    assert refused.listeners != usual.listeners
    assert refused.route_tables == usual.route_tables
