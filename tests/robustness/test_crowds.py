"""Many clients at once, many one after the other, and slow ones: the others are served, and nothing is left of them."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.system.load import Footprint, descriptors, needs_proc, resident, under_load
from tests.support.system.programs import PATIENCE, QUIET, Program, answering, gateway_port, running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_proc]

IDLE = 200
SHORT = 3_000
"""Connections to each proxy, one request each."""
AT_ONCE = 4
SLOW = 50
"""Clients of each kind of slowness."""
LONG_ANSWER = 64 * 1024
LAST = b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n"


@contextmanager
def gateway(home: Path, text: str = "hello") -> Iterator[tuple[Program, int]]:
    (home / "gateway.yaml").write_text(answering(8080, text))
    flags = ("--config", str(home / "gateway.yaml"), "--port", "8080=127.0.0.1:0", *QUIET)
    with running(home, "gateway", *flags) as program:
        yield program, gateway_port(program)


def ask(port: int, times: int, failures: list[str]) -> None:
    """One connection after the other, a request on each."""
    for _ in range(times):
        try:
            with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE) as client:
                client.sendall(LAST)
                answer = b""
                while piece := client.recv(4096):
                    answer += piece
            if not answer.startswith(b"HTTP/1.1 200 "):
                failures.append(repr(answer[:100]))
        except OSError as error:
            failures.append(str(error))


def many(port: int, count: int) -> None:
    failures: list[str] = []
    with ThreadPoolExecutor(AT_ONCE) as pool:
        list(pool.map(lambda _: ask(port, count // AT_ONCE, failures), range(AT_ONCE)))
    assert failures == []


@pytest.mark.long
def test_nothing_is_left_of_idle_and_of_short_connections(tmp_path: Path) -> None:
    with gateway(tmp_path) as (door, port):
        beside = ("--upstream", f"127.0.0.1:{port}", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0")
        with running(tmp_path, "sidecar", *beside, *QUIET) as sidecar:
            inbound = int(sidecar.wait_for(r"ready .*virtualInbound=\S+?:(\d+)")[1])
            for each in port, inbound:
                many(each, 400)
            before = [Footprint.of(each) for each in (door, sidecar)]
            with ExitStack() as idle:
                for each in port, inbound:
                    for _ in range(IDLE):
                        idle.enter_context(socket.create_connection(("127.0.0.1", each), timeout=PATIENCE))
                for each in port, inbound:
                    many(each, 100)
            for each in port, inbound:
                many(each, SHORT)
            for footprint in before:
                # What the sidecar keeps open to its application, and the application to it.
                footprint.wait_back(spare=AT_ONCE)
            assert sidecar.stop() == 0
        assert door.stop() == 0


def trickle(client: socket.socket, data: bytes, stop: threading.Event) -> None:
    """A byte now and then, for as long as the other side takes it."""
    for byte in data:
        if stop.wait(0.2):
            return
        try:
            client.sendall(bytes([byte]))
        except OSError:
            return


@contextmanager
def slow_crowd(port: int) -> Iterator[None]:
    """Heads and bodies that trickle, and answers that are not read."""
    stop = threading.Event()
    threads: list[threading.Thread] = []
    with ExitStack() as clients:
        for begun, slowly in (
            (b"", b"GET / HTTP/1.1\r\nhost: a\r\n" + b"x: y\r\n" * 200),
            (b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 10000\r\n\r\n", b"x" * 10_000),
            (b"GET / HTTP/1.1\r\nhost: a\r\n\r\n" * 100, b""),
        ):
            for _ in range(SLOW):
                client = clients.enter_context(socket.create_connection(("127.0.0.1", port), timeout=PATIENCE))
                client.sendall(begun)
                threads.append(threading.Thread(target=trickle, args=(client, slowly, stop)))
                threads[-1].start()
        yield
        stop.set()
        for thread in threads:
            thread.join()


def test_slow_clients_hold_up_nobody_else(tmp_path: Path) -> None:
    with gateway(tmp_path, "x" * LONG_ANSWER) as (door, port):
        many(port, 100)
        open_before = descriptors(door)
        before: Footprint | None = None
        for _ in range(3):
            with slow_crowd(port), under_load(port) as tally:
                many(port, 400)
            assert tally.failures == []
            assert tally.statuses == {200}
            # The first crowd may find things that were never needed before.
            before = before or Footprint(door, open_before, resident(door))
            before.wait_back()
        assert door.stop() == 0
