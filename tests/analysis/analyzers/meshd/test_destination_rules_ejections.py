"""Outlier detection that can never eject anybody."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.destination_rules import ineffective_outlier_detection
from tests.support.builders.analyzers import lines, rule
from tests.support.builders.resources import resource


def of(policy: str, endpoints: int = 3) -> list[str]:
    addresses = [
        {"address": f"10.0.0.{at}", "locality": "east/a" if at % 2 else "west/a"} for at in range(1, endpoints + 1)
    ]
    cart = {"hosts": ["cart.example.com"], "ports": [{"number": 80, "name": "http"}], "resolution": "STATIC"}
    entry = resource("ServiceEntry", "cart", {**cart, "endpoints": addresses})
    spec = f"{{host: cart.example.com, trafficPolicy: {{{policy}}}}}"
    return lines(ineffective_outlier_detection, rule(spec, name="cart"), entry)


def test_too_few_for_the_percentage() -> None:
    [line] = of("outlierDetection: {}")
    assert line.startswith("MD0094")
    assert "maxEjectionPercent defaults to 10, which is less than one of 3 endpoints; set at least 34" in line
    [line] = of("portLevelSettings: [{port: {number: 80}, outlierDetection: {maxEjectionPercent: 49}}]", 2)
    assert "maxEjectionPercent is 49, which is less than one of 2 endpoints; set at least 50" in line


@pytest.mark.parametrize(
    ("policy", "endpoints"),
    [
        ("outlierDetection: {maxEjectionPercent: 34}", 3),
        ("outlierDetection: {}", 10),
        # The only one had better stay.
        ("outlierDetection: {}", 1),
        ("loadBalancer: {simple: RANDOM}", 3),
    ],
)
def test_enough(policy: str, endpoints: int) -> None:
    assert of(policy, endpoints) == []


def test_distribute_has_only_the_listed_localities() -> None:
    def with_shares(shares: str, endpoints: int) -> list[str]:
        balancer = f"{{localityLbSetting: {{distribute: [{{from: '*', to: {{{shares}}}}}]}}}}"
        return of(f"loadBalancer: {balancer}, outlierDetection: {{}}", endpoints)

    [line] = with_shares("east: 100", 2)
    assert line.startswith("MD0237")
    [line] = with_shares("east: 99, west: 1", 2)
    assert line.endswith("set at least 50")
    assert with_shares("east: 100", 4)[-1].endswith("one of 2 endpoints; set at least 50")
