"""DestinationRules."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.istio.destination_rules import unselected_subsets, unverified_server_certificates
from meshd.config.kinds.problems import Level
from tests.support.builders.analyzers import deployment, istio, join, pod, service, sorted_findings, summaries

SHOP = service("shop", "{port: 80, name: http}", selector="app: shop")
RULE = istio("DestinationRule", "r", "{host: shop, subsets: [{name: v1, labels: {version: v1}}]}")
ROUTE = istio("VirtualService", "v", "{hosts: [shop], http: [{route: [{destination: {host: shop, subset: v1}}]}]}")
NOTHING_SELECTED = ["IST0173 DestinationRule default/r 4"]


def test_hosts() -> None:
    assert summaries(unselected_subsets, RULE) == ["IST0174 DestinationRule default/r 4"]
    elsewhere = SHOP.replace("name: shop,", "name: shop, annotations: {networking.istio.io/exportTo: '.'},")
    assert summaries(
        unselected_subsets, elsewhere.replace("default", "prod"), RULE.replace("shop,", "shop.prod.svc.cluster.local,")
    ) == ["IST0174 DestinationRule default/r 9"]


@pytest.mark.parametrize(
    ("workload", "expected"),
    [
        (pod("p", "app: shop, version: v1"), []),
        (pod("p", "app: shop, version: v2"), NOTHING_SELECTED),
        (pod("p", "app: other, version: v1"), []),
        (join(pod("p", "app: other, version: v1"), pod("q", "app: shop")), ["MD0066 DestinationRule default/r 4"]),
        (deployment("d", "app: shop, version: v1"), []),
        (deployment("d", "app: shop, version: v2"), []),
        ("", NOTHING_SELECTED),
    ],
)
def test_subsets(workload: str, expected: list[str]) -> None:
    assert summaries(unselected_subsets, RULE, SHOP, workload) == expected


def test_a_subset_with_a_route_needs_a_workload_now() -> None:
    """Where only Deployments are known, other subsets are taken for those of versions to come."""
    assert (
        summaries(unselected_subsets, RULE, SHOP, deployment("d", "app: shop, version: v2"), ROUTE) == NOTHING_SELECTED
    )


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("route", "level"),
    [
        ("", Level.WARNING),
        ("[{destination: {host: shop}, weight: 100}, {destination: {host: shop, subset: v1}}]", Level.WARNING),
        ("[{destination: {host: shop}, weight: 99}, {destination: {host: shop, subset: v1}, weight: 1}]", Level.ERROR),
        ("[{destination: {host: shop, subset: v1}}]", Level.ERROR),
    ],
)
def test_only_a_subset_that_gets_requests_is_an_error(route: str, level: Level) -> None:
    """Before a canary release, the subset of the new version exists, and the new version does not run yet."""
    rules = istio("VirtualService", "v", f"{{hosts: [shop], http: [{{route: {route}}}]}}") if route else ""
    source = join(RULE, SHOP, pod("p", "app: shop"), *filter(None, [rules]))
    (found,) = sorted_findings(unselected_subsets, source, in_files=False)
    assert (found.code, found.level) == ("IST0173", level)
    assert [each.level for each in sorted_findings(unselected_subsets, source)] == [Level.ERROR], (
        "for files, as in Istio"
    )


def test_a_running_mesh_waits_for_its_workloads() -> None:
    assert summaries(unselected_subsets, RULE, SHOP, in_files=False) == []


def test_labels_of_the_node() -> None:
    rule = RULE.replace("{version: v1}", "{topology.kubernetes.io/zone: z1}")
    node = "apiVersion: v1\nkind: Node\nmetadata: {name: node, labels: {topology.kubernetes.io/zone: z1}}\n"
    there = pod("p", "app: shop", spec="nodeName: node")
    assert summaries(unselected_subsets, rule, SHOP, there, node) == []
    assert summaries(unselected_subsets, rule, SHOP, there) == NOTHING_SELECTED
    by_name = RULE.replace("{version: v1}", "{kubernetes.io/hostname: node}")
    assert summaries(unselected_subsets, by_name, SHOP, there) == []
    assert summaries(unselected_subsets, by_name, SHOP, pod("p", "app: shop")) == NOTHING_SELECTED
    subzone = RULE.replace("{version: v1}", "{topology.istio.io/subzone: s}")
    with_subzone = node.replace("labels: {", "labels: {topology.istio.io/subzone: s, ")
    assert summaries(unselected_subsets, subzone, SHOP, there, with_subzone) == []
    without_zone = with_subzone.replace("topology.kubernetes.io/zone", "zone")
    assert summaries(unselected_subsets, subzone, SHOP, there, without_zone) == NOTHING_SELECTED


ENTRY = "{hosts: [shop], ports: [{number: 80, name: h, protocol: HTTP}], resolution: STATIC%s}"


@pytest.mark.parametrize(
    ("selector", "labels", "expected"),
    [
        ("", "version: v1", []),
        ("", "version: v2", NOTHING_SELECTED),
        (", workloadSelector: {labels: {app: shop}}", "app: shop, version: v1", []),
        (", workloadSelector: {labels: {app: shop}}", "version: v1", NOTHING_SELECTED),
    ],
)
def test_subsets_of_service_entries(selector: str, labels: str, expected: list[str]) -> None:
    rule = RULE.replace("host: shop", "host: shop.example.com")
    entry = istio("ServiceEntry", "e", (ENTRY % selector).replace("[shop]", "[shop.example.com]"))
    assert summaries(unselected_subsets, rule, entry, pod("p", labels)) == expected


TLS = "{host: a.example.com, trafficPolicy: {%s}%s}"


@pytest.mark.parametrize(
    ("policy", "others", "expected"),
    [
        ("tls: {mode: SIMPLE}", "", ["IST0128"]),
        ("tls: {mode: MUTUAL, clientCertificate: a, privateKey: b}", "", ["IST0128"]),
        ("tls: {mode: SIMPLE, caCertificates: a}", "", []),
        ("tls: {mode: ISTIO_MUTUAL}", "", []),
        ("tls: {mode: DISABLE}", "", []),
        ("tls: {mode: SIMPLE, credentialName: a}", "", ["IST0128"]),
        ("tls: {mode: SIMPLE, credentialName: a}", ", workloadSelector: {matchLabels: {a: b}}", []),
        ("portLevelSettings: [{port: {number: 1}, tls: {mode: SIMPLE}}]", "", ["IST0129"]),
        ("portLevelSettings: [{port: {number: 1}, tls: {mode: SIMPLE, caCertificates: a}}]", "", []),
        (
            "tls: {mode: SIMPLE}, portLevelSettings: [{port: {number: 1}, tls: {mode: SIMPLE}}]",
            "",
            ["IST0128", "IST0129"],
        ),
    ],
)
def test_whose_certificates_are_believed(policy: str, others: str, expected: list[str]) -> None:
    found = summaries(unverified_server_certificates, istio("DestinationRule", "r", TLS % (policy, others)))
    assert found == [f"{code} DestinationRule default/r 4" for code in expected]
