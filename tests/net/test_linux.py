"""A peer whose machine has gone without a word, as the kernel sees it."""

from __future__ import annotations

import os
import socket
import subprocess
import sys

import pytest

from meshd.net.linux import REPEATED, is_unacknowledged
from tests.namespaces import PATH, reason_against
from tests.programs import PATIENCE

WHY_NOT = reason_against()

TALK = """
import socket, subprocess, sys, time
from meshd.net.linux import is_unacknowledged
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
    client.send(b"heard")
    time.sleep(0.1)
    print(is_unacknowledged(client))
    subprocess.run(["iptables", "-A", "INPUT", "-p", "tcp", "-j", "DROP"], check=True)
    began = time.monotonic()
    client.send(b"lost")
    while not is_unacknowledged(client):
        time.sleep(0.1)
    print(time.monotonic() - began > 10)
"""


def test_whoever_is_there_is_not_forsaken() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        assert not is_unacknowledged(client)
        client.send(b"unread, and acknowledged")
        assert not is_unacknowledged(client)
    assert not is_unacknowledged(client), "it is closed"


@pytest.mark.skipif(sys.platform != "linux", reason="asked of Linux alone")
@pytest.mark.parametrize(
    ("probes", "backoff", "unacknowledged", "found"),
    [(0, REPEATED, 1, True), (0, 3, 1, False), (1, 9, 0, False), (REPEATED, REPEATED, 0, True)],
)
def test_what_counts(probes: int, backoff: int, unacknowledged: int, found: bool) -> None:
    class Told(socket.socket):
        def getsockopt(self, *_: int) -> bytes:  # type: ignore[override]
            return bytes([1, 0, 0, probes, backoff, 0, 0, 0]) + bytes(16) + unacknowledged.to_bytes(4, sys.byteorder)

    with Told() as sock:
        assert is_unacknowledged(sock) is found


@pytest.mark.slow
@pytest.mark.skipif(bool(WHY_NOT), reason=WHY_NOT)
def test_a_machine_that_is_gone() -> None:
    done = subprocess.run(
        ["unshare", "--net", sys.executable, "-c", TALK],
        capture_output=True,
        text=True,
        check=False,
        timeout=PATIENCE,
        env={**os.environ, "PATH": PATH},
    )
    assert done.stdout.split() == ["False", "True"], done.stderr
