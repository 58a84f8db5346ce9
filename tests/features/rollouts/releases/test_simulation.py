"""Simulated releases with the default settings: how often the decision is wrong.

``pytest -m long -s tests/features/rollouts/releases/test_simulation.py`` prints the table of
docs/develop/simulated-releases.md.
"""

# ruff: noqa: T201 - the table is for `pytest -s`

from __future__ import annotations

import math
from collections import Counter
from functools import lru_cache
from itertools import pairwise
from random import Random
from statistics import median

import attrs
import pytest

from meshd.protocol.messages import outcomes
from meshd.protocol.messages.rollouts import FAILED, PROGRESSING, PROMOTED
from tests.features.rollouts.releases.simulation import Calls, Service, draw, poisson, with_errors

MAX_TIME = 24 * 3600
COLD_TIME = 60
SMALL_ROUTE = "POST /checkout"
KINDS = {
    "equal": (0.2, FAILED, 10),
    "errors": (0.2, PROMOTED, 1),
    "slow": (0.2, PROMOTED, 1),
    "dead": (0.2, PROMOTED, 0),
    "changed_route": (1, FAILED, 10),
    "broken_route": (1, PROMOTED, 10),
    "nothing_good": (1, PROMOTED, 0),
}
"""The lowest rate of requests, the wrong verdict, and how many of 1,000 releases may have it."""
BAD_OUTCOMES = (outcomes.FAILED, outcomes.REJECTED, outcomes.HANGING)


def behaviours(kind, rng):
    """The calls of the stable and of the new version."""
    latency, spread = 3 * 100 ** rng.random(), rng.uniform(0.1, 1.2)
    not_found, slow = rng.choice((0, 0.02, 0.3)), rng.choice((0, 0.1, 0.5))
    usual = (
        Calls((1 - slow) * (1 - not_found), outcomes.GOOD, "GET /*", latency, spread),
        Calls(slow * (1 - not_found), outcomes.GOOD, "GET /search", latency * 20, spread),
        Calls(not_found, outcomes.REJECTED, "GET /*"),
    )
    small = Calls(rng.choice((0.02, 0.05, 0.1)), outcomes.GOOD, SMALL_ROUTE, latency, spread)
    if kind == "changed_route":
        large = small._replace(share=rng.choice((0.02, 0.1, 0.5)), latency=latency * 30)
        old, new = rng.choice(
            (
                (large._replace(outcome=outcomes.FAILED, latency=1), large),
                (large._replace(outcome=outcomes.REJECTED, latency=1), large),
                (small, small._replace(outcome=outcomes.REDIRECTED)),
            )
        )
        return (*usual, old), (*usual, new)
    if kind == "broken_route":
        return (*usual, small), (*usual, small._replace(outcome=rng.choice(BAD_OUTCOMES)))
    if kind == "nothing_good":
        return usual, tuple(each._replace(outcome=rng.choice((*BAD_OUTCOMES, outcomes.REDIRECTED))) for each in usual)
    return usual, slower(usual, 5 if kind == "slow" else 1)


def slower(behaviour, factor):
    return tuple(each._replace(latency=each.latency * factor) for each in behaviour)


@lru_cache(maxsize=16)
def disturbed(behaviour, factor, error_rate):
    return with_errors(slower(behaviour, factor), min(1, error_rate))


@attrs.frozen
class World:
    """The traffic of one release. Times are seconds since its start."""

    kind: str
    rate: float
    stable: tuple[Calls, ...]
    canary: tuple[Calls, ...]
    background: float
    cold_factor: float
    outage: tuple[float, float, float]
    """Start, end and error rate for both versions."""
    death: float

    @classmethod
    def of(cls, kind, rng):
        lowest = KINDS[kind][0]
        rate = lowest * (200 / lowest) ** rng.random()
        start = rng.uniform(0, max(210, 300 / rate))
        outage = (start, start + rng.uniform(5, 120), rng.choice((0.3, 0.6, 1.0))) if rng.random() < 0.5 else (0, 0, 0)
        return cls(
            kind,
            rate,
            *behaviours(kind, rng),
            background=rng.choice((0, 0.001, 0.01, 0.02, 0.05)),
            cold_factor=rng.choice((1, 3, 10)),
            outage=outage,
            death=rng.choice((0, rng.uniform(0, 170))) if kind == "dead" else math.inf,
        )

    def is_outage(self, time):
        return self.outage[0] <= time < self.outage[1]

    def behaviour(self, version, time):
        error_rate = self.outage[2] if self.is_outage(time) else self.background
        if version == "v1":
            return disturbed(self.stable, 1, error_rate)
        error_rate += 1 if time >= self.death else 0.1 * (self.kind == "errors")
        return disturbed(self.canary, self.cold_factor if time < COLD_TIME else 1, error_rate)


@attrs.frozen
class Result:
    phase: str
    seconds: float
    is_late: bool
    """Whether a dead version has failed more than 20 requests, for more than 10 s. Outages of both do not count."""
    small_calls: int
    """The calls of the new version to ``SMALL_ROUTE``."""


def release(world, rng):
    """Run one release. Each of the callers reports every 4 to 5 s, and gets a new split after a second."""
    service = Service()
    service.scale(v2=1)
    callers = rng.choice((1, 2, 3))
    periods = [(rng.uniform(0, 5), 0.0, caller) for caller in range(callers)]
    shares = earlier_shares = service.shares
    delivered = lost = small_calls = 0
    while service.progress.phase == PROGRESSING and service.now < MAX_TIME:
        periods.sort()
        end, begin, caller = periods[0]
        periods[0], service.now = (end + rng.uniform(4, 5), end, caller), end
        changes = (each for each in (delivered, COLD_TIME, world.death, *world.outage[:2]) if begin < each < end)
        calls = {}
        for start, stop in pairwise((begin, *sorted(changes), end)):
            for version, share in (shares if start >= delivered else earlier_shares).items():
                if count := poisson(rng, world.rate / callers * share * (stop - start)):
                    calls.setdefault(version, Counter()).update(draw(rng, world.behaviour(version, start), count))
                    lost += count * (version == "v2" and start >= world.death and not world.is_outage(start))
        if not calls:
            service.periods.add(caller, {}, begin, end)
        if calls or world.kind == "dead":
            small_calls += sum(count for kind, count in calls.get("v2", {}).items() if kind[0] == SMALL_ROUTE)
            percent = service.progress.percent
            service.report(calls, end - begin, caller)
            if service.progress.percent != percent:
                earlier_shares, shares, delivered = shares, service.shares, end + 1
    hidden = max(0, min(service.now, world.outage[1]) - max(world.death, world.outage[0]))
    is_late = lost > 20 and service.now - world.death - hidden > 10
    return Result(service.progress.phase, service.now, is_late, small_calls)


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("count", [6, pytest.param(1000, marks=pytest.mark.long)])
def test_few_decisions_are_wrong(kind, count):
    rngs = [Random(f"{kind} {number}") for number in range(count)]
    worlds = [World.of(kind, rng) for rng in rngs]
    results = list(map(release, worlds, rngs))
    _, wrong_phase, allowed = KINDS[kind]
    wrong = [number for number, each in enumerate(results) if each.phase == wrong_phase]
    if kind == "broken_route":
        wrong = [number for number in wrong if results[number].small_calls >= 10]
    late = [number for number, each in enumerate(results) if each.is_late]
    for low, high in ((0.2, 1), (1, 10), (10, 200)):
        times = [each.seconds for world, each in zip(worlds, results, strict=True) if low <= world.rate < high]
        if times:
            print(
                f"{kind} at {low} to {high} requests a second: median {median(times):.0f} s, at most {max(times):.0f} s"
            )
    phases = Counter(each.phase for each in results)
    print(f"{kind}: {dict(phases)}, wrong: {wrong}, too late: {late}")
    assert phases[PROGRESSING] == 0
    assert len(wrong) <= count * allowed // 1000
    # If it dies in the middle of a release, one report can bring a burst of failures.
    assert [number for number in late if not worlds[number].death] == []
    assert len(late) <= count // 200
