"""The stored state of a Rollout, and the changes that the control plane and operators make to it. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

import attrs

from meshd.config.model.discovery.split import Split
from meshd.control.releases.builds import Build
from meshd.control.releases.states import CONFIRMING, Event, can_happen, state_after
from meshd.control.releases.verdict import Sample
from meshd.errors import ConfigError
from meshd.protocol.messages.builds import BuildKey
from meshd.protocol.messages.rollouts import (
    ABORT,
    ERRORS,
    FAILED,
    HELD,
    PROGRESSING,
    PROMOTE,
    PROMOTED,
    START,
    UNDECIDED,
    UNJUDGED,
    InactiveVersion,
    RolloutRequest,
    version_name,
)
from meshd.text import first_names

MAX_INACTIVE_VERSIONS: Final = 100
"""An older version that starts again counts as new."""
DELIVERY_TIME: Final = 2.0
"""Seconds until the callers have a new split."""
BY_OPERATOR: Final = "operator"
NO_INSTANCE: Final = "no_instance"


@attrs.frozen
class Progress:
    """Times are seconds since the epoch. The version "" stands for instances without the label."""

    host: str
    namespace: str
    phase: str = UNDECIDED
    stable: str | None = None
    canary: str | None = None
    """The version that is being released, or that has failed last."""
    step: int = 0
    percent: int = 0
    """The share of ``canary`` or ``substitute``."""
    cause: str = ""
    reason: str = ""
    """With ``cause``, why the last version was promoted or has failed."""
    since: float = 0.0
    """The start of the phase or step."""
    started: float = 0.0
    """The start of the release. It tells two releases of one version apart."""
    counts_from: float = 0.0
    """Reports that begin earlier may have the failures of the release before a retry, or of the step to 100 %."""
    inactive: tuple[InactiveVersion, ...] = ()
    """The oldest first."""
    is_confirming: bool = False
    """See ``CONFIRMING``."""
    is_repair: bool = False
    """Whether the stable version serves worse than the new one."""
    capacity: int = 0
    """The highest capacity of the stable version in this release."""
    overloaded_at: int = 0
    """The capacity with which the new version was worse when it had all requests; 0 if that has not happened."""
    previous: str | None = None
    """In the phase ``UNJUDGED``, the version that was stable before."""
    stand_in: InactiveVersion | None = None
    """In that phase, what the stable version was before, unless it was new."""
    usual: Sample = Sample()
    """The calls of the service when it last worked. Outside a release, there is nothing else to compare with."""
    expected: Sample = Sample()
    """The same for the step to 100 %, from the step before it."""
    substitute: str | None = None
    """An earlier version that is taking the place of the stable instances."""
    builds: tuple[Build, ...] = ()
    """The oldest first. Without any, only labels count, as they did up to 0.4.0."""
    builds_since: float = 0.0

    @property
    def versions(self) -> set[str]:
        """All versions about which something was decided."""
        named = (self.stable, self.canary, self.previous, *(each.version for each in self.inactive))
        return {each for each in named if each is not None}

    @property
    def failed_versions(self) -> list[str]:
        return [each.version for each in self.inactive if each.failed]

    def builds_of(self, version: str | None) -> list[Build]:
        return [each for each in self.builds if each.version == version]

    def version_of(self, key: BuildKey) -> str | None:
        """Return the version of an instance; None while its build has no name."""
        label, build_id = key
        if not (build_id and self.builds):
            return label
        return next((each.version for each in self.builds if each.key == key), None)

    @property
    def state(self) -> str:
        """The state in ``states.py``."""
        return CONFIRMING if self.is_confirming else self.phase

    @property
    def needs_repair(self) -> bool:
        """Whether a version that was not judged fails its calls, and no release has started since."""
        return self.is_repair if self.phase == HELD else (self.phase, self.cause) == (UNJUDGED, ERRORS)

    @property
    def split(self) -> Split | None:
        if self.stable is None:
            return None
        last = self.failed_versions
        if self.phase == HELD and self.canary is not None:
            last.append(self.canary)
        second = self.canary if self.phase == PROGRESSING else self.substitute
        builds = tuple((each.key, each.version) for each in self.builds)
        return Split(self.stable, second, self.percent, tuple(last), self.summary, builds)

    @property
    def summary(self) -> str:
        stable, canary = version_name(self.stable), version_name(self.canary)
        rest = f", and {stable} the others" if self.percent < 100 else ""
        summary = {
            HELD: f"{canary} is held at {self.percent}% until `meshd rollout start`",
            PROGRESSING: f"{canary} gets {self.percent}% of the requests{rest}",
            PROMOTED: f"{stable} was promoted: {self.reason}",
            FAILED: f"{canary} was rolled back to {stable}: {self.reason}",
            UNJUDGED: f"{stable} has replaced the stable version, and was not judged: {self.reason}",
            UNDECIDED: "the stable version is not known yet",
        }.get(self.phase, f"{stable} is stable")
        if self.substitute is None:
            return summary
        return f"{summary}; {version_name(self.substitute)} is replacing its instances, and gets {self.percent}%"

    def new_versions(self, ready: Collection[str]) -> set[str]:
        """Return the versions that have had no release."""
        return set(ready) - {self.stable, self.canary, *(each.version for each in self.inactive)}

    def spare_versions(self, ready: Collection[str]) -> list[str]:
        """Return the ready versions that get no requests although they have not failed, the oldest first."""
        return [each.version for each in self.inactive if each.version in ready and not each.failed]

    def standby_version(self, ready: Collection[str]) -> str | None:
        """Return the latest ready version to which the control plane may return."""
        return next((each.version for each in reversed(self.inactive) if each.version in ready and each.standby), None)

    def without_traffic(
        self, version: str | None, reason: str, *, failed: bool = False, standby: bool = True
    ) -> Progress:
        """Return the state in which a version is not released again by itself."""
        if version is None:
            return self
        others = (each for each in self.inactive if each.version != version)
        inactive = (*others, InactiveVersion(version, reason, failed, standby))
        return attrs.evolve(self, inactive=inactive[-MAX_INACTIVE_VERSIONS:])

    def with_stable(self, version: str, now: float) -> Progress:
        return attrs.evolve(self._after(Event.STABLE_KNOWN, now), stable=version)

    def hold(self, version: str, now: float) -> Progress:
        progress = self._replaced_by(version)._after(Event.HOLD, now)
        return attrs.evolve(progress, canary=version, is_repair=self.needs_repair)

    def withdraw(self, now: float) -> Progress:
        """Return the state without the held version. It is held again when it returns."""
        return attrs.evolve(self._after(Event.WITHDRAW, now), canary=None)

    def with_redeployed(self, version: str, now: float) -> Progress:
        """Return the state in which an inactive version counts as new."""
        if version == self.canary:
            return self._replaced_by(version)._after(Event.REDEPLOY, now)
        return attrs.evolve(self, inactive=tuple(each for each in self.inactive if each.version != version))

    def begin(self, version: str, now: float) -> Progress:
        """Return the first step of a release, still without its share."""
        progress = self._replaced_by(version)._after(Event.START, now)
        return attrs.evolve(progress, canary=version, started=now, is_repair=self.needs_repair)

    def next_step(self, now: float) -> Progress:
        return attrs.evolve(self._after(Event.STEP_PASSED, now), step=self.step + 1)

    def confirm(self, reason: str, expected: Sample, now: float) -> Progress:
        """Return the step to 100 %. ``reason``: the result of the comparison."""
        return attrs.evolve(self._after(Event.LAST_STEP_PASSED, now), percent=100, reason=reason, expected=expected)

    def confirmed(self, usual: Sample, now: float) -> Progress:
        assert self.canary is not None
        progress = self._with_new_stable(self.canary)._after(Event.CONFIRMED, now)
        return attrs.evolve(progress, cause="passed", reason=self.reason, usual=usual.without_durations())

    def take_back(self, reason: str, ready: Mapping[str, int], now: float) -> Progress:
        """Return the comparison of a version that has become worse with all requests, and the one before it."""
        progress = self
        if not self.is_confirming:
            progress = attrs.evolve(self.returned_to(self.standby_version(ready)), canary=self.stable, capacity=0)
        assert progress.canary is not None
        return attrs.evolve(
            progress._after(Event.WORSE_ALONE, now),
            reason=reason,
            overloaded_at=ready[progress.canary],
            started=now,
            counts_from=now + DELIVERY_TIME,
        )

    def returned_to(self, version: str | None) -> Progress:
        """Return the state in which an earlier version is stable again."""
        assert version is not None
        return attrs.evolve(self._replaced_by(version), stable=version)

    def with_repair_as_stable(self) -> Progress:
        """Return the state from which a third version starts, if the new version serves better than the stable one."""
        progress = self.returned_to(self.canary)
        progress = progress.without_traffic(self.stable, f"it served worse than {version_name(self.canary)}")
        return attrs.evolve(progress, capacity=0)

    def with_unjudged(self, version: str, now: float) -> Progress:
        """Return the state in which a version is stable, because it serves in the place of the stable one."""
        progress = self._replaced_by(version)._after(Event.STABLE_GONE, now)
        stand_in = next((each for each in self.inactive if each.version == version), None)
        progress = attrs.evolve(progress, stable=version, capacity=0, previous=self.stable, stand_in=stand_in)
        if stand_in is not None and stand_in.failed and not stand_in.standby:
            return attrs.evolve(progress, cause=ERRORS, reason=stand_in.reason)
        return attrs.evolve(progress, reason="waiting for requests")

    def without_stand_in(self, now: float) -> Progress:
        """Return the state from before the stable version was absent."""
        assert self.stand_in is not None
        progress = self.returned_to(self.previous)._after(Event.STABLE_RETURNS, now)
        return attrs.evolve(progress, inactive=(*progress.inactive, self.stand_in))

    def promote(self, version: str, operator: str, now: float) -> Progress:
        progress = self._with_new_stable(version)._after(Event.PROMOTE, now)
        inactive = tuple(attrs.evolve(each, standby=False) for each in progress.inactive)
        reason = f"{operator} has promoted it"
        return attrs.evolve(progress, cause=BY_OPERATOR, reason=reason, inactive=inactive, usual=Sample())

    def fail(self, cause: str, reason: str, now: float) -> Progress:
        event = Event.ABORT if cause == BY_OPERATOR else Event.WORSE
        # A version that was only absent has not served badly.
        progress = self.without_traffic(self.canary, reason, failed=True, standby=cause == NO_INSTANCE)
        progress = progress._after(event, now)
        return attrs.evolve(progress, percent=0, cause=cause, reason=reason)

    def _after(self, event: Event, now: float) -> Progress:
        state = state_after(event, self.state)
        is_confirming = state == CONFIRMING
        return attrs.evolve(self, phase=PROGRESSING if is_confirming else state, is_confirming=is_confirming, since=now)

    def _with_new_stable(self, version: str) -> Progress:
        progress = self._replaced_by(version)
        if self.stable != version:
            progress = progress.without_traffic(self.stable, f"it was stable before {version_name(version)}")
        return attrs.evolve(progress, stable=version, capacity=0)

    def _replaced_by(self, version: str) -> Progress:
        """Return the state without the present release, and in which this version may get requests."""
        progress = self
        if self.phase in (HELD, PROGRESSING):
            reason = f"{version_name(version)} has replaced it"
            progress = self.without_traffic(self.canary, reason, standby=self.phase != HELD)
        return attrs.evolve(
            progress,
            canary=None,
            substitute=None,
            previous=None,
            stand_in=None,
            step=0,
            percent=0,
            cause="",
            reason="",
            expected=Sample(),
            is_repair=False,
            overloaded_at=0,
            inactive=tuple(each for each in progress.inactive if each.version != version),
        )


def apply_request(
    progress: Progress, request: RolloutRequest, operator: str, *, ready: Collection[str], now: float
) -> Progress:
    """Return the state after an operator's command. A release that it begins has no share yet.

    Args:
        progress: The present state.
        request: The command.
        operator: The operator's name.
        ready: The versions with a ready instance.
        now: The time.

    Raises:
        ConfigError: the command does not fit the state.
    """
    is_other_version = request.version not in (None, progress.canary)
    subject = "no release" if request.version is None else f"no release of {version_name(request.version)}"
    if request.action == ABORT:
        if is_other_version or not can_happen(Event.ABORT, progress.state):
            raise ConfigError(f"{subject} is in progress, because {progress.summary}")
        reason = f"{operator} has aborted the release"
        return progress.fail(BY_OPERATOR, f"{reason}: {request.reason}" if request.reason else reason, now)
    if request.action == START:
        if is_other_version or progress.phase != HELD:
            raise ConfigError(f"{subject} is held, because {progress.summary}")
        assert progress.canary is not None
        return progress.begin(progress.canary, now)
    if request.action == PROMOTE:
        version = _version_to_promote(progress, ready) if request.version is None else request.version
        _check_ready(version, ready)
        for other in sorted(progress.new_versions(ready) - {version}):
            progress = progress.without_traffic(other, f"{operator} has promoted {version_name(version)}")
        return progress.promote(version, operator, now)
    version = _version_to_retry(progress, request.version)
    _check_ready(version, ready)
    counts_from = progress.since + DELIVERY_TIME if progress.phase == FAILED else 0.0
    return attrs.evolve(progress.begin(version, now), counts_from=counts_from)


def _version_to_promote(progress: Progress, ready: Collection[str]) -> str:
    if progress.phase in (HELD, PROGRESSING) and progress.canary is not None:
        return progress.canary
    if progress.phase == UNJUDGED and progress.stable is not None:
        return progress.stable
    if len(ready) == 1 and progress.stable not in ready:
        return next(iter(ready))
    raise ConfigError(f"no release is in progress: name the version with --version; {_ready_text(ready)}")


def _version_to_retry(progress: Progress, version: str | None) -> str:
    if version is None:
        version = progress.canary if progress.phase == FAILED else None
        if version is None:
            raise ConfigError(f"no release has failed, because {progress.summary}: name the version with --version")
    if progress.stable is None:
        raise ConfigError("the stable version is not known yet: promote a version first")
    if version == progress.stable:
        raise ConfigError(f"{version_name(version)} is the stable version")
    return version


def _check_ready(version: str, ready: Collection[str]) -> None:
    if version not in ready:
        raise ConfigError(f"{version_name(version[:80])} has no ready instance: start one first; {_ready_text(ready)}")


def _ready_text(ready: Collection[str]) -> str:
    return f"ready now: {first_names(map(version_name, sorted(ready)), 10) or 'none'}"
