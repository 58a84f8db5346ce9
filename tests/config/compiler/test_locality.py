"""Priorities and weights of endpoints, as Istio gives them, by where they and the proxy are."""

from __future__ import annotations

import pytest

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.cluster import BackendUtilization, Cluster, Warmup, Zones
from tests.config.compiler.cases import EJECTS, locality_policy, spread_service
from tests.support.builders.compiled import cluster, compiled, endpoints
from tests.support.builders.resources import mesh_config, resource

WEB = "outbound|80||web.default.svc.cluster.local"
ANNOTATED_NAMESPACE = resource(
    "Namespace", "default", "{}", annotations="{networking.istio.io/traffic-distribution: PreferClose}"
)


def at(place: str, **labels: str) -> ProxyAttributes:
    """A proxy of some place."""
    return ProxyAttributes(labels=(("istio-locality", place.replace("/", ".")), *labels.items()))


def priorities(text: str, scope: ProxyAttributes = at("r1/z1/s1")) -> list[int]:
    return [each.priority for each in endpoints(compiled(text, scope), WEB)]


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ("", [0, 0, 0, 0, 0]),
        (locality_policy("failover: [{from: r1, to: r3}]", ""), [0, 0, 0, 0, 0]),
        (EJECTS, [0, 1, 2, 3, 3]),
        (locality_policy("enabled: false"), [0, 0, 0, 0, 0]),
        (locality_policy("failover: [{from: r1, to: r3}]"), [0, 1, 2, 4, 3]),
        (locality_policy("failover: [{from: r2, to: r3}]"), [0, 1, 2, 3, 3]),
        # Two labels: both, the first, none of them.
        (
            locality_policy("failoverPriority: [topology.kubernetes.io/region, topology.kubernetes.io/zone]"),
            [0, 0, 1, 2, 2],
        ),
        (locality_policy("failoverPriority: [v=3]"), [1, 1, 0, 1, 1]),
        # Labels first, then places.
        (locality_policy("failoverPriority: [v=3], failover: [{from: r1, to: r3}]"), [1, 2, 0, 4, 3]),
        # Zones are for the proxy to compare; regions make priorities, with outlier detection or without.
        ("loadBalancer: {zoneAwareLbSetting: {}}", [0, 0, 0, 1, 1]),
        ("loadBalancer: {zoneAwareLbSetting: {enabled: false}}", [0, 0, 0, 0, 0]),
        ("loadBalancer: {zoneAwareLbSetting: {failover: [{from: r1, to: r3}]}}", [0, 0, 0, 2, 1]),
        ("loadBalancer: {zoneAwareLbSetting: {failoverPriority: [v=4]}}", [1, 1, 1, 0, 2]),
    ],
)
def test_priorities(policy: str, expected: list[int]) -> None:
    assert priorities(spread_service(policy)) == expected


def test_priorities_without_a_first_one_begin_at_0() -> None:
    assert priorities(spread_service(EJECTS), at("r2/z9")) == [1, 1, 1, 0, 1]
    assert priorities(spread_service(EJECTS), at("elsewhere")) == [0, 0, 0, 0, 0]


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("service", "more", "scope", "expected"),
    [
        ("trafficDistribution: PreferClose", "", at("r1/z1"), [0, 0, 1, 2, 2]),
        ("trafficDistribution: PreferSameZone", "", at("r1/z1"), [0, 0, 1, 2, 2]),
        ("trafficDistribution: PreferSameNode", "", at("r1/z1/s1"), [0, 1, 2, 3, 3]),
        ("", ANNOTATED_NAMESPACE, at("r1/z1"), [0, 0, 1, 2, 2]),
        ("", mesh_config("localityLbSetting: {enabled: false}"), at("r1/z1"), [0, 0, 0, 0, 0]),
        ("", mesh_config("zoneAwareLbSetting: {}"), at("r1/z1"), [0, 0, 0, 1, 1]),
        ("", mesh_config("defaultTrafficPolicy: {outlierDetection: {}}"), at("r1/z1/s1"), [0, 1, 2, 3, 3]),
    ],
)
def test_what_others_say_than_a_rule(service: str, more: str, scope: ProxyAttributes, expected: list[int]) -> None:
    assert priorities(spread_service(service=service, more=more), scope) == expected


def test_a_rule_counts_more_than_the_service() -> None:
    text = spread_service(locality_policy("enabled: false", ""), service="trafficDistribution: PreferClose")
    assert priorities(text) == [0, 0, 0, 0, 0]


def test_shares_need_no_outlier_detection() -> None:
    rule = "{from: r1/*, to: {r1/z1/*: 70, r1/z2: 20, r3/*: 10}}"
    text = spread_service(locality_policy(f"distribute: [{rule}]", ""))
    found = endpoints(compiled(text, at("r1/z5")), WEB)
    # 70 for two subzones; r2 gets nothing.
    assert [(each.locality, each.locality_weight) for each in found] == [
        ("r1/z1/s1", 35),
        ("r1/z1/s2", 35),
        ("r1/z2/s1", 20),
        ("r3/z1/s1", 10),
    ]
    assert {each.locality_weight for each in endpoints(compiled(text, at("r2")), WEB)} == {0}, "not for this proxy"


def test_localities_of_one_priority_get_shares_where_a_rule_orders_them() -> None:
    text = spread_service(locality_policy("failoverPriority: [topology.kubernetes.io/region]"))
    found = endpoints(compiled(text, at("r1")), WEB)
    assert [(each.priority, each.locality_weight) for each in found] == [(0, 1), (0, 1), (0, 1), (1, 1), (1, 1)]


@pytest.mark.parametrize(
    "scope",
    [
        ProxyAttributes(labels=(("topology.kubernetes.io/region", "r2"), ("topology.kubernetes.io/zone", "z1"))),
        ProxyAttributes(labels=(("topology.istio.io/locality", "r2.z1"),)),
        ProxyAttributes(labels=(("istio-locality", "r2/z1"),)),
        # What a WorkloadEntry says of its address.
        ProxyAttributes(address="10.0.0.4"),
    ],
)
def test_where_a_proxy_is(scope: ProxyAttributes) -> None:
    assert priorities(spread_service(EJECTS), scope) == [1, 1, 1, 0, 1]


def zones_of(
    scope: ProxyAttributes, policy: str = "loadBalancer: {zoneAwareLbSetting: {minClusterSize: 3}}"
) -> Zones | None:
    return cluster(compiled(spread_service(policy), scope), WEB).zones


def test_callers_are_the_others_of_the_same_service() -> None:
    """Here ``web`` calls itself; each version is a kind of its own, as are the pods of one ReplicaSet."""
    assert zones_of(at("r1/z1/s1", app="web")) == Zones(
        "r1/z1/s1", (("r1/z1/s1", 1), ("r1/z1/s2", 1), ("r1/z2/s1", 1)), 3
    )
    assert zones_of(at("r1/z1/s1", app="web", version="2")) is None
    assert zones_of(at("r1/z1/s1", app="another")) is None
    assert zones_of(at("r1/z1/s1", app="web"), EJECTS) is None


SLICE = """
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: web-1, labels: {kubernetes.io/service-name: web}}
ports: [{port: 8080, name: http}]
endpoints:
- {addresses: [10.0.0.1], zone: z1}
- {addresses: [10.0.0.2], zone: z2, nodeName: n1}
- {addresses: [10.0.0.3], zone: z2, nodeName: n2}
"""


def test_the_endpoints_of_a_slice_are_in_the_proxys_region() -> None:
    scope = at("r1/z2", **{"kubernetes.io/hostname": "n1"})
    assert priorities(spread_service(EJECTS, [], more=SLICE), scope) == [1, 0, 0]
    assert priorities(spread_service("", [], "trafficDistribution: PreferSameNode", SLICE), scope) == [2, 0, 1]


def test_a_service_may_permit_only_endpoints_on_the_callers_node() -> None:
    text = spread_service("", [], "internalTrafficPolicy: Local", SLICE)

    def hosts(scope: ProxyAttributes) -> list[str]:
        return [each.host for each in endpoints(compiled(text, scope), WEB)]

    assert hosts(at("r1", **{"kubernetes.io/hostname": "n1"})) == ["10.0.0.2"]
    assert hosts(at("r1", **{"kubernetes.io/hostname": "n3"})) == []
    # The address of a workload is enough if the caller itself serves a Service.
    assert hosts(ProxyAttributes(address="10.0.0.3")) == ["10.0.0.3"]
    assert len(hosts(at("r1"))) == 3, "the node of a caller outside the cluster is unknown"
    assert "the caller's node" in cluster(compiled(text, at("r1")), WEB).health_problem


def test_reported_utilization_replaces_the_shares_of_localities() -> None:
    given = "weightStabilizationPeriod: 5s, weightUpdatePeriod: 10ms, errorUtilizationPenaltyPercent: 50"
    used = f"backendUtilization: {{{given}, metricNamesForComputingUtilization: [a]}}"
    rule = "{from: r1/*, to: {r1/z1/*: 70, r1/z2: 30}}"
    text = spread_service(
        f"loadBalancer: {{{used}, warmup: {{duration: 1m}}, localityLbSetting: {{distribute: [{rule}]}}}}"
    )
    snapshot = compiled(text, at("r1/z5"))
    found: Cluster = cluster(snapshot, WEB)
    assert found.utilization == BackendUtilization(5.0, 180.0, 0.1, 0.5, ("a",))
    assert found.warmup is None
    shares = [(each.locality, each.locality_weight) for each in endpoints(snapshot, WEB)]
    assert shares == [("r1/z1/s1", 0), ("r1/z1/s2", 0), ("r1/z2/s1", 0)], "other localities get no requests"
    zones = spread_service(f"loadBalancer: {{{used}, zoneAwareLbSetting: {{}}}}")
    assert cluster(compiled(zones, at("r1/z1")), WEB).zones is None


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("warmupDurationSecs: 30s", Warmup(30)),
        ("warmup: {duration: 1m}", Warmup(60)),
        ("warmup: {duration: 1m, minimumPercent: 0, aggression: 2}", Warmup(60, 0, 2)),
        ("simple: RANDOM", None),
    ],
)
def test_warmup(given: str, expected: Warmup | None) -> None:
    found: Cluster = cluster(compiled(spread_service(f"loadBalancer: {{{given}}}")), WEB)
    assert found.warmup == expected
