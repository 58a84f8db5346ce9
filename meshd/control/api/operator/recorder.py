"""The API for recorded requests: searches the request recorders of all proxies for one request, and shows the last requests of each proxy while an operator watches.

Each search is valid only for a moment, and a client that watches repeats it. So nothing is stored for clients that
have disconnected. Several clients may watch at the same time: the responses to the proxies' next polls contain all
searches that are still valid.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping
from itertools import count

import attrs
import trio

from meshd.control.api.context import ApiContext
from meshd.control.api.operator.roles import Role
from meshd.control.api.proxy.handlers import JSON, Answer, Handler, Polling, Request
from meshd.control.ca.issuer import Refusal
from meshd.control.registry.status import Node, NodeKey
from meshd.protocol.messages.proxy import ASKED_HEADER, WANTED_HEADER, read, write
from meshd.protocol.messages.recorder import (
    MOST_RECORDS,
    ProxyRecollection,
    ProxySightings,
    RecallRequest,
    RecallResponse,
    Recollection,
    Seen,
    Sightings,
    TapQuestion,
    TapRequest,
    TapResponse,
)

# Asks all proxies for their records of one request: a part of the control plane's API.

SECONDS = 1.0
SEARCH_TIMEOUT = 3 * SECONDS
"""How long to wait for the proxies. After a poll, a proxy sends the next one within 1.5 s."""
MOST_PROXIES = 200
"""The highest number of proxies in one response. A request usually passes only a few."""


@attrs.define(eq=False)
class _Search:
    number: int
    waiting: set[NodeKey]
    found: list[ProxyRecollection] = attrs.field(factory=list)
    done: trio.Event = attrs.field(factory=trio.Event)

    def hear(self, node: Node, told: Recollection) -> None:
        """Record the response of a proxy. A second response is ignored."""
        if node.key not in self.waiting:
            return
        self.waiting.remove(node.key)
        if told.requests and len(self.found) < MOST_PROXIES:
            workload = node.workload
            name = (node.key.name, workload.namespace, workload.registration.kind)
            self.found.append(ProxyRecollection(*name, told.requests[:MOST_RECORDS]))
        if not self.waiting:
            self.done.set()


class RecordedRequestSearch:
    """Created by the API."""

    def __init__(self, parts: ApiContext, polling: Polling) -> None:
        self._parts = parts
        self._polling = polling
        # All mutable state: the open question, and the number of questions so far.
        self._open: _Search | None = None
        self._count = 0

    @property
    def routes(self) -> Mapping[tuple[bytes, str], Handler]:
        """The handlers by method and path."""
        return {(b"POST", "/v1/recall"): self.recall, (b"POST", "/v1/recollections"): self.hear}

    async def recall(self, request: Request) -> Answer:
        """``POST /v1/recall``, for operators.

        Cancellation: the responses of the proxies are discarded.
        """
        operator = self._parts.access.require(request.caller, Role.EDITOR, "see recorded requests")
        asked = read(RecallRequest, request.body)
        if self._open is not None:
            raise Refusal(
                429, "busy", "another operator is searching for a request at the moment", retry_after=SEARCH_TIMEOUT
            )
        # Requests may contain personal data, so the audit log records the access first.
        self._parts.record("request_recalled", by=operator.name, request=asked.id)
        self._count += 1
        question = self._open = _Search(self._count, {node.key for node in self._parts.nodes})
        number = len(question.waiting)
        line = (ASKED_HEADER, f"{question.number} {asked.id}".encode("ascii"))
        asking = self._polling.asking.begin(lambda: line, question.waiting)
        self._parts.publisher.wake()
        try:
            if question.waiting:
                with trio.move_on_after(SEARCH_TIMEOUT):
                    await question.done.wait()
        finally:
            self._open = None
            self._polling.asking.end(asking)
        answer = RecallResponse(tuple(question.found), number, len(question.waiting))
        return Answer(200, write(answer), (JSON, (b"cache-control", b"no-store")))

    async def hear(self, request: Request) -> Answer:
        """``POST /v1/recollections``, for proxies. Late responses are accepted and ignored."""
        node = self._polling.node_of(request)
        told = read(Recollection, request.body)
        if self._open is not None and self._open.number == told.number:
            self._open.hear(node, told)
        return Answer(204, headers=())


# The last requests of every proxy, for operators who watch them: a part of the control plane's API.

WATCH_TIMEOUT = 2 * SECONDS
"""How long to wait for the proxies. After a poll, a proxy sends the next one within 1.5 s."""
MOST_OPEN = 8
"""The highest number of open questions. Source: their headers fit into the smallest limit for a response head, 8
KiB."""
WRITTEN_AGAIN = 600 * SECONDS
"""How often the audit log records an operator who continues to watch."""
MOST_WATCHERS = 256
MOST_NAMED = 20


@attrs.define(eq=False)
class _Watch:
    limit: int
    waiting: set[NodeKey]
    # The newest requests, the oldest of them first. Each proxy sends its newest first, also when several ended at the
    # same time.
    found: list[tuple[float, int, Node, Seen]] = attrs.field(factory=list)
    more: bool = False
    done: trio.Event = attrs.field(factory=trio.Event)
    _order: count[int] = attrs.field(factory=count)

    def hear(self, node: Node, told: Sightings) -> None:
        """Record the response of a proxy. A second response is ignored."""
        if node.key not in self.waiting:
            return
        self.waiting.remove(node.key)
        self.more = self.more or told.more or len(self.found) + len(told.requests) > self.limit
        for seen in told.requests[: self.limit]:
            each = (seen.ended, -next(self._order), node, seen)
            if len(self.found) < self.limit:
                heapq.heappush(self.found, each)
            else:
                heapq.heappushpop(self.found, each)
        if not self.waiting:
            self.done.set()

    @property
    def proxies(self) -> tuple[ProxySightings, ...]:
        """Return the requests by proxy, the newest first."""
        by_node: dict[NodeKey, list[tuple[Node, Seen]]] = {}
        for _, _, node, seen in sorted(self.found, key=lambda each: each[:2], reverse=True):
            by_node.setdefault(node.key, []).append((node, seen))
        return tuple(_sightings(found[0][0], (seen for _, seen in found)) for found in by_node.values())


class RecordedRequestWatch:
    """Created by the API."""

    def __init__(self, parts: ApiContext, polling: Polling) -> None:
        self._parts = parts
        self._polling = polling
        # All mutable state: the open questions, the number of questions so far, and the time of the last audit record
        # for each operator and filter (trio's clock).
        self._open: dict[int, _Watch] = {}
        self._count = 0
        self._written: dict[tuple[str, str], float] = {}

    @property
    def routes(self) -> Mapping[tuple[bytes, str], Handler]:
        """The handlers by method and path."""
        return {(b"POST", "/v1/requests"): self.tap, (b"POST", "/v1/sightings"): self.hear}

    async def tap(self, request: Request) -> Answer:
        """``POST /v1/requests``, for operators.

        Cancellation: the responses of the proxies are discarded.
        """
        operator = self._parts.access.require(request.caller, Role.EDITOR, "see recorded requests")
        asked = read(TapRequest, request.body)
        if len(self._open) >= MOST_OPEN:
            raise Refusal(
                429,
                "busy",
                f"{MOST_OPEN} other clients are watching requests at the moment, which is the limit",
                retry_after=SECONDS,
            )
        nodes = self._meant(asked.proxies)
        self._write_down(operator.name, asked)
        # Before its first poll it is unknown whether a proxy supports this, so include it.
        able = {node.key for node in nodes if node.tells or node.status is None}
        question = _Watch(asked.limit, set(able))
        await self._put(question, asked)
        older = len(nodes) - len(able)
        answer = TapResponse(question.proxies, len(able), len(question.waiting), older, question.more)
        return Answer(200, write(answer), (JSON, (b"cache-control", b"no-store")))

    async def _put(self, question: _Watch, asked: TapRequest) -> None:
        """Send the question, and wait until all proxies have responded or the time is over."""
        if not question.waiting:
            return
        self._count += 1
        number, began = self._count, trio.current_time()

        def line() -> tuple[bytes, bytes]:
            back = round(asked.since + trio.current_time() - began, 3)
            return WANTED_HEADER, write(TapQuestion(number, asked.id, asked.status, asked.path, back, asked.limit))

        self._open[number] = question
        asking = self._polling.asking.begin(line, question.waiting)
        self._parts.publisher.wake()
        try:
            with trio.move_on_after(WATCH_TIMEOUT):
                await question.done.wait()
        finally:
            del self._open[number]
            self._polling.asking.end(asking)

    async def hear(self, request: Request) -> Answer:
        """``POST /v1/sightings``, for proxies. Late responses are accepted and ignored."""
        node = self._polling.node_of(request)
        told = read(Sightings, request.body)
        if (question := self._open.get(told.number)) is not None:
            question.hear(node, told)
        return Answer(204, headers=())

    def _meant(self, names: tuple[str, ...]) -> list[Node]:
        nodes = list(self._parts.nodes)
        for name in names:
            if not any(node.is_named(name) for node in nodes):
                there = sorted({f"{node.workload.namespace}/{node.workload.name}" for node in nodes})
                more = ", ..." if len(there) > MOST_NAMED else ""
                known = f"there are: {', '.join(there[:MOST_NAMED])}{more}" if there else "no proxy is registered"
                raise Refusal(400, "no_proxy", f"there is no proxy with the name {name[:80]!r}; {known}")
        return [node for node in nodes if not names or any(node.is_named(name) for name in names)]

    def _write_down(self, who: str, asked: TapRequest) -> None:
        """Record the access in the audit log before it happens, but not for every repetition.

        Requests may contain personal data.
        """
        filters = {"proxies": " ".join(asked.proxies), "id": asked.id, "status": asked.status, "path": asked.path}
        said = " ".join(f"{name}={value}" for name, value in filters.items() if value)
        now = trio.current_time()
        if now - self._written.get((who, said), -WRITTEN_AGAIN) < WRITTEN_AGAIN:
            return
        self._parts.record("requests_watched", by=who, filters=said)
        self._written.pop((who, said), None)
        self._written[who, said] = now
        if len(self._written) > MOST_WATCHERS:
            del self._written[next(iter(self._written))]


def _sightings(node: Node, requests: Iterable[Seen]) -> ProxySightings:
    workload = node.workload
    return ProxySightings(node.key.name, workload.name, workload.namespace, workload.registration.kind, tuple(requests))
