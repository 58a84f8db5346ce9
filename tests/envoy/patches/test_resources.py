"""EnvoyFilters and WasmPlugins, from their YAML to the resources that Envoy gets."""

from __future__ import annotations

import json
from typing import Any

import attrs
import pytest

from meshd.app.envoy.translation import SnapshotTranslator
from meshd.app.proxy.ipv6 import with_ipv6_outbound
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.discovery.split import Split
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.context import EnvoyLimits, EnvoySockets
from meshd.envoy.patches.extensions import Download, WasmModule
from meshd.envoy.patches.resources import apply_patches
from meshd.envoy.resources import LISTENERS
from meshd.envoy.values import get
from meshd.net.address import Address
from meshd.protocol.snapshot.addresses import allocate
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.dns.leases import AddressLeases
from tests.support.builders.documents import documents
from tests.support.builders.envoy import patch
from tests.support.builders.envoy_filters import ACCEPTED, LOGIN, RBAC, TYPES, envoy_filter, guard, login
from tests.support.features import needs_features

MANAGER = "envoy.filters.network.http_connection_manager"
HTTP = "envoy.filters.http."
CLOSED = "unenforced[EnvoyFilter/default/guard]"
WEB = "outbound|9080||web.example.com"
MESH = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: web}
spec:
  hosts: [web.example.com]
  resolution: STATIC
  ports: [{number: 9080, name: http, protocol: HTTP}, {number: 9090, name: http-other, protocol: HTTP}]
  endpoints: [{address: 10.0.0.1}]
---
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: edge}
spec:
  servers:
  - {port: {number: 80, name: http, protocol: HTTP}, hosts: [a.example.com, b.example.com]}
  - {port: {number: 81, name: secure, protocol: HTTP}, hosts: [a.example.com], tls: {httpsRedirect: true}}
  - {port: {number: 90, name: tcp, protocol: TCP}, hosts: [a.example.com]}
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: {name: web}
spec:
  hosts: [a.example.com, b.example.com]
  gateways: [edge]
  http:
  - {name: old, match: [{uri: {exact: /old}}], redirect: {uri: /}}
  - {name: main, route: [{destination: {host: web.example.com, port: {number: 9080}}}]}
  tcp: [{route: [{destination: {host: web.example.com, port: {number: 9080}}}]}]
---
"""
RELEASE = guard("meshd.dev/v1", "Rollout", {"service": "web.example.com"})
POLICY = guard("security.istio.io/v1", "AuthorizationPolicy", {"rules": [{}]})


def compiled(text: str, kind: Any = "gateway", *, envoy: bool = True) -> Snapshot:
    scope = ProxyAttributes(kind, app_ports=(8080,), envoy=envoy)
    status = Split("", "v2", 10).to_status()
    found = (attrs.evolve(each, status=status) if each.kind == "Rollout" else each for each in documents(MESH + text))
    return compile_snapshot(Mesh.of(tuple(found)), scope)


class Result:
    """What the Envoy of one proxy gets."""

    def __init__(self, text: str, kind: str = "gateway", rejected: tuple[str, ...] = (), *, dns=False) -> None:
        snapshot = with_ipv6_outbound(compiled(text, kind))
        snapshot = AddressLeases().adapt(snapshot) if dns else snapshot
        addresses = {each.name: Address("127.0.0.1", 20000 + each.port) for each in snapshot.listeners if each.bound}
        plain = SnapshotTranslator(EnvoySockets("/run"), EnvoyLimits(), "").translate(snapshot, addresses, None)
        self.omitted = []
        downloads = {WasmModule("file:///a.wasm"): Download("/run/a.wasm")}
        patched = apply_patches(plain, snapshot, self.omitted.append, downloads, dict.fromkeys(rejected, "no"))
        others = patched.resources.others
        self.problems = patched.problems
        self.listeners = {each["name"]: each for each in json.loads(others[LISTENERS].body)["resources"]}
        self.tables = {
            key[1]: json.loads(each.body)["resources"][0] for key, each in others.items() if key[0] == "routes"
        }
        self.clusters = {name: json.loads(each) for name, each in patched.resources.clusters.items()}

    def filters(self, port: int = 80) -> list[Any]:
        return list(self.listeners[f"0.0.0.0_{port}"]["filter_chains"][0]["filters"])

    def http(self, port: int = 80) -> list[str]:
        return http_names(self.listeners[f"0.0.0.0_{port}"]["filter_chains"][0])

    def host(self, domain: str = "a.example.com", table: str = "http.80") -> Any:
        return next(each for each in self.tables[table]["virtual_hosts"] if domain in each["domains"])

    def routes(self, domain: str = "a.example.com", table: str = "http.80") -> list[str]:
        return list(dict.fromkeys(each["name"] for each in self.host(domain, table)["routes"]))


def http_names(chain: Any) -> list[str]:
    filters = (get(each, "typed_config", "http_filters") or () for each in chain["filters"])
    return [one["name"].removeprefix(HTTP) for each in filters for one in each]


def beside(name: str, operation: str = "INSERT_BEFORE", value: Any = LOGIN) -> Any:
    chain = {"filter": {"name": MANAGER, "subFilter": {"name": name}}}
    return patch("HTTP_FILTER", operation, value, "GATEWAY", listener={"filterChain": chain})


def plugin(name: str, **spec: Any) -> str:
    return guard("extensions.istio.io/v1alpha1", "WasmPlugin", {"url": "file:///a.wasm", **spec}, name=name)


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize(
    ("change", "order"),
    [
        (login("GATEWAY"), "login rbac fault cors"),
        (beside(f"{HTTP}router"), "rbac fault cors login"),
        (beside("envoy.router"), "rbac fault cors login"),
        (beside("istio.metadata_exchange", "INSERT_AFTER"), "login rbac fault cors"),
        (beside("istio_authn"), "login rbac fault cors"),
        (beside(f"{HTTP}rbac", "INSERT_AFTER"), "rbac login fault cors"),
        (beside(f"{HTTP}cors"), "rbac fault login cors"),
        (beside("istio.stats"), "rbac fault cors login"),
        (beside(f"{HTTP}fault", "REPLACE"), "rbac login cors"),
        (beside(f"{HTTP}fault", "REMOVE", None), "rbac cors"),
        (login("SIDECAR_INBOUND"), "rbac fault cors"),
        (login("GATEWAY", listener={"portNumber": 8080}), "login rbac fault cors"),
        (login("GATEWAY", listener={"portNumber": 81}), "rbac fault cors"),
    ],
)
def test_filters_of_istio_are_anchors(change, order):
    result = Result(POLICY + envoy_filter(change))
    assert (result.http(), result.problems) == (
        [
            *order.split(),
            "meshd.before_authorizer",
            "meshd.corrections",
            "meshd.reason",
            "meshd.route_authorizer",
            "meshd.websocket",
            "meshd.login",
            "again",
            "router",
        ],
        {},
    )


def test_an_inserted_filter_with_an_old_name_is_an_anchor():
    result = Result(envoy_filter(beside("envoy.router", value={"name": "envoy.buffer"}), beside("envoy.buffer")))
    assert "login envoy.buffer" in " ".join(result.http())


def test_only_a_proxy_with_envoy_gets_patches_and_it_gets_neither_closure_nor_translation():
    text = envoy_filter(login("GATEWAY")) + plugin("a")
    assert compiled(text).listeners == compiled("").listeners
    assert compiled(text, envoy=False).envoy is None
    assert "unenforced[WasmPlugin/default/a]" in repr(compiled(text, envoy=False).listeners)


@pytest.mark.parametrize(
    "change",
    [patch("BOOTSTRAP", "MERGE", {}, "ANY"), {**login("GATEWAY"), "match": {"proxy": {"metadata": {"A": "b"}}}}],
    ids=["bootstrap", "metadata"],
)
def test_a_resource_that_envoy_cannot_run_keeps_its_closure(change):
    snapshot = compiled(envoy_filter(change, login("GATEWAY")))
    assert (snapshot.envoy, CLOSED in repr(snapshot.listeners)) == (None, True)


def test_a_patch_finds_a_rate_limit_by_envoy_s_name():
    limit = guard("meshd.dev/v1", "RateLimit", {"limits": [{"requests": 1, "per": "hour", "by": ["remote.ip"]}]})
    names = Result(limit + envoy_filter(beside(f"{HTTP}local_ratelimit"))).http()
    assert names.index(LOGIN["name"].removeprefix(HTTP)) < names.index("meshd.attributes")


def test_a_missing_anchor_closes_the_traffic_and_no_patch_of_the_resource_is_applied():
    timeout = patch("CLUSTER", "MERGE", {"connect_timeout": "7s"}, "GATEWAY")
    result = Result(envoy_filter(beside(f"{HTTP}jwt_authn"), timeout))
    assert (result.http()[0], result.clusters[WEB]["connect_timeout"]) == (CLOSED, "10s")
    assert "jwt_authn, which does not exist" in result.problems["EnvoyFilter default/guard"]
    assert result.filters(90)

    accepted = Result(envoy_filter(beside(f"{HTTP}jwt_authn"), annotations=ACCEPTED))
    assert (CLOSED in accepted.http(), "jwt_authn" in accepted.omitted[0].problem) == (False, True)


def test_merges_come_after_insertions_and_filters_get_their_extension_config():
    discovered = {"name": "login", "config_discovery": {"config_source": {"ads": {}}}}
    more = {"typed_config": {**LOGIN["typed_config"], "stat_prefix": "a"}}
    patches = (beside("login", "MERGE", more), patch("HTTP_FILTER", "INSERT_FIRST", discovered, "GATEWAY"))
    result = Result(
        envoy_filter(*patches) + envoy_filter(patch("EXTENSION_CONFIG", "ADD", LOGIN, "ANY"), name="config")
    )
    assert result.filters()[0]["typed_config"]["http_filters"][0] == {"name": "login", **more}
    assert Result(envoy_filter(*patches)).http()[0] == CLOSED


def test_listeners_chains_and_network_filters():
    tcp = {"filterChain": {"filter": {"name": "envoy.filters.network.tcp_proxy"}}}
    manager = {"typed_config": {"@type": f"{TYPES}.network.http_connection_manager.v3.HttpConnectionManager"}}
    manager["typed_config"] |= {"serverName": "edge"}
    text = envoy_filter(
        patch("LISTENER", "MERGE", {"per_connection_buffer_limit_bytes": 7}, "GATEWAY", listener={"portNumber": 80}),
        patch("LISTENER", "REMOVE", None, "GATEWAY", listener={"name": "0.0.0.0_81"}),
        patch("LISTENER", "ADD", {"name": "new"}, "ANY"),
        patch("LISTENER_FILTER", "INSERT_FIRST", {"name": "first"}, "GATEWAY", listener={"portNumber": 90}),
        patch("FILTER_CHAIN", "ADD", {"name": "second"}, "GATEWAY", listener={"portNumber": 90}),
        patch("NETWORK_FILTER", "INSERT_BEFORE", RBAC, "GATEWAY", listener=tcp),
        patch("NETWORK_FILTER", "MERGE", manager, "GATEWAY", listener={"filterChain": {"filter": {"name": MANAGER}}}),
    )
    result = Result(text)
    assert (set(result.listeners), set(result.tables)) == ({"0.0.0.0_80", "0.0.0.0_90", "new"}, {"http.80"})
    assert result.listeners["0.0.0.0_80"]["per_connection_buffer_limit_bytes"] == 7
    opaque = result.listeners["0.0.0.0_90"]
    assert (opaque["listener_filters"][0], opaque["filter_chains"][1]["name"]) == ({"name": "first"}, "second")
    assert [each["name"] for each in result.filters(90)][-2:] == ["rbac", "envoy.filters.network.tcp_proxy"]
    (settings,) = (each["typed_config"] for each in result.filters())
    assert (settings["serverName"], "server_header_transformation" in settings) == ("edge", False)
    assert Result(text, rejected=("EnvoyFilter default/guard",)).filters(90) == []


def test_tables_hosts_and_routes():
    def at(**vhost: Any) -> Any:
        return {"routeConfiguration": {"vhost": vhost}}

    refusal = {"name": "new", "match": {"prefix": "/admin"}, "direct_response": {"status": 403}}
    text = envoy_filter(
        patch("ROUTE_CONFIGURATION", "MERGE", {"request_headers_to_remove": ["a"]}, "GATEWAY"),
        patch("VIRTUAL_HOST", "MERGE", {"request_headers_to_remove": ["b"]}, "GATEWAY", **at(name="b.example.com:80")),
        patch("VIRTUAL_HOST", "ADD", {"name": "c", "domains": ["c.example.com"]}, "GATEWAY"),
        patch("HTTP_ROUTE", "INSERT_AFTER", refusal, "GATEWAY", **at(name="a.example.com:80", route={"name": "old"})),
        patch("HTTP_ROUTE", "INSERT_FIRST", refusal, "GATEWAY", routeConfiguration={"portNumber": 81}),
        patch("HTTP_ROUTE", "MERGE", {"route": {"idle_timeout": "7s"}}, "GATEWAY"),
        patch("HTTP_ROUTE", "REMOVE", None, "GATEWAY", **at(domainName="b.example.com", route={"action": "REDIRECT"})),
    )
    result = Result(text)
    assert result.tables["http.80"]["request_headers_to_remove"] == ["meshd-claimed-client", "a"]
    assert [result.host(f"{each}.example.com").get("request_headers_to_remove") for each in "abc"] == [
        None,
        ["b"],
        None,
    ]
    assert (result.routes(), result.routes("b.example.com")) == (["old", "new", "main"], ["main"])
    assert result.routes(table="http.81")[:2] == ["", "new"]
    assert {each["name"] for each in result.host()["routes"] if get(each, "route", "idle_timeout")} == {"main"}
    closed = Result(text, rejected=("EnvoyFilter default/guard",)).host()["routes"][0]
    assert (closed["name"], closed["match"]["prefix"]) == (CLOSED, "/admin")


@needs_features("rollouts")
@pytest.mark.parametrize("envoy", [False, True])
def test_a_route_is_inserted_after_all_copies_that_a_release_makes_of_its_anchor(envoy):
    rest = {"name": "rest", "match": {"prefix": "/"}, "direct_response": {"status": 404}}
    anchor = {"vhost": {"route": {"name": "main"}}}
    text = RELEASE + envoy_filter(patch("HTTP_ROUTE", "INSERT_AFTER", rest, "GATEWAY", routeConfiguration=anchor))
    if envoy:
        names = [route["name"] for route in Result(text).host()["routes"]]
    else:
        names = [route.name for route in compiled(text, envoy=False).route_tables[0].virtual_hosts[0].routes]
    assert names[-3:] == ["main", "main", "rest"]


@needs_features("rollouts")
@pytest.mark.parametrize("release", ["", RELEASE], ids=["stable", "release"])
def test_a_written_route_with_a_further_header_is_no_copy(release):
    to_web = {"route": [{"destination": {"host": "web.example.com", "port": {"number": 9080}}}], "timeout": "5s"}
    rules = [to_web | {"match": [{"headers": {"x-team": {"exact": "a"}}}]}, to_web]
    spec = {"hosts": ["b.example.com"], "gateways": ["edge"], "http": rules}
    rest = {"name": "rest", "match": {"prefix": "/"}, "direct_response": {"status": 403}}
    anchor = {"vhost": {"route": {"action": "ROUTE"}}}
    insertion = envoy_filter(patch("HTTP_ROUTE", "INSERT_AFTER", rest, "GATEWAY", routeConfiguration=anchor))
    result = Result(release + guard("networking.istio.io/v1", "VirtualService", spec) + insertion)
    routes = result.host("b.example.com")["routes"]
    for_team = [route for route in routes if "x-team" in str(route["match"])]
    assert routes[: len(for_team) + 1] == [*for_team, rest]


def test_clusters():
    socket = {"name": "envoy.transport_sockets.tls", "typed_config": {"@type": "a.v3.Tls", "sni": "a"}}
    text = envoy_filter(
        patch("CLUSTER", "MERGE", {"transport_socket": socket}, "GATEWAY", cluster={"portNumber": 9080}),
        patch("CLUSTER", "REMOVE", None, "GATEWAY", cluster={"service": "web.example.com", "portNumber": 9090}),
        patch("CLUSTER", "ADD", {"name": "new"}, "ANY"),
    )
    clusters = Result(text).clusters
    assert (clusters[WEB]["transport_socket"], WEB.replace("9080", "9090") in clusters) == (socket, False)
    assert not {WEB, "new"} & Result(text, rejected=("EnvoyFilter default/guard",)).clusters.keys()
    assert "new" in clusters


@needs_features("rollouts")
def test_a_patch_for_the_name_of_a_cluster_applies_during_a_release():
    subsets = [WEB.replace("||", f"|{each}|") for each in ("rollout_stable", "rollout_canary")]
    text = envoy_filter(patch("CLUSTER", "MERGE", {"alt_stat_name": "own"}, "GATEWAY", cluster={"name": WEB}))
    clusters = Result(RELEASE + text).clusters
    assert [clusters[each]["alt_stat_name"] for each in subsets] == ["own", "own"]


def test_plugins_follow_their_phases_and_priorities():
    text = plugin("last") + plugin("low", phase="AUTHZ") + plugin("high", phase="AUTHZ", priority=5)
    text += plugin("first", phase="AUTHN", match=[{"ports": [{"number": 80}]}, {"mode": "CLIENT"}])
    text += plugin("server", match=[{"mode": "SERVER"}]) + plugin("tcp", type="NETWORK")
    text += plugin("optional", url="file:///missing", failStrategy="FAIL_OPEN")
    result = Result(POLICY + text)
    assert [each.rpartition(".")[2] for each in result.http()][:6] == ["first", "high", "low", "rbac", "last", "fault"]
    (network,) = (each for each in result.filters(90) if each["name"].endswith(".tcp"))
    assert get(network, "typed_config", "config", "vm_config", "code") == {"local": {"filename": "/run/a.wasm"}}
    assert set(result.problems) == {"WasmPlugin default/optional"}
    assert Result(plugin("a", url="file:///missing")).http()[0] == "unenforced[WasmPlugin/default/a]"


def test_no_way_through_a_sidecar_bypasses_a_filter_for_one_port():
    patches = (login("SIDECAR_INBOUND", listener={"portNumber": 8080}), login("ANY", listener={"portNumber": 9080}))
    result = Result(envoy_filter(*patches), "sidecar")
    inbound = [each for each in result.listeners["virtualInbound"]["filter_chains"] if http_names(each)]
    patched = [each["filter_chain_match"] for each in inbound if "login" in http_names(each)]
    assert {each.get("destination_port") for each in patched} == {8080, 35006}
    protocols = [each.get("application_protocols", ()) for each in patched]
    assert all("http/1.0" in each for each in protocols if "h2c" in each)
    assert ("login" in result.http(9080), "login" in result.http(9090)) == (True, False)
    explicit = [name for name in result.tables if name.startswith("explicit")]
    assert explicit
    for name in explicit:
        assert result.routes("web.example.com:9080", name) == [CLOSED]
        assert CLOSED not in result.routes("web.example.com:9090", name)


@pytest.mark.parametrize(
    ("given", "seconds"), [("50ms", "0.05s"), ("1m30s", "90s"), ("0s", "0s"), ("999999h", "3599996400s")]
)
def test_durations_have_the_units_that_istio_reads(given, seconds):
    value = {"connect_timeout": given, "alt_stat_name": given}
    cluster = Result(envoy_filter(patch("CLUSTER", "MERGE", value, "GATEWAY"))).clusters[WEB]
    assert (cluster["connect_timeout"], cluster["alt_stat_name"]) == (seconds, given)


def test_a_patch_for_a_server_name_applies_at_the_virtual_address():
    ports = [{"number": 443, "name": "tls", "protocol": "TLS"}]
    entry = {"hosts": ["a.test", "b.test"], "resolution": "DNS", "ports": ports}
    config = {"@type": "type.googleapis.com/envoy.extensions.filters.network.rbac.v3.RBAC", "stat_prefix": "a"}
    denial = {
        "applyTo": "NETWORK_FILTER",
        "match": {"context": "SIDECAR_OUTBOUND", "listener": {"filterChain": {"sni": "a.test"}}},
        "patch": {"operation": "INSERT_FIRST", "value": {"name": "denial", "typed_config": config | {"rules": {}}}},
    }
    text = guard("networking.istio.io/v1", "ServiceEntry", entry) + "\n---\n" + envoy_filter(denial)
    listeners, addresses = Result(text, "sidecar", dns=True).listeners, allocate(entry["hosts"])
    assert [host for host, ip in addresses.items() if "denial" in str(listeners[f"{ip}_443"])] == ["a.test"]
