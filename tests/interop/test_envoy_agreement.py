"""meshd does what a real Envoy does with Istio's settings: the tables of ``agreement``, one test for each scenario."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path

import pytest

from tests.interop.agreement.authorizers import AUTHORIZERS
from tests.interop.agreement.calls import disagreements, domain
from tests.interop.agreement.hashing import HASHING
from tests.interop.agreement.localities import LOCALITIES
from tests.interop.agreement.outliers import OUTLIERS
from tests.interop.agreement.pools import POOLS
from tests.interop.agreement.proxies import EnvoyResult, by_envoy, by_meshd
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


@pytest.fixture(scope="module")
def envoy(tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, EnvoyResult]:
    return by_envoy(SCENARIOS, tmp_path_factory.mktemp("envoy"))


@pytest.fixture(scope="module")
def translated(tmp_path_factory: pytest.TempPathFactory) -> Mapping[str, EnvoyResult]:
    """Envoy again, with what meshd would tell it."""
    return by_envoy(AGAIN, tmp_path_factory.mktemp("translated"), translated=True)


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.name)
def test_meshd_does_as_envoy(envoy: Mapping[str, EnvoyResult], scenario: Scenario, tmp_path: Path) -> None:
    if _disagreements(scenario, envoy[scenario.name]):
        # Envoy lives in real time, and a busy machine can be late. Who differs each time, differs.
        for number in range(3):
            (again := tmp_path / str(number)).mkdir()
            found = _disagreements(scenario, by_envoy([scenario], again)[scenario.name])
            if not found:
                return
        pytest.fail(found)


@pytest.mark.parametrize("scenario", AGAIN, ids=lambda scenario: scenario.name)
def test_so_does_envoy_with_a_snapshot(
    envoy: Mapping[str, EnvoyResult], translated: Mapping[str, EnvoyResult], scenario: Scenario, tmp_path: Path
) -> None:
    """Where meshd differs from Envoy on purpose, either will do."""
    if _odd(scenario, translated[scenario.name], envoy[scenario.name]):
        again = by_envoy([scenario], tmp_path, translated=True)[scenario.name]
        assert not _odd(scenario, again, envoy[scenario.name]), (again.outcome, envoy[scenario.name].outcome)


def _odd(scenario: Scenario, played: EnvoyResult, before: EnvoyResult) -> bool:
    pairs = zip(played.outcome.lines, before.outcome.lines, strict=True)
    own = OWN_TIME.get(scenario.name)
    same = all(
        _without_ports(ours) in {_without_ports(theirs), scenario.instead.get(at), own}
        for at, (ours, theirs) in enumerate(pairs)
    )
    # What goes by hashes of addresses, or by chance, only meshd can judge that had the same.
    return (scenario.shares or not same) and bool(_disagreements(scenario, played))


def _without_ports(line: str) -> str:
    """Cookies of sessions name a host by its port, which is another one each time."""
    return re.sub('="[^"]+"', "", line)


def _disagreements(scenario: Scenario, played: EnvoyResult) -> str:
    return "\n".join(disagreements(scenario, played.outcome, by_meshd(scenario, played.places)))


def test_intended_differences_have_a_reason_and_names_are_unique() -> None:
    for scenario in SCENARIOS:
        assert bool(scenario.because) == bool(scenario.instead or scenario.shares_instead), scenario.name
    assert len({domain(scenario) for scenario in SCENARIOS}) == len(SCENARIOS)
