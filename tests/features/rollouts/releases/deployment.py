"""A simulated service whose instances are the pods of a Deployment with the default strategy."""

from __future__ import annotations

import itertools
import math
from collections import Counter

import attrs

from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Crash, Instance, Platform, State, follow_instance
from meshd.features.rollouts.releases.intent import DEFAULT_DEADLINE, Intent
from meshd.features.rollouts.releases.naming import follow_builds
from meshd.features.rollouts.releases.rollout import with_shares
from meshd.features.rollouts.releases.updates import follow_intents, split_with_holds
from tests.features.rollouts.releases.simulation import QUICK, Service
from tests.support.builders.instances import instance

START_TIME = 15
MISTYPED = "typo"
"""The tag whose pods never start."""


@attrs.define(eq=False)
class Pod:
    tag: str
    created: float
    started: float
    restarts: int = 0
    is_ready: bool = False
    """For Kubernetes."""
    number: int = attrs.field(factory=itertools.count().__next__)
    known: Instance | None = None

    def instance(self, is_serving, now):
        """What the inventory makes of the kubelet's report, which has only the last crash."""
        build = Build("", f"hash-{self.tag}", self.tag, "shop", is_of_deployment=True, content=original(self.tag))
        before = self.known
        has_crashed = self.restarts > (before.restarts if before else 0)
        crashes = (Crash(now, "Error"),) if has_crashed else before.crashes[-1:] if before else ()
        fields = {"title": "its pod", "build": build, "created": self.created, "restarts": self.restarts}
        if not is_serving:
            was_ready = before is not None and before.ready_since and not has_crashed
            fields |= {"state": State.FAILED, "may_be_standby": True} if was_ready else {"state": State.STARTING}
        seen = instance(str(self.number), Platform.KUBERNETES, crashes=crashes, **fields)
        self.known = follow_instance(before, seen, now)
        return self.known


def original(tag):
    """The tag of a template without its restarts."""
    return tag.partition("-restart")[0]


class Deployment(Service):
    """Its ReplicaSets are ``sizes``, the oldest first. A version is named after its tag."""

    def __init__(self, replicas=1, rollout=QUICK, *, can_hold=True, deadline=DEFAULT_DEADLINE):
        self.deadline = deadline
        self.replicas, self.tag, self.sizes, self.can_hold = replicas, "v1", {"v1": replicas}, can_hold
        self.pods, self.withheld = [Pod("v1", 0, 0) for _ in range(replicas)], ()
        super().__init__(rollout, 0)

    def apply(self, tag):
        self.tag = tag
        self.sizes.setdefault(tag, 0)
        self.decide()

    def restart(self):
        """Return the name of the new template."""
        self.apply(f"{original(self.tag)}-restart{len(self.sizes)}")
        return self.tag

    def version_of(self, tag):
        """The promotion of a restart gives its name to the earlier templates."""
        return self.progress.version_of(("", f"hash-{tag}")) if self.progress.builds else tag

    def resize(self, replicas):
        """Kubernetes scales the ReplicaSets of an unfinished update in proportion."""
        total = replicas + math.ceil(replicas / 4) * (len(+Counter(self.sizes)) > 1)
        before, self.replicas = sum(self.sizes.values()), replicas
        self.sizes = {tag: round(size * total / before) for tag, size in self.sizes.items()}
        self.decide()

    def pods_of(self, tag):
        return [pod for pod in self.pods if pod.tag == tag]

    def evict(self, tag):
        self.pods.remove(self.pods_of(tag)[0])
        self.decide()

    def crash(self, tag):
        pod = self.pods_of(tag)[0]
        pod.restarts, pod.started = pod.restarts + 1, self.now + 5
        self.decide()

    def restart_control_plane(self):
        for pod in self.pods:
            pod.known = pod.known and attrs.evolve(pod.known, ready_since=0.0)
        super().restart_control_plane()

    def decide(self):
        for _ in range(2):
            running = [pod for pod in self.pods if pod.started <= self.now and pod.tag != MISTYPED]
            for pod in self.pods:
                pod.is_ready = pod in running and self.version_of(pod.tag) not in (None, *self.withheld)
            self._roll()
            self.instances = dict(Counter(self.version_of(pod.tag) or pod.tag for pod in running if pod in self.pods))
            instances = [pod.instance(pod in running, self.now) for pod in self.pods]
            alike = tuple(
                f"hash-{tag}" for tag in self.sizes if tag != self.tag and original(tag) == original(self.tag)
            )
            options = {"can_hold": self.can_hold, "deadline": self.deadline, "restart_of": alike}
            intent = Intent("shop", ("", f"hash-{self.tag}"), self.replicas, **options)
            self.facts = self.facts.at(self.now, self.instances, self.progress)
            self.facts = self.facts.with_instances(instances, self.progress, self.now)
            progress = follow_intents(follow_builds(self.progress, instances, self.now), [intent], self.now)
            self._follow(with_shares(self.rollout, progress, self.facts, self.now))
            super().decide()
            absence, is_manual = self.facts.stable_absence, self.rollout.manualStart
            self.withheld = split_with_holds(self.progress, instances, absence, is_manual=is_manual).withheld

    def _roll(self):
        sizes, ready = self.sizes, Counter(pod.tag for pod in self.pods if pod.is_ready)
        room = max(0, self.replicas + math.ceil(self.replicas / 4) - sum(sizes.values()))
        sizes[self.tag] = min(self.replicas, sizes[self.tag] + room)
        old = [tag for tag in sizes if tag != self.tag]
        spare = sum(map(sizes.get, old)) + ready[self.tag] - (self.replicas - self.replicas // 4)
        # Unready pods go first.
        for kept in (ready, Counter()):
            for tag in old:
                removed = max(0, min(spare, sizes[tag] - kept[tag]))
                sizes[tag], spare = sizes[tag] - removed, spare - removed
        for tag, size in sizes.items():
            pods = sorted(self.pods_of(tag), key=lambda pod: (not pod.is_ready, pod.started))
            self.pods = [pod for pod in self.pods if pod not in pods[size:]]
            self.pods += [Pod(tag, self.now, self.now + START_TIME) for _ in range(size - len(pods))]
