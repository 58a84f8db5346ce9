"""Peers that do not read: the other side waits, and the proxy's memory does not pay for it."""

from __future__ import annotations

import hashlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import attrs
import pytest

from tests.support.builders.resources import HTTP_AND_TCP
from tests.support.system.load import MIB, resident
from tests.support.system.programs import PATIENCE, QUIET, Program, running

pytestmark = pytest.mark.slow


SIZE = 100 * MIB
BLOCK = bytes(range(256)) * 4096
ROOM = 24 * MIB
"""What the proxy may grow by: buffers of sockets are the kernel's, and a heap has its moods."""


@attrs.define
class Transfer:
    """Bytes on their way out of one socket, in a thread of their own."""

    sent: int = 0
    digest: str = ""

    def run(self, sock: socket.socket, wrap: Callable[[bytes], bytes], last: bytes) -> None:
        digest = hashlib.sha256()
        for _ in range(SIZE // len(BLOCK)):
            sock.sendall(wrap(BLOCK))
            digest.update(BLOCK)
            self.sent += len(BLOCK)
        sock.sendall(last)
        self.digest = digest.hexdigest()

    def begin(self, sock: socket.socket, wrap: Callable[[bytes], bytes] = bytes, last: bytes = b"") -> threading.Thread:
        thread = threading.Thread(target=self.run, args=(sock, wrap, last), daemon=True)
        thread.start()
        return thread

    def wait_stuck(self) -> None:
        """Until nobody takes any more of it."""
        before, since = -1, time.monotonic()
        deadline = since + PATIENCE
        while time.monotonic() - since < 0.5:
            assert time.monotonic() < deadline
            if self.sent != before:
                before, since = self.sent, time.monotonic()
            time.sleep(0.02)
        assert self.sent < SIZE / 2, "somebody holds all of it"


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%b\r\n" % (len(data), data)


@attrs.frozen
class Way:
    """How 100 MiB go through the proxy: from whom, and in what form."""

    port: int
    from_client: bool
    head: bytes
    chunked: bool = False


LENGTH = b"content-length: %d\r\n\r\n" % SIZE
CODED = b"transfer-encoding: chunked\r\n\r\n"
GET = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\n"
POST = b"POST / HTTP/1.1\r\nhost: x\r\n"
WAYS = {
    "download": Way(80, from_client=False, head=OK + LENGTH),
    "chunked download": Way(80, from_client=False, head=OK + CODED, chunked=True),
    "upload": Way(80, from_client=True, head=POST + LENGTH),
    "chunked upload": Way(80, from_client=True, head=POST + CODED, chunked=True),
    "opaque down": Way(81, from_client=False, head=b""),
    "opaque up": Way(81, from_client=True, head=b""),
}


@pytest.fixture(scope="module")
def door(tmp_path_factory) -> Iterator[tuple[Program, socket.socket]]:
    """A gateway, and the socket its backend listens on."""
    home: Path = tmp_path_factory.mktemp("door")
    with socket.create_server(("127.0.0.1", 0)) as backend:
        backend.settimeout(PATIENCE)
        (home / "mesh.yaml").write_text(HTTP_AND_TCP.replace("BACK", str(backend.getsockname()[1])))
        ports = ("--port", "80=127.0.0.1:0", "--port", "81=127.0.0.1:0")
        with running(home, "gateway", "--config", str(home / "mesh.yaml"), *ports, *QUIET) as program:
            yield program, backend


def read_all(sock: socket.socket, *, chunked: bool) -> str:
    """The digest of the 100 MiB, framing taken off."""
    file = sock.makefile("rb")
    digest = hashlib.sha256()
    left = SIZE
    while left:
        size = int(file.readline(), 16) if chunked else min(left, MIB)
        digest.update(file.read(size))
        left -= size
        if chunked:
            assert file.readline() == b"\r\n"
    return digest.hexdigest()


def skip_head(sock: socket.socket) -> None:
    """Byte by byte, so that none of the body is taken."""
    head = b""
    while not head.endswith(b"\r\n\r\n"):
        head += sock.recv(1)


@pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="/proc tells a process's size")
@pytest.mark.parametrize("way", WAYS.values(), ids=[name.replace(" ", "_") for name in WAYS])
@pytest.mark.sample(1)
def test_who_does_not_read_holds_up_the_sender_and_costs_no_memory(door, way: Way) -> None:
    program, backend = door
    port = int(program.wait_for(rf"0\.0\.0\.0_{way.port}=127\.0\.0\.1:(\d+)")[1])
    with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE) as client:
        client.sendall(way.head if way.from_client else b"" if way.port == 81 else GET)
        server, _ = backend.accept()
        with server:
            server.settimeout(PATIENCE)
            if not way.from_client:
                server.sendall(way.head)
            sender, reader = (client, server) if way.from_client else (server, client)
            before = resident(program)
            transfer = Transfer()
            thread = transfer.begin(sender, chunk if way.chunked else bytes, b"0\r\n\r\n" if way.chunked else b"")
            transfer.wait_stuck()
            assert resident(program) - before < ROOM
            if way.head:
                skip_head(reader)
            got = read_all(reader, chunked=way.chunked)
            thread.join(PATIENCE)
            assert got == transfer.digest
            assert resident(program) - before < ROOM
