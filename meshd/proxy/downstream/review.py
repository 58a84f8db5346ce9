"""Applies new policies to open connections and running requests.

Connection filters decide when a connection begins. When they change, they decide again after the drain time, so that a
change in several steps can finish first. Only the connections that they deny end. The same holds for new content of an
access list, and for the policies of requests (``streams.py``).

A connection also ends if its filter chain still serves other ports, while its own port now requires mutual TLS from
this client.
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Collection, Iterator
from functools import partial
from typing import Final

import attrs
import trio

from meshd.net.abc import Connection
from meshd.net.owners import Contained, Owner
from meshd.net.timers import Timer
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.config import CompiledFilterChain, CompiledSnapshot
from meshd.proxy.downstream.context import AdmittedConnection, DownstreamContext
from meshd.proxy.downstream.dispatch import find_denial
from meshd.proxy.downstream.streams import StreamReview, end_request, is_in_filters
from meshd.proxy.http.request import ProxyExchange
from meshd.request.exchange import AnyConnectionFilter, ConnectionInfo, Reply

REMOVED_REASON: Final = "the new configuration no longer accepts this connection; it may require mutual TLS"
MAX_PARALLEL_REVIEWS: Final = 64
"""An external authorizer must not get a request for every open connection at once."""
_AFTER_BUG: Final = Reply(500, detail="internal_error", reason="meshd has a bug")

Job = Callable[[], Awaitable[None]]


class ConnectionReview:
    """The reviews of one engine. Created by the engine."""

    def __init__(self, context: DownstreamContext) -> None:
        self._context = context
        self._timer: Timer | None = None
        self._changed_lists: set[str] = set()

    def schedule(self, deadline: float) -> None:
        """Review all connections by ``deadline`` (trio's clock), with the configuration of that moment.

        Other changes, such as new endpoints, must not start the time, or a later policy would get only the rest of it.
        """
        if (self._timer is None or deadline < self._timer.deadline) and self._is_needed():
            self._begin_by(deadline)

    def follow_lists(self, *sources: str) -> None:
        """These files, URLs or secrets have new content, and may belong to access lists."""
        if self._context.admitted and (self._timer is not None or self._is_needed(frozenset(sources))):
            self._changed_lists.update(sources)
            self.schedule_after_drain()

    def schedule_after_drain(self) -> None:
        """Review all connections when a drain that begins now would end."""
        self._begin_by(trio.current_time() + self._context.drain_timeout())

    def _begin_by(self, deadline: float) -> None:
        if self._timer is not None:
            deadline = min(deadline, self._timer.deadline)
            self._timer.cancel()
        self._timer = self._context.deps.timers.at(deadline, self._begin)

    def _is_needed(self, changed_lists: Collection[str] = ()) -> bool:
        context = self._context
        # Most connections are alike, and a comparison of policies takes long.
        kinds = {_kind_of(each): each for each in context.admitted.values()}
        if any(_is_affected(context, each, changed_lists) for each in kinds.values()):
            return True
        return StreamReview(self._context, changed_lists).is_needed(self._requests())

    def _requests(self) -> list[ProxyExchange]:
        return [exchange for exchange in self._context.deps.backlog.running if isinstance(exchange, ProxyExchange)]

    def _begin(self) -> None:
        changed_lists = self._changed_lists
        self._changed_lists = set()
        self._timer = None
        groups: dict[object, list[Job]] = {}
        for connection, admitted in self._context.admitted.items():
            job = partial(self._review_connection, connection, changed_lists)
            groups.setdefault(_group_of(admitted.info), []).append(job)
        for group, request_job in self._request_jobs(changed_lists):
            groups.setdefault(group, []).append(request_job)
        # Each group has one task for itself, because the shared ones may all wait for the authorizer of another.
        queues = [iter(jobs) for jobs in groups.values()]
        count = sum(map(len, groups.values()))
        shared = itertools.repeat(itertools.chain(*queues), min(count, MAX_PARALLEL_REVIEWS) - 1)
        for queue in (*queues, *shared):
            self._context.runtime.start_task(partial(_run_jobs, queue))

    def _request_jobs(self, changed_lists: Collection[str]) -> Iterator[tuple[object, Job]]:
        streams = StreamReview(self._context, changed_lists)

        async def review(exchange: ProxyExchange) -> None:
            with Contained(Owner.REQUEST, exchange.connection.listener, lambda _: end_request(exchange, _AFTER_BUG)):
                await streams.review(exchange)

        for exchange in self._requests():
            # The review of a request waits for its filters, which must not delay the others.
            group = exchange if is_in_filters(exchange) else _group_of(exchange.connection)
            yield group, partial(review, exchange)

    async def _review_connection(self, connection: Connection, changed_lists: Collection[str]) -> None:
        context = self._context
        if (admitted := context.admitted.get(connection)) is not None:
            with Contained(Owner.CONNECTION, admitted.info.listener, admitted.connection.abort):
                await review_connection(context, admitted, context.config, changed_lists)


async def _run_jobs(jobs: Iterator[Job]) -> None:
    for job in jobs:
        await job()
        await trio.lowlevel.checkpoint()


def _group_of(info: ConnectionInfo) -> tuple[str, str, int]:
    return info.listener, info.chain, info.destination_port


def _kind_of(admitted: AdmittedConnection) -> tuple[object, ...]:
    """All that ``_is_affected`` reads."""
    info = admitted.info
    # The address of a client decides whether it may send plaintext.
    client = "" if info.tls or info.direction is not Direction.INBOUND else info.peer.host
    destination = info.destination_port, info.server_name, info.local.host, info.captured
    return id(admitted.filters), info.listener, info.chain, destination, client


def _is_affected(context: DownstreamContext, admitted: AdmittedConnection, changed_lists: Collection[str]) -> bool:
    info = admitted.info
    listener = context.config.listeners.get(info.listener)
    if listener is None or (chain := listener.chains.get(info.chain)) is None:
        return False
    if admitted.filters != chain.chain.filters or _list_filters(chain, changed_lists):
        return True
    return bool(_plaintext_problem(context, listener.listener, info))


def _list_filters(chain: CompiledFilterChain, sources: Collection[str]) -> tuple[AnyConnectionFilter, ...]:
    """The filters that read one of these lists."""
    if not sources or not chain.filters:
        return ()
    from meshd.policy.chain import registrations_in_order
    from meshd.policy.review import reads_lists

    pairs = zip(registrations_in_order(chain.chain.filters), chain.filters, strict=True)
    return tuple(item for (_, specification), item in pairs if reads_lists(specification, sources))


async def review_connection(
    context: DownstreamContext,
    admitted: AdmittedConnection,
    config: CompiledSnapshot,
    changed_lists: Collection[str] = (),
) -> bool:
    """Reset a connection that the configuration refuses. Returns whether it stays open."""
    info = admitted.info
    listener = config.listeners.get(info.listener)
    chain = None if listener is None else listener.chains.get(info.chain)
    if listener is None or chain is None:
        # The drain of its chain ends it.
        return True
    if problem := _plaintext_problem(context, listener.listener, info):
        context.refuse(admitted.connection, info.listener, "no_filter_chain", problem)
        return False
    before = admitted.filters
    admitted.filters = chain.chain.filters
    if before == admitted.filters:
        chain = attrs.evolve(chain, filters=_list_filters(chain, changed_lists))
    denial = await find_denial(context, chain, info, config)
    if denial is not None:
        context.refuse(admitted.connection, info.listener, "denied", denial, info)
    return denial is None


def _plaintext_problem(context: DownstreamContext, listener: Listener, info: ConnectionInfo) -> str:
    """Why a new connection like this one would need TLS; "" if it has TLS, or needs none."""
    if info.direction is not Direction.INBOUND or info.tls:
        return ""
    for transport, protocols in (("raw_buffer", ("http/1.1",)), ("raw_buffer", ()), ("tls", ())):
        properties = ConnectionProperties(
            info.destination_port, info.server_name, transport, protocols, info.local.host
        )
        chain = select_chain(listener, properties)
        if chain is None or chain.tls is not None:
            continue
        if chain.local_only is None or context.deps.plaintext_clients.admits(chain.local_only, info):
            return ""
        return chain.local_only.describe(info.destination_port)
    return REMOVED_REASON
