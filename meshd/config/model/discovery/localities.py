"""The locality (`region/zone/subzone`) of a workload. Pure.

Source: Istio's ``localityFromProxyLabels`` (``pilot/pkg/xds/ads.go``), ``GetLocalityLabel`` and ``AugmentLabels``,
``LocalityMatch``.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import Final, NamedTuple

REGION: Final = "topology.kubernetes.io/region"
ZONE: Final = "topology.kubernetes.io/zone"
SUBZONE: Final = "topology.istio.io/subzone"
NODE: Final = "kubernetes.io/hostname"
NETWORK: Final = "topology.istio.io/network"
CLUSTER: Final = "topology.istio.io/cluster"
FULL_LOCALITY_LABELS: Final = ("topology.istio.io/locality", "istio-locality")
"""Labels with the whole locality. Label values cannot contain ``/``, so ``.`` replaces it."""

_LOCALITY_LABELS: Final = frozenset({REGION, ZONE, SUBZONE, NODE, NETWORK, CLUSTER, *FULL_LOCALITY_LABELS})
"""Labels that only describe the locality of a workload."""

DISTRIBUTION: Final = "networking.istio.io/traffic-distribution"
"""Annotation of a Service, a ServiceEntry or their namespace, with the same values as ``spec.trafficDistribution``."""


class Locality(NamedTuple):
    """The parts of a locality; "" means unknown."""

    region: str
    zone: str
    subzone: str


class TrafficDistribution(StrEnum):
    """The endpoints that callers of a service prefer (``trafficDistribution``)."""

    ANY = ""
    ZONE = "PreferSameZone"
    NODE = "PreferSameNode"


_DISTRIBUTIONS: Final = {
    "preferclose": TrafficDistribution.ZONE,
    "prefersamezone": TrafficDistribution.ZONE,
    "prefersamenode": TrafficDistribution.NODE,
}


def traffic_distribution(setting: str, *annotated: Mapping[str, str]) -> TrafficDistribution:
    """The setting of a service, else of the annotations, with the service's own first. Unknown values are ignored."""
    if setting.lower() in _DISTRIBUTIONS:
        return _DISTRIBUTIONS[setting.lower()]
    values = (annotations.get(DISTRIBUTION, "") for annotations in annotated)
    return _DISTRIBUTIONS.get(next((value for value in values if value), "").lower(), TrafficDistribution.ANY)


def locality_of(labels: Mapping[str, str]) -> str:
    """The locality in a workload's labels; "" if there is none."""
    parts = [labels.get(name, "") for name in (REGION, ZONE, SUBZONE)]
    if any(parts):
        return format_locality(*parts)
    label = next((labels[name] for name in FULL_LOCALITY_LABELS if labels.get(name)), "")
    return format_locality(*split_locality(label if "/" in label else label.replace(".", "/")))


def split_locality(locality: str) -> Locality:
    """Region, zone and subzone."""
    return Locality(*(*locality.split("/", 3), "", "")[:3])


def format_locality(region: str, zone: str, subzone: str) -> str:
    """The parts as one text."""
    return f"{region}/{zone}/{subzone}".rstrip("/")


def merge_locality_labels(labels: Mapping[str, str], defaults: Mapping[str, str]) -> Mapping[str, str]:
    """The labels of a workload; those that only describe the locality are added to ``defaults``."""
    return {**defaults, **labels} if labels.keys() <= _LOCALITY_LABELS else labels


def matches_locality(locality: Locality, rule: str) -> bool:
    """Whether a locality matches that of a rule: ``us-west/*`` and ``us-west`` match all zones of the region."""
    region, zone, subzone = split_locality(rule)
    return (
        region in {"*", locality.region} and zone in {"*", "", locality.zone} and subzone in {"*", "", locality.subzone}
    )


def with_locality(labels: Mapping[str, str], locality: Locality, node: str = "") -> Mapping[str, str]:
    """The labels of a workload, with its locality if that is known."""
    pairs = zip((REGION, ZONE, SUBZONE, NODE), (*locality, node), strict=True)
    return {**labels, **{name: value for name, value in pairs if value}}
