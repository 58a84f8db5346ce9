"""Runs the analyzers that depend on the existing workloads in a running mesh, where workloads come and go. Pure.

A finding counts only after it has lasted for ``GRACE_PERIOD``. It is at most a warning, because a workload may have
been stopped on purpose.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final

import attrs

from meshd.analysis.analyzers.incremental import Checks
from meshd.analysis.analyzers.istio.selectors import check_sidecars
from meshd.analysis.analyzers.meshd.protections import PROTECTS_NO_WORKLOAD, SELECTOR_CODES
from meshd.analysis.analyzers.registry import ANALYZERS
from meshd.config.kinds.fields import Map
from meshd.config.kinds.networking.entries import WorkloadEntry
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes, with_workload_group_labels
from meshd.config.yaml.document import Document
from meshd.errors import ConfigError

GRACE_PERIOD: Final = 60.0
"""Seconds: twice the start period of a proxy."""
_ANALYZERS: Final = (*(each for each in ANALYZERS if each.delayed), check_sidecars)


@attrs.define(eq=False)
class DelayedAnalysis:
    """Follows the documents and the proxies of a mesh. It must not be used after an exception."""

    _checks: Checks | None = None
    _entries: Mapping[ProxyAttributes, Document] = Map()

    def update(
        self, documents: Sequence[Document], mesh: Mesh, proxies: Iterable[ProxyAttributes]
    ) -> tuple[Finding, ...]:
        """The present findings. ``proxies``: those that may lack a document, such as gateways on machines."""
        self._entries = {
            each: self._entries.get(each) or _entry(each) for each in (_with_group(proxy, mesh) for proxy in proxies)
        }
        if self._checks is None or self._checks.config != mesh.config:
            self._checks = Checks(mesh, _ANALYZERS, is_delayed=True)
        originals = (each for each in documents if not each.stands_in)
        return self._checks.update((*originals, *self._entries.values()), mesh, None)


def _with_group(proxy: ProxyAttributes, mesh: Mesh) -> ProxyAttributes:
    """What the replicas of a workload have in common."""
    with suppress(ConfigError):
        proxy = with_workload_group_labels(proxy, mesh.workload_groups)
    return ProxyAttributes(proxy.kind, proxy.namespace, proxy.service_account, proxy.name, proxy.labels)


def _entry(proxy: ProxyAttributes) -> Document:
    return Document.of(
        WorkloadEntry(labels=Map(proxy.labels), serviceAccount=proxy.service_account),
        proxy.name,
        namespace=proxy.namespace,
    )


@attrs.define(eq=False)
class FindingAges:
    """Since when each finding exists. Lines and the names in a message may change meanwhile."""

    _since: Mapping[tuple[str, str], float] = Map()

    def update(self, findings: Sequence[Finding], now: float) -> tuple[Finding, ...]:
        """Return those whose grace period is over."""
        keys = [(each.code, each.resource) for each in findings]
        self._since = {key: self._since.get(key, now) for key in keys}
        lasting = (each for each in findings if now - self._since[each.code, each.resource] >= GRACE_PERIOD)
        return tuple(attrs.evolve(each, level=Level.WARNING) if each.level is Level.ERROR else each for each in lasting)


def without_repetitions(delayed: Iterable[Finding], others: Sequence[Finding]) -> tuple[Finding, ...]:
    """The delayed findings that say something new."""
    messages = {(each.resource, each.message) for each in others}
    unused = {each.resource for each in others if each.code == PROTECTS_NO_WORKLOAD.code}
    return tuple(
        each
        for each in delayed
        if (each.resource, each.message) not in messages
        and not (each.code in SELECTOR_CODES and each.resource in unused)
    )
