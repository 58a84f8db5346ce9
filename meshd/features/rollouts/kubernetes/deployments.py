"""What the Deployments of a namespace should run, from their objects and those of their ReplicaSets. Pure.

Only a ReplicaSet has the hash of a pod template. The current one has the highest revision, also after a rollback.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import freeze
from meshd.config.kinds.pods import controller_reference
from meshd.control.kubernetes.injection.selection import object_at
from meshd.control.sources.kubernetes.shortages import creation_failure
from meshd.features.rollouts.releases.intent import DEFAULT_DEADLINE
from meshd.grouping import grouped
from meshd.protocol.messages.builds import RESTARTED_AT, TEMPLATE_HASH

REVISION: Final = "deployment.kubernetes.io/revision"


@attrs.frozen
class Deployment:
    """A Deployment with its current pod template."""

    name: str
    spec: Any
    """Frozen data, without the template."""
    labels: Mapping[str, str]
    """Those of the pods that it wants."""
    replicas: int
    deadline: float
    problem: str = ""
    """Why these pods cannot be created."""
    replica_sets: tuple[str, ...] = ()
    """The names of all that it owns."""
    restart_of: tuple[str, ...] = ()
    """As in ``Intent``."""


def trim_controller(value: Mapping[str, Any]) -> dict[str, Any]:
    """Return what ``current_deployments`` needs of a Deployment or ReplicaSet. A pod template can be large."""
    metadata, spec = value["metadata"], object_at(value, "spec")
    revision = str(object_at(metadata, "annotations", REVISION))
    return {
        "name": metadata.get("name"),
        "uid": metadata.get("uid"),
        "owner": controller_reference(metadata).get("uid", ""),
        "revision": int(revision[:18]) if revision.isdecimal() else 0,
        "labels": object_at(spec, "template", "metadata", "labels"),
        "spec": freeze({name: field for name, field in spec.items() if name != "template"}),
        "problem": creation_failure(value),
        "template": _template_digest(object_at(spec, "template")),
    }


def _template_digest(template: Mapping[str, Any]) -> str:
    """The digest is the same before and after ``kubectl rollout restart``."""
    labels = {name: text for name, text in object_at(template, "metadata", "labels").items() if name != TEMPLATE_HASH}
    annotations = dict(object_at(template, "metadata", "annotations"))
    annotations.pop(RESTARTED_AT, None)
    return hashlib.sha256(json.dumps((labels, annotations, template.get("spec")), sort_keys=True).encode()).hexdigest()


def current_deployments(
    deployments: Iterable[Mapping[str, Any]], replica_sets: Iterable[Mapping[str, Any]]
) -> Iterator[Deployment]:
    """Yield the Deployments that have a ReplicaSet, from the results of ``trim_controller``."""
    by_owner = grouped((replica_set["owner"], replica_set) for replica_set in replica_sets)
    for deployment in sorted(deployments, key=lambda each: each["name"]):
        if deployment["uid"] not in by_owner:
            continue
        current = max(by_owner[deployment["uid"]], key=lambda each: each["revision"])
        spec = deployment["spec"]
        alike = (each for each in by_owner[deployment["uid"]] if each["template"] == current["template"])
        hashes = sorted(each["labels"].get(TEMPLATE_HASH, "") for each in alike if each is not current)
        yield Deployment(
            deployment["name"],
            spec,
            current["labels"],
            replicas=spec.get("replicas", 1),
            deadline=float(spec.get("progressDeadlineSeconds", DEFAULT_DEADLINE)),
            problem=current["problem"],
            replica_sets=tuple(replica_set["name"] for replica_set in by_owner[deployment["uid"]]),
            restart_of=tuple(hashes),
        )
