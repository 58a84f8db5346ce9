"""Two control planes on one store and one state: each is killed in its turn, and nobody notices."""

from __future__ import annotations

import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from meshd.control.ca.tokens import TokenStore
from tests.support.system.http import get
from tests.support.system.load import under_load
from tests.support.system.programs import QUIET, Program, answering, gateway_port, replace_file, running_forked, until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


def says(port: int, text: str) -> None:
    """Wait until the gateway answers with this."""
    until(lambda: get(f"http://127.0.0.1:{port}/") == text, f"the response was never {text!r}")


def test_each_is_killed_in_its_turn(tmp_path: Path) -> None:
    store, state = tmp_path / "store", tmp_path / "control"
    store.mkdir()

    def write(text: str) -> None:
        replace_file(store / "ingress.yaml", answering(8080, text))

    def control(listen: str) -> Program:
        where = ("--store", str(store), "--state", str(state), "--listen", listen, "--console", "off")
        return planes.enter_context(running_forked(tmp_path, "control", *where, "--certificate-ttl", "20s"))

    write("first")
    with ExitStack() as planes:
        running_now = [control("127.0.0.1:0"), control("127.0.0.1:0")]
        pins = {each.wait_for(r"ca_hash=(\S+)")[1] for each in running_now}
        assert len(pins) == 1
        at = [each.wait_for(r"api=https://(127\.0\.0\.1:\d+)")[1] for each in running_now]
        _, token = TokenStore(state / "tokens", time.time).create("istio-system", "istio-ingressgateway")
        door = planes.enter_context(
            running_forked(
                tmp_path,
                *("gateway", "--port", "8080=127.0.0.1:0", "--state", str(tmp_path / "gateway"), *QUIET),
                *("--control", ",".join(f"https://{each}" for each in at), "--ca-hash", pins.pop(), "--token", token),
            )
        )
        port = gateway_port(door)
        with under_load(port, keeping=2, fresh=1, http2=1) as tally:
            for turn in range(4):
                victim = turn % 2
                running_now[victim].kill()
                write(f"turn {turn}")
                says(port, f"turn {turn}")
                running_now[victim] = control(at[victim])
                running_now[victim].wait_for("serving")
            # Certificates of 20 s were renewed all the while.
            door.wait_for(r"(?s)certificate obtained.*certificate obtained")
        assert tally.failures == []
        assert tally.statuses == {200}
        for each in (*running_now, door):
            assert "Traceback" not in each.text, each.text
