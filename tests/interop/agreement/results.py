"""Envoy's results for a table of scenarios: from the records where they are current, and otherwise from a real Envoy."""

from __future__ import annotations

from collections.abc import Callable, Sequence

import pytest

from meshd.net.address import Address
from tests.interop.agreement.calls import Outcome
from tests.interop.agreement.proxies import EnvoyResult, by_envoy, envoy_input
from tests.interop.agreement.scenario import Scenario
from tests.support.servers.records import Records, records_path

MAX_REPETITIONS = 3


class EnvoyResults:
    """``live`` ignores the records. For ``translated``, see ``by_envoy``."""

    def __init__(
        self, scenarios: Sequence[Scenario], folders: pytest.TempPathFactory, *, live: bool, translated: bool = False
    ) -> None:
        self._folders, self._translated = folders, translated
        folder = folders.mktemp("inputs")
        inputs = {each.name: envoy_input(each, folder, translated=translated) for each in scenarios}
        self.records = Records(records_path("translated" if translated else "istio"), inputs)
        self.results = {name: _from_record(**each) for name, each in self.records.results.items()}
        if needed := [each for each in scenarios if live or each.name in self.records.missing]:
            self._run(needed)

    def _run(self, scenarios: Sequence[Scenario]) -> None:
        self.results |= by_envoy(scenarios, self._folders.mktemp("envoy"), translated=self._translated)

    def check(self, scenario: Scenario, find_problem: Callable[[EnvoyResult], str]) -> None:
        """Fail if Envoy's result has a problem each time. Envoy runs in real time, and a busy machine can be late."""
        repetitions = 0
        while problem := find_problem(self.results[scenario.name]):
            assert repetitions < MAX_REPETITIONS, problem
            repetitions += 1
            self._run([scenario])
        self.records.results[scenario.name] = _to_record(scenario, self.results[scenario.name])


def _to_record(scenario: Scenario, result: EnvoyResult) -> dict[str, object]:
    return {
        "lines": list(result.outcome.lines),
        "places": {name: str(each) for name, each in result.places.items()},
        **({"shares": dict(result.outcome.shares)} if scenario.shares else {}),
    }


def _from_record(lines, places, shares=()) -> EnvoyResult:
    return EnvoyResult(
        Outcome(tuple(lines), dict(shares)), {name: Address.parse(each) for name, each in places.items()}
    )
