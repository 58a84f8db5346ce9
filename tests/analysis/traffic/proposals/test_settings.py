"""Proposed Sidecars, timeouts and outlier detection."""

from __future__ import annotations

import attrs
import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.proposals.registry import NO_PROPOSAL_ERRORS, Gaps, propose
from meshd.analysis.traffic.proposals.settings import quantile
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import RecordedCalls
from tests.support.builders.documents import documents
from tests.support.builders.traffic import GET, SERVICES, routes

SHOP = SERVICES.replace("metadata: {", "metadata: {namespace: shop, ")
OTHER = attrs.evolve(GET, service="reviews.shop.svc.cluster.local")
CALLS = [
    RecordedCalls(GET, 2000, 1.0, 2.0, (10.0, 500.0, 8000.0), (1900, 99, 1)),
    RecordedCalls(attrs.evolve(GET, status=503), 20, 1.0, 2.0, (10.0,), (20,)),
    RecordedCalls(OTHER, 5, 1.0, 2.0, (10.0,), (5,)),
]


def proposed(kind: str, *more: str, name: str = "", unknown: frozenset[str] = frozenset()) -> str:
    config = MeshConfiguration.of(documents("\n---\n".join((SERVICES, SHOP, *more))))
    text = propose(kind, config, CALLS, name, Gaps(unknown)).text
    # Every proposal is valid configuration.
    assert documents(text)
    return text


def test_a_sidecar_has_the_called_services() -> None:
    text = proposed("sidecars")
    assert "metadata: {name: default, namespace: default}" in text
    assert 'egress: [{hosts: ["./*", "istio-system/*", shop/reviews.shop.svc.cluster.local]}]' in text
    own = attrs.evolve(OTHER, service="page.shop.svc.cluster.local").service
    assert "reviews.shop" in proposed("sidecars", unknown=frozenset({own}))


def test_a_timeout_has_a_margin() -> None:
    text = proposed("timeouts")
    assert "# 99.9 % of the requests take at most 500 ms; the timeout is 3 times as long." in text
    assert 'timeout: "2s"' in text
    assert "shop" not in text


def test_outlier_detection_for_failing_services() -> None:
    text = proposed("outlier-detection")
    assert "# 20 requests failed (0.99 %)." in text
    assert "consecutive5xxErrors: 5" in text


@pytest.mark.parametrize("kind", ["timeouts", "outlier-detection"])
def test_the_decisions_of_operators_are_not_replaced(kind: str) -> None:
    with pytest.raises(ConfigError, match="there is no"):
        proposed(kind, routes("[{route: [{destination: {host: reviews}}]}]"))


def test_unknown_proposals() -> None:
    with pytest.raises(ConfigError, match=", ".join(NO_PROPOSAL_ERRORS)):
        proposed("rates")


def test_a_quantile_is_an_upper_bound() -> None:
    assert [quantile(CALLS[:1], share) for share in (0.5, 0.95, 0.951, 0.9995, 1.0)] == [10, 10, 500, 500, 8000]
    assert quantile([], 0.5) == 0
