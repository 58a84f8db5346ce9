"""Finds the patches whose neighbour is unknown. The neighbour is the HTTP filter that gives a new one its position. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from functools import lru_cache
from typing import NamedTuple

from meshd.config.kinds.fields import Map, look_up_map, look_up_text
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.patches.patch import ISTIO_NAMES, Patch, patches_of
from meshd.config.model.patches.statistics import is_unnecessary
from meshd.config.model.patches.values import Message, Untranslatable
from meshd.config.model.unsupported.envoy_values import field, filter_protection
from meshd.config.model.unsupported.parts import ALL_DIRECTIONS, Chains, Workloads
from meshd.config.model.unsupported.targets import Targets
from meshd.protocol.snapshot.envoy import current_name


def neighbour_of(patch: Patch) -> str:
    """The filter without which a patch inserts nothing; "" if it needs none."""
    needs = patch.apply_to == "HTTP_FILTER" and patch.operation in ("INSERT_BEFORE", "INSERT_AFTER", "REPLACE")
    return patch.http_filter if needs else ""


def could_refuse(patch: Patch) -> bool:
    """Whether the filter of a patch could refuse requests, also if only some routes enable it."""
    return bool(
        filter_protection(Map({key: each for key, each in look_up_map(patch.value).items() if key != "disabled"}))
    )


def may_overlap(selections: Iterable[Workloads], others: Iterable[Workloads]) -> bool:
    """Whether one proxy could belong to both."""
    return any(
        all(
            not first or not second or first == second
            for first, second in ((selection.namespace, other.namespace), (selection.gateway, other.gateway))
        )
        and all(dict(other.labels).get(name, value) == value for name, value in selection.labels)
        for other in others
        for selection in selections
    )


class _Insertion(NamedTuple):
    patch: Patch
    namespace: str
    workloads: list[Workloads]


@lru_cache(maxsize=1)
def without_known_neighbour(targets: Targets) -> frozenset[tuple[str, int]]:
    """The resource and index of each patch whose neighbour is not Istio's, and not added at a known position.

    Only patches of the same or the root namespace count, so that a tenant cannot open the traffic of others.
    The cache serves all resources of one mesh.
    """
    root = targets.config.rootNamespace
    placed: list[_Insertion] = []
    waiting: dict[str, list[_Insertion]] = {}
    for document in targets.kind("EnvoyFilter", NETWORKING):
        workloads = [each.workloads for each in targets.select(document, ALL_DIRECTIONS, Chains())]
        for patch in filter(_inserts_filter, patches_of(document)):
            name = neighbour_of(patch)
            group = waiting.setdefault(name, []) if name and name not in ISTIO_NAMES else placed
            group.append(_Insertion(patch, document.namespace, workloads))
    while placed:
        patch, namespace, workloads = placed.pop()
        name = current_name(look_up_text(field(patch.value, "name")))
        for each in waiting.pop(name, ()):
            is_visible = namespace in (root, each.namespace) and patch.directions & each.patch.directions
            has_position = is_visible and may_overlap(workloads, each.workloads)
            (placed if has_position else waiting.setdefault(name, [])).append(each)
    return frozenset((patch.resource, patch.index) for group in waiting.values() for patch, _, _ in group)


def _inserts_filter(patch: Patch) -> bool:
    # meshd leaves out Istio's filters for metrics, so they give no position to another filter.
    adds = patch.apply_to == "HTTP_FILTER" and (patch.adds or patch.operation == "REPLACE")
    try:
        return adds and not is_unnecessary(Message(patch.value, patch.path))
    except Untranslatable:
        return False
