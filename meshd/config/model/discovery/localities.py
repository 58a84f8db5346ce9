"""The locality (`region/zone/subzone`) of a workload. Pure.

Source: Istio's ``localityFromProxyLabels`` (``pilot/pkg/xds/ads.go``), ``GetLocalityLabel`` and ``AugmentLabels``,
``LocalityMatch``.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final

REGION: Final = "topology.kubernetes.io/region"
ZONE: Final = "topology.kubernetes.io/zone"
SUBZONE: Final = "topology.istio.io/subzone"
NODE: Final = "kubernetes.io/hostname"
NETWORK: Final = "topology.istio.io/network"
CLUSTER: Final = "topology.istio.io/cluster"
WHOLE: Final = ("topology.istio.io/locality", "istio-locality")
"""Labels with the whole locality. Label values cannot contain ``/``, so ``.`` replaces it."""

_PLACE: Final = frozenset({REGION, ZONE, SUBZONE, NODE, NETWORK, CLUSTER, *WHOLE})
"""Labels that only describe the locality of a workload."""

DISTRIBUTION: Final = "networking.istio.io/traffic-distribution"
"""Annotation of a Service, a ServiceEntry or their namespace, with the same values as ``spec.trafficDistribution``."""

Parts = tuple[str, str, str]
"""Region, zone, subzone; "" means unknown."""


class TrafficDistribution(StrEnum):
    """The endpoints that callers of a service prefer (``trafficDistribution``)."""

    ANYBODY = ""
    ZONE = "PreferSameZone"
    NODE = "PreferSameNode"


_DISTRIBUTIONS: Final = {
    "preferclose": TrafficDistribution.ZONE,
    "prefersamezone": TrafficDistribution.ZONE,
    "prefersamenode": TrafficDistribution.NODE,
}


def traffic_distribution(said: str, *annotated: Mapping[str, str]) -> TrafficDistribution:
    """The setting of a service, else of the annotations, with the service's own first. Unknown values are ignored."""
    if said.lower() in _DISTRIBUTIONS:
        return _DISTRIBUTIONS[said.lower()]
    words = (annotations.get(DISTRIBUTION, "") for annotations in annotated)
    return _DISTRIBUTIONS.get(next((word for word in words if word), "").lower(), TrafficDistribution.ANYBODY)


def locality_of(labels: Mapping[str, str]) -> str:
    """The locality in a workload's labels; "" if there is none."""
    parts = [labels.get(name, "") for name in (REGION, ZONE, SUBZONE)]
    if any(parts):
        return written(parts[0], parts[1], parts[2])
    said = next((labels[name] for name in WHOLE if labels.get(name)), "")
    return written(*parts_of(said if "/" in said else said.replace(".", "/")))


def parts_of(locality: str) -> Parts:
    """Region, zone and subzone."""
    region, zone, subzone = (*locality.split("/", 3), "", "", "")[:3]
    return region, zone, subzone


def written(region: str, zone: str, subzone: str) -> str:
    """The parts as one text."""
    return f"{region}/{zone}/{subzone}".rstrip("/")


def merge_locality_labels(said: Mapping[str, str], known: Mapping[str, str]) -> Mapping[str, str]:
    """The labels of a workload; those that only describe the locality are added to ``known``."""
    return {**known, **said} if said.keys() <= _PLACE else said


def lies_in(place: Parts, rule: str) -> bool:
    """Whether a locality matches that of a rule: ``us-west/*`` and ``us-west`` match all zones of the region."""
    region, zone, subzone = parts_of(rule)
    return region in {"*", place[0]} and zone in {"*", "", place[1]} and subzone in {"*", "", place[2]}


def with_place(labels: Mapping[str, str], place: Parts, node: str = "") -> Mapping[str, str]:
    """The labels of a workload, with its locality if that is known."""
    known = zip((REGION, ZONE, SUBZONE, NODE), (*place, node), strict=True)
    return {**labels, **{name: value for name, value in known if value}}
