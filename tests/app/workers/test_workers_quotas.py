"""Several real proxies, one of them with workers, count together; and what they have counted survives ``kill -9``."""

from __future__ import annotations

import http.client
import json
import threading
import time
from contextlib import ExitStack, closing
from pathlib import Path

import attrs
import pytest

from meshd.control.quotas.counters import QUOTAS_FILE, read_rows
from tests.support.builders.resources import resource
from tests.support.system.http import fetch
from tests.support.system.programs import (
    PATIENCE,
    QUIET,
    Waiting,
    answering,
    finished,
    needs_linux,
    running,
    running_control,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

PLANS = '{amount: 10000, per: month, by: ["request.headers[x-api-key]"]}'
LIMITS = resource(
    "RateLimit", "door", "{shared: true, limits: [{requests: 20, per: second}]}", namespace="istio-system"
)
QUOTA = resource("Quota", "plans", PLANS, namespace="istio-system")
LIMITS += QUOTA
LIMIT = 20
PACE = 4
"""Requests of a client in a second."""
CLIENTS = (8, 3, 1, 1)
"""Of each proxy."""


@attrs.define
class Load:
    """Clients that keep their connections."""

    seconds: float
    sent: int = 0
    passed: list[float] = attrs.field(factory=list, repr=len)
    """When."""

    def send(self, address: str) -> None:
        began = time.monotonic()
        with closing(http.client.HTTPConnection(address, timeout=PATIENCE)) as connection:
            for number in range(int(PACE * self.seconds)):
                time.sleep(max(0.0, began + number / PACE - time.monotonic()))
                asked = time.monotonic()
                connection.request("GET", "/", headers={"x-api-key": "alice"})
                answer = connection.getresponse()
                answer.read()
                self.sent += 1
                if answer.status == 200:
                    self.passed.append(asked - began)

    def run(self, doors: list[str]) -> float:
        """Requests that passed in a second, but for the first and the last."""
        every = [address for address, count in zip(doors, CLIENTS, strict=True) for _ in range(count)]
        threads = [threading.Thread(target=self.send, args=(address,)) for address in every]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        return sum(1 <= moment < self.seconds - 1 for moment in self.passed) / (self.seconds - 2)


def get(address: str) -> int:
    """By a connection of its own, so by either worker."""
    return fetch(f"http://{address}/", x_api_key="alice").status


def wait_until_stored(state: Path, used: int) -> None:
    """The use of a quota reaches the disk shortly after the requests."""
    file = state / QUOTAS_FILE
    until(lambda: file.exists() and [row.used for row in read_rows(file.read_bytes())][-1:] == [used], str(file))


def test_a_proxy_without_a_control_plane_keeps_its_quotas(tmp_path: Path) -> None:
    (tmp_path / "mesh.yaml").write_text(answering(8080) + QUOTA.replace("10000", "20"))
    flags = ("--config", str(tmp_path / "mesh.yaml"), "--port", "8080=127.0.0.1:0", "--workers", "2")
    found = []
    for _ in range(2):
        with running(tmp_path, "gateway", *flags, *QUIET, "--state", str(tmp_path / "state")) as gateway:
            address = gateway.wait_for(r"INFO ready .*listeners=0\.0\.0\.0_8080=(\S+)")[1]
            found += [get(address) for _ in range(15)]
            wait_until_stored(tmp_path / "state", found.count(200))
            gateway.kill()
    assert found == [200] * 20 + [429] * 10


@pytest.mark.long
def test_they_keep_one_limit_and_nothing_is_lost(tmp_path: Path) -> None:
    with running_control(tmp_path, config=answering(8080) + LIMITS) as control, ExitStack() as stack:
        doors = []
        for number in range(len(CLIENTS)):
            more = ("--workers", "2") if number == 0 else ()
            own = ("--state", str(tmp_path / f"door-{number}"), "--port", "8080=127.0.0.1:0")
            gateway = stack.enter_context(running(tmp_path, "gateway", *own, *QUIET, *more))
            doors.append(gateway.wait_for(r"INFO ready .*listeners=0\.0\.0\.0_8080=(\S+)")[1])
        first, second = Load(3), Load(10)
        first.run(doors)
        found = second.run(doors)
        assert LIMIT * 0.95 <= found <= LIMIT * 1.05, second
        assert second.sent > 1.5 * len(second.passed)
        wait_until_stored(tmp_path / "state", len(first.passed + second.passed))
        control.kill()
    with running_control(tmp_path):
        waiting = Waiting()
        # The control plane serves before it has read its store.
        while (asked := finished(tmp_path, "quota", "istio-system/plans", "--consumer", "alice", "-o", "json"))[0]:
            waiting.pause(asked)
        text = asked[1]
        (row,) = json.loads(text)
        assert row["used"] == [
            {"consumer": "alice", "used": (used := len(first.passed + second.passed)), "left": 10000 - used}
        ]
