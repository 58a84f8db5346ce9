"""``GET /v1/verdict`` and ``GET /v1/health``: collects the facts of all control planes, and decides who sees what.

``meshd check`` gets a new verdict. Consoles ask every few seconds with ``cached=1``, so they share a recent one, which
neither waits for an analysis nor repeats recent probes.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.config.model.findings import Finding
from meshd.control.api.context import ApiContext
from meshd.control.api.operator.roles import Operator, Role
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.control.health.callers import hide_addresses
from meshd.control.health.verdict import Facts, build_verdict
from meshd.protocol.messages.health import CACHED_QUERY, HealthResponse
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import NodesResponse, write
from meshd.units import SECONDS

if TYPE_CHECKING:
    from meshd.control.api.operator.whole_mesh import WholeMesh

MIN_CACHE_TTL: Final = 4 * SECONDS
"""A console asks every 5 seconds, and gets a new verdict each time if the mesh is small."""
CACHE_TTL_PER_PROXY: Final = 0.02 * SECONDS
"""The cost of a verdict grows with the number of proxies. This keeps its share of the CPU time constant."""
MAX_CACHE_TTL: Final = 60 * SECONDS
FIRST_ANALYSIS_TIMEOUT: Final = 10 * SECONDS
"""How long ``meshd check`` waits for the first analysis after a start. The command itself waits 30 seconds."""


def cache_ttl(proxies: int) -> float:
    """Return for how long consoles share the verdict about a mesh of this size."""
    return min(max(MIN_CACHE_TTL, proxies * CACHE_TTL_PER_PROXY), MAX_CACHE_TTL)


@attrs.define(eq=False)
class HealthApi:
    """The handlers. With ``mesh``, operators also get what the other control planes know."""

    _context: ApiContext
    _local_nodes: Callable[[], Awaitable[NodesResponse]]
    _mesh: WholeMesh | None
    _verdict: HealthResponse = attrs.field(default=HealthResponse(0.0), init=False)
    _expires_at: float = attrs.field(default=-math.inf, init=False)
    _updating: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    @property
    def routes(self) -> Routes:
        """The handlers for port 15012."""
        return {(b"GET", "/v1/verdict"): self._verdict_route, (b"GET", "/v1/health"): self._health_route}

    async def _verdict_route(self, request: Request) -> Response:
        return await self.show_verdict(request.query, self._require_viewer(request))

    async def _health_route(self, request: Request) -> Response:
        caller = request.caller
        if caller.is_control_plane:
            # It combines the responses itself, and hides what its own client must not see.
            self._require_viewer(request)
            health = await self._context.health.answer("", cached=_is_cached(request.query))
        elif caller.spiffe is not None and not caller.bearer:
            health = await self._context.health.answer(str(caller.spiffe))
        else:
            return await self.show_health(self._require_viewer(request))
        return uncached_response(write(health))

    def _require_viewer(self, request: Request) -> Operator:
        return self._context.access.require(request.caller, Role.VIEWER, "check the mesh")

    async def show_verdict(self, query: str, operator: Operator) -> Response:
        """Respond with all lines about the mesh."""
        if not _is_cached(query):
            return _response_for(operator, await self._update_verdict(cached=False))
        async with self._updating:
            if trio.current_time() >= self._expires_at:
                await self._update_verdict(cached=True)
        return _response_for(operator, self._verdict)

    async def show_health(self, operator: Operator) -> Response:
        """Respond without the lines about proxies and findings."""
        health = await self._context.health.answer("")
        if self._mesh is not None:
            health = await self._mesh.with_remote_health(health)
        return _response_for(operator, health)

    async def _update_verdict(self, *, cached: bool) -> HealthResponse:
        facts = await self.local_facts(analyze=not cached, cached=cached)
        if self._mesh is not None:
            facts = await self._mesh.with_remote_facts(facts, cached=cached)
        self._verdict = build_verdict(facts)
        self._expires_at = trio.current_time() + cache_ttl(len(facts.nodes.nodes))
        return self._verdict

    async def local_facts(self, *, analyze: bool = False, cached: bool = False) -> Facts:
        """Return what this control plane knows.

        Args:
            analyze: Wait for the analysis of the latest changes.
            cached: Use the results of recent probes.
        """
        findings: Iterable[Finding] = ()
        problem = ""
        try:
            findings = await self._analyzed_findings() if analyze else self._context.findings.analyzed_findings()
        except Refusal as refusal:
            problem = refusal.message
        ordered = sorted(findings, key=lambda finding: finding.sort_key)
        rows = tuple(FindingRow(**finding.to_json()) for finding in ordered)
        nodes = await self._local_nodes()
        health = await self._context.health.answer("", cached=cached)
        health = attrs.evolve(health, lines=(*health.lines, *self._context.intercepts.check()))
        return Facts(health, nodes, rows, problem)

    async def _analyzed_findings(self) -> Iterable[Finding]:
        """Raises ``Refusal`` if there is no analysis yet."""
        deadline = trio.current_time() + FIRST_ANALYSIS_TIMEOUT
        while True:
            try:
                return await self._context.findings.current_findings()
            except Refusal as refusal:
                if not refusal.retry_after or trio.current_time() >= deadline:
                    raise
                await trio.sleep(refusal.retry_after)


def _is_cached(query: str) -> bool:
    return CACHED_QUERY in query.split("&")


def _response_for(operator: Operator, health: HealthResponse) -> Response:
    if operator.role < Role.EDITOR:
        health = attrs.evolve(health, lines=tuple(map(hide_addresses, health.lines)))
    return uncached_response(write(health))
