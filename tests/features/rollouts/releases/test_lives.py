"""Random lives of a service: with a Rollout, it serves no worse than the same instances without one."""

from __future__ import annotations

from contextlib import suppress
from random import Random

import pytest

from meshd.errors import ConfigError
from meshd.features.rollouts.kinds import Rollout
from meshd.protocol.messages.outcomes import FAILED, GOOD, HANGING, REDIRECTED, REJECTED
from meshd.protocol.messages.rollouts import PROGRESSING, PROMOTED
from tests.features.rollouts.releases.deployment import MISTYPED, Deployment
from tests.features.rollouts.releases.simulation import Calls, Service, balanced, draw, poisson, with_errors
from tests.support.seeds import more_ranges, range_id

INTERVAL = 5
VERDICT_TIME = 60
"""The seconds for which the Rollout may serve worse after each event."""
TOLERANCE = 0.15
"""Of the requests. Outside a release, a rise of 10 points is allowed, and it must be too large for chance."""
EVENTS = 10
BROKEN = None
"""A caller whose further requests fail before they reach any version."""


class Life:
    def __init__(self, seed):
        self.rng = rng = Random(seed)
        self.size = rng.choice((1, 2, 4))
        self.rate = rng.choice((10, 40))
        self.capacity = self.rate / self.size * rng.choice((1.3, 2.5, 10))
        """The requests a second that one instance can serve."""
        self.service = self.create(Rollout(stepDuration=rng.choice((10, 30))))
        self.callers = rng.choice(((1,), (0.8, 0.2), (1, BROKEN)))
        """Their parts of the requests."""
        self.outcomes = {"v1": GOOD}
        self.succeeded, self.have_failed = set(), set()
        self.excluded = set()
        """The versions against which an operator has decided."""
        self.log = [
            f"{self.size} instances, {self.rate}/s, each serves {self.capacity:g}, callers {self.callers}, seed {seed}"
        ]

    def create(self, rollout):
        return Service(rollout, self.size)

    def call(self, caller, part):
        calls = {}
        for version, share in self.service.shares.items():
            error_rate = 1 if part is BROKEN else round(self.overload(version, share), 2)
            behaviour = with_errors((Calls(1, self.outcomes[version]),), error_rate)
            calls[version] = draw(self.rng, behaviour, poisson(self.rng, self.rate * (part or 0.25) * share * INTERVAL))
        if part is not BROKEN:
            self.succeeded |= {each for each in calls if self.outcomes[each] == GOOD}
            self.have_failed |= {each for each in calls if any(kind[1] != GOOD for kind in calls[each])}
        self.service.now += INTERVAL / len(self.callers)
        self.service.report(calls, INTERVAL, caller)

    def overload(self, version, share):
        return max(0, 1 - self.capacity * self.service.instances[version] / (self.rate * share))

    def good_share(self, shares):
        working = (each for each in shares if self.outcomes[each] == GOOD)
        return sum(shares[each] * (1 - self.overload(each, shares[each])) for each in working)

    def run(self, seconds):
        service, worse_time = self.service, 0
        for _ in range(seconds // INTERVAL):
            is_worse = self.good_share(service.shares) < self.without_rollout() - TOLERANCE
            for caller, part in enumerate(self.callers):
                self.call(caller, part)
            if (line := f"  {service.instances} {service.progress.summary}") != self.log[-1]:
                self.log.append(line)
            if (service.progress.phase, service.progress.cause) == (PROMOTED, "passed"):
                assert service.progress.stable in self.succeeded, "\n".join(self.log)
            worse_time += INTERVAL * is_worse
            assert worse_time <= VERDICT_TIME, "\n".join(self.log)

    def without_rollout(self):
        """The share of good outcomes that the guarantee demands, with the exceptions in the manual."""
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
        self.outcomes["v99"] = GOOD
        self.service.scale(v99=self.size)
        self.run(300)
        assert self.service.progress.stable == "v99", "\n".join((*self.log, self.service.waiting))


class DeploymentLife(Life):
    """The team changes only the Deployment. In the end, it gets the good version that it has asked for."""

    def create(self, rollout):
        self.have_crashed = set()
        """The versions that have crashed after serving requests in their present release."""
        return Deployment(self.size, rollout)

    def call(self, caller, part):
        deployment = self.service
        before = deployment.progress
        super().call(caller, part)
        after = deployment.progress
        if after.stable != before.stable and after.cause == "passed":
            assert after.stable == deployment.version_of(deployment.tag), "\n".join(self.log)
        if after.phase == "failed" and before.phase != "failed":
            assert after.canary in self.have_failed | self.have_crashed, "\n".join(self.log)

    def update(self):
        self.service.apply(self.new_version())

    def restart(self):
        """With a changed ConfigMap, it may work or fail."""
        if self.service.tag != MISTYPED:
            outcome = self.rng.choice((GOOD, GOOD, FAILED, REJECTED))
            self.outcomes[self.service.restart()] = outcome
            self.log.append(f"{self.service.tag} is {outcome}")

    def crash(self):
        """A new version serves and crashes."""
        deployment = self.service
        version = f"v{len(self.outcomes) + 1}"
        self.outcomes[version] = GOOD
        deployment.apply(version)
        for _ in range(10):
            self.run(5)
            if deployment.progress.candidate == version and any(
                deployment.facts.crashes.runs[f"{pod.number} {pod.created:.0f}"].has_served
                for pod in deployment.pods_of(version)[:1]
            ):
                self.have_crashed.add(version)
                deployment.crash(version)
                self.run(60)
                has_served_alone = deployment.progress.phase == "unjudged"
                assert has_served_alone or version in deployment.progress.failed_versions, "\n".join(self.log)
                deployment.apply(deployment.progress.stable)
                return

    def wait_for_database(self):
        """The pods of a good version crash up to twice before they are ready."""
        deployment, version = self.service, f"v{len(self.outcomes) + 1}"
        self.outcomes[version] = GOOD
        deployment.apply(version)
        for pod in deployment.pods_of(version):
            pod.started += 10 * self.rng.randint(1, 3)
        for _ in range(2):
            self.run(10)
            for pod in deployment.pods_of(version):
                pod.restarts += pod.started > deployment.now

    def restart_control_plane(self):
        self.service.restart_control_plane()

    def mistype(self):
        self.service.apply(MISTYPED)

    def undo(self):
        self.service.apply(self.rng.choice([tag for tag in self.outcomes if tag not in self.have_crashed][-3:]))

    def evict(self):
        self.service.evict(self.rng.choice(self.service.pods).tag)

    def scale(self):
        self.service.resize(self.size + self.rng.choice((0, 1, 3)))

    def outage(self):
        """All pods fail their probes, and recover at slightly different times."""
        deployment = self.service
        stable, failed = deployment.progress.stable, deployment.progress.failed_versions
        was_held = deployment.tag in failed and deployment.tag in deployment.withheld and stable in deployment.instances
        for pod in deployment.pods:
            pod.started = max(pod.started, deployment.now + self.rng.choice((30, 35, 40)))
        deployment.decide()
        self.run(45)
        assert not was_held or stable in deployment.instances, "\n".join(self.log)

    def settle(self):
        """A good version ends up stable without an operator, with any number of requests."""
        deployment, rate = self.service, self.rate
        if self.outcomes.get(deployment.version_of(deployment.tag) or deployment.tag) == GOOD:
            self.rate = self.rng.choice((rate, 1, 0.001))
            self.log.append(f"{self.rate}/s")
            self.run(360)
            end = deployment.progress.stable, deployment.instances
            version = deployment.version_of(deployment.tag)
            assert end == (version, {version: deployment.replicas}), "\n".join((*self.log, deployment.waiting))
            self.rate = rate
            self.run(10)

    def live(self):
        self.run(20)
        events = (self.update, self.update, self.mistype, self.undo, self.evict, self.scale, self.outage, self.settle)
        events += (self.restart, self.crash, self.wait_for_database, self.restart_control_plane)
        for event in self.rng.choices(events, k=EVENTS):
            event()
            self.log.append(f"{event.__name__}: {self.service.replicas} of {self.service.tag}")
            self.run(self.rng.choice((5, 30, 150)))
        self.outcomes["last"] = GOOD
        self.service.apply("last")
        self.settle()


@pytest.mark.slow
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("kind", [Life, DeploymentLife])
@pytest.mark.parametrize(
    "seeds", [range(4), pytest.param(range(4, 20), marks=pytest.mark.long), *more_ranges(100)], ids=range_id
)
def test_a_rollout_serves_no_worse_than_none(kind, seeds):
    for seed in seeds:
        kind(seed).live()
