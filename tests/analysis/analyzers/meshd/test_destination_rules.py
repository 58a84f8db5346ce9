"""DestinationRules beside each other, and subsets that nobody uses or sees."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.destination_rules import (
    check_port_inheritance,
    invisible_subsets,
    overridden_destination_rules,
    unused_subsets,
)
from tests.support.builders.analyzers import assert_needs_all, lines, rule, service, virtual_service, workload
from tests.support.builders.resources import document, gateway

POLICY = "trafficPolicy: {loadBalancer: {simple: RANDOM}}"
V1, V2 = "{name: v1, labels: {version: v1}}", "{name: v2, labels: {version: v2}}"


def test_the_second_policy_and_subset_are_not_heeded() -> None:
    found = lines(
        overridden_destination_rules,
        rule(f"{{host: a, {POLICY}, subsets: [{V1}]}}", name="one"),
        rule(f"{{host: a.default.svc.cluster.local, {POLICY}, subsets: [{V1}, {V2}]}}", name="two"),
    )
    assert [line.partition(": ")[0] for line in found] == [
        "MD0034 9:43 this trafficPolicy does not apply",
        'MD0034 9:102 the subset "v1" does not apply',
    ]
    assert "DestinationRule default/one (f.yaml:1:1) has the same host a.default.svc.cluster.local" in found[0]


def test_the_older_counts() -> None:
    def at(name: str, year: int) -> str:
        metadata = f"creationTimestamp: '{year}-01-01T00:00:00Z'"
        return document("DestinationRule", f"{{host: a, {POLICY}}}", name=name, metadata=metadata)

    [line] = lines(overridden_destination_rules, at("a", 2022), at("b", 2021))
    assert line.startswith("MD0034 4:")
    assert "DestinationRule default/b" in line


@pytest.mark.parametrize(
    "other",
    [
        rule(f"{{host: a, subsets: [{V2}]}}", name="two"),
        rule(f"{{host: b, {POLICY}}}", name="two"),
        rule(f"{{host: a, {POLICY}}}", name="two", namespace="other"),
        rule(f"{{host: a, {POLICY}, workloadSelector: {{matchLabels: {{app: x}}}}}}", name="two"),
    ],
)
def test_rules_that_leave_each_other_alone(other: str) -> None:
    assert lines(overridden_destination_rules, rule(f"{{host: a, {POLICY}, subsets: [{V1}]}}", name="one"), other) == []


RULE = rule(f"{{host: a, subsets: [{V1}, {V2}]}}")
TO_V1 = "route: [{destination: {host: a, subset: v1}}]"


def test_unused_subsets() -> None:
    [line] = lines(unused_subsets, virtual_service(TO_V1), RULE)
    assert line.startswith("MD0033 12:62 ")
    assert 'no route uses the subset "v2"' in line


@pytest.mark.parametrize(
    "others",
    [
        (virtual_service("route: [{destination: {host: a}}]"),),
        (virtual_service("route: [{destination: {host: b, subset: v1}}]"),),
        (virtual_service(f"{TO_V1}, mirror: {{host: a, subset: v2}}"),),
        (
            virtual_service(TO_V1),
            document(
                "Gateway",
                "{selector: {a: b}, servers: [{port: {number: 15443, name: tls, protocol: TLS}, hosts: ['*.local'], "
                "tls: {mode: AUTO_PASSTHROUGH}}]}",
                name="gw",
            ),
        ),
    ],
)
def test_subsets_that_may_be_used(others: tuple[str, ...]) -> None:
    assert lines(unused_subsets, RULE, *others) == []


TO_OTHER = virtual_service(
    "route: [{destination: {host: a.other.svc.cluster.local, subset: v1}}]", metadata="name: x, namespace: mine"
)
SERVICE = service("a", "{name: http, port: 80}", namespace="other")
HOST = "host: a.other.svc.cluster.local"


def test_a_rule_of_the_caller_hides_the_owners() -> None:
    found = lines(
        invisible_subsets,
        TO_OTHER,
        SERVICE,
        rule(f"{{{HOST}, subsets: [{V1}]}}", namespace="other"),
        rule(f"{{{HOST}, subsets: [{V2}]}}", name="mine", namespace="mine"),
    )
    assert len(found) == 1
    assert found[0].startswith("MD0047 7:")
    assert (
        "there, DestinationRule mine/mine applies to a.other.svc.cluster.local and does not define this subset"
        in found[0]
    )


def test_only_callers_of_a_route_need_its_subset() -> None:
    """Istio's page on egress gateways: the route to the gateway is none of the gateway's."""
    edge = gateway("{port: {number: 80, name: http, protocol: HTTP}, hosts: ['*']}", "out", selector="istio: egress")
    route = "match: [{gateways: [%s]}], route: [{destination: {host: a.other.svc.cluster.local, subset: v1}}]"
    there = (edge, workload("out", "istio: egress", namespace="other"), SERVICE, rule(f"{{{HOST}, subsets: [{V1}]}}"))
    ours = virtual_service(route % "mesh", more="gateways: [out, mesh]")
    assert lines(invisible_subsets, ours, *there) == []
    [line] = lines(invisible_subsets, virtual_service(route % "out", more="gateways: [out, mesh]"), *there)
    assert "callers in namespace other get 503" in line


def test_a_rule_that_is_not_exported() -> None:
    private = rule(f"{{{HOST}, subsets: [{V1}], exportTo: [.]}}", namespace="other")
    [line] = lines(invisible_subsets, TO_OTHER, SERVICE, private)
    assert "callers in namespace mine get 503" in line
    assert "is not visible there" in line


@pytest.mark.parametrize(
    "others",
    [
        (rule(f"{{{HOST}, subsets: [{V1}]}}", namespace="other"),),
        (rule(f"{{{HOST}, subsets: [{V1}], exportTo: [mine]}}", namespace="other"),),
        (rule(f"{{{HOST}, subsets: [{V1}]}}", namespace="istio-system"),),
        # Its own mistake is told, and not what follows from it.
        (rule(f"{{{HOST}, subsets: [{V1}, {V1}]}}", namespace="other"),),
        (
            rule(f"{{{HOST}, subsets: [{V1}], exportTo: [.]}}", namespace="other"),
            rule(f"{{{HOST}, subsets: [{V1}], workloadSelector: {{matchLabels: {{a: b}}}}}}", namespace="mine"),
        ),
        # Missing altogether: said by a code of Istio's.
        (rule(f"{{{HOST}, subsets: [{V2}]}}", namespace="other"),),
    ],
)
def test_subsets_that_are_seen(others: tuple[str, ...]) -> None:
    assert lines(invisible_subsets, TO_OTHER, SERVICE, *others) == []


def test_hosts_that_are_not_seen_are_another_finding() -> None:
    hidden = service(
        "a", "{name: http, port: 80}", namespace="other", metadata='annotations: {networking.istio.io/exportTo: "."}'
    )
    assert lines(invisible_subsets, TO_OTHER, hidden, rule(f"{{{HOST}, subsets: [{V1}]}}", namespace="other")) == []


PORT = "portLevelSettings: [{port: {number: 80}, tls: {mode: SIMPLE}%s}]"
OUTLIERS = "outlierDetection: {}"
POOL = "connectionPool: {tcp: {maxConnections: 1}}"


def test_what_is_lost_is_named() -> None:
    [line] = lines(check_port_inheritance, rule(f"{{host: a, trafficPolicy: {{{POOL}, {OUTLIERS}, {PORT % ''}}}}}"))
    assert "port 80 does not use the connectionPool and the outlierDetection of the other ports" in line
    subset = f"subsets: [{{name: v1, trafficPolicy: {{{PORT % f', {POOL}'}}}}}]"
    [line] = lines(check_port_inheritance, rule(f"{{host: a, trafficPolicy: {{{POOL}, {OUTLIERS}}}, {subset}}}"))
    assert "does not use the outlierDetection of" in line


@pytest.mark.parametrize(
    "policy", [PORT % "", f"{OUTLIERS}, {PORT % f', {OUTLIERS}'}", f"loadBalancer: {{simple: RANDOM}}, {PORT % ''}"]
)
def test_nothing_is_lost(policy: str) -> None:
    assert lines(check_port_inheritance, rule(f"{{host: a, trafficPolicy: {{{policy}}}}}")) == []


def test_unused_subsets_with_an_unreadable_document() -> None:
    assert_needs_all("VirtualService", unused_subsets, virtual_service(TO_V1), RULE)


def test_invisible_subsets_with_an_unreadable_document() -> None:
    assert_needs_all(
        "DestinationRule",
        invisible_subsets,
        TO_OTHER,
        SERVICE,
        rule(f"{{{HOST}, subsets: [{V1}], exportTo: [.]}}", namespace="other"),
    )


@pytest.mark.parametrize(
    ("mode", "of_port", "count"),
    [
        ("SIMPLE", POOL, 1),
        ("MUTUAL, credentialName: a", POOL, 1),
        ("SIMPLE", "tls: {mode: DISABLE}", 0),
        ("ISTIO_MUTUAL", POOL, 0),
    ],
)
def test_a_port_that_loses_tls(mode: str, of_port: str, count: int) -> None:
    policy = f"tls: {{mode: {mode}}}, portLevelSettings: [{{port: {{number: 80}}, {of_port}}}]"
    found = lines(check_port_inheritance, rule(f"{{host: a, trafficPolicy: {{{policy}}}}}"))
    assert ["unencrypted" in each for each in found] == [True] * count
