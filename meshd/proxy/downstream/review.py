"""Applies new policies to open connections.

Connection filters decide when a connection begins. When they change, they decide again after the drain time, so that a
change in several steps can finish first. Only the connections that they deny end.

A connection also ends if its filter chain still serves other ports, while its own port now requires mutual TLS.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from functools import partial
from typing import Final

import trio

from meshd.net.abc import Connection
from meshd.net.owners import Contained, Owner
from meshd.net.timers import Timer
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.downstream.context import AdmittedConnection, DownstreamContext
from meshd.proxy.downstream.dispatch import find_denial
from meshd.request.exchange import ConnectionInfo

REMOVED_REASON: Final = "the new configuration no longer accepts this connection; it may require mutual TLS"
MAX_PARALLEL_REVIEWS: Final = 64
"""An external authorizer must not get a request for every open connection at once."""


class ConnectionReview:
    """The reviews of one engine. Created by its acceptors."""

    def __init__(self, context: DownstreamContext) -> None:
        self._context = context
        self._timer: Timer | None = None

    def schedule(self, deadline: float) -> None:
        """Review all connections by ``deadline`` (trio's clock), with the configuration of that moment.

        Other changes, such as new endpoints, must not start the time, or a later policy would get only the rest of it.
        """
        if (self._timer is None or deadline < self._timer.deadline) and self._is_needed():
            if self._timer is not None:
                self._timer.cancel()
            self._timer = self._context.deps.timers.at(deadline, self._begin)

    def _is_needed(self) -> bool:
        config = self._context.active_config.current
        # Most connections are alike, and a comparison of policies takes long.
        kinds = {_kind_of(each): each for each in self._context.admitted.values()}
        return any(_is_affected(each, config) for each in kinds.values())

    def _begin(self) -> None:
        self._timer = None
        admitted = self._context.admitted
        groups: dict[tuple[str, str, int], list[Connection]] = {}
        for connection, each in admitted.items():
            groups.setdefault((each.info.listener, each.info.chain, each.info.destination_port), []).append(connection)
        # Each group has one task for itself, because the shared ones may all wait for the authorizer of another.
        queues = [iter(group) for group in groups.values()]
        shared = itertools.repeat(itertools.chain(*queues), min(len(admitted), MAX_PARALLEL_REVIEWS) - 1)
        for connections in (*queues, *shared):
            self._context.active_config.current.start_task(partial(self._review, connections))

    async def _review(self, connections: Iterator[Connection]) -> None:
        context = self._context
        for connection in connections:
            if (admitted := context.admitted.get(connection)) is None:
                continue
            with Contained(Owner.CONNECTION, admitted.info.listener, admitted.connection.abort):
                await review_connection(context, admitted, context.active_config.current)
            await trio.lowlevel.checkpoint()


def _kind_of(admitted: AdmittedConnection) -> tuple[object, ...]:
    """All that ``_is_affected`` reads."""
    info = admitted.info
    return id(admitted.filters), info.listener, info.chain, info.destination_port, info.server_name, info.local.host


def _is_affected(admitted: AdmittedConnection, config: CompiledSnapshot) -> bool:
    info = admitted.info
    listener = config.listeners.get(info.listener)
    if listener is None or (chain := listener.chains.get(info.chain)) is None:
        return False
    return admitted.filters != chain.chain.filters or _lacks_tls(listener.listener, info)


async def review_connection(context: DownstreamContext, admitted: AdmittedConnection, config: CompiledSnapshot) -> bool:
    """Reset a connection that the configuration refuses. Returns whether it stays open."""
    info = admitted.info
    listener = config.listeners.get(info.listener)
    chain = None if listener is None else listener.chains.get(info.chain)
    if listener is None or chain is None:
        # The drain of its chain ends it.
        return True
    if _lacks_tls(listener.listener, info):
        context.refuse(admitted.connection, info.listener, "no_filter_chain", REMOVED_REASON)
        return False
    before, admitted.filters = admitted.filters, chain.chain.filters
    denial = None if before == admitted.filters else await find_denial(chain, info, config)
    if denial is not None:
        context.refuse(admitted.connection, info.listener, "denied", denial, info)
    return denial is None


def _lacks_tls(listener: Listener, info: ConnectionInfo) -> bool:
    """Whether it is plaintext, while the sidecar terminates TLS on every new connection to the same destination."""
    if info.direction is not Direction.INBOUND or info.tls:
        return False
    for transport, protocols in (("raw_buffer", ("http/1.1",)), ("raw_buffer", ()), ("tls", ())):
        properties = ConnectionProperties(
            info.destination_port, info.server_name, transport, protocols, info.local.host
        )
        chain = select_chain(listener, properties)
        if chain is not None and chain.tls is None:
            return False
    return True
