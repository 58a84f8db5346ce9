"""Random lives of a service: with a Rollout, it serves no worse than the same instances without one."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from meshd.config.extensions.rollout import Rollout
from meshd.errors import ConfigError
from meshd.protocol.messages.outcomes import FAILED, GOOD, HANGING, REDIRECTED, REJECTED
from meshd.protocol.messages.rollouts import PROGRESSING, PROMOTED
from tests.control.releases.simulation import Calls, Service, balanced, draw, poisson, with_errors

INTERVAL = 5
VERDICT_TIME = 60
"""The seconds for which the Rollout may serve worse after each event."""
TOLERANCE = 0.15
"""Of the requests. Outside a release, a rise of 10 points is allowed, and it must be too large for chance."""
EVENTS = 10


class Life:
    def __init__(self, seed):
        self.rng = rng = Random(seed)
        self.size = rng.choice((1, 2, 4))
        self.rate = rng.choice((10, 40))
        self.capacity = self.rate / self.size * rng.choice((1.3, 2.5, 10))
        """The requests a second that one instance can serve."""
        self.service = Service(Rollout(stepDuration=rng.choice((10, 30))), self.size)
        self.outcomes = {"v1": GOOD}
        self.succeeded, self.have_failed = set(), set()
        self.excluded = set()
        """The versions against which an operator has decided."""
        self.log = [f"{self.size} instances, {self.rate}/s, each serves {self.capacity:g}"]

    def overload(self, version, share):
        return max(0, 1 - self.capacity * self.service.instances[version] / (self.rate * share))

    def good_share(self, shares):
        working = (each for each in shares if self.outcomes[each] == GOOD)
        return sum(shares[each] * (1 - self.overload(each, shares[each])) for each in working)

    def run(self, seconds):
        service, worse_time = self.service, 0
        for _ in range(seconds // INTERVAL):
            shares, calls = service.shares, {}
            for version, share in shares.items():
                behaviour = with_errors((Calls(1, self.outcomes[version]),), round(self.overload(version, share), 2))
                calls[version] = draw(self.rng, behaviour, poisson(self.rng, self.rate * share * INTERVAL))
            self.succeeded |= {each for each in calls if self.outcomes[each] == GOOD}
            self.have_failed |= {each for each in calls if any(kind[1] != GOOD for kind in calls[each])}
            service.now += INTERVAL
            service.report(calls, INTERVAL)
            if (line := f"  {service.instances} {service.progress.summary}") != self.log[-1]:
                self.log.append(line)
            if (service.progress.phase, service.progress.cause) == (PROMOTED, "passed"):
                assert service.progress.stable in self.succeeded, "\n".join(self.log)
            worse_time += INTERVAL * (self.good_share(shares) < self.without_rollout() - TOLERANCE)
            assert worse_time <= VERDICT_TIME, "\n".join(self.log)

    def without_rollout(self):
        """The share of good outcomes that the guarantee demands, with the two exceptions in the manual."""
        instances, progress = self.service.instances, self.service.progress
        if progress.phase == PROGRESSING and GOOD not in map(self.outcomes.get, (progress.stable, progress.canary)):
            return 0
        excluded = self.excluded | {each.version for each in progress.inactive if each.failed} & self.have_failed
        allowed = {version: count for version, count in instances.items() if version not in excluded}
        return min(self.good_share(balanced(instances)), self.good_share(balanced(allowed)))

    def new_version(self):
        version = f"v{len(self.outcomes) + 1}"
        self.outcomes[version] = self.rng.choice((GOOD,) * 5 + (FAILED, FAILED, HANGING, REDIRECTED, REJECTED))
        self.log.append(f"{version} is {self.outcomes[version]}")
        return version

    def running_version(self):
        return self.rng.choice(sorted(self.service.instances) or ["v1"])

    def start(self):
        self.service.scale(**{self.new_version(): self.rng.choice((1, self.size))})

    def replace(self):
        self.service.scale(**dict.fromkeys(self.service.instances, 0), **{self.new_version(): self.size})

    def roll(self):
        old = self.running_version()
        new = self.new_version() if self.rng.random() < 0.7 else self.rng.choice(sorted(self.outcomes))
        for left in reversed(range(self.service.instances.get(old, 0) * (old != new))):
            self.service.scale(**{old: left, new: self.service.instances.get(new, 0) + 1})
            self.run(self.rng.choice((10, 80)))

    def scale(self):
        self.service.scale(**{self.rng.choice(sorted(self.outcomes)): self.rng.randint(1, self.size)})

    def stop(self):
        self.service.scale(**{self.running_version(): 0})

    def crash(self):
        version = self.running_version()
        count = self.service.instances.get(version, 1)
        self.service.scale(**{version: 0})
        self.run(self.rng.choice((5, 15, 40)))
        self.service.scale(**{version: count})

    def die(self):
        self.outcomes[version := self.running_version()] = FAILED
        self.log.append(f"{version} dies")

    def intervene(self):
        action, version = self.rng.choice(("abort", "promote", "retry")), self.running_version()
        with suppress(ConfigError):
            self.service.command(action, version)
            self.log.append(f"{action} {version}")
            self.excluded.discard(version)
            self.excluded |= {"abort": {version}, "promote": set(self.outcomes) - {version}, "retry": set()}[action]

    def live(self):
        self.run(20)
        events = (self.start, self.start, self.replace, self.roll, self.scale, self.stop, self.crash, self.die)
        for event in self.rng.choices((*events, self.intervene), k=EVENTS):
            self.log.append(event.__name__)
            event()
            self.run(self.rng.choice((5, 30, 150)))


@pytest.mark.slow
@pytest.mark.parametrize("count", [30, pytest.param(1000, marks=pytest.mark.long)])
def test_a_rollout_serves_no_worse_than_none(count):
    for seed in range(count):
        Life(seed).live()
