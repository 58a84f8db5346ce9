"""Connects to the first of several addresses that answers (Happy Eyeballs, RFC 8305).

A name may have IPv4 and IPv6 addresses, and one family may be unreachable without an error, because its packets are
lost. So the next address is tried while the previous one may still respond.

Source: RFC 8305, section 5; Envoy's ``happy_eyeballs_connection_impl.cc`` for the delay.
"""

from __future__ import annotations

import errno
import itertools
from collections.abc import Sequence

import trio

from meshd.errors import ConnectionLost, ConnectionRefused
from meshd.net.abc import Connection, Network
from meshd.net.address import Address

ATTEMPT_DELAY = 0.3
"""Seconds until the next address is tried in parallel. After a failure, it is tried immediately."""
PREFERRED_CAUSES = (errno.EMFILE, errno.ENFILE, errno.EHOSTUNREACH, errno.ENETUNREACH)
"""The causes that have a hint, the most useful first. Others may only mean that the machine has no IPv6."""


def interleave_families(addresses: Sequence[str]) -> tuple[str, ...]:
    """The addresses with alternating families, beginning with the family of the first one (RFC 8305, section 4)."""
    first = [each for each in addresses if (":" in each) == (":" in addresses[0])]
    others = [each for each in addresses if each not in first]
    pairs = itertools.zip_longest(first, others)
    return tuple(each for pair in pairs for each in pair if each is not None)


async def connect_first(network: Network, addresses: Sequence[Address], *, source: str = "") -> Connection:
    """Connect to the first address that responds. The caller sets the deadline.

    Raises:
        ConnectionLost: none did; the message has the reason for each.
    """
    connected: list[Connection] = []
    failures: list[tuple[Address, Exception]] = []

    async def attempt(address: Address, failed: trio.Event) -> None:
        try:
            connection = await network.connect(address, source=source)
        except (ConnectionLost, OSError) as error:
            failures.append((address, error))
            failed.set()
            return
        if connected:
            connection.close()
            return
        connected.append(connection)
        attempt_nursery.cancel_scope.cancel()

    try:
        # A failure concerns one address. The first success ends the other attempts.
        async with trio.open_nursery() as attempt_nursery:
            for address in addresses:
                failed = trio.Event()
                attempt_nursery.start_soon(attempt, address, failed)
                with trio.move_on_after(ATTEMPT_DELAY):
                    await failed.wait()
    except BaseException:
        for connection in connected:
            connection.close()
        raise
    if not connected:
        kind = (
            ConnectionRefused if any(isinstance(error, ConnectionRefused) for _, error in failures) else ConnectionLost
        )
        causes = {
            error.__cause__.errno: error.__cause__ for _, error in failures if isinstance(error.__cause__, OSError)
        }
        cause = next((causes[each] for each in (*PREFERRED_CAUSES, *causes) if each in causes), None)
        reasons = dict.fromkeys(f"{address}: {error}" for address, error in failures)
        raise kind("; ".join(reasons)) from cause
    return connected[0]
