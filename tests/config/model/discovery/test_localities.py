"""What labels and annotations say of places."""

from __future__ import annotations

import pytest

from meshd.config.model.discovery.localities import (
    DISTRIBUTION,
    REGION,
    SUBZONE,
    ZONE,
    TrafficDistribution,
    locality_of,
    matches_locality,
    merge_locality_labels,
    split_locality,
    traffic_distribution,
)


@pytest.mark.parametrize(
    ("labels", "place"),
    [
        ({}, ""),
        ({"istio-locality": "r.z.s"}, "r/z/s"),
        ({"istio-locality": "r/z.1"}, "r/z.1"),
        ({"istio-locality": "r", "topology.istio.io/locality": "r2.z2"}, "r2/z2"),
        ({"istio-locality": "a.b.c", REGION: "r", ZONE: "z", SUBZONE: "s"}, "r/z/s"),
        ({ZONE: "z"}, "/z"),
    ],
)
def test_where_a_workload_is(labels: dict[str, str], place: str) -> None:
    assert locality_of(labels) == place


@pytest.mark.parametrize(
    ("rule", "places"),
    [
        ("*", ["r/z/s", "r/z/t", "r/y", "q"]),
        ("r", ["r/z/s", "r/z/t", "r/y"]),
        ("r/*", ["r/z/s", "r/z/t", "r/y"]),
        ("r/z/*", ["r/z/s", "r/z/t"]),
        ("r/z/s", ["r/z/s"]),
    ],
)
def test_what_a_rule_means(rule: str, places: list[str]) -> None:
    assert [
        place for place in ("r/z/s", "r/z/t", "r/y", "q") if matches_locality(split_locality(place), rule)
    ] == places


def test_whom_a_service_prefers() -> None:
    here, around = {DISTRIBUTION: "preferclose"}, {DISTRIBUTION: "PreferSameNode"}
    assert traffic_distribution("PreferSameNode", here) is TrafficDistribution.NODE
    assert traffic_distribution("", here, around) is TrafficDistribution.ZONE
    assert traffic_distribution("", {}, around) is TrafficDistribution.NODE
    assert traffic_distribution("", {DISTRIBUTION: "any"}, around) is TrafficDistribution.ANY


def test_a_place_stands_beside_other_labels() -> None:
    known = {"istio": "ingressgateway"}
    assert merge_locality_labels({}, known) == known
    assert merge_locality_labels({ZONE: "z"}, known) == {ZONE: "z", **known}
    assert merge_locality_labels({ZONE: "z", "app": "a"}, known) == {ZONE: "z", "app": "a"}
