"""Certificates that are renewed again and again under requests, and a control plane that is away for longer than one."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.builders.resources import resource
from tests.support.system.http import application, fetch
from tests.support.system.load import under_load
from tests.support.system.programs import QUIET, Waiting, running_control
from tests.support.system.programs import running_forked as running

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

TTL = 16
"""Seconds that a certificate lives; it is renewed at half of that."""
RENEWALS = 3
EACH_ANEW = "{host: hello, trafficPolicy: {connectionPool: {http: {maxRequestsPerConnection: 1}}}}"
"""An open connection outlives its certificates, so every request has one of its own."""


@pytest.fixture
def app() -> Iterator[int]:
    """A service that knows nothing of the mesh."""
    with application() as server:
        yield server.server_port


def call(port: int) -> tuple[int, str]:
    """Status, and what the mesh says of a failure."""
    response = fetch("http://hello/port", proxy=f"127.0.0.1:{port}")
    return response.status, response.headers["x-meshd-reason"] or ""


def wait_status(port: int, status: int) -> str:
    waiting = Waiting()
    while (got := call(port))[0] != status:
        waiting.pause(got)
    return got[1]


def test_renewed_under_requests_and_an_outage_longer_than_a_life(tmp_path: Path, app: int) -> None:
    rule, lifetime = resource("DestinationRule", "hello", EACH_ANEW), ("--certificate-ttl", str(TTL))
    sidecar = ("sidecar", "--outbound", "127.0.0.1:0", *QUIET)
    hello = (*sidecar, "--upstream", f":{app}", "--service", "hello", "--inbound", "127.0.0.1:0", "--state", "hello")
    with running_control(tmp_path, *lifetime, config=rule) as control:
        api = control.wait_for(r"api=https://(127\.0\.0\.1:\d+)")[1]
        server = running(tmp_path, *hello)
        client = running(tmp_path, *sidecar, "--service", "client", "--state", "client")
        with server as there, client as here:
            there.wait_for("INFO ready")
            port = int(here.wait_for(r"INFO ready .*virtualOutbound=127\.0\.0\.1:(\d+)")[1])
            wait_status(port, 200)
            with under_load(port, keeping=1, fresh=1, http2=0, host="hello") as tally:
                there.wait_for("(?s)" + ".*".join(["certificate obtained"] * RENEWALS))
            assert tally.failures == []
            assert tally.statuses == {200}
            control.process.kill()
            # While only the server's certificate has expired, the client sees a reset and cannot know the reason.
            for each in there, here:
                each.wait_for("ERROR the certificate has expired and cannot be renewed")
            assert "this proxy's certificate expired" in wait_status(port, 503)
            with running_control(tmp_path, *lifetime, "--listen", api) as again:
                wait_status(port, 200)
                for each in there, here:
                    assert "Traceback" not in each.text
                    assert each.stop() == 0
                assert again.stop() == 0
