"""Follows the updates of Deployments, and decides which of their pods must stay unready. Pure."""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from meshd.config.model.discovery.split import Split
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Instance
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import Returning
from meshd.features.rollouts.releases.steps import MAX_START_TIME


def follow_intents(progress: Progress, intents: Sequence[Intent] | None, now: float) -> Progress:
    """Return the state that knows what the Deployments want. With None, that is what they wanted last.

    Only a change counts as a request. Otherwise a Deployment would overrule each rollback and each operator.
    """
    if not progress.builds:
        return progress
    known = {(intent.owner, intent.place): intent for intent in progress.intents}
    followed = []
    for intent in progress.intents if intents is None else intents:
        before = known.get((intent.owner, intent.place))
        version = progress.version_of(intent.build)
        since = before.since if before and before.build == intent.build else now
        followed.append(attrs.evolve(intent, version=version, since=since))
        if before is None:
            # A Deployment whose version already runs may only have been unknown, as before an upgrade.
            is_update = any(build.gone_at for build in progress.builds_of(version))
        else:
            is_update = before.version != version
        if version is not None and is_update and any(map(intent.owns, progress.builds_of(progress.stable))):
            progress = progress.want(version, now)
    followed.sort(key=lambda intent: (intent.owner, intent.place))
    return attrs.evolve(progress, intents=tuple(followed))


def pending_updates(progress: Progress, unready: Sequence[str]) -> tuple[str, ...]:
    """Return the Deployments whose release or return has not begun, except for versions that show as ``unready``."""
    shown = {*progress.versions, *unready}
    if isinstance(progress.state, Returning):
        shown.discard(progress.state.version)
    return tuple(intent.owner for intent in progress.intents if intent.replicas and intent.version not in shown)


def split_with_holds(
    progress: Progress, instances: Sequence[Instance] | None, absence: float = 0.0, *, is_manual: bool = False
) -> Split | None:
    """Return the split with the versions for whose ready pods a Deployment would remove stable ones too early.

    One successful probe is enough for that, and it cannot be undone. So versions without a pod are held too, and it does
    not matter whether the stable pods are ready. A new version becomes stable if it serves alone (``rollout.py``).

    Args:
        progress: The state in force.
        instances: None while they are unknown.
        absence: The seconds for which only other versions have been ready.
        is_manual: Whether the Rollout has ``manualStart``.
    """
    split = progress.split
    if split is None:
        return None
    if is_manual:
        split = attrs.evolve(split, started=progress.started_versions)
    stable = [build for build in progress.builds if build.version in (progress.stable, split.stable)]
    updating = _holding_intents(progress, stable)
    serving = [] if absence >= MAX_START_TIME else _with_instances(stable, instances)
    holding = _holding_intents(progress, serving)
    withheld = set()
    for build in progress.builds:
        if not build.is_of_deployment or build.version in (progress.stable, split.stable):
            continue
        # Callers without a sidecar reach each ready pod, so the next two cases do not end with the stable pods.
        if build.version in split.aborted:
            is_held = True
        elif split.is_held(build.version):
            is_held = any(intent.owns(build) for intent in updating)
        elif build.version in progress.failed_versions:
            is_held = any(map(build.has_same_owner, serving))
        else:
            needs_verdict = build.version == progress.candidate or not progress.was_stable(build.version)
            is_held = needs_verdict and any(intent.owns(build) for intent in holding)
        if is_held:
            withheld.add(build.version)
    withholds_unnamed = bool(updating if is_manual else holding)
    return attrs.evolve(split, withheld=tuple(sorted(withheld)), withholds_unnamed=withholds_unnamed)


def _holding_intents(progress: Progress, builds: Sequence[Build]) -> list[Intent]:
    return [intent for intent in progress.intents if intent.can_hold and any(map(intent.owns, builds))]


def _with_instances(builds: list[Build], instances: Sequence[Instance] | None) -> list[Build]:
    if instances is None:
        return builds
    existing = {instance.build for instance in instances}
    return [build for build in builds if any(map(build.is_same, existing))]
