"""Adds to each policy of a description where it is in force, and which ports and hosts it misses. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import islice

import attrs

from meshd.analysis.describe.format import PolicyLine
from meshd.analysis.describe.workloads import PolicySubject
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import Coverage
from meshd.analysis.protections.gaps import restricts_traffic
from meshd.errors import ConfigError
from meshd.protocol.messages.proxy import WORKLOAD_NAME

MAX_MISSED_PLACES = 100
"""For one policy at one proxy. A gateway may have thousands of hosts, each with its own policy."""


def _proxy_labels(subject: PolicySubject) -> frozenset[tuple[str, str]]:
    """The control plane adds a name to the labels of a registered workload, but not to those of its proxy."""
    return frozenset((name, value) for name, value in subject.labels if name != WORKLOAD_NAME)


def with_places(
    config: MeshConfiguration, subjects: Iterable[PolicySubject], lines: Sequence[PolicyLine]
) -> tuple[PolicyLine, ...]:
    """The lines with their places at the proxies of some workloads."""
    if not lines:
        return ()
    coverage = Coverage(config)
    workloads = dict.fromkeys((subject.namespace, _proxy_labels(subject)) for subject in subjects)
    proxies = dict.fromkeys(
        proxy
        for namespace, labels in workloads
        for proxy in (*coverage.gateways, *coverage.sidecars(namespace))
        if proxy.scope.namespace == namespace and labels.issubset(proxy.scope.labels)
    )
    in_force: dict[str, dict[str, None]] = {}
    missed: dict[str, dict[str, None]] = {}
    for proxy in proxies:
        for resource in map(str, filter(restricts_traffic, coverage.selecting(proxy))):
            with suppress(ConfigError):
                covered = dict.fromkeys(coverage.covered(resource, proxy))
                others = (entrance for entrance in coverage.compile(proxy).entrances if entrance not in covered)
                in_force.setdefault(resource, {}).update(dict.fromkeys(map(str, covered)))
                missed.setdefault(resource, {}).update(dict.fromkeys(map(str, islice(others, MAX_MISSED_PLACES))))
    return tuple(
        attrs.evolve(line, in_force=tuple(in_force.get(line.resource, ())), missed=tuple(missed.get(line.resource, ())))
        for line in lines
    )
