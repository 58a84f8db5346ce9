"""What the comparisons of meshd with Envoy share."""

from __future__ import annotations

import json
import re
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import trio
import trio.testing

from meshd.net.address import Address
from tests.support.system.programs import NO_SERVERS, running


def in_trio(*, virtual_time: bool):
    """Make a function blocking. It gets a nursery as its first argument, whose tasks end when it returns."""

    def decorate(function):
        async def main(arguments, options):
            async with trio.open_nursery() as nursery:
                result = await function(nursery, *arguments, **options)
                nursery.cancel_scope.cancel()
            return result

        def run(*arguments, **options):
            clock = trio.testing.MockClock(autojump_threshold=0) if virtual_time else None
            return trio.run(main, arguments, options, clock=clock)

        return run

    return decorate


async def read_log(log: Path, is_complete: Callable[[list[Any]], bool]) -> list[Any]:
    """The entries of Envoy's access log, when they are complete or after five seconds."""
    for _ in range(100):
        entries = [json.loads(line) for line in (await trio.Path(log).read_text()).split("\n")[:-1]]
        if is_complete(entries):
            break
        await trio.sleep(0.05)
    return entries


@contextmanager
def dead_address(*, silent: bool = False) -> Iterator[Address]:
    """An address that refuses connections, or does not respond at all. Silent ones have their own host."""
    with ExitStack() as stack:
        sock = stack.enter_context(socket.socket())
        sock.bind(("127.0.0.77" if silent else "127.0.0.1", 0))
        if silent:
            # A listener with a full queue ignores further connections.
            sock.listen(0)
            for _ in range(3):
                queued = stack.enter_context(socket.socket())
                queued.setblocking(False)
                queued.connect_ex(sock.getsockname())
        yield Address(*sock.getsockname())


@contextmanager
def real_gateway(
    home: Path, text: str, ports: dict[str, int], *flags: str, forked: bool = True
) -> Iterator[dict[str, int]]:
    """The counterpart of ``real_envoy``: a process of meshd with this YAML. It gives the bound port for each name."""
    (home / "mesh.yaml").write_text(text)
    flags += (*NO_SERVERS, *(f"--port={number}=127.0.0.1:0" for number in ports.values()))
    with running(home, "gateway", "--config", "mesh.yaml", *flags, forked=forked) as program:
        bound = dict(re.findall(r"_(\d+)=127\.0\.0\.1:(\d+)", program.wait_for(r"INFO ready .*")[0]))
        yield {name: int(bound[str(number)]) for name, number in ports.items()}
