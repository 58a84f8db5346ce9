"""The stored state of a Rollout, and the changes that the control plane and operators make to it. Pure."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

import attrs

from meshd.config.model.discovery.split import Split
from meshd.errors import ConfigError
from meshd.protocol.messages.rollouts import (
    ABORT,
    FAILED,
    PROGRESSING,
    PROMOTE,
    PROMOTED,
    STABLE,
    UNDECIDED,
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
    cause: str = ""
    reason: str = ""
    """With ``cause``, why the last version was promoted or has failed."""
    since: float = 0.0
    """The start of the phase or step."""
    started: float = 0.0
    """The start of the release. It tells two releases of one version apart."""
    counts_from: float = 0.0
    """Reports that begin earlier may have the failures of the release before a retry."""
    inactive: tuple[InactiveVersion, ...] = ()
    """The oldest first."""

    @property
    def split(self) -> Split | None:
        if self.stable is None:
            return None
        failed = tuple(each.version for each in self.inactive if each.failed)
        return Split(
            self.stable, self.canary if self.phase == PROGRESSING else None, self.percent, failed, self.summary
        )

    @property
    def summary(self) -> str:
        stable, canary = version_name(self.stable), version_name(self.canary)
        return {
            PROGRESSING: f"{canary} gets {self.percent}% of the requests, and {stable} the others",
            PROMOTED: f"{stable} was promoted: {self.reason}",
            FAILED: f"{canary} was rolled back to {stable}: {self.reason}",
            UNDECIDED: "the stable version is not known yet",
        }.get(self.phase, f"{stable} is stable")

    def new_versions(self, ready: Collection[str]) -> set[str]:
        """Return the versions that have had no release."""
        return set(ready) - {self.stable, self.canary, *(each.version for each in self.inactive)}

    def without_traffic(self, version: str | None, reason: str, *, failed: bool = False) -> Progress:
        """Return the state in which a version is not released again by itself."""
        if version is None:
            return self
        others = (each for each in self.inactive if each.version != version)
        inactive = (*others, InactiveVersion(version, reason, failed))
        return attrs.evolve(self, inactive=inactive[-MAX_INACTIVE_VERSIONS:])

    def with_stable(self, version: str, now: float) -> Progress:
        return attrs.evolve(self, phase=STABLE, stable=version, since=now)

    def begin(self, version: str, percent: int, now: float) -> Progress:
        """Return the first step of a release."""
        return attrs.evolve(
            self._replaced_by(version), phase=PROGRESSING, canary=version, percent=percent, since=now, started=now
        )

    def promote(self, version: str, cause: str, reason: str, now: float) -> Progress:
        progress = self._replaced_by(version)
        if self.stable != version:
            progress = progress.without_traffic(self.stable, f"it was stable before {version_name(version)}")
        return attrs.evolve(progress, phase=PROMOTED, stable=version, cause=cause, reason=reason, since=now)

    def fail(self, cause: str, reason: str, now: float) -> Progress:
        progress = self.without_traffic(self.canary, reason, failed=True)
        return attrs.evolve(progress, phase=FAILED, percent=0, cause=cause, reason=reason, since=now)

    def _replaced_by(self, version: str) -> Progress:
        """Return the state without the present release, and in which this version may get requests."""
        progress = self
        if self.phase == PROGRESSING:
            progress = self.without_traffic(self.canary, f"{version_name(version)} has replaced it")
        inactive = tuple(each for each in progress.inactive if each.version != version)
        return attrs.evolve(progress, canary=None, step=0, percent=0, cause="", reason="", inactive=inactive)


def apply_request(
    progress: Progress, request: RolloutRequest, operator: str, *, ready: Collection[str], percent: int, now: float
) -> Progress:
    """Return the state after an operator's command.

    Args:
        progress: The present state.
        request: The command.
        operator: The operator's name.
        ready: The versions with a ready instance.
        percent: The first step.
        now: The time.

    Raises:
        ConfigError: the command does not fit the state.
    """
    if request.action == ABORT:
        if progress.phase != PROGRESSING or request.version not in (None, progress.canary):
            subject = "no release" if request.version is None else f"no release of {version_name(request.version)}"
            raise ConfigError(f"{subject} is in progress, because {progress.summary}")
        return progress.fail(BY_OPERATOR, f"{operator} has aborted the release", now)
    if request.action == PROMOTE:
        version = _version_to_promote(progress, ready) if request.version is None else request.version
        _check_ready(version, ready)
        for other in sorted(progress.new_versions(ready) - {version}):
            progress = progress.without_traffic(other, f"{operator} has promoted {version_name(version)}")
        return progress.promote(version, BY_OPERATOR, f"{operator} has promoted it", now)
    version = _version_to_retry(progress, request.version)
    _check_ready(version, ready)
    counts_from = progress.since + DELIVERY_TIME if progress.phase == FAILED else 0.0
    return attrs.evolve(progress.begin(version, percent, now), counts_from=counts_from)


def _version_to_promote(progress: Progress, ready: Collection[str]) -> str:
    if progress.phase == PROGRESSING and progress.canary is not None:
        return progress.canary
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
