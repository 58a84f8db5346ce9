"""Counts the crashes in a release, as the inventory has recorded them. Pure."""

from __future__ import annotations

import math
from collections.abc import Container, Mapping, Sequence
from typing import Final

import attrs

from meshd.control.instances.instance import Instance, State
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import Doubt, Run

START_TIME: Final = 10.0
"""Seconds after becoming ready in which a crash is still one at the start."""
STABLE_MEMORY: Final = 600.0
"""Seconds for which a crash of the stable version excuses one of the new version."""
MAX_STORED_RUNS: Final = 20
TIME_PRECISION: Final = 2.0
"""Each control plane computes the time of a process's crash itself, from the arrival of a report."""


@attrs.frozen
class Crashes:
    """Those of the new version, less those of the stable one. Times are seconds on a monotonic clock."""

    count: int = 0
    lapses: int = 0
    """How often it has lost its readiness. That can be the only sign of a crash, as with an endpoint of a registry."""
    last: float = -math.inf
    last_crash: str = ""
    after_serving: str = ""
    """Describes its last crash after it had served requests."""
    stable_last: float = -math.inf
    runs: Mapping[str, Run] = attrs.field(factory=dict)
    lapsed: frozenset[str] = frozenset()
    """The instances that have lost their readiness, and still run."""

    @classmethod
    def restore(cls, doubt: Doubt, now: float) -> Crashes:
        runs = {run.name: attrs.evolve(run, counted_until=run.counted_until + TIME_PRECISION) for run in doubt.runs}
        return cls(doubt.setbacks, doubt.setbacks, now, after_serving=doubt.fault, runs=runs)

    def stored_runs(self, version: str | None) -> tuple[Run, ...]:
        """Return what another control plane needs to judge the crashes that happen until it runs."""
        runs = (
            run for _, run in sorted(self.runs.items()) if run.version == version and (run.restarts or run.has_served)
        )
        return tuple(runs)[:MAX_STORED_RUNS]

    @property
    def setbacks(self) -> int:
        """A crash may also cost the readiness."""
        return max(self.count, self.lapses)

    @property
    def fault(self) -> str:
        """The crash that speaks against the new version; "" if there is none."""
        return self.after_serving if self.stable_last < self.last - STABLE_MEMORY else ""

    def follow(
        self, instances: Sequence[Instance], progress: Progress, now: float, wall_time: float, *, has_served: bool
    ) -> Crashes:
        """Count the new crashes. ``has_served``: whether the new version has served requests."""
        crashes, counts = self, dict.fromkeys((progress.stable, progress.canary), 0)
        # An instance may leave the mesh between a crash and its next start.
        runs = {name: run for name, run in self.runs.items() if run.version == progress.canary}
        for instance in instances:
            version = progress.version_of(instance.build.key)
            if version is None or version not in counts:
                continue
            is_stable = version == progress.stable
            run = self.runs.get(_name_of(instance)) or _first_run(instance, progress, is_stable=is_stable)
            may_have_served = has_served or is_stable
            if new := [crash for crash in instance.crashes if crash.at > run.counted_until]:
                had_served = run.has_served or (may_have_served and _had_started(new[0].ready_since, new[0].at))
                if had_served or not is_stable:
                    # The platform has only the number of the crashes that nobody has seen.
                    counts[version] = max(counts[version], len(new), instance.restarts - run.restarts)
                    crashes = crashes._with_crash(instance, now, wall_time, is_stable=is_stable, had_served=had_served)
                run = Run(run.name, counted_until=new[-1].at)
            is_serving = may_have_served and instance.is_ready and _had_started(instance.ready_since, wall_time)
            is_same_run = instance.state not in (State.STARTING, State.STOPPED)
            served = is_serving or (run.has_served and is_same_run)
            runs[run.name] = Run(run.name, version, instance.restarts, run.counted_until, served)
        own = counts[progress.canary]
        # The stable version's earlier count is not stored, so crashes of both versions at once say nothing.
        change = (own > 0) - 1 if counts[progress.stable] else own
        return attrs.evolve(crashes, count=self.count + change, runs=runs)

    def _with_crash(
        self, instance: Instance, now: float, wall_time: float, *, is_stable: bool, had_served: bool
    ) -> Crashes:
        crash = instance.crashes[-1]
        if is_stable:
            # After a restart, the control plane sees the earlier crashes of the stable version again.
            return attrs.evolve(self, stable_last=max(self.stable_last, now - (wall_time - crash.at)))
        text = f"{crash.reason} of {instance.title}" if crash.reason else f"{instance.title} has restarted"
        after_serving = text if had_served else self.after_serving
        return attrs.evolve(self, last=now, last_crash=text, after_serving=after_serving)

    def follow_readiness(
        self, instances: Sequence[Instance], progress: Progress, ready: Container[str], now: float
    ) -> Crashes:
        """Count the instances that are ready again. ``Facts`` counts the loss of a version's last container or process."""
        lapsed, returned = set(), set()
        for instance in instances:
            version = progress.version_of(instance.build.key)
            fails_probe = instance.state is State.FAILED and (instance.may_be_standby or instance.is_unhealthy)
            if fails_probe and instance.ready_since and (instance.build.is_of_deployment or version in ready):
                lapsed.add(_name_of(instance))
            elif instance.is_ready and _name_of(instance) in self.lapsed:
                returned.add(version)
        lapses = self.lapses + (progress.canary in returned) - (progress.stable in returned)
        last = now if progress.canary in returned else self.last
        return attrs.evolve(self, lapses=lapses, last=last, lapsed=frozenset(lapsed))


def _name_of(instance: Instance) -> str:
    """A container that is created again has the name of the earlier one."""
    return f"{instance.id.name} {instance.created:.0f}"


def _first_run(instance: Instance, progress: Progress, *, is_stable: bool) -> Run:
    """Crashes before a release do not count. One that nobody has seen may have ended a serving stable instance."""
    last_crash = instance.crashes[-1].at if instance.crashes else 0.0
    has_served = is_stable and bool(instance.crashes)
    return Run(_name_of(instance), counted_until=progress.started or last_crash, has_served=has_served)


def _had_started(ready_since: float, moment: float) -> bool:
    return 0 < ready_since <= moment - START_TIME
