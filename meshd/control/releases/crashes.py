"""Finds the crashes in a release. Pure.

A crash is a restart of the application in the same instance, so an instance that is evicted or replaced has none.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import attrs

from meshd.control.releases.builds import Instance
from meshd.control.releases.progress import Progress

START_TIME: Final = 10.0
"""Seconds after becoming ready in which a crash is still one at the start. A sidecar reports a restart late."""
MAX_ABSENCE: Final = 30.0
"""Seconds after which an instance that comes back is another one, as after a reboot of its machine."""
STABLE_MEMORY: Final = 600.0
"""Seconds for which a crash of the stable version excuses one of the new version."""


class _Run(NamedTuple):
    """An instance since its last restart."""

    restarts: int
    seen_at: float = 0.0
    ready_since: float = math.inf
    has_served: bool = False
    is_serving: bool = False


@attrs.frozen
class Crashes:
    """Those of the new version. Times are seconds on a monotonic clock."""

    count: int = 0
    lapses: int = 0
    """How often an instance was ready again without a restart. From both, those of the stable version are subtracted."""
    losses: int = 0
    """How often it has lost its last ready instance outside a Deployment. Not every sidecar can report a crash."""
    last: float = -math.inf
    last_crash: str = ""
    after_serving: str = ""
    """Describes its last crash after it had served requests."""
    stable_last: float = -math.inf
    runs: Mapping[str, _Run] = attrs.field(factory=dict)

    @property
    def setbacks(self) -> int:
        """One event can be in several of the numbers."""
        return max(self.count, self.lapses, self.losses)

    @property
    def fault(self) -> str:
        """The crash that speaks against the new version; "" if there is none."""
        return self.after_serving if self.stable_last < self.last - STABLE_MEMORY else ""

    def follow(self, instances: Sequence[Instance], progress: Progress, now: float, *, has_served: bool) -> Crashes:
        """Compare the instances with their last runs. ``has_served``: whether the new version has served requests."""
        crashes, crashed, lapsed = self, set(), set()
        runs = {name: run for name, run in self.runs.items() if now - run.seen_at < MAX_ABSENCE}
        for instance in instances:
            if instance.restarts is None:
                continue
            version = progress.version_of(instance.build.key)
            run = runs.get(instance.name, _Run(instance.restarts))
            if instance.restarts > run.restarts:
                if version == progress.stable and run.has_served:
                    crashed.add(version)
                    crashes = attrs.evolve(crashes, stable_last=now)
                elif version == progress.canary:
                    crashed.add(version)
                    reason = instance.last_crash if run.has_served else crashes.after_serving
                    crashes = attrs.evolve(crashes, last_crash=instance.last_crash, after_serving=reason)
                run = _Run(instance.restarts)
            if instance.is_serving:
                if not run.is_serving and run.ready_since < now:
                    lapsed.add(version)
                run = run._replace(ready_since=min(run.ready_since, now))
                if now - run.ready_since >= START_TIME and (has_served or version == progress.stable):
                    run = run._replace(has_served=True)
            runs[instance.name] = run._replace(seen_at=now, is_serving=instance.is_serving)
        return attrs.evolve(
            crashes,
            count=self.count + (progress.canary in crashed) - (progress.stable in crashed),
            lapses=self.lapses + (progress.canary in lapsed) - (progress.stable in lapsed),
            last=now if progress.canary in crashed | lapsed else self.last,
            runs=runs,
        )
