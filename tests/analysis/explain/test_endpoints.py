"""Why an endpoint is asked or not, for people and programs."""

from __future__ import annotations

import pytest

from meshd.analysis.explain.text import explanation_text
from tests.support.builders.analysis import explained

PLACES = """
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: {name: shop}
spec:
  hosts: [shop.example]
  location: MESH_INTERNAL
  resolution: STATIC
  ports: [{number: 80, name: http, protocol: HTTP}]
  endpoints:
  - {address: 10.0.0.1, locality: europe/a}
  - {address: 10.0.1.1, locality: europe/b}
  - {address: 10.1.0.1, locality: america/a}
---
apiVersion: networking.istio.io/v1
kind: DestinationRule
metadata: {name: shop}
spec: {host: shop.example, trafficPolicy: {%s}}
"""


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("policy", "expected"),
    [
        ("tls: {}", []),
        (
            "outlierDetection: {maxEjectionPercent: 50}",
            [
                "europe/a: preferred",
                "europe/b: another zone, used if fewer than 72 % of the preferred endpoints are healthy",
                "america/a: another region, used if the earlier endpoints cannot handle the load",
            ],
        ),
        (
            "outlierDetection: {}",
            [
                "europe/a: preferred",
                "europe/b: another zone, used if no earlier endpoint is left",
                "america/a: another region, used if no earlier endpoint is left",
            ],
        ),
        (
            "loadBalancer: {localityLbSetting: {distribute: [{from: europe, to: {europe/a: 75, america: 25}}]}}",
            [
                "europe/a: 75 % of the requests",
                "america/a: 25 % of the requests",
                "europe/b: no share: distribute has other localities",
            ],
        ),
        (
            "loadBalancer: {zoneAwareLbSetting: {}}",
            [
                "europe/a: preferred",
                "europe/b: preferred",
                "america/a: another region, used if no earlier endpoint is left",
            ],
        ),
    ],
)
def test_preferences(policy: str, expected: list[str]) -> None:
    found = explained(PLACES % policy, "http://shop.example/", mode="outbound", labels=["istio-locality=europe.a"])
    shown = found.hops[0].decision.to_json()["preferences"]
    assert sorted(f"{each['locality']}: {each['because']}" for each in shown) == sorted(expected)
    idle = ("used if", "no share")
    assert [each["used"] for each in shown] == [not any(word in each["because"] for word in idle) for each in shown]
    assert all(line in explanation_text(found) for line in expected)


def test_a_share_of_nobody() -> None:
    policy = "loadBalancer: {localityLbSetting: {distribute: [{from: europe, to: {asia: 100}}]}}"
    found = explained(PLACES % policy, "http://shop.example/", mode="outbound", labels=["istio-locality=europe.a"])
    assert (found.status, found.reason) == (
        503,
        "distribute sends all requests to localities where shop.example has no endpoint",
    )
