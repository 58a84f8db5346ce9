"""The split of a Rollout becomes ordinary weights, for all routing APIs."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.model.discovery.split import Split
from meshd.protocol.snapshot.route import Forward
from tests.support.builders.compiled import GATEWAY, SIDECAR, cluster, compiled, endpoints, shares
from tests.support.builders.documents import documents
from tests.support.builders.envoy_filters import envoy_filter
from tests.support.builders.resources import (
    app_service,
    http_gateway,
    joined,
    resource,
    route_to,
    subsets,
    virtual_service,
    workload_entry,
)

SHOP, STABLE, CANARY, V1 = (
    f"outbound|80|{subset}|shop.default.svc.cluster.local" for subset in ("", "rollout_stable", "rollout_canary", "v1")
)
SPLIT = Split("v1", "v2", 10, failed=("v3",))
ADDRESSES = {"10.0.0.1": "v1", "10.0.0.11": "v1", "10.0.0.2": "v2", "10.0.0.3": "v3", "10.0.0.4": "v0"}


def snapshot_of(*resources, scope=SIDECAR, split=SPLIT, versions=("v1", "v2", "v3", "v0")):
    entries = (
        workload_entry(f"shop-{index}", address, f"app: shop, version: {version}")
        for index, (address, version) in enumerate(ADDRESSES.items())
        if version in versions
    )
    service, rollout = app_service("shop", "{name: http, port: 80}"), resource("Rollout", "shop", "{}")
    found = documents(joined(service, rollout, *entries, *resources))
    return compiled(
        tuple(attrs.evolve(e, status=split.to_status()) if e.kind == "Rollout" else e for e in found), scope
    )


def shop_shares(snapshot):
    hosts = (host for table in snapshot.route_tables for host in table.virtual_hosts if "shop" in host.name)
    routes = (route for host in hosts for route in host.routes if not route.match.headers)
    found = [shares(route) for route in routes if isinstance(route.action, Forward)]
    assert all(each == found[0] for each in found)
    return found[0]


def versions_of(snapshot, name):
    return {ADDRESSES[each.host] for each in endpoints(snapshot, name)}


BACKEND = "{service: {name: shop, port: {number: 80}}}"
ROUTES = {
    "default": ((), SIDECAR),
    "Envoy": ((), attrs.evolve(SIDECAR, envoy=True)),
    "VirtualService": ((virtual_service("  - route: [{destination: {host: shop}}]", "shop"),), SIDECAR),
    "Gateway": ((http_gateway("web"), route_to("shop", "shop.example.com", "shop", gateway="web")), GATEWAY),
    "HTTPRoute": (
        (
            resource(
                "HTTPRoute",
                "shop",
                "{parentRefs: [{group: '', kind: Service, name: shop}], rules: [{backendRefs: [{name: shop, port: 80}]}]}",
            ),
        ),
        SIDECAR,
    ),
    "Ingress": (
        (
            resource(
                "Ingress",
                "shop",
                "{ingressClassName: istio, rules: [{host: shop.example.com, http: {paths: [{path: /, pathType: Prefix, "
                f"backend: {BACKEND}}}]}}}}]}}",
                annotations={"kubernetes.io/ingress.class": "istio"},
            ),
        ),
        GATEWAY,
    ),
}


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("kind", ROUTES)
def test_routes_without_a_subset_are_split(kind):
    resources, scope = ROUTES[kind]
    snapshot = snapshot_of(*resources, scope=scope)
    assert shop_shares(snapshot) == {STABLE: 9, CANARY: 1}
    assert [versions_of(snapshot, each) for each in (STABLE, CANARY)] == [{"v1"}, {"v2"}]
    assert [cluster(snapshot, each).version for each in (STABLE, CANARY)] == ["v1", "v2"]


def test_other_destinations_keep_their_share():
    route = "  - route: [{destination: {host: shop}, weight: 80}, {destination: {host: shop, subset: v1}, weight: 20}]"
    snapshot = snapshot_of(subsets("shop", "v1"), "---\n" + virtual_service(route, "shop"))
    assert shop_shares(snapshot) == {STABLE: 18, CANARY: 2, V1: 5}


ALL, STABLE_PART, CANARY_PART = (
    SHOP.replace("||", f"|{part}all|") for part in ("", "rollout_stable_", "rollout_canary_")
)
WITH_BOTH = resource(
    "DestinationRule",
    "shop",
    "{host: shop, subsets: [{name: all, labels: {app: shop}, trafficPolicy: {connectionPool: {tcp: {maxConnections: 7}}}}]}",
)


@pytest.mark.parametrize("scope", [SIDECAR, attrs.evolve(SIDECAR, envoy=True)])
def test_a_subset_with_both_versions_is_split_and_keeps_its_settings(scope):
    route = virtual_service("  - route: [{destination: {host: shop, subset: all}}]", "shop")
    route += "\n---\n"
    patch = {"operation": "MERGE", "value": {"connect_timeout": "3s"}}
    match = {"context": "SIDECAR_OUTBOUND", "cluster": {"subset": "all"}}
    snapshot = snapshot_of(
        WITH_BOTH, route, envoy_filter({"applyTo": "CLUSTER", "match": match, "patch": patch}), scope=scope
    )
    assert shop_shares(snapshot) == {STABLE_PART: 9, CANARY_PART: 1}
    assert [versions_of(snapshot, each) for each in (STABLE_PART, CANARY_PART, ALL)] == [{"v1"}, {"v2"}, {"v1", "v2"}]
    whole, part = cluster(snapshot, ALL), cluster(snapshot, CANARY_PART)
    assert (part.limits, part.tls) == (whole.limits, whole.tls)
    assert part.limits != cluster(snapshot, CANARY).limits


def test_a_gateway_between_networks_has_each_server_name_once():
    server = "{port: {number: 15443, name: tls, protocol: TLS}, hosts: ['*.local'], tls: {mode: AUTO_PASSTHROUGH}}"
    gateway = resource("Gateway", "entry", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
    names = [each.name for each in snapshot_of(WITH_BOTH, gateway, scope=GATEWAY).clusters]
    assert names.count("outbound_.80_.all_.shop.default.svc.cluster.local") == 1


def test_the_own_cluster_has_the_split_as_weights():
    snapshot = snapshot_of()
    weights = {each.host: each.weight for each in endpoints(snapshot, SHOP)}
    assert weights == {"10.0.0.1": 4500, "10.0.0.11": 4500, "10.0.0.2": 1000}
    # The gateway of another network may know no other server name.
    assert cluster(snapshot, CANARY).tls == cluster(snapshot, SHOP).tls


@pytest.mark.parametrize(
    ("versions", "serving"), [(("v1", "v3"), "v1"), (("v2", "v3", "v0"), "v2"), (("v3", "v0"), "v0"), (("v3",), "v3")]
)
def test_no_cluster_is_empty_while_any_version_runs(versions, serving):
    snapshot = snapshot_of(versions=versions)
    assert [versions_of(snapshot, each) for each in (SHOP, STABLE, CANARY)] == [{serving}] * 3


def test_between_releases_only_the_endpoints_differ():
    snapshot = snapshot_of(split=Split("v1"))
    assert (shop_shares(snapshot), versions_of(snapshot, SHOP)) == ({SHOP: 1}, {"v1"})


def test_a_client_that_chooses_its_endpoint_finds_all():
    rule = resource("DestinationRule", "shop", "{host: shop, trafficPolicy: {loadBalancer: {simple: PASSTHROUGH}}}")
    snapshot = snapshot_of(rule)
    assert (shop_shares(snapshot), versions_of(snapshot, SHOP)) == ({SHOP: 1}, set(ADDRESSES.values()))


def cluster_patch(operation, **value):
    patch = {"operation": operation, **({"value": value} if value else {})}
    return envoy_filter(
        {"applyTo": "CLUSTER", "match": {"context": "SIDECAR_OUTBOUND", "cluster": {"name": SHOP}}, "patch": patch}
    )


def test_a_patch_of_the_own_cluster_applies_during_a_release():
    snapshot = snapshot_of(cluster_patch("MERGE", connect_timeout="3s"))
    assert [cluster(snapshot, each).limits.connect_timeout for each in (SHOP, STABLE, CANARY)] == [3.0] * 3


def test_a_refusal_of_the_own_cluster_applies_during_a_release():
    socket = {"name": "tls", "typed_config": {"@type": "a.v3.Tls"}}
    snapshot = snapshot_of(cluster_patch("MERGE", transport_socket=socket))
    assert [endpoints(snapshot, each) for each in (SHOP, STABLE, CANARY)] == [()] * 3


@pytest.mark.parametrize(("remote", "version"), [(("v1", "v2"), "unknown"), (("v2",), "")])
def test_the_gateway_of_a_network_with_both_versions_counts_for_neither(remote, version):
    network = "topology.istio.io/network"
    labels = f"app: shop, security.istio.io/tlsMode: istio, {network}: west"
    entries = (
        workload_entry(f"far-{each}", f"10.1.0.{each[1]}", f"{labels}, version: {each}", "shop") for each in remote
    )
    spec = "{externalIPs: [10.9.0.1], ports: [{name: tls, port: 15443}]}"
    entry = resource("Service", "entry", spec, labels={network: "west"})
    scope = attrs.evolve(SIDECAR, labels=((network, "east"),))
    (gateway,) = endpoints(snapshot_of(entry, *entries, scope=scope, versions=("v1",)), CANARY)
    assert (gateway.port, gateway.peer.version) == (15443, version)


@pytest.mark.parametrize("restarted", [("v1",), ("v1", "v2", "v3", "v0")])
def test_labels_count_until_the_replaced_stable_instances_have_a_name(restarted):
    builds = {version: "new" if version in restarted else "old" for version in ADDRESSES.values()}
    entries = (
        workload_entry(f"shop-{index}", address, f"app: shop, version: {version}, meshd.dev/build: {builds[version]}")
        for index, (address, version) in enumerate(ADDRESSES.items())
    )
    split = attrs.evolve(SPLIT, builds=tuple(((version, "old"), version) for version in builds))
    snapshot = snapshot_of(*entries, split=split, versions=())
    assert (versions_of(snapshot, STABLE), versions_of(snapshot, CANARY)) == ({"v1"}, {"v2"})
