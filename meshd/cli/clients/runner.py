"""Runs the asynchronous part of a one-shot command."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager, closing
from typing import TypeVar

import trio

from meshd import streams
from meshd.app.process.runtime import expected_error, open_dependencies
from meshd.certs.tls.clients import client_context
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Service

T = TypeVar("T")
R = TypeVar("R")

READER_CHECK_INTERVAL = 0.25
"""Seconds. Trio cannot wait for only the errors of a descriptor."""


def run_async(function: Callable[..., Awaitable[T]], *arguments: object) -> T:
    """Run a function in Trio. An error that meshd raises on purpose comes without its exception group."""
    try:
        return trio.run(function, *arguments)
    except BaseExceptionGroup as group:
        error = expected_error(group)
        if error is None:
            raise
        # The cause tells why a connection has failed.
        raise error from error.__cause__


async def while_output_is_open(function: Callable[..., Awaitable[object]], *arguments: object) -> None:
    """Run a function whose only work is endless output. It is cancelled when its reader leaves."""

    async def cancel_when_closed() -> None:
        while not streams.is_closed():  # noqa: ASYNC110
            await trio.sleep(READER_CHECK_INTERVAL)
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(cancel_when_closed)
        await function(*arguments)
        nursery.cancel_scope.cancel()


async def map_concurrently(items: Sequence[T], fetch: Callable[[T], Awaitable[R]]) -> tuple[R, ...]:
    """Send the requests for all items at the same time, so that one that hangs does not delay the others."""
    results: dict[int, R] = {}

    async def run(number: int) -> None:
        results[number] = await fetch(items[number])

    async with trio.open_nursery() as nursery:
        for number in range(len(items)):
            nursery.start_soon(run, number)
    return tuple(results[number] for number in range(len(items)))


@asynccontextmanager
async def open_client(service: Service) -> AsyncIterator[ServiceClient]:
    """The client for a service. It closes its connections at the end of the block."""
    async with open_dependencies() as deps:
        with closing(ServiceClient(service, client_context(deps))) as client:
            yield client
