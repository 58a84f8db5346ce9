"""How a Rollout divides the traffic of a service between its versions. Pure.

The service's own clusters get the split as weights of their endpoints, so it applies to all traffic, and a sticky
session stays with its endpoint. Other HTTP routes get it as weights of two subsets. A subset of a DestinationRule is
divided in the same way.

The control plane passes its decision to the model as the status of the Rollout.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, TypeVar

import attrs

from meshd.config.kinds.fields import Map
from meshd.config.model.hosts import resolve
from meshd.config.yaml.document import Document
from meshd.protocol.messages.builds import BUILD, TEMPLATE_HASH, BuildKey, build_key
from meshd.protocol.messages.rollouts import version_name
from meshd.protocol.snapshot.names import CANARY_SUBSET, STABLE_SUBSET

T = TypeVar("T")


@attrs.frozen
class Split:
    """A version is the name of some builds, or else a value of the label ``version``, which may be ""."""

    stable: str
    canary: str | None = None
    percent: int = 0
    """The share of the canary."""
    failed: tuple[str, ...] = ()
    summary: str = ""
    """The state of the Rollout, for people."""
    builds: tuple[tuple[BuildKey, str], ...] = ()
    """The version of each known build. Without any, only labels count."""
    withheld: tuple[str, ...] = ()
    """The new and failed versions whose pods must not be ready, so that their Deployment keeps the stable ones."""
    withholds_unnamed: bool = False
    """Whether that also applies to a build without a name. Its pod may start before the name is stored."""
    portless: tuple[BuildKey, ...] = ()
    """The builds whose pods have the service's labels, but none of its ports. No proxy sends them a request."""
    release: str = ""
    """Differs between two releases of the same versions, so that browsers are assigned again."""
    cookie_steps: tuple[int, ...] = ()
    """The steps of the Rollout if browsers get a cookie. ``split_of`` sets them."""
    aborted: tuple[str, ...] = ()
    held: tuple[str, ...] = ()
    """The versions that an operator has aborted, and those that ``manualStart`` holds or has held."""
    started: tuple[str, ...] | None = None
    """With ``manualStart``, the only versions that may serve. A new one is ready a moment before its hold is stored."""

    def version_of(self, labels: Mapping[str, str]) -> str:
        """The version of an instance. A build without a name is one of its own, so it gets no share."""
        key = build_key(labels)
        label, build_id = key
        if not (build_id and self.builds):
            return label
        return dict(self.builds).get(key, build_id)

    def is_blocked(self, labels: Mapping[str, str], subset: Mapping[str, str] = Map()) -> bool:
        """Whether an instance must get no request, even if no other one is ready. ``subset``: the labels of a route."""
        if not (self.aborted or self.held) and self.started is None:
            return False
        version = self.version_of(labels)
        if version in self.aborted or self._may_be_aborted(labels):
            return True
        return self.is_held(version) and not self._is_for_testers(subset)

    def is_held(self, version: str) -> bool:
        """Whether a version waits for an operator to start its release."""
        return version in self.held or (self.started is not None and version not in self.started)

    def _may_be_aborted(self, labels: Mapping[str, str]) -> bool:
        """Until its build has a name, a pod may be the restart of an aborted version."""
        key = build_key(labels)
        if TEMPLATE_HASH not in labels or key in dict(self.builds):
            return False
        return any(key[0] in self._labels_of(version) for version in self.aborted)

    def _is_for_testers(self, subset: Mapping[str, str]) -> bool:
        """Whether a subset names a version other than the stable one."""
        if TEMPLATE_HASH in subset or BUILD in subset:
            return True
        return "version" in subset and subset["version"] not in self._labels_of(self.stable)

    def _labels_of(self, version: str) -> set[str]:
        """The values of the label ``version`` in the builds of a version."""
        return {label for (label, _), name in self.builds if name == version} or {version}

    def explain_block(self, versions: Iterable[str]) -> tuple[str, str]:
        """Why nothing serves while only these blocked versions are ready, and what to do."""
        version = max(versions, key=lambda each: (each in self.aborted, each))
        state, command = "is held by `manualStart`", "start"
        if version in self.aborted:
            state, command = "was aborted", "retry"
        hint = f"start {version_name(self.stable)}, or release {version_name(version)} with `meshd rollout {command}`"
        return f"the stable version has no ready instance, and {version_name(version)} {state}", hint

    def subset_problem(self, subset: Mapping[str, str]) -> str:
        """Why the Rollout may leave a subset without endpoints; "" if it does not."""
        if not self._is_for_testers(subset):
            blocked = self.held or self.aborted[-1:]
            note = "its version is aborted or held (`meshd rollout status`)"
            return f"no instance of the subset may serve: none is ready, or {note}" if blocked else ""
        for version in reversed(self.aborted):
            if subset.get("version") in self._labels_of(version):
                return f"{version_name(version)} was aborted: release it again with `meshd rollout retry`"
        return ""

    def for_instances(self, instances: Sequence[Mapping[str, str]]) -> Split:
        """The split for instances with these labels. If none is stable, a build without a name counts by its label.

        All instances may have been replaced while no control plane could store the names of their builds.
        """
        if not self.builds or self.stable in map(self.version_of, instances):
            return self
        by_label = {key: key[0] for key in map(build_key, instances)}
        return attrs.evolve(self, builds=tuple((by_label | dict(self.builds)).items()))

    def unready_reason(self, labels: Mapping[str, str]) -> str:
        """Why an instance must not be ready; "" if it may."""
        if TEMPLATE_HASH not in labels:
            # A StatefulSet would never replace an unready pod, not even for a rollback.
            return ""
        if build_key(labels) in self.portless:
            return ""
        is_unnamed = build_key(labels) not in dict(self.builds)
        if is_unnamed and (self.withholds_unnamed or self._may_be_aborted(labels)):
            return "its Rollout has not seen this build yet"
        version = self.version_of(labels)
        if version not in self.withheld:
            return ""
        return f"its Rollout has not promoted the version {version}"

    @property
    def subsets(self) -> dict[str, str]:
        """The version of each subset that routes use."""
        return {} if self.canary is None else {STABLE_SUBSET: self.stable, CANARY_SUBSET: self.canary}

    def subsets_within(self, labels: Mapping[str, str]) -> tuple[str, ...]:
        """The subsets that divide one with these labels; none if its label ``version`` excludes one of the versions."""
        for version in self.subsets.values():
            if "version" in labels and labels["version"] not in self._labels_of(version):
                return ()
        return tuple(self.subsets)

    def to_status(self) -> Map[str, Any]:
        return Map(attrs.asdict(self, recurse=False))

    def select(self, instances: Sequence[T], version_of: Callable[[T], str], subset: str = STABLE_SUBSET) -> list[T]:
        """The instances of a subset. If its version has none, others serve, and those that have failed come last.

        The caller leaves out those that are blocked.
        """
        preferred = (self.canary, self.stable) if subset == CANARY_SUBSET else (self.stable, self.canary)

        def rank(instance: T) -> int:
            version = version_of(instance)
            return preferred.index(version) if version in preferred else len(preferred) + (version in self.failed)

        best = min(map(rank, instances), default=0)
        return [each for each in instances if rank(each) == best]


def split_of(document: Document) -> Split | None:
    """The split of a Rollout; None while its stable version is unknown."""
    if document.status:
        rollout = document.resource
        return attrs.evolve(Split(**document.status), cookie_steps=rollout.percentages if rollout.versionCookie else ())
    stable = document.resource.stable
    return Split(stable, summary=f"{stable} is stable") if stable else None


def service_key(document: Document) -> tuple[str, str]:
    """The host and the namespace of a Rollout's service."""
    return resolve(document.resource.service or document.name, document.namespace), document.namespace


def deciding_rollout(documents: Iterable[Document]) -> Document | None:
    """The one that counts among the Rollouts of a service: the oldest, but rather a written one than that of a label."""
    return min(documents, key=lambda each: (each.derived, each.age_key), default=None)
