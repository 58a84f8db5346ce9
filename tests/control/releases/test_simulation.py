"""Simulated releases with the default settings: how often the decision is wrong.

``pytest -m long -s tests/control/releases/test_simulation.py`` prints the table of the manual.
"""

# ruff: noqa: T201 - the table is for `pytest -s`

from __future__ import annotations

import math
from bisect import bisect_left
from collections import Counter
from random import Random
from statistics import median

import attrs
import pytest

from meshd.config.extensions.rollout import Rollout
from meshd.control.releases.evidence import Samples
from meshd.control.releases.progress import Progress
from meshd.control.releases.rollout import Facts, decide
from meshd.control.releases.verdict import Sample
from meshd.protocol.messages.graph import BOUNDS, DURATION_BUCKETS
from meshd.protocol.messages.rollouts import FAILED, PROGRESSING, PROMOTED

ROLLOUT = Rollout()
READY = frozenset({"v1", "v2"})
MAX_TIME = 24 * 3600
KINDS = ("equal", "errors", "slow", "dead")


@attrs.frozen
class World:
    """The traffic of one release. Times are seconds since its start."""

    kind: str
    rate: float
    background: float
    not_found: float
    latency: float
    spread: float
    slow_paths: float
    """The share of the requests that take twenty times as long."""
    cold_factor: float
    outage: tuple[float, float, float]
    """Start, end and error rate for both versions."""
    death: float

    @classmethod
    def of(cls, kind: str, rng: Random) -> World:
        rate = 0.2 * 1000 ** rng.random()
        start = rng.uniform(0, max(360, 300 / rate))
        outage = (start, start + rng.uniform(5, 120), rng.choice((0.3, 0.6, 1.0))) if rng.random() < 0.5 else (0, 0, 0)
        return cls(
            kind,
            rate,
            background=rng.choice((0, 0.001, 0.01, 0.02, 0.05)),
            not_found=rng.choice((0, 0.02, 0.3)),
            latency=3 * 100 ** rng.random(),
            spread=rng.uniform(0.1, 1.2),
            slow_paths=rng.choice((0, 0.1, 0.5)),
            cold_factor=rng.choice((1, 3, 10)),
            outage=outage,
            death=rng.choice((0, rng.uniform(0, 350))) if kind == "dead" else math.inf,
        )

    def is_outage(self, time: float) -> bool:
        return self.outage[0] <= time < self.outage[1]

    def request(self, rng: Random, time: float, *, is_canary: bool) -> tuple[bool, bool, float]:
        """Whether it fails, whether it is rejected, and its milliseconds."""
        error_rate = self.outage[2] if self.is_outage(time) else self.background
        latency = rng.lognormvariate(0, self.spread) * self.latency * (20 if rng.random() < self.slow_paths else 1)
        if is_canary:
            error_rate += 1 if time >= self.death else 0.1 * (self.kind == "errors")
            latency *= (self.cold_factor if time < 60 else 1) * (5 if self.kind == "slow" else 1)
        failed = rng.random() < error_rate
        return failed, not failed and rng.random() < self.not_found, latency


@attrs.frozen
class Result:
    phase: str
    seconds: float
    is_late: bool
    """Whether a dead version has failed more than 20 requests, for more than 10 s. Outages of both do not count."""


def sample_of(requests: list[tuple[bool, bool, float]]) -> Sample:
    if not requests:
        return Sample()
    buckets = Counter(bisect_left(DURATION_BUCKETS, each[2]) for each in requests)
    durations = tuple(buckets.get(index, 0) for index in range(len(BOUNDS)))
    return Sample(len(requests), sum(each[0] for each in requests), sum(each[1] for each in requests), durations)


def release(world: World, rng: Random) -> Result:
    """Run one release. Each of the callers reports every 4 to 5 s, and gets a new split after a second."""
    progress, facts = Progress("shop", "default").with_stable("v1", 0).begin("v2", 10, 0), Facts(READY)
    callers = rng.choice((1, 2, 4))
    reports = [rng.uniform(0, 5) for _ in range(callers)]
    arrivals = [rng.expovariate(world.rate / callers) for _ in range(callers)]
    now, earlier_percent, lost = 0.0, 10, 0
    while progress.phase == PROGRESSING and now < MAX_TIME:
        now = min(reports)
        caller = reports.index(now)
        reports[caller] += rng.uniform(4, 5)
        requests: tuple[list, list] = ([], [])
        while (time := arrivals[caller]) < now:
            arrivals[caller] += rng.expovariate(world.rate / callers)
            is_canary = rng.random() * 100 < (progress.percent if time > progress.since + 1 else earlier_percent)
            requests[is_canary].append(world.request(rng, time, is_canary=is_canary))
            lost += is_canary and time >= world.death and not world.is_outage(time)
        if any(requests):
            facts = facts.at(now, READY, progress).with_report(Samples(*map(sample_of, requests)), ROLLOUT, progress)
            before, progress = progress, decide(ROLLOUT, progress, facts, now).progress
            facts = facts.after(before, progress)
            earlier_percent = before.percent if progress != before else earlier_percent
    hidden = max(0, min(now, world.outage[1]) - max(world.death, world.outage[0]))
    return Result(progress.phase, now, lost > 20 and now - world.death - hidden > 10)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    "count", [pytest.param(12, marks=pytest.mark.slow), pytest.param(1000, marks=[pytest.mark.long, pytest.mark.slow])]
)
def test_few_decisions_are_wrong(kind, count):
    rngs = [Random(f"{kind} {number}") for number in range(count)]
    worlds = [World.of(kind, rng) for rng in rngs]
    results = list(map(release, worlds, rngs))
    phases = Counter(each.phase for each in results)
    late = [world for world, each in zip(worlds, results, strict=True) if each.is_late]
    for low, high in ((0.2, 1), (1, 10), (10, 200)):
        times = [each.seconds for world, each in zip(worlds, results, strict=True) if low <= world.rate < high]
        print(
            f"{kind} at {low} to {high} requests a second: median {median(times or [0]):.0f} s, at most {max(times, default=0):.0f} s"
        )
    print(f"{kind}: {dict(phases)}, {len(late)} too late")
    assert phases[PROGRESSING] == 0
    if kind == "equal":
        assert phases[FAILED] <= count // 100
    else:
        assert phases[PROMOTED] <= (0 if kind == "dead" else count // 1000)
    # If it dies in the middle of a release, one report can bring a burst of failures.
    assert [each for each in late if not each.death] == []
    assert len(late) <= count // 1000
