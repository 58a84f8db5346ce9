"""The state of Rollouts for people: rows for commands and the console, and lines for ``meshd check``. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import Final

import attrs

from meshd.config.model.discovery.split import Split
from meshd.config.yaml.document import Document
from meshd.control.guards.verdict import Sample, percent
from meshd.control.instances.instance import Instance, State
from meshd.features.rollouts.kinds import LABEL_PROBLEM
from meshd.features.rollouts.releases.evidence import OUTAGE_ERROR_RATE
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import Confirming, Replacing
from meshd.features.rollouts.releases.steps import MAX_START_TIME, Decision
from meshd.features.rollouts.releases.waiting import MIN_STEP_REQUESTS
from meshd.protocol.messages.health import OK, TRAFFIC, WARNING, Line
from meshd.protocol.messages.rollouts import (
    ERRORS,
    FAILED,
    PROMOTED,
    UNJUDGED,
    InactiveVersion,
    RolloutRow,
    version_name,
)
from meshd.text import first_names

MIN_DIRECT_CALLS: Final = 20
"""The calls without a proxy from which they are no single test."""
MAX_PULL_TIME: Final = 45.0
"""Seconds after which a version without its image counts as failed. The kubelet has then tried three times."""


@attrs.frozen
class RolloutSummary:
    """A Rollout with its state."""

    document: Document
    row: RolloutRow
    selector: tuple[tuple[str, str], ...] = ()
    """That of its service."""
    pods: tuple[Instance, ...] = ()
    """Those that it selects in the control plane's cluster."""
    is_in_place: bool = False
    """Whether one Deployment has had several versions."""
    portless: frozenset[str] = frozenset()
    """The Deployments that the selector matches, but whose pods have no port of the service."""
    split: Split | None = None


@attrs.frozen
class DeployFailure:
    """What ``meshd rollout deploy`` has reported. ``at``: seconds since the epoch."""

    reason: str
    at: float


def rollout_row(
    document: Document, decision: Decision, ready: Collection[str], *, problem: str, exists: bool
) -> RolloutRow:
    """Return the row of a Rollout. ``problem``: why its state cannot be stored. ``exists``: whether its service does."""
    progress = decision.progress
    share = _share_in_force(progress, ready)
    name = document.resource.service if document.derived else document.name
    warning, hint = _warning(document, name, progress, ready, problem=problem, exists=exists)
    message = progress.describe(share)
    if any(each.version == progress.canary and progress.is_wanted(each.version) for each in progress.rejected):
        message += f"; undo the update, or release it again with `meshd rollout retry {name} -n {document.namespace}`"
    if decision.waiting:
        message += f"; {decision.waiting}"
    return RolloutRow(
        name,
        document.namespace,
        progress.host,
        progress.phase,
        message,
        progress.stable,
        progress.canary,
        0 if isinstance(progress.state, Replacing) else share,
        progress.cause,
        progress.since,
        warning,
        hint,
        progress.inactive,
        needs_probes=decision.needs_probes,
        unjudgeable=decision.unjudgeable,
    )


def _warning(
    document: Document, name: str, progress: Progress, ready: Collection[str], *, problem: str, exists: bool
) -> tuple[str, str]:
    """Return the warning of a row and its hint."""
    is_confirming = isinstance(progress.state, Confirming)
    promote = f"`meshd rollout promote {name} -n {document.namespace} --version VERSION`"
    stable, warning, hint = version_name(progress.stable), "", ""
    if problem:
        warning, hint = f"its state cannot be stored: {problem}", "repair the state directory, or its server"
    elif not exists:
        warning = f"the namespace has no service {progress.host}"
        hint = "start the service, or correct the field `service`"
    elif progress.stable is None and len(ready) > 1:
        warning = f"{_names(ready)} all get requests, because the stable version is unknown"
        hint = f"name it in the field `stable`, or with {promote}"
    elif (split := progress.split) and ready and not _unblocked(progress, ready):
        reason, hint = split.explain_block(ready)
        warning = f"no version gets requests, because {reason}"
    elif split and ready and progress.stable not in ready and not is_confirming:
        serving = _names(split.select(_unblocked(progress, ready), str))
        warning = f"the stable version, {stable}, has no ready instance, so all requests go to {serving}"
        hint = f"start {stable} again, or accept another version with {promote}"
    elif (progress.phase, progress.cause) == (UNJUDGED, ERRORS):
        warning = f"{stable} fails its calls, and there is no version to return to: {progress.reason}"
        hint = "start the previous version or a repaired one, or use `meshd rollout retry`"
    elif document.derived and LABEL_PROBLEM in document.annotations:
        warning = f"{document.annotations[LABEL_PROBLEM]}, so the defaults apply"
        hint = 'write "true", "false", or the duration of a step, such as 30s'
    return warning, hint


def with_calls(row: RolloutRow, recent: Sample, direct: Sample) -> RolloutRow:
    """Return the row that says whether the stable version fails its calls, and whether a release could be judged.

    Args:
        row: The row without that.
        recent: The last calls of the stable version, as their callers saw them.
        direct: The last calls of a service that has only callers without a proxy, as its own sidecars saw them.
    """
    calls = recent or direct
    if calls.requests >= MIN_STEP_REQUESTS and calls.error_rate > OUTAGE_ERROR_RATE:
        row = attrs.evolve(row, failing=f"{percent(calls.error_rate)} of its last {calls.requests:.0f} requests failed")
    if direct.requests < MIN_DIRECT_CALLS:
        return row
    row = attrs.evolve(
        row, blind="all requests come from callers without a sidecar, so it cannot evaluate a new version"
    )
    if row.warning:
        return row
    return attrs.evolve(
        row, warning=row.blind, hint="give the callers a sidecar, or send the requests through a gateway of the mesh"
    )


def unready_instances(progress: Progress, instances: Iterable[Instance]) -> dict[str | None, Instance]:
    """Return one instance of each version whose owner says why it is not ready. A failed one says most."""
    explained = (instance for instance in instances if instance.reason and not instance.is_ready)
    ordered = sorted(explained, key=_has_problem)
    return {progress.version_of(instance.build.key): instance for instance in ordered}


def _has_problem(instance: Instance) -> bool:
    """``meshd check`` reports a container or a process that has failed."""
    return instance.is_pod and instance.state in (State.FAILED, State.WAITING)


def with_unready(
    row: RolloutRow, waited: Mapping[str, float], unready: Mapping[str | None, Instance], ready: Collection[str]
) -> RolloutRow:
    """Return the row with the new versions that are not ready for some seconds, and with the problems of pods."""
    problems = {version: pod.reason for version, pod in unready.items() if _has_problem(pod)}
    notes = [f"no instance of {_names(waited)} has become ready"] if waited else []
    notes += (f"a pod of {version or 'a new build'}: {problem}" for version, problem in problems.items())
    longest_first = tuple(sorted(waited, key=lambda version: -waited[version]))
    row = attrs.evolve(row, message="; ".join((row.message, *notes)), unready=longest_first)
    if row.stable is not None and row.stable not in ready and row.stable in problems:
        row = attrs.evolve(row, failing=f"it has no ready pod: {problems[row.stable]}")
    for version, seconds in waited.items():
        instance = unready.get(version)
        reason, hint = f"did not become ready within {MAX_START_TIME / 60:g} minutes", "see the log of its application"
        if instance and instance.pod.lacks_image and seconds >= MAX_PULL_TIME:
            reason, hint = f"cannot get its image: {instance.reason}", "correct the image or its pull secret"
        elif seconds < MAX_START_TIME:
            continue
        elif instance:
            reason, hint = f"{reason}: {instance.reason}", instance.hint or hint
        if not row.warning:
            row = attrs.evolve(row, warning=f"{version_name(version)} {reason}", hint=f"{hint}; or undo the update")
        row = attrs.evolve(row, inactive=(*row.inactive, InactiveVersion(version, f"it {reason}", failed=True)))
    return row


def with_deploy_failure(row: RolloutRow, failure: DeployFailure | None) -> RolloutRow:
    """Return the row with a failed deployment, until the next release begins."""
    if failure is None or failure.at < row.since:
        return row
    if failure.reason in row.message:
        # The message of an aborted release already has the reason.
        message = row.message
    elif row.phase in (PROMOTED, FAILED, UNJUDGED):
        # This verdict belongs to the previous release.
        message = f"{failure.reason}; {version_name(row.stable)} is the stable version"
    else:
        message = f"{failure.reason}; {row.message}"
    return attrs.evolve(row, message=message, deploy_failed_at=failure.at)


def with_portless(row: RolloutRow, owners: Collection[str]) -> RolloutRow:
    """Return the row that names the Deployments whose pods are no endpoints, such as workers with the same labels."""
    if not owners:
        return row
    names = first_names(sorted(owners))
    return attrs.evolve(
        row, message=f"{row.message}; the pods of {names} have no port of the service, and do not wait for the Rollout"
    )


def with_displaced(row: RolloutRow, owners: Collection[str]) -> RolloutRow:
    """Return the row with a warning about the result of ``displaced_owners``."""
    if row.warning or not owners:
        return row
    warning = (
        f"no requests go to {first_names(owners)}, because another Deployment or Compose service "
        "with the same image tag counts as a newer version"
    )
    hint = "if they should serve together, give all of them the same `version` label; otherwise remove the old one"
    return attrs.evolve(row, warning=warning, hint=hint)


def _share_in_force(progress: Progress, ready: Collection[str]) -> int:
    """Return the share that proxies apply. They send nothing to a version without instances."""
    split = progress.split
    second = progress.state.new if isinstance(progress.state, Replacing) else progress.canary
    unblocked = _unblocked(progress, ready)
    if split is None or second not in unblocked:
        return 0
    if split.select(unblocked, str) == [second]:
        return 100
    return progress.percent


def _unblocked(progress: Progress, versions: Collection[str]) -> list[str]:
    return sorted(set(versions).difference(progress.aborted_versions, progress.held_versions))


def _names(versions: Iterable[str]) -> str:
    return first_names(map(version_name, sorted(versions)))


def check_rollouts(rows: Iterable[RolloutRow]) -> Iterator[Line]:
    """Yield the warnings, and the releases that are in progress or have failed. After a rollback, the mesh is healthy."""
    for row in rows:
        name = f"Rollout {row.namespace}/{row.name}"
        if row.warning:
            yield Line(TRAFFIC, WARNING, f"{name}: {row.warning}", hint=row.hint)
        elif row.canary is not None or row.phase == UNJUDGED:
            yield Line(TRAFFIC, OK, f"{name}: {row.message}")
