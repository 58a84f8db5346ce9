"""meshd does what a real Envoy does with Istio's settings: the tables of ``agreement``, one test for each scenario."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from tests.interop.agreement.authorizers import AUTHORIZERS
from tests.interop.agreement.calls import disagreements, domain
from tests.interop.agreement.hashing import HASHING
from tests.interop.agreement.localities import LOCALITIES
from tests.interop.agreement.outliers import OUTLIERS
from tests.interop.agreement.pools import POOLS
from tests.interop.agreement.proxies import EnvoyResult, by_meshd
from tests.interop.agreement.results import EnvoyResults
from tests.interop.agreement.retries import RETRIES
from tests.interop.agreement.routes import ROUTES
from tests.interop.agreement.scenario import Scenario

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

SCENARIOS = (*RETRIES, *OUTLIERS, *POOLS, *HASHING, *LOCALITIES, *ROUTES, *AUTHORIZERS)
AGAIN = (*RETRIES, *ROUTES, *(*OUTLIERS, *POOLS, *HASHING, *LOCALITIES)[::4])
"""Played once more: all that are about routes, and a part of the others, whose neighbours differ in a detail."""
OWN_TIME = {
    "gRPC: what a backend is told of the timeout": "1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=None x-envoy-expected-rq-timeout-ms=3000",
    "a gRPC call's own time, and a shorter timeout": "1 x 200/4 '' [-] max_duration_timeout tries=1 a#1 grpc-timeout=200m",
    "a gRPC call's own time": "1 x 200/4 '' [-] max_duration_timeout tries=1 a#1",
    "a gRPC call's own time, heard in time": "1 x 200/0 [-] via_upstream tries=1 a#1 grpc-timeout=2000m x-envoy-expected-rq-timeout-ms=None",
}
"""As Istio lets calls by gRPC say their time, they end as unavailable then; as meshd says it to Envoy, as gRPC has it."""


@pytest.fixture(scope="module", params=["recorded", pytest.param("live", marks=pytest.mark.long)])
def live(request: pytest.FixtureRequest) -> bool:
    return request.param == "live"


@pytest.fixture(scope="module")
def envoy(tmp_path_factory: pytest.TempPathFactory, live) -> Iterator[EnvoyResults]:
    results = EnvoyResults(SCENARIOS, tmp_path_factory, live=live)
    yield results
    results.records.save()


@pytest.fixture(scope="module")
def translated(tmp_path_factory: pytest.TempPathFactory, live) -> Iterator[EnvoyResults]:
    """Envoy again, with what meshd would tell it."""
    results = EnvoyResults(AGAIN, tmp_path_factory, live=live, translated=True)
    yield results
    results.records.save()


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_meshd_does_as_envoy(envoy: EnvoyResults, scenario: Scenario) -> None:
    envoy.check(scenario, lambda result: _disagreements(scenario, result))


@pytest.mark.parametrize("scenario", AGAIN, ids=lambda scenario: scenario.name)
def test_so_does_envoy_with_a_snapshot(envoy: EnvoyResults, translated: EnvoyResults, scenario: Scenario) -> None:
    """Where meshd differs from Envoy on purpose, either will do."""
    translated.check(scenario, lambda result: _odd(scenario, result, envoy.results[scenario.name]))


@pytest.mark.long
def test_the_records_are_current(envoy: EnvoyResults, translated: EnvoyResults) -> None:
    missing = envoy.records.missing + translated.records.missing
    assert missing == [], "CI needs a real Envoy for these scenarios. Record them: see docs/develop/tests.md"


def _odd(scenario: Scenario, played: EnvoyResult, before: EnvoyResult) -> str:
    pairs = zip(played.outcome.lines, before.outcome.lines, strict=True)
    own = OWN_TIME.get(scenario.name)
    same = all(
        _without_ports(ours) in {_without_ports(theirs), scenario.instead.get(at), own}
        for at, (ours, theirs) in enumerate(pairs)
    )
    # What goes by hashes of addresses, or by chance, only meshd can judge that had the same.
    return _disagreements(scenario, played) if scenario.shares or not same else ""


def _without_ports(line: str) -> str:
    """Cookies of sessions name a host by its port, which is another one each time."""
    return re.sub('="[^"]+"', "", line)


def _disagreements(scenario: Scenario, played: EnvoyResult) -> str:
    return "\n".join(disagreements(scenario, played.outcome, by_meshd(scenario, played.places)))


def test_intended_differences_have_a_reason_and_names_are_unique() -> None:
    for scenario in SCENARIOS:
        assert bool(scenario.because) == bool(scenario.instead or scenario.shares_instead), scenario.name
    assert len({domain(scenario) for scenario in SCENARIOS}) == len(SCENARIOS)
