"""Applies the commands of operators to a Rollout. Pure."""

from __future__ import annotations

from collections.abc import Collection

import attrs

from meshd.errors import ConfigError
from meshd.features.rollouts.releases.intent import Deployed
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.record import ABORT_REASON
from meshd.features.rollouts.releases.states import Comparing, Confirming, Held
from meshd.features.rollouts.releases.steps import accept_unjudged
from meshd.protocol.messages.rollouts import (
    ABORT,
    ACCEPT,
    BY_OPERATOR,
    DEPLOY,
    FAILED,
    PROMOTE,
    PROMOTED,
    START,
    UNJUDGED,
    RolloutRequest,
    version_name,
)
from meshd.text import first_names


def apply_request(
    progress: Progress,
    request: RolloutRequest,
    operator: str,
    *,
    ready: Collection[str],
    now: float,
    unjudgeable: str = "",
) -> Progress:
    """Return the state after an operator's command. A release that it begins has no share yet.

    Args:
        progress: The present state.
        request: The command.
        operator: The operator's name.
        ready: The versions with a ready instance.
        now: The time.
        unjudgeable: As in the last ``Decision``.

    Raises:
        ConfigError: the command does not fit the state.
    """
    if request.action == DEPLOY:
        return _deploy(progress, request, now)
    if request.action == ABORT:
        return _abort(progress, request, operator, now)
    if request.action == ACCEPT:
        if request.version not in (None, progress.canary) or progress.candidate is None or not unjudgeable:
            raise ConfigError(f"{_no_release(request)} has stopped waiting for requests: {progress.summary}")
        return accept_unjudged(progress, unjudgeable, now)
    if request.action == START:
        return _start(progress, request, ready, now)
    if request.action == PROMOTE:
        return _promote(progress, request, operator, ready, now)
    return _retry(progress, request, ready, now)


def _no_release(request: RolloutRequest) -> str:
    return "no release" if request.version is None else f"no release of {version_name(request.version)}"


def _promote(
    progress: Progress, request: RolloutRequest, operator: str, ready: Collection[str], now: float
) -> Progress:
    version = _version_to_promote(progress, ready) if request.version is None else request.version
    _check_ready(version, ready)
    others = progress.new_versions(ready) - {version}
    if (progress.phase, progress.cause, progress.stable) == (PROMOTED, BY_OPERATOR, version) and not others:
        # A second promotion would end the gradual replacement of the old instances.
        return progress
    for other in sorted(others):
        progress = progress.without_traffic(other, f"{operator} has promoted {version_name(version)}")
    return progress.promote(version, operator, now)


def _abort(progress: Progress, request: RolloutRequest, operator: str, now: float) -> Progress:
    # After meshd's own rollback, a version still serves while the stable one is down. An operator can forbid that.
    version = progress.candidate if request.is_automatic else progress.canary
    if version is None or request.version not in (None, version) or version in progress.aborted_versions:
        raise ConfigError(f"{_no_release(request)} is in progress, because {progress.summary}")
    reason = f"{operator} {ABORT_REASON}"
    if request.reason:
        reason += f": {request.reason}"
    if request.is_automatic:
        return progress.fail(BY_OPERATOR, reason, now)
    return progress.abort(version, reason, now)


def _start(progress: Progress, request: RolloutRequest, ready: Collection[str], now: float) -> Progress:
    version = request.version
    if version is None and progress.candidate is None:
        version = next((each for each in reversed(progress.held_versions) if each in ready), None)
    if version != progress.candidate and version in progress.held_versions:
        # Another version has replaced it while it was held.
        return _retry(progress, attrs.evolve(request, version=version), ready, now)
    if version not in (None, progress.candidate) or not isinstance(progress.state, Held):
        raise ConfigError(f"{_no_release(request)} is held, because {progress.summary}")
    return progress.begin(progress.state.version, now)


def _deploy(progress: Progress, request: RolloutRequest, now: float) -> Progress:
    version = request.version
    if version is None or not progress.builds_of(version) or request.replicas < 0:
        raise ConfigError("a deployment needs the version of a known build, and its number of instances")
    progress = attrs.evolve(progress, deployed=Deployed(version, request.replicas))
    if version == progress.stable:
        return progress.withdraw(now)
    # The request may be repeated after the verdict.
    return progress if version in progress.failed_versions else progress.want(version, now)


def _retry(progress: Progress, request: RolloutRequest, ready: Collection[str], now: float) -> Progress:
    version = _version_to_retry(progress, request.version, ready)
    if version == progress.candidate and isinstance(progress.state, Comparing | Confirming):
        # A second start would discard the evidence against the version.
        return progress
    if request.is_automatic and version in progress.aborted_versions:
        raise ConfigError(f"{version_name(version)} was aborted: allow it again with `meshd rollout retry`")
    if request.is_automatic and version in (*progress.failed_versions, *progress.held_versions):
        # As for any new version, `manualStart` decides whether its release begins.
        return progress.forget(version, now)
    if version in progress.failed_versions and version not in ready:
        # Its instances have been removed. The release begins when it is deployed again.
        return progress.forget(version, now)
    _check_ready(version, ready)
    if progress.is_unwanted(version):
        raise ConfigError(f"the Deployment no longer has the template of {version_name(version)}: deploy it again")
    return progress.begin(version, now)


def _version_to_promote(progress: Progress, ready: Collection[str]) -> str:
    if progress.candidate is not None:
        return progress.candidate
    if progress.phase == UNJUDGED and progress.stable is not None:
        return progress.stable
    if len(ready) == 1 and progress.stable not in ready:
        return next(iter(ready))
    raise ConfigError(f"no release is in progress: name the version with --version; {_ready_text(ready)}")


def _version_to_retry(progress: Progress, version: str | None, ready: Collection[str]) -> str:
    if version is None:
        version = progress.canary if progress.phase == FAILED else None
        aborted = next((each for each in reversed(progress.aborted_versions) if each in ready), None)
        if version is not None and version not in ready and aborted is not None:
            # No release would begin, so a second command would release the aborted version.
            raise ConfigError(
                f"{version_name(version)} and {version_name(aborted)} have failed: name one with --version"
            )
        if version is None and progress.candidate is None:
            version = aborted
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
    names = (each or f'{version_name(each)} (--version "")' for each in sorted(ready))
    return f"ready now: {first_names(names, 10) or 'none'}"
