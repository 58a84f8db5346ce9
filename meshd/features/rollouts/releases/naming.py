"""Decides to which version each build belongs, and names new versions. Pure.

The decision is stored, so a name never changes, and all other modules know only versions. A new build is a new
version, unless it is older than the stored builds, repeats a known content, or joins the version of another owner.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Final

import attrs

from meshd.config.model.discovery.workloads import Backends
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Instance
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.states import Replacing
from meshd.protocol.messages.builds import build_key
from meshd.protocol.messages.rollouts import PROGRESSING, RunningBuild

MAX_GONE_BUILDS: Final = 20
"""The remembered builds without an instance: twice the default ``revisionHistoryLimit`` of Kubernetes."""
MAX_BUILDS: Final = 256
"""Workloads choose their labels, and the state must remain small. Further builds wait for a name."""
SUFFIX_LENGTH: Final = 7
"""As in the short hashes of Git."""
TIME_PRECISION: Final = 1.0
"""The creation times of instances are whole seconds."""


def follow_builds(progress: Progress, instances: Sequence[Instance], now: float) -> Progress:
    """Return the state that knows the builds of these instances, which are given with the oldest first."""
    is_first = not progress.builds
    for instance in instances:
        if not instance.has_build or _is_known(instance.build, progress):
            continue
        if len(progress.builds) >= MAX_BUILDS:
            break
        is_early = is_first or 0 < instance.created < progress.builds_since - TIME_PRECISION
        version = _choose_version(instance, progress, instances, is_early=is_early)
        if version is not None:
            builds = (*progress.builds, attrs.evolve(instance.build, version=version))
            progress = attrs.evolve(progress, builds=builds, builds_since=progress.builds_since or now)
    if not progress.builds:
        return progress
    for version in _redeployed_versions(progress, instances):
        progress = progress.want(version, now)
    return attrs.evolve(progress, builds=_updated_builds(progress, instances, now))


def _is_known(build: Build, progress: Progress) -> bool:
    # Many machines with one build must leave room for the next build.
    if not build.owner or len(progress.builds) >= MAX_BUILDS // 2:
        return any(each.key == build.key for each in progress.builds)
    return any(map(build.is_same, progress.builds))


def _choose_version(
    instance: Instance, progress: Progress, instances: Sequence[Instance], *, is_early: bool
) -> str | None:
    """Return None while it is open. ``is_early``: whether the instance is older than the first stored build."""
    build = instance.build
    for known in progress.builds:
        if known.key == build.key:
            return known.version
    if not build.id or (is_early and build.label in progress.versions) or _is_recreated(build, progress, instances):
        # The stored versions are labels, from a time without known builds.
        return build.label
    aborted = _aborted_originals(build, progress)
    if aborted is None:
        return None
    originals = [*_possible_originals(build, progress), *aborted]
    if originals and not build.content and not instance.is_ready:
        # Its tag may lead to another image, which the node has not pulled yet.
        return None
    copied = (each.version for each in reversed(originals) if build.content and each.content in ("", build.content))
    version = aborted[-1].version if aborted and not build.content else next(copied, None)
    if version is None:
        version = _shared_version(build, progress, is_early=is_early)
    if version is None:
        version = _labelled_version(build, progress, instances)
    return _unused_name(build, progress) if version is None else version


def _is_recreated(build: Build, progress: Progress, instances: Sequence[Instance]) -> bool:
    """Whether a container takes the place of one with an unknown build, in a service with a label for each version.

    Otherwise ``docker compose down`` and ``up`` would release its old and failed versions again.
    """
    unknown = {each.label for each in progress.builds if not each.id}
    own = (each for each in progress.builds if each.label == build.label and each.has_same_owner(build))
    if build.label not in unknown or len(unknown) == 1 or any(each.id for each in own):
        return False
    # `meshd rollout deploy` starts a new build beside the stable one.
    is_beside_stable = build.label == progress.stable and any(each.build.key == (build.label, "") for each in instances)
    return progress.phase == PROGRESSING or not is_beside_stable


def _aborted_originals(build: Build, progress: Progress) -> list[Build] | None:
    """Return the aborted builds that a pod template restarts; None until its Deployment has been read."""
    own = (each for each in progress.builds if each.is_of_deployment and each.has_same_owner(build))
    aborted = [each for each in own if each.version in progress.aborted_versions]
    intent = next((intent for intent in progress.intents if intent.owns(build)), None)
    if intent is not None and intent.build == build.key:
        return [each for each in aborted if each.id in intent.restart_of]
    alike = (each for each in aborted if (each.label, each.tag) == (build.label, build.tag))
    restarted = [each for each in alike if each.restarted_at != build.restarted_at]
    return None if restarted and intent is not None else restarted


def _possible_originals(build: Build, progress: Progress) -> list[Build]:
    """Return the builds whose version a new pod template keeps, if it has their content."""
    alike = [each for each in progress.builds if (each.label, each.tag) == (build.label, build.tag)]
    if not any(map(build.has_same_owner, progress.builds)):
        return [each for each in alike if each.version == progress.stable and each.content and build.is_of_deployment]
    own = list(filter(build.has_same_owner, alike))
    if any(each.restarted_at == build.restarted_at for each in own):
        return []
    if not any(map(build.has_same_owner, progress.builds_of(progress.stable))):
        # A restart of the Deployment of an old version must not release it over the stable one.
        return own
    can_hold = any(intent.can_hold and intent.owns(build) for intent in progress.intents)
    if any(each.version == progress.stable for each in own):
        return [] if can_hold or own[-1].version != progress.stable else own[-1:]
    # Helm and `kubectl apply` keep the annotation of a restart when they return to an earlier tag.
    return [each for each in own if each.was_stable and each.version not in progress.failed_versions]


def _shared_version(build: Build, progress: Progress, *, is_early: bool) -> str | None:
    """Return the version of other owners that a build joins, as with one Deployment for each zone."""
    alike = [each for each in progress.builds if each.label == build.label and (build.label or each.tag == build.tag)]
    if not alike:
        return None
    latest = alike[-1]
    members = progress.builds_of(latest.version)
    if any(map(build.has_same_owner, members)):
        return None
    if build.label:
        joins = build.tag == latest.tag or latest.version != progress.stable
    else:
        own = [each for each in progress.builds if each.has_same_owner(build)]
        partners = progress.builds_of(own[-1].version) if own else ()
        joins = build.owner == latest.owner or any(map(latest.has_same_owner, partners))
    return latest.version if joins or is_early else None


def _labelled_version(build: Build, progress: Progress, instances: Sequence[Instance]) -> str | None:
    """With one Deployment for each label, an edit of the old one must not release it over the new one."""
    earlier = [each.version for each in progress.builds if (each.label, each.tag) == (build.label, build.tag)]
    if not earlier or earlier[-1] == progress.canary or earlier[-1] in progress.failed_versions:
        return None
    inactive = {each.version for each in progress.inactive}
    for other in (each.build for each in instances):
        is_separate = other.label not in ("", build.label) and not other.has_same_owner(build)
        if is_separate and progress.version_of(other.key) not in inactive:
            return earlier[-1]
    return None


def _unused_name(build: Build, progress: Progress) -> str:
    """Return the label if it is new, else the tag if that is new, else one of them with the build's ID."""
    names = {each.version for each in progress.builds}
    if build.label and build.label not in names | {each.label for each in progress.builds}:
        return build.label
    used = names | {each.tag for each in progress.builds}
    if progress.builds:
        # Before the first build, the field `stable` may have named this tag.
        used |= progress.versions
    if build.tag and build.tag not in used:
        return build.tag
    prefix = build.label or build.tag or "build"
    name = f"{prefix}-{build.id[:SUFFIX_LENGTH]}"
    return f"{prefix}-{build.id}" if name in names else name


def _redeployed_versions(progress: Progress, instances: Sequence[Instance]) -> list[str]:
    """Return the inactive versions that were removed, and are now meant to replace the stable one again."""
    stable_builds, versions = progress.builds_of(progress.stable), []
    for inactive in progress.inactive:
        builds = progress.builds_of(inactive.version)
        gone_at = max((each.gone_at for each in builds), default=0.0)
        if not gone_at or progress.intents_for(inactive.version):
            # A Deployment also replaces evicted pods, so only its intent counts.
            continue
        oldest = next((each for each in instances if progress.version_of(each.build.key) == inactive.version), None)
        if oldest is None or oldest.created < gone_at - TIME_PRECISION:
            continue
        replaced = [each for each in stable_builds if each.id]
        if not replaced and all(each.id for each in builds):
            # The stable version's owner is unknown. Only a version from before the upgrade must have had its own.
            replaced = stable_builds
        if any(map(oldest.build.has_same_owner, replaced)):
            versions.append(inactive.version)
    return versions


def _updated_builds(progress: Progress, instances: Sequence[Instance], now: float) -> tuple[Build, ...]:
    keys = {each.build.key for each in instances}
    running = set(map(progress.version_of, keys))
    contents = {each.build.key: each.build.content for each in instances if each.build.content}
    builds = []
    for build in progress.builds:
        is_stable = build.version == progress.stable
        gone_at = 0.0 if is_stable or build.version in running else build.gone_at or now
        content = contents.get(build.key, build.content)
        was_stable = build.was_stable or is_stable
        builds.append(attrs.evolve(build, content=content, was_stable=was_stable, gone_at=gone_at))
    # The stable version may only be restarting.
    keys.update(each.key for each in progress.builds_of(progress.stable)[-MAX_GONE_BUILDS:])
    # An aborted build must be recognized when it is deployed again.
    aborted = [each.key for each in builds if each.version in progress.aborted_versions]
    keys.update(aborted[-MAX_GONE_BUILDS:])
    forgotten = [each for each in builds if each.key not in keys][:-MAX_GONE_BUILDS]
    return tuple(each for each in builds if each not in forgotten)


def running_builds(progress: Progress, instances: Sequence[Instance]) -> tuple[RunningBuild, ...]:
    """Return the builds of these instances in their order, once ``follow_builds`` has seen them."""
    known = {each.key: each for each in progress.builds if not each.gone_at}
    keys = dict.fromkeys(each.build.key for each in instances)
    builds = (known[key] for key in keys if key in known)
    return tuple(RunningBuild(each.id, each.version, each.label, each.tag) for each in builds)


def restarting_versions(progress: Progress, backends: Backends) -> frozenset[str]:
    """Return the versions for which a Deployment has ready pods of several templates, as in a restart."""
    keys = {build_key(each.labels) for _, listed in backends for each in listed if not each.unready}
    ready = (each for each in progress.builds if each.is_of_deployment and each.key in keys)
    templates = Counter((each.version, each.owner, each.place) for each in ready)
    return frozenset(version for (version, _, _), count in templates.items() if count > 1)


def displaced_owners(progress: Progress, instances: Sequence[Instance]) -> list[str]:
    """Return the owners that have lost their requests to another one, although no label or tag shows a release."""
    stable_tags = {each.tag for each in progress.builds_of(progress.stable) if each.owner and not each.label}
    versions = {build: progress.version_of(build.key) for build in {each.build for each in instances}}
    replaced = {each.version for each in progress.inactive if not each.failed}
    if isinstance(progress.state, Replacing):
        replaced -= {progress.state.old, progress.state.new}
    active = {build.owner for build, version in versions.items() if version not in replaced}
    alike = {each.owner for each in versions if each.owner and not each.label and each.tag in stable_tags}
    return sorted(alike - active) if progress.stable in versions.values() else []
