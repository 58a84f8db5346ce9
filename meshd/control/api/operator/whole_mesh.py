"""Answers operators for the whole mesh, when each proxy is connected to only one of several control planes.

The local handler runs first, and checks the operator's rights. Only then are the other control planes asked. They answer
a control plane only about their own proxies. If one of them does not respond, the result says so.

One control plane counts the shared limits for all: the one with the lowest name.
"""

from __future__ import annotations

import json
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final, TypeVar

import attrs
import trio

from meshd.control.api.context import ApiContext
from meshd.control.api.operator import merge
from meshd.control.api.operator.handlers import find_proxy
from meshd.control.api.operator.roles import Role
from meshd.control.api.requests import Handler, Refusal, Request, Response, Routes, uncached_response
from meshd.control.health.control_plane import check_unreachable_peers
from meshd.control.health.verdict import Facts, merge_health
from meshd.control.peers.exchange import Link, PeerExchange
from meshd.control.peers.messages import EXCHANGE_PATH, LEND_PATH, LendRequest, LendResponse
from meshd.control.quotas.api import mask_consumers
from meshd.control.registry.status import Node, NodeKey, status_row
from meshd.control.store.api import MAX_WAIT
from meshd.errors import MeshdError
from meshd.net.clients.service import ServiceError
from meshd.protocol.messages.health import CACHED_QUERY, HealthResponse
from meshd.protocol.messages.operator import (
    MAX_UPLOAD_SIZE,
    FindingRow,
    OrderHosts,
    WaitingProxy,
    WaitRequest,
    WaitResponse,
)
from meshd.protocol.messages.proxy import (
    AbsentNode,
    ErrorBody,
    ForgetResponse,
    NodesResponse,
    RegistrationsResponse,
    read,
    write,
)
from meshd.protocol.messages.recorder import RecallResponse, TapRequest, TapResponse
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport
from meshd.units import SECONDS

T = TypeVar("T")
PEER_TIMEOUT: Final = 5 * SECONDS
"""A control plane waits up to 3 s for its proxies."""
LEND_TIMEOUT: Final = 0.5 * SECONDS
"""Requests may wait for a lease. After this time, the local counters decide."""
VERSION_RETRY_DELAY: Final = 0.5 * SECONDS
BAD_REQUEST: Final = 400
"""The status of a request that names something unknown."""


@attrs.frozen
class PeerResponses:
    """What the other control planes have answered."""

    bodies: Mapping[Link, bytes]
    failures: Mapping[Link, ServiceError]

    def read(self, kind: type[T]) -> list[T]:
        """Parse the successful responses."""
        return [_parse(kind, body) for body in self.bodies.values()]

    @property
    def unreachable(self) -> dict[Link, str]:
        """The problems of those that have not refused the content of the request."""
        return {link: str(error) for link, error in self.failures.items() if error.status != BAD_REQUEST}

    @property
    def missing_proxies(self) -> int:
        """The number of proxies that were not asked."""
        return sum(len(link.proxies) for link in self.failures)


def _parse(kind: type[T], body: bytes) -> T:
    return read(kind, body, limit=len(body), lenient=True)


@attrs.frozen
class WholeMesh:
    """The handlers for operators, and those for the other control planes."""

    context: ApiContext
    exchange: PeerExchange

    def __attrs_post_init__(self) -> None:
        self.context.counters.is_relay = lambda: self._counting_link is not None

    @property
    def routes(self) -> Routes:
        """The handlers for the other control planes."""
        return {(b"POST", EXCHANGE_PATH): self._exchange, (b"POST", LEND_PATH): self._lend}

    async def answer(self, request: Request, local_handler: Handler) -> Response:
        """Respond with the local handler, and add what the other control planes know."""
        if request.caller.is_control_plane or not self.exchange.links:
            return await local_handler(request)
        extension = EXTENSIONS.get(request.path)
        return await (local_handler(request) if extension is None else extension(self, request, local_handler))

    async def lend(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> tuple[Lease, ...]:
        """Get the leases of a proxy from the control plane that counts."""
        if (counter := self._counting_link) is not None:
            with trio.move_on_after(LEND_TIMEOUT), suppress(MeshdError):
                body = await counter.client.request("POST", LEND_PATH, write(LendRequest(allowance, tuple(reports))))
                return _parse(LendResponse, body).leases
        return self.context.counters.lend(allowance, reports)

    @property
    def _counting_link(self) -> Link | None:
        """The control plane that counts the shared limits; None: this one."""
        local_name = self.context.peers.local().name
        lower = (link for link in self.exchange.links if link.works and link.peer.name < local_name)
        return min(lower, key=lambda link: link.peer.name, default=None)

    async def _exchange(self, request: Request) -> Response:
        _require_control_plane(request)
        return uncached_response(await self.exchange.answer(request.body))

    async def _lend(self, request: Request) -> Response:
        _require_control_plane(request)
        message = _parse(LendRequest, request.body)
        return uncached_response(write(LendResponse(self.context.counters.lend(message.allowance, message.reports))))

    async def _forward(self, request: Request, links: Sequence[Link] | None = None, wait: float = 0.0) -> PeerResponses:
        path = f"{request.path}?{request.query}" if request.query else request.path
        return await self._send(request.method.decode(), path, request.body, links, wait)

    async def _send(
        self, method: str, path: str, body: bytes = b"", links: Sequence[Link] | None = None, wait: float = 0.0
    ) -> PeerResponses:
        """Send a request to other control planes at the same time. ``wait``: the time that the request itself takes."""
        bodies: dict[Link, bytes] = {}
        failures: dict[Link, ServiceError] = {}

        async def forward(link: Link) -> None:
            try:
                with trio.fail_after(wait + PEER_TIMEOUT):
                    bodies[link] = await link.client.request(method, path, body)
            except trio.TooSlowError:
                failures[link] = ServiceError(f"the control plane {link.peer.name}", "did not respond in time")
            except ServiceError as error:
                failures[link] = error

        async with trio.open_nursery() as request_nursery:
            for link in self.exchange.links if links is None else links:
                request_nursery.start_soon(forward, link)
        return PeerResponses(bodies, failures)

    async def _nodes(self, request: Request, local_handler: Handler) -> Response:
        return uncached_response(
            write(await self.with_remote_nodes(_parse(NodesResponse, (await local_handler(request)).body)))
        )

    async def with_remote_nodes(self, local: NodesResponse) -> NodesResponse:
        """Add the proxies of the other control planes."""
        if not self.exchange.links:
            return local
        return self._merge_nodes(local, await self._send("GET", "/v1/nodes"))

    def _merge_nodes(self, local: NodesResponse, others: PeerResponses) -> NodesResponse:
        unknown = [self._last_known(link, str(error)) for link, error in others.failures.items()]
        merged = merge.merge_nodes([local, *others.read(NodesResponse), *unknown])
        return attrs.evolve(merged, incomplete=tuple(map(str, others.failures.values())))

    def _last_known(self, link: Link, problem: str) -> NodesResponse:
        """Return the proxies of a control plane that does not respond."""
        rows = tuple(status_row(node, "") for node in self._nodes_of(link))
        absent = tuple(AbsentNode(each.name, each.namespace, each.service_account, problem) for each in rows)
        return NodesResponse(rows, absent=absent)

    def _nodes_of(self, link: Link) -> Iterator[Node]:
        keys = (NodeKey(each.spiffe_id, each.workload.node) for each in link.proxies)
        return filter(None, map(self.context.nodes.remote.get, keys))

    async def with_remote_health(self, local: HealthResponse) -> HealthResponse:
        """Add the problems that only the other control planes see."""
        if not self.exchange.links:
            return local
        return _merge_health(local, await self._send("GET", "/v1/health"))

    async def with_remote_facts(self, local: Facts, *, cached: bool) -> Facts:
        """Add what the other control planes know. ``cached``: they may use their last probes and analysis."""
        if not self.exchange.links:
            return local
        health_path = f"/v1/health?{CACHED_QUERY}" if cached else "/v1/health"
        findings_path = "/v1/findings" if cached else "/v1/findings?wait=1"
        responses: dict[str, PeerResponses] = {}

        async def fetch(path: str) -> None:
            responses[path] = await self._send("GET", path)

        # A control plane that hangs delays the verdict only once. Each task keeps its errors in its result.
        async with trio.open_nursery() as request_nursery:
            for path in (health_path, findings_path, "/v1/nodes"):
                request_nursery.start_soon(fetch, path)
        findings = chain(local.findings, *responses[findings_path].read(tuple[FindingRow, ...]))
        health = responses[health_path]
        failures = {**responses["/v1/nodes"].failures, **health.failures}
        return attrs.evolve(
            local,
            health=_merge_health(local.health, PeerResponses(health.bodies, failures)),
            nodes=self._merge_nodes(local.nodes, responses["/v1/nodes"]),
            findings=tuple(dict.fromkeys(findings)),
        )

    async def _findings(self, request: Request, local_handler: Handler) -> Response:
        bodies = ((await local_handler(request)).body, *(await self._forward(request)).bodies.values())
        findings = {json.dumps(each, sort_keys=True): each for body in bodies for each in json.loads(body)}
        levels = ("error", "warning")

        def rank(finding: Mapping[str, str]) -> int:
            level = finding["level"].lower()
            return levels.index(level) if level in levels else len(levels)

        return uncached_response(json.dumps(sorted(findings.values(), key=rank)).encode())

    async def _one_proxy(self, request: Request, local_handler: Handler) -> Response:
        try:
            return await local_handler(request)
        except Refusal as refusal:
            if refusal.code != "elsewhere":
                raise
        # The local handler has validated the message.
        message = json.loads(request.body)
        node = find_proxy(self.context, message["proxy"])
        body = json.dumps({**message, "proxy": node.full_name}).encode()
        links = [link for link in self.exchange.links if any(each is node for each in self._nodes_of(link))]
        others = await self._forward(attrs.evolve(request, body=body), links)
        return _first_response(others, f"the control plane of {node.key.name} has stopped")

    async def _wait(self, request: Request, local_handler: Handler) -> Response:
        started, response = trio.current_time(), await local_handler(request)
        if response.status != 200:
            return response
        local = _parse(WaitResponse, response.body)
        asked = read(WaitRequest, request.body, limit=MAX_UPLOAD_SIZE)
        left = max(0, int(min(asked.seconds, MAX_WAIT) - (trio.current_time() - started)))
        rest = attrs.evolve(asked, version=local.version, seconds=left if local.done else 0)
        others = await self._forward(attrs.evolve(request, body=write(rest)), wait=rest.seconds)
        unknown = tuple(WaitingProxy(link.peer.name, "UNKNOWN", str(error)) for link, error in others.failures.items())
        responses = [local, *others.read(WaitResponse), WaitResponse(local.version, not unknown, waiting=unknown)]
        merged = merge.merge_waits(responses)
        if not merged.done and left:
            # Another control plane responds at once if it lacks the version, and the client repeats its request.
            await trio.sleep(VERSION_RETRY_DELAY)
        return uncached_response(write(merged))

    async def _guard(self, request: Request, local_handler: Handler) -> Response:
        try:
            return await local_handler(request)
        except Refusal as refusal:
            if refusal.code != "no_guard":
                raise
        # A guard runs at the control plane that has written its change.
        return _first_response(await self._forward(request, wait=MAX_WAIT), "no other control plane responds")

    async def _recall(self, request: Request, local_handler: Handler) -> Response:
        local, others = _parse(RecallResponse, (await local_handler(request)).body), await self._forward(request)
        unknown = RecallResponse((), others.missing_proxies, others.missing_proxies)
        return uncached_response(write(merge.merge_recalls([local, *others.read(RecallResponse), unknown])))

    async def _tap(self, request: Request, local_handler: Handler) -> Response:
        local, others = _parse(TapResponse, (await local_handler(request)).body), await self._forward(request)
        unknown = TapResponse((), others.missing_proxies, others.missing_proxies, 0, more=False)
        limit = read(TapRequest, request.body).limit
        return uncached_response(write(merge.merge_taps([local, *others.read(TapResponse), unknown], limit)))

    async def _forget(self, request: Request, local_handler: Handler) -> Response:
        bodies = await self._change_everywhere(request, local_handler)
        return uncached_response(write(merge.merge_forgotten([_parse(ForgetResponse, body) for body in bodies])))

    async def _change_at_all(self, request: Request, local_handler: Handler) -> Response:
        return uncached_response((await self._change_everywhere(request, local_handler))[0])

    async def _retry_orders(self, request: Request, local_handler: Handler) -> Response:
        """Only one control plane orders, and the others may not have read its last failure yet."""
        bodies = await self._change_everywhere(request, local_handler)
        hosts = {host for body in bodies for host in _parse(OrderHosts, body).hosts}
        return uncached_response(write(OrderHosts(tuple(sorted(hosts)))))

    async def _change_everywhere(self, request: Request, local_handler: Handler) -> list[bytes]:
        """Make a change at each control plane that knows its subject. Return their responses."""
        try:
            local = (await local_handler(request)).body
        except Refusal as refusal:
            if refusal.status != BAD_REQUEST:
                raise
            if bodies := await self._change_others(request):
                return bodies
            raise
        return [local, *await self._change_others(request)]

    async def _change_others(self, request: Request) -> list[bytes]:
        others = await self._forward(request)
        if problems := "; ".join(others.unreachable.values()):
            raise Refusal(
                503, "incomplete", f"the change has not reached every control plane, so repeat it: {problems}"
            )
        return list(others.bodies.values())

    async def _quotas(self, request: Request, local_handler: Handler) -> Response:
        response, counter = await local_handler(request), self._counting_link
        if counter is None:
            return response
        response = uncached_response((await self._forward(request, [counter])).bodies.get(counter, response.body))
        try:
            self.context.access.require(request.caller, Role.EDITOR, "see keys")
        except Refusal:
            # The other control plane does not know who asks.
            return mask_consumers(response, self.context.counters.quotas(), self.context.calls.secret_names())
        return response

    async def _registrations(self, request: Request, local_handler: Handler) -> Response:
        local = _parse(RegistrationsResponse, (await local_handler(request)).body)
        responses = (*(await self._forward(request)).read(RegistrationsResponse), local)
        found = {(each.namespace, each.service_account, each.node): each for one in responses for each in one.workloads}
        return uncached_response(write(attrs.evolve(local, workloads=tuple(found.values()))))


EXTENSIONS: Final[Mapping[str, Callable[[WholeMesh, Request, Handler], Awaitable[Response]]]] = {
    "/v1/nodes": WholeMesh._nodes,
    "/v1/findings": WholeMesh._findings,
    "/v1/configuration": WholeMesh._one_proxy,
    "/v1/page": WholeMesh._one_proxy,
    "/v1/wait": WholeMesh._wait,
    "/v1/guard": WholeMesh._guard,
    "/v1/recall": WholeMesh._recall,
    "/v1/requests": WholeMesh._tap,
    "/v1/forget": WholeMesh._forget,
    "/v1/quotas": WholeMesh._quotas,
    "/v1/quotas/reset": WholeMesh._change_at_all,
    "/v1/accept-loss": WholeMesh._change_at_all,
    "/v1/certificates/retry": WholeMesh._retry_orders,
    "/v1/registrations": WholeMesh._registrations,
}


def _merge_health(local: HealthResponse, others: PeerResponses) -> HealthResponse:
    peers = {link.peer.name: _parse(HealthResponse, body) for link, body in others.bodies.items()}
    lines = (*local.lines, *check_unreachable_peers(others.unreachable.values()))
    return merge_health(attrs.evolve(local, lines=lines), peers)


def _require_control_plane(request: Request) -> None:
    if not request.caller.is_control_plane:
        raise Refusal(403, "not_admin", "only control planes can use this path")


def _first_response(responses: PeerResponses, otherwise: str) -> Response:
    """Return the response of one control plane, also if it is an error."""
    for body in responses.bodies.values():
        return uncached_response(body)
    for error in responses.failures.values():
        if error.status == BAD_REQUEST:
            refusal = _parse(ErrorBody, error.body)
            raise Refusal(BAD_REQUEST, refusal.code, refusal.message)
    raise Refusal(503, "not_ready", next(iter(responses.unreachable.values()), otherwise), retry_after=SECONDS)
