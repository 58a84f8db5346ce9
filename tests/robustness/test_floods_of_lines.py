"""Strangers cannot fill the log of a proxy or of a control plane, and its operator still hears of them."""

from __future__ import annotations

import re
import socket
from pathlib import Path

import pytest

from meshd.net.log_limit import BURST
from tests.support.system.programs import PATIENCE, QUIET, Program, answering, gateway_port, running, running_control

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

TIMES = 300


def bother(port: int, said: bytes) -> None:
    """Until the other side has had enough."""
    with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE) as client:
        try:
            client.sendall(said)
            client.shutdown(socket.SHUT_WR)
            while client.recv(4096):
                pass
        except OSError:
            pass


def lines(program: Program, what: str) -> int:
    return len(re.findall(what, program.text))


def test_strangers_cannot_fill_the_log(tmp_path: Path) -> None:
    (tmp_path / "gateway.yaml").write_text(answering(8080, "hello"))
    door = ("gateway", "--config", str(tmp_path / "gateway.yaml"), "--port", "8080=127.0.0.1:0", *QUIET)
    with running_control(tmp_path) as control, running(tmp_path, *door) as program:
        api = int(control.wait_for(r"api=https://127\.0\.0\.1:(\d+)")[1])
        port = gateway_port(program)
        for _ in range(TIMES):
            bother(port, b"no request\r\n\r\n")
            bother(port, b"GET / HTTP/1.1\r\nhost: nobody.example\r\nconnection: close\r\n\r\n")
            bother(port, b"\x16\x03\x01\x00\x05hello")
            bother(api, b"\x16\x03\x01\x00\x05hello")
        for each, what in (program, "broken request"), (control, "a connection to the API was rejected"):
            # The period may end meanwhile on a slow machine: then as many again, and a line with the count.
            assert 1 <= lines(each, what) <= 3 * (BURST + 1)
            assert len(each.text.splitlines()) < TIMES / 3
            assert each.stop() == 0
