"""Port numbers for programs that have to be told one.

A number that the system gave and took back is soon given to somebody's outgoing connection, and the program finds it
taken. These lie below the numbers that it gives (32768 and up on Linux). They also differ from those that a running
demo chooses (20000 and up), and from meshd's defaults. A test process is told one again only after all its others.
"""

from __future__ import annotations

import itertools
import os
import random
import socket
from collections.abc import Iterator

NUMBERS = (*range(10_100, 15_000), *range(16_000, 17_000), *range(17_200, 20_000))
"""Tests of ``--port-offset`` use the ports from 17000 to 17199."""
WORKERS = 8


def _own(worker: int) -> Iterator[int]:
    """This worker's share, in an order of its own, as another run may be going on beside this one."""
    share = list(NUMBERS[worker % WORKERS :: WORKERS])
    random.shuffle(share)
    yield from itertools.cycle(share)


_numbers = _own(int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")))


def free_port() -> int:
    """One that nobody has, on any address, for TCP and UDP."""
    for port in itertools.islice(_numbers, len(NUMBERS) // WORKERS):
        try:
            for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
                with socket.socket(type=kind) as probe:
                    probe.bind(("", port))
        except OSError:
            continue
        return port
    raise AssertionError("all port numbers of this process are in use")
