"""The API for recorded requests: searches the request recorders of all proxies for one request, and shows the last requests of each proxy while an operator watches.

Each search is valid only for a moment, and a client that watches repeats it. So nothing is stored for clients that
have disconnected. Several clients may watch at the same time: the responses to the proxies' next polls contain all
searches that are still valid.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from functools import partial
from itertools import count
from typing import Generic, TypeVar

import attrs
import trio

from meshd.caches import put_newest
from meshd.control.api.context import ApiContext
from meshd.control.api.operator.roles import Role
from meshd.control.api.proxy.handlers import Header, ProxyApi
from meshd.control.api.requests import Refusal, Request, Response, Routes, uncached_response
from meshd.control.registry.status import Node, NodeKey, named_nodes
from meshd.grouping import grouped
from meshd.protocol.messages.admin import PageResult
from meshd.protocol.messages.proxy import RECALL_HEADER, TAP_HEADER, read, write
from meshd.protocol.messages.recorder import (
    MAX_RECALL_RECORDS,
    IncompleteRecords,
    NotRecording,
    ProxySearchResult,
    ProxyTapResult,
    RecallRequest,
    RecallResponse,
    RecordedRequest,
    SearchResult,
    TapQuery,
    TapRequest,
    TapResponse,
    TapResult,
    query_id,
    write_for_any_release,
)
from meshd.protocol.snapshot.formats import FIRST_FORMAT
from meshd.units import SECONDS

SEARCH_TIMEOUT = 3 * SECONDS
"""How long to wait for the proxies. After a poll, a proxy sends the next one within 1.5 s."""
MAX_RESPONSE_PROXIES = 200
"""The highest number of proxies in one response. A request usually passes only a few."""


R = TypeVar("R", SearchResult, TapResult, PageResult)

WATCH_TIMEOUT = 2 * SECONDS
"""How long to wait for the proxies. After a poll, a proxy sends the next one within 1.5 s."""
MAX_OPEN_WATCHES = 8
"""The highest number of open queries. Source: their headers fit into the smallest limit for a response head, 8
KiB."""
AUDIT_INTERVAL = 600 * SECONDS
"""How often the audit log records an operator who continues to watch."""
MAX_AUDITED_WATCHERS = 256
MAX_LISTED_WORKLOADS = 20


@attrs.define(eq=False)
class OpenQueries(Generic[R]):
    """Sends numbered queries to proxies in the responses to their polls, and collects the results."""

    _context: ApiContext
    _polling: ProxyApi
    _result_type: type[R]
    timeout: float
    receivers: dict[int, Callable[[Node, R], None]] = attrs.field(factory=dict, init=False)
    """The receiver of each open query's results, by its number."""
    _count: int = attrs.field(default=0, init=False)

    async def send(
        self, waiting: set[NodeKey], header: Callable[[int], Header], on_result: Callable[[Node, R], None]
    ) -> None:
        """Wait until all proxies have responded or the time is over. Those that respond are removed from ``waiting``."""
        if not waiting:
            return
        self._count += 1
        number, done = self._count, trio.Event()

        def receive(node: Node, result: R) -> None:
            if node.key in waiting:
                waiting.remove(node.key)
                on_result(node, result)
            if not waiting:
                done.set()

        self.receivers[number] = receive
        try:
            with self._polling.broadcasts.sending(partial(header, number), waiting), trio.move_on_after(self.timeout):
                self._context.publisher.wake()
                await done.wait()
        finally:
            del self.receivers[number]

    async def receive(self, request: Request) -> Response:
        """The handler for the results of proxies. Late and repeated results are accepted and ignored."""
        node = self._polling.node_of(request)
        # The server has limited the size of the body.
        result = read(self._result_type, request.body, limit=len(request.body))
        if (receiver := self.receivers.get(result.number)) is not None:
            receiver(node, result)
        return Response(204, headers=())


class RecordedRequestSearch:
    """Asks all proxies for their records of one request."""

    def __init__(self, context: ApiContext, polling: ProxyApi) -> None:
        self._context = context
        self._queries = OpenQueries(context, polling, SearchResult, SEARCH_TIMEOUT)

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/recall"): self.recall, (b"POST", "/v1/recollections"): self._queries.receive}

    async def recall(self, request: Request) -> Response:
        """``POST /v1/recall``, for operators.

        Cancellation: the responses of the proxies are discarded.
        """
        operator = self._context.access.require(request.caller, Role.EDITOR, "see recorded requests")
        message = read(RecallRequest, request.body)
        if self._queries.receivers:
            raise Refusal(
                429, "busy", "another operator is searching for a request at the moment", retry_after=SEARCH_TIMEOUT
            )
        prefix = query_id(message.id)
        # Requests may contain personal data, so the audit log records the access first.
        self._context.audit.write("request_recalled", by=operator.name, request=prefix)
        waiting = {node.key for node in self._context.nodes.registered}
        queried = len(waiting)
        results: list[ProxySearchResult] = []

        def on_result(node: Node, result: SearchResult) -> None:
            requests = tuple(record for record in result.requests if record.has_id(message.id))
            if requests and len(results) < MAX_RESPONSE_PROXIES:
                name = (node.key.name, node.workload.namespace, node.workload.registration.kind)
                results.append(ProxySearchResult(*name, requests[:MAX_RECALL_RECORDS]))

        await self._queries.send(
            waiting, lambda number: (RECALL_HEADER, f"{number} {prefix}".rstrip().encode()), on_result
        )
        response = RecallResponse(tuple(results), queried, len(waiting), _not_recording(self._context.nodes))
        return uncached_response(write(response))


@attrs.define(eq=False)
class _Watch:
    message: TapRequest
    # The newest requests, the oldest of them first. Each proxy sends its newest first, also when several ended at the
    # same time.
    found: list[tuple[float, int, Node, RecordedRequest]] = attrs.field(factory=list)
    more: bool = False
    incomplete: list[IncompleteRecords] = attrs.field(factory=list)
    _order: count[int] = attrs.field(factory=count)

    def receive(self, node: Node, report: TapResult) -> None:
        """Record the response of a proxy."""
        limit = self.message.limit
        if report.gap is not None:
            self.incomplete.append(IncompleteRecords(node.full_name, report.gap))
        # The proxy may have compared only the beginning of the ID.
        requests = [record for record in report.requests if record.has_id(self.message.id, exact=self.message.exact)]
        self.more = self.more or report.more or len(self.found) + len(requests) > limit
        for found_request in requests[:limit]:
            each = (found_request.ended, -next(self._order), node, found_request)
            if len(self.found) < limit:
                heapq.heappush(self.found, each)
            else:
                heapq.heappushpop(self.found, each)

    @property
    def proxies(self) -> tuple[ProxyTapResult, ...]:
        """Return the requests by proxy, the newest first."""
        newest_first = sorted(self.found, reverse=True)
        nodes = {node.key: node for _, _, node, _ in reversed(newest_first)}
        by_node = grouped((node.key, request) for _, _, node, request in newest_first)
        return tuple(_tap_result(nodes[key], requests) for key, requests in by_node.items())


class RecordedRequestWatch:
    """Collects the last requests of proxies for operators who watch them."""

    def __init__(self, context: ApiContext, polling: ProxyApi) -> None:
        self._context = context
        self._queries = OpenQueries(context, polling, TapResult, WATCH_TIMEOUT)
        # The times of the audit records are those of trio's clock.
        self._audited: dict[tuple[str, str], float] = {}

    @property
    def routes(self) -> Routes:
        return {(b"POST", "/v1/requests"): self.tap, (b"POST", "/v1/sightings"): self._queries.receive}

    async def tap(self, request: Request) -> Response:
        """``POST /v1/requests``, for operators.

        Cancellation: the responses of the proxies are discarded.
        """
        operator = self._context.access.require(request.caller, Role.EDITOR, "see recorded requests")
        message = read(TapRequest, request.body)
        if len(self._queries.receivers) >= MAX_OPEN_WATCHES:
            raise Refusal(
                429,
                "busy",
                f"{MAX_OPEN_WATCHES} other clients are watching requests at the moment, which is the limit",
                retry_after=SECONDS,
            )
        nodes = self._select(message.proxies)
        self._audit(operator.name, message)
        waiting = {node.key for node in nodes if node.scope.reads >= FIRST_FORMAT}
        queried, watch, started = len(waiting), _Watch(message), trio.current_time()
        prefix = query_id(message.id)
        exact = message.exact and prefix == message.id

        def header(number: int) -> Header:
            age = round(message.since + trio.current_time() - started, 3)
            query = TapQuery(number, prefix, message.status, message.path, age, message.limit, exact)
            return TAP_HEADER, write_for_any_release(query)

        await self._queries.send(waiting, header, watch.receive)
        response = TapResponse(
            watch.proxies,
            queried,
            len(waiting),
            len(nodes) - queried,
            watch.more,
            _not_recording(nodes),
            tuple(watch.incomplete),
        )
        return uncached_response(write(response))

    def _select(self, names: tuple[str, ...]) -> list[Node]:
        nodes = self._context.nodes.local_and_remote
        selected = {name: {node.key for node in named_nodes(name, nodes)} for name in names}
        for name, keys in selected.items():
            if not keys:
                workloads = sorted({f"{node.workload.namespace}/{node.workload.name}" for node in nodes})
                more = ", ..." if len(workloads) > MAX_LISTED_WORKLOADS else ""
                hint = (
                    f"there are: {', '.join(workloads[:MAX_LISTED_WORKLOADS])}{more}"
                    if workloads
                    else "no proxy is registered"
                )
                raise Refusal(400, "no_proxy", f"there is no proxy with the name {name[:80]!r}; {hint}")
        return [
            node for node in self._context.nodes if not names or any(node.key in keys for keys in selected.values())
        ]

    def _audit(self, caller: str, message: TapRequest) -> None:
        """Record the access in the audit log before it happens, but not for every repetition.

        Requests may contain personal data.
        """
        filters = {
            "proxies": " ".join(message.proxies),
            "id": query_id(message.id),
            "status": message.status,
            "path": message.path,
        }
        description = " ".join(f"{name}={value}" for name, value in filters.items() if value)
        now = trio.current_time()
        if now - self._audited.get((caller, description), -AUDIT_INTERVAL) < AUDIT_INTERVAL:
            return
        self._context.audit.write("requests_watched", by=caller, filters=description)
        put_newest(self._audited, (caller, description), now, MAX_AUDITED_WATCHERS)


def _not_recording(nodes: Iterable[Node]) -> tuple[NotRecording, ...]:
    return tuple(NotRecording(node.full_name, node.recording_problem) for node in nodes if node.recording_problem)


def _tap_result(node: Node, requests: Iterable[RecordedRequest]) -> ProxyTapResult:
    workload = node.workload
    return ProxyTapResult(node.key.name, workload.name, workload.namespace, workload.registration.kind, tuple(requests))
