"""What is decided about the versions of one service, and the changes from one state (``states.py``) to the next. Pure."""

from __future__ import annotations

from collections.abc import Collection
from itertools import takewhile
from typing import Final

import attrs

from meshd.config.model.discovery.split import Split
from meshd.control.guards.verdict import Sample
from meshd.control.instances.builds import Build
from meshd.features.rollouts.releases.intent import Deployed, Intent
from meshd.features.rollouts.releases.states import (
    Comparing,
    Confirming,
    Doubt,
    Failed,
    Held,
    Postponement,
    Promoted,
    Release,
    Replacing,
    Result,
    Returning,
    Stable,
    State,
    Undecided,
    Unjudged,
)
from meshd.protocol.messages.builds import BuildKey
from meshd.protocol.messages.rollouts import BY_OPERATOR, RETURNED, InactiveVersion, version_name
from meshd.text import first_names

MAX_INACTIVE_VERSIONS: Final = 100
"""An older version that starts again counts as new."""
DELIVERY_TIME: Final = 2.0
"""Seconds until the callers have a new split."""
MAX_DOUBT: Final = 30
"""The requests that clear any stored doubt. Each change of the number is a write."""
NO_INSTANCE: Final = "no_instance"


@attrs.frozen
class Progress:
    """Times are seconds since the epoch. The version "" stands for instances without the label."""

    host: str
    namespace: str
    state: State = Undecided()
    stable: str | None = None
    since: float = 0.0
    """The start of the phase or step."""
    inactive: tuple[InactiveVersion, ...] = ()
    """The oldest first."""
    usual: Sample = Sample()
    """The calls of the service when it last worked. Outside a release, there is nothing else to compare with."""
    intents: tuple[Intent, ...] = ()
    deployed: Deployed | None = None
    builds: tuple[Build, ...] = ()
    """The oldest first. Without any, only labels count."""
    builds_since: float = 0.0
    retried: str | None = None
    """The version that has used its second try (``dependencies.py``)."""
    doubt: Doubt = Doubt()

    # The state.

    @property
    def phase(self) -> str:
        return self.state.phase

    @property
    def result(self) -> Result | None:
        if isinstance(self.state, Replacing):
            return self.state.result
        return self.state if isinstance(self.state, Result) else None

    @property
    def cause(self) -> str:
        return self.result.cause if self.result else ""

    @property
    def reason(self) -> str:
        return self.result.reason if self.result else ""

    @property
    def candidate(self) -> str | None:
        """The version that waits for its verdict."""
        return self.state.version if isinstance(self.state, Release) else None

    @property
    def postponement(self) -> Postponement | None:
        return self.state.postponement if isinstance(self.state, Held) else None

    @property
    def canary(self) -> str | None:
        """The candidate, or the version that has failed last."""
        return self.result.version if isinstance(self.result, Failed) else self.candidate

    @property
    def percent(self) -> int:
        """The share of the version to which the requests are moving."""
        return self.state.percent if isinstance(self.state, Comparing | Confirming | Replacing) else 0

    @property
    def started(self) -> float:
        """When they began to move."""
        return self.state.started if isinstance(self.state, Comparing | Confirming | Replacing) else 0.0

    @property
    def split(self) -> Split | None:
        if self.stable is None:
            return None
        old, new, last_choices = self.stable, None, self.failed_versions
        match self.state:
            case Held(version):
                last_choices.append(version)
            case Comparing(version) | Confirming(version):
                new = version
            case Replacing():
                old, new = self.state.old, self.state.new
        return Split(
            old,
            new,
            self.percent,
            tuple(last_choices),
            self.summary,
            builds=tuple((build.key, build.version) for build in self.builds),
            release="" if new is None else f"{self.started:.3f}",
            aborted=self.aborted_versions,
            held=self.held_versions,
        )

    @property
    def summary(self) -> str:
        return self.describe(self.percent)

    def describe(self, percent: int) -> str:
        """Return the state for people, with this share."""
        state, stable = self.state, version_name(self.stable)
        match state:
            case Undecided():
                return "the stable version is not known yet"
            case Held(version, Postponement() as postponement):
                services = first_names(host.partition(".")[0] for host in postponement.hosts)
                failure = f"{version_name(version)} has failed while {services} had a release ({postponement.reason})"
                return f"{failure}, and gets one more try after that promotion"
            case Held(version):
                return f"{version_name(version)} is held at {percent}% until `meshd rollout start`"
            case Comparing(version) | Confirming(version):
                rest = f", and {stable} the others" if percent < 100 else ""
                return f"{version_name(version)} gets {percent}% of the requests{rest}"
            case Returning(version):
                return f"{stable} is stable until {version_name(version)} has returned"
            case Replacing(old, new):
                summary = _describe_result(state.result, stable)
                if percent == 100:
                    return summary
                return f"{summary}; {version_name(new)} is replacing {version_name(old)}, and gets {percent}%"
        return _describe_result(state, stable)

    # The versions.

    @property
    def versions(self) -> set[str]:
        """All versions about which something was decided."""
        named = (self.stable, self.canary, *(inactive.version for inactive in self.inactive))
        return {version for version in named if version is not None}

    @property
    def failed_versions(self) -> list[str]:
        return [inactive.version for inactive in self.inactive if inactive.failed]

    @property
    def rejected(self) -> list[InactiveVersion]:
        """The failed versions, without those that were only absent."""
        return [inactive for inactive in self.inactive if inactive.failed and not inactive.standby]

    @property
    def aborted_versions(self) -> tuple[str, ...]:
        return tuple(inactive.version for inactive in self.inactive if inactive.aborted)

    @property
    def held_versions(self) -> tuple[str, ...]:
        """Those that ``manualStart`` holds, or held until another version has replaced them."""
        replaced = tuple(inactive.version for inactive in self.inactive if inactive.held)
        return (*replaced, self.state.version) if isinstance(self.state, Held) and not self.postponement else replaced

    @property
    def started_versions(self) -> tuple[str, ...]:
        """Those that have been stable, or have had a release."""
        returning = {self.state.version} if isinstance(self.state, Returning) else set()
        return tuple(sorted((self.versions | returning).difference(self.held_versions)))

    def new_versions(self, versions: Collection[str]) -> set[str]:
        """Return those that have had no release, and may be wanted."""
        return {version for version in set(versions) - self.versions if not self.is_unwanted(version)}

    def builds_of(self, version: str | None) -> list[Build]:
        return [build for build in self.builds if build.version == version]

    def version_of(self, key: BuildKey) -> str | None:
        """Return the version of an instance; None while its build has no name."""
        label, build_id = key
        if not (build_id and self.builds):
            return label
        return next((build.version for build in self.builds if build.key == key), None)

    def was_stable(self, version: str) -> bool:
        return any(build.was_stable for build in self.builds_of(version))

    # What the team wants.

    def intents_for(self, version: str | None) -> list[Intent]:
        """Return the intents of the Deployments that have run a version."""
        builds = self.builds_of(version)
        return [intent for intent in self.intents if any(map(intent.owns, builds))]

    def is_wanted(self, version: str) -> bool:
        """Whether a platform will start instances of a version if they are missing."""
        return any(intent.version == version and intent.replicas for intent in self.intents)

    def is_unwanted(self, version: str) -> bool:
        """Whether only Deployments of the stable version have run a version, and all of them now want another."""
        others = [intent for intent in self.intents_for(self.stable) if intent.version != version]
        builds = self.builds_of(version)
        return bool(builds) and all(any(intent.owns(build) for intent in others) for build in builds)

    def held_updates(self, version: str) -> list[Intent]:
        """Return the updates from the stable version to this one that wait for its promotion."""
        return [intent for intent in self.intents_for(self.stable) if intent.can_hold and intent.version == version]

    def is_restart(self, version: str) -> bool:
        """Whether a held version has the template and the images of the stable one."""
        originals = [self._originals(build) for build in self.builds_of(version)]
        return bool(originals) and all(self.stable in versions for versions in originals)

    def _originals(self, build: Build) -> list[str]:
        """Return the versions with the template and the images of a held build, the newest first."""
        intents = (intent for intent in self.held_updates(build.version) if intent.build == build.key)
        ids = {each for intent in intents for each in intent.restart_of}
        return [each.version for each in reversed(self.builds) if each.id in ids and each.content == build.content]

    def _inherited_doubt(self, version: str) -> Doubt:
        """A restart may repair a setting, but only requests can show that. A version that became stable has done so."""
        tries: set[str] = set()
        for build in self.builds_of(version):
            tries.update(takewhile(lambda each: each != self.stable, self._originals(build)))
        if any(inactive.version in tries for inactive in self.rejected):
            return Doubt(MAX_DOUBT)
        return Doubt(self.doubt.requests if tries else 0)

    def wanted_replicas(self, old: str | None, new: str) -> int:
        """Return the number of instances after the update from one version to another; 0 if it is unknown."""
        if len({build.place for build in self.builds_of(old) if build.id}) > 1:
            # An intent has only the instances of one cluster or machine.
            return 0
        intents = self.intents_for(old)
        if any(intent in intents for intent in self.intents_for(new)):
            return sum(intent.replicas for intent in intents)
        if self.deployed is not None and self.deployed.version == new:
            return self.deployed.replicas
        return 0

    def want(self, version: str, now: float) -> Progress:
        """Return the state after the team has deployed a version in the place of the stable one."""
        if self.stable is None or version in (self.stable, self.candidate) or self.state == Returning(version):
            return self
        if any(inactive.version == version for inactive in self.rejected):
            # Tools apply a build again by themselves, so only `meshd rollout retry` ends a decision against it.
            return self
        if self.was_stable(version) and version not in self.failed_versions:
            return self._make_room_for(version).enter(Returning(version), now)
        return self.forget(version, now)

    def forget(self, version: str, now: float) -> Progress:
        """Return the state in which an inactive version counts as new."""
        builds = tuple(
            attrs.evolve(build, was_stable=False) if build.version == version else build for build in self.builds
        )
        progress = attrs.evolve(self._activate(version), builds=builds, retried=None)
        return progress.enter(Stable(), now) if version == self.canary else progress

    # The changes.

    def enter(self, state: State, now: float) -> Progress:
        return attrs.evolve(self, state=state, since=now)

    def with_state(self, state: State) -> Progress:
        """Return a change within the same phase and step."""
        return attrs.evolve(self, state=state)

    def without_traffic(
        self, version: str, reason: str, *, failed: bool = False, standby: bool = True, held: bool = False
    ) -> Progress:
        """Return the state in which a version is not released again by itself. One that is held now remains so."""
        held = held or version in self.held_versions
        return self._deactivate(InactiveVersion(version, reason, failed, standby and not held, held=held))

    def with_stable(self, version: str, now: float) -> Progress:
        """Return the state in which a version is stable. The one before it counts as new if it runs."""
        return attrs.evolve(self._activate(version), stable=version).enter(Stable(), now)

    def replace_stable(self, version: str, result: Result, now: float, *, standby: bool = True) -> Progress:
        """Return the state in which a version is stable, and the one before it is inactive."""
        progress = self._make_room_for(version).with_stable(version, now).with_state(result)
        if self.stable is None or self.stable == version:
            return progress
        return progress.without_traffic(self.stable, f"it was stable before {version_name(version)}", standby=standby)

    def hold(self, version: str, now: float) -> Progress:
        return self._make_room_for(version).enter(Held(version), now)

    def postpone(self, postponement: Postponement) -> Progress:
        """Return the state in which the version that has just failed waits for a second try."""
        assert isinstance(self.state, Failed)
        version = self.state.version
        return attrs.evolve(self._activate(version), retried=version, state=Held(version, postponement))

    def begin(self, version: str, now: float) -> Progress:
        """Return the first step of a release, still without its share."""
        state = Comparing(version, now)
        if isinstance(self.state, Comparing):
            state = attrs.evolve(state, capacity=self.state.capacity)
        elif version == self.canary and (isinstance(self.state, Failed) or self.postponement):
            state = attrs.evolve(state, counts_from=self.since + DELIVERY_TIME)
        is_resumed = version == self.canary and self.cause == NO_INSTANCE
        progress = self if is_resumed else attrs.evolve(self, doubt=self._inherited_doubt(version))
        return progress._make_room_for(version).enter(state, now)

    def withdraw(self, now: float) -> Progress:
        """Return the state without the version that was about to become stable."""
        if not isinstance(self.state, Release | Returning):
            return self
        progress = self.without_traffic(self.state.version, "another version was deployed", standby=False)
        return progress.enter(Stable(), now)

    def accept(self, version: str, result: Result, now: float) -> Progress:
        """Return the end of a release in favour of a version."""
        if self.is_restart(version):
            # The earlier pods run the same, and those of other Deployments of the version must keep their requests.
            builds = (
                attrs.evolve(each, version=version) if each.version == self.stable else each for each in self.builds
            )
            return attrs.evolve(self._activate(version), builds=tuple(builds), stable=version).enter(result, now)
        progress = self.replace_stable(version, result, now)
        if self.stable is None or self.stable == version or not self.held_updates(version):
            return progress
        # Its other pods start only now.
        replacing = Replacing(self.stable, version, self.started or now, result)
        if isinstance(self.state, Comparing):
            replacing = attrs.evolve(replacing, capacity=self.state.capacity)
        return progress.with_state(replacing)

    def promote(self, version: str, operator: str, now: float) -> Progress:
        progress = self.accept(version, Promoted(BY_OPERATOR, f"{operator} has promoted it"), now)
        inactive = tuple(attrs.evolve(inactive, standby=False) for inactive in progress.inactive)
        return attrs.evolve(progress, inactive=inactive, usual=Sample())

    def complete_return(self, version: str, capacity: int, now: float) -> Progress:
        """Return the state in which an earlier version is stable again. No verdict brings back the one that it replaces."""
        assert self.stable is not None
        result = Stable(RETURNED, "a return is not evaluated")
        progress = self.replace_stable(version, result, now, standby=False)
        inactive = tuple(attrs.evolve(inactive, standby=False) for inactive in progress.inactive)
        state = Replacing(self.stable, version, now, result, capacity=capacity)
        return attrs.evolve(progress, state=state, inactive=inactive)

    def fail(self, cause: str, reason: str, now: float) -> Progress:
        assert self.candidate is not None
        # A version that was only absent has not served badly.
        progress = self.without_traffic(self.candidate, reason, failed=True, standby=cause == NO_INSTANCE)
        return progress.enter(Failed(self.candidate, cause, reason), now)

    def abort(self, version: str, reason: str, now: float) -> Progress:
        """Return the state after an operator's decision against the candidate, or a version that has failed."""
        progress = self._deactivate(InactiveVersion(version, reason, failed=True, aborted=True))
        return progress.enter(Failed(version, BY_OPERATOR, reason), now)

    def _deactivate(self, added: InactiveVersion) -> Progress:
        inactive = (*self._activate(added.version).inactive, added)
        return attrs.evolve(self, inactive=inactive[-MAX_INACTIVE_VERSIONS:])

    def _activate(self, version: str) -> Progress:
        return attrs.evolve(self, inactive=tuple(inactive for inactive in self.inactive if inactive.version != version))

    def _make_room_for(self, version: str) -> Progress:
        """Return the state in which a version may get requests, and the one that was about to become stable may not."""
        progress, state = self, self.state
        if isinstance(state, Release | Returning):
            reason = f"{version_name(version)} has replaced it"
            progress = self.without_traffic(state.version, reason, standby=not isinstance(state, Held))
        return progress._activate(version)


def _describe_result(result: Result, stable: str) -> str:
    match result:
        case Promoted():
            return f"{stable} was promoted: {result.reason}"
        case Failed(version):
            return f"{version_name(version)} was rolled back to {stable}: {result.reason}"
        case Unjudged():
            return f"{stable} has replaced the stable version, and was not evaluated: {result.reason}"
    return f"{stable} is stable again: {result.reason}" if result.reason else f"{stable} is stable"
