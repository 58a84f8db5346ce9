"""Load on a running program: clients that count every failure, the memory and files that it uses, and a full disk.

They are strict: a connection is given up when an answer says so, and whatever
else ends one without an answer is a failure, also when it had been idle, where
a kinder client would ask again.
"""

from __future__ import annotations

import subprocess
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import attrs
import pytest
import trio

from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.network import open_socket_network
from tests.support.fakes.backends import FakeClient
from tests.support.system.programs import PATIENCE, Program, Waiting

REQUEST = b"GET / HTTP/1.1\r\nhost: %b\r\n\r\n"
PAUSE = 0.05
"""Seconds between the requests of one client: enough of them, and something left for the proxy."""
KIB = 1024
MIB = 1024 * KIB
HEAP = 8 * MIB
"""What memory may differ by when nothing has grown: a heap has its moods."""
needs_proc = pytest.mark.skipif(not Path("/proc/self/fd").exists(), reason="/proc tells what a process takes")


@attrs.define
class Tally:
    """What became of the requests."""

    answered: int = 0
    connections: int = 0
    failures: list[str] = attrs.field(factory=list)
    statuses: set[int] = attrs.field(factory=set)

    def note(self, status: int) -> None:
        """An answer."""
        self.answered += 1
        self.statuses.add(status)


@contextmanager
def under_load(
    port: int, *, keeping: int = 4, fresh: int = 2, http2: int = 2, host: str = "example.com"
) -> Iterator[Tally]:
    """Clients of 127.0.0.1:port for as long as the block.

    Args:
        port: Where.
        keeping: How many keep their connection as long as they may (HTTP/1.1).
        fresh: How many make a connection for each request.
        http2: How many speak HTTP/2, and keep their connection.
        host: Whom those of HTTP/1.1 ask for.
    """
    tally = Tally()
    stop = threading.Event()
    where = Address("127.0.0.1", port)

    async def clients() -> None:
        speakers = [KeepAliveClient(where, tally, host=host) for _ in range(keeping)]
        speakers += [KeepAliveClient(where, tally, requests=1, host=host) for _ in range(fresh)]
        async with open_socket_network() as network, trio.open_nursery() as readers:
            asking: list[Callable[[], Awaitable[None]]] = [each.ask for each in speakers]
            asking += [partial(_ask_http2, FakeClient(network, readers), where, tally) for _ in range(http2)]
            async with trio.open_nursery() as nursery:
                for ask in asking:
                    nursery.start_soon(_repeat, ask, tally, stop)
            for each in speakers:
                await each.aclose()
            readers.cancel_scope.cancel()

    thread = threading.Thread(target=trio.run, args=(clients,), daemon=True)
    thread.start()
    try:
        yield tally
    finally:
        stop.set()
        thread.join(PATIENCE)
        assert not thread.is_alive()


async def _ask_http2(client: FakeClient, where: Address, tally: Tally) -> None:
    tally.note((await client.get(where, http2=True)).status)


async def _repeat(ask: Callable[[], Awaitable[None]], tally: Tally, stop: threading.Event) -> None:
    while not stop.is_set():
        try:
            with trio.fail_after(PATIENCE):
                await ask()
        except (MeshdError, OSError, trio.BrokenResourceError, trio.TooSlowError) as error:
            tally.failures.append(f"{time.monotonic():.3f} {type(error).__name__}: {error}")
        await trio.sleep(PAUSE)


class KeepAliveClient:
    """An HTTP/1.1 client with one connection at a time."""

    def __init__(self, where: Address, tally: Tally, *, requests: int = 0, host: str) -> None:
        self._where = where
        self._tally = tally
        self._request = REQUEST % host.encode()
        self._most = requests
        self._stream: trio.SocketStream | None = None
        self._requests = 0

    async def ask(self) -> None:
        """One exchange."""
        stream = self._stream
        if stream is None:
            stream = await trio.open_tcp_stream(self._where.host, self._where.port)
            self._tally.connections += 1
            self._requests = 0
        self._stream = None
        keep = False
        try:
            await stream.send_all(self._request)
            head, body = await self._answer(stream)
            self._requests += 1
            keep = b"connection: close" not in head.lower() and self._requests != self._most
            self._tally.note(int(head.split(b" ", 2)[1]))
            del body
        finally:
            if keep:
                self._stream = stream
            else:
                await trio.aclose_forcefully(stream)

    async def aclose(self) -> None:
        """Close what is kept."""
        if self._stream is not None:
            await trio.aclose_forcefully(self._stream)

    async def _answer(self, stream: trio.SocketStream) -> tuple[bytes, bytes]:
        data = b""
        while True:
            head, blank, body = data.partition(b"\r\n\r\n")
            if blank:
                length = next(
                    int(line.partition(b":")[2])
                    for line in head.split(b"\r\n")
                    if line.lower().startswith(b"content-length:")
                )
                if len(body) >= length:
                    return head, body
            piece = await stream.receive_some()
            if not piece:
                raise trio.BrokenResourceError(f"ended after {len(data)} bytes, {self._requests} answers before")
            data += piece


def descriptors(program: Program) -> int:
    return len(list(Path(f"/proc/{program.process.pid}/fd").iterdir()))


def resident(program: Program) -> int:
    """Bytes."""
    return int(Path(f"/proc/{program.process.pid}/statm").read_text().split()[1]) * 4 * KIB


@attrs.frozen
class Footprint:
    """Of one moment."""

    program: Program
    descriptors: int
    resident: int

    @classmethod
    def of(cls, program: Program) -> Footprint:
        return cls(program, descriptors(program), resident(program))

    def wait_back(self, *, spare: int = 0) -> None:
        """Until the program has no more open than then, but for ``spare``; its memory is compared as well."""
        waiting = Waiting()
        while descriptors(self.program) > self.descriptors + spare:
            waiting.pause(f"{descriptors(self.program)} open, {self.descriptors} before")
        grown = resident(self.program) - self.resident
        assert grown < HEAP, f"{grown / MIB:.1f} MiB more than before"


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    """8 MiB."""
    path = tmp_path / "disk"
    path.mkdir()
    mounted = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", "size=8m,mode=700", "tmpfs", str(path)], check=False, capture_output=True
    )
    if mounted.returncode:
        pytest.skip(f"no small disk can be mounted here: {mounted.stderr.decode().strip()}")
    yield path
    subprocess.run(["umount", str(path)], check=True)


def fill(path: Path) -> None:
    """To the last byte."""
    with path.open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(4096))
        except OSError:
            pass
