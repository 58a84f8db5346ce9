"""Real sidecars on a machine with an agent: they find its socket and need no token, with a control plane or without."""

from __future__ import annotations

import http.client
import http.server
import os
import signal
import ssl
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import TypeVar

import pytest
import trio

from meshd.certs.workload_api.server import open_socket
from meshd.net.address import Address
from meshd.net.network import open_socket_network
from meshd.net.timers import Timers
from tests.support.builders.pki import RATINGS, REVIEWS
from tests.support.builders.resources import peer_authentication
from tests.support.mesh.control import FakeNodeAgent, RunningControl, snapshot
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import MAX_SIDECAR_KIB, PATIENCE, finished, resident_kib, running

pytestmark = pytest.mark.slow

LOOPBACK = Address("127.0.0.1", 0)
OWN_PORTS = [
    part for flag in ("inbound", "outbound", "admin", "health", "stats") for part in (f"--{flag}", "127.0.0.1:0")
]
LENT = "the node agent of this machine has provided the identity"
STRICT = peer_authentication("{mtls: {mode: STRICT}}", "istio-system")
T = TypeVar("T")


@pytest.fixture
async def machine(tmp_path: Path, timers: Timers) -> AsyncIterator[FakeNodeAgent]:
    """Its agent is where the programs of ``tmp_path`` look for it."""
    async with open_socket_network() as network, trio.open_nursery() as services:
        control = RunningControl(network, tmp_path / "control", time.time, listen=LOOPBACK, operators=LOOPBACK)
        await control.start(services)
        control.publish(reviews=snapshot("one"))
        found = FakeNodeAgent(control, time.time, timers, services, os.geteuid())
        await trio.Path(tmp_path / "run").mkdir(mode=0o700)
        services.start_soon(found.server.serve, open_socket(network, tmp_path / "run" / "agent.sock"))
        yield found
        services.cancel_scope.cancel()
    control.audit.close()


@pytest.fixture
def app() -> Iterator[int]:
    """An application's port: each request gets the status 501."""
    with ThreadedServer(Handler) as server:
        yield server.server_port


async def away(function: Callable[[], T]) -> T:
    with trio.fail_after(PATIENCE):
        return await trio.to_thread.run_sync(function)


async def test_a_sidecar_has_its_identity_from_the_agent(machine: FakeNodeAgent, tmp_path: Path) -> None:
    url = f"https://{machine.control.address}"

    def look() -> tuple[str, int]:
        with running(
            tmp_path, "sidecar", "--control", url, "--upstream", ":9", "--service", "reviews", *OWN_PORTS
        ) as it:
            it.wait_for(LENT)
            it.wait_for("INFO ready")
            return it.text, resident_kib(it.process.pid)

    text, size = await away(look)
    assert REVIEWS in text
    assert size < MAX_SIDECAR_KIB
    assert ("/v1/certificates", 200) not in machine.control.counted


async def test_without_a_control_plane_it_speaks_mutual_tls(machine: FakeNodeAgent, tmp_path: Path, app: int) -> None:
    config, pair = tmp_path / "mesh.yaml", tmp_path / "ratings.pem"
    ratings = machine.ring.snapshot.identities[RATINGS]
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.load_verify_locations(cadata=ratings.bundle_pem)
    context.set_alpn_protocols(["istio-http/1.1"])

    def look() -> int:
        config.write_text(STRICT)
        pair.write_text(ratings.chain_pem + ratings.key_pem)
        context.load_cert_chain(pair)
        flags = ("--config", str(config), "--upstream", f":{app}", "--service", "reviews")
        with running(tmp_path, "sidecar", *flags, *OWN_PORTS) as it:
            it.wait_for("mutual TLS is available")
            port = int(it.wait_for(r"virtualInbound=127\.0\.0\.1:(\d+)")[1])
            client = http.client.HTTPSConnection("127.0.0.1", port, context=context, timeout=PATIENCE)
            client.request("GET", "/", headers={"host": "reviews"})
            answer = client.getresponse()
            answer.read()
            client.close()
            return answer.status

    # Of the application itself, which has no methods.
    assert await away(look) == 501


async def test_files_are_written_until_somebody_stops_it(machine: FakeNodeAgent, tmp_path: Path) -> None:
    files = tmp_path / "files"

    def look() -> tuple[int, str, tuple[int, str], tuple[int, str]]:
        with running(tmp_path, "cert", "fetch", "--write", str(files), "--watch", "--then", "echo changed") as it:
            it.wait_for("changed")
            it.signal(signal.SIGINT)
            code, text = it.wait(), it.text
        return code, text, *(finished(tmp_path, "cert", "fetch", "--id", each) for each in (REVIEWS, f"{REVIEWS}2"))

    code, text, mine, nobodys = await away(look)
    assert (code, "Traceback" in text) == (130, False)
    assert (files / "certificate.pem").exists()
    assert (mine[0], REVIEWS in mine[1], RATINGS in mine[1]) == (0, True, False)
    assert (nobodys[0], "this process does not have the identity" in nobodys[1]) == (1, True)
