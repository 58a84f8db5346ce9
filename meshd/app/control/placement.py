"""Gives the search for misplaced protections the workloads of a control plane, and lets its result hold routes back."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from meshd.analysis.protections.placement import find_misplaced, misplaced_finding
from meshd.app.control.changes import BackgroundAnalysis
from meshd.config.documents.hold import Misplaced, RouteHold, hold_of
from meshd.config.documents.source import Hold
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.yaml.document import Document
from meshd.control.registry.proxies import Nodes


class MisplacedProtections:
    """Connects itself to the store's ``route_hold`` and to the published hosts."""

    def __init__(self, analysis: BackgroundAnalysis, nodes: Nodes, route_hold: RouteHold, started_at: float) -> None:
        self._analysis = analysis
        self._nodes = nodes
        self._route_hold = route_hold
        self._started_at = started_at
        self._searched: tuple[Sequence[Document], frozenset[ProxyAttributes]] = (), frozenset()
        self._misplaced: Sequence[Misplaced] = ()
        route_hold.searches.append(self._find_in_store)
        nodes.sites.hold_sources.append(self._hold_for_hosts)

    def findings(self) -> tuple[Finding, ...]:
        """The errors for the resources in force."""
        return tuple(map(misplaced_finding, self._find_in_force()))

    def _find_in_force(self) -> Sequence[Misplaced]:
        documents, proxies = self._analysis.merged.documents, self._proxies()
        if documents is not self._searched[0] or proxies != self._searched[1]:
            self._misplaced = find_misplaced(documents, documents, proxies)
            self._searched = documents, proxies
        return self._misplaced

    def _find_in_store(self, stored: Sequence[Document]) -> Sequence[Misplaced]:
        """The thread that reads the store calls it."""
        return find_misplaced(stored, (*stored, *self._analysis.merged.documents), self._proxies())

    def _hold_for_hosts(self, claimed_at: Iterable[float]) -> Hold | None:
        """The first container of a project shows that a protection is misplaced, and brings a host at the same time."""
        # The earlier hosts were published before the start.
        earliest = self._route_hold.recalled_since or self._started_at
        since = min((time for time in claimed_at if time >= earliest), default=None)
        if since is None or not (misplaced := self._find_in_force()):
            return None
        self._route_hold.note_held_host(since)
        return hold_of(misplaced, since)

    def _proxies(self) -> frozenset[ProxyAttributes]:
        return frozenset(node.scope for node in self._nodes.local_and_remote)
