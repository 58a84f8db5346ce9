"""A worker does what it is told, and says what is asked of it. Here it is no process of its own."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import attrs
import pytest
import trio
import trio.testing

from meshd.app.process.runtime import open_dependencies
from meshd.app.workers import messages
from meshd.app.workers.limits import SharedCounts, WorkerPosition, make_memory
from meshd.app.workers.messages import Order, Report, Start, encode, read_report
from meshd.app.workers.program import Worker
from meshd.errors import ConnectionLost
from meshd.net.address import Address
from meshd.net.handover import Channel
from meshd.protocol.snapshot import encoder
from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.flags import GATEWAY
from meshd.proxy.upstream.endpoint import ConsecutiveErrors
from meshd.telemetry.metrics.labels import REQUEST_LABELS
from meshd.telemetry.metrics.merge import Totals
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.builders.snapshots import cluster, forward, gateway, route
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE


@attrs.define(eq=False)
class FakeSupervisor:
    """The supervisor's end of the line, and an address to serve."""

    channel: Channel
    address: Address
    sock: socket.socket
    lines: bytes = b""
    registry: Registry = attrs.field(factory=Registry)
    totals: Totals = attrs.field(default=attrs.Factory(lambda self: Totals(self.registry), takes_self=True))

    async def say(self, order: Order, payload: bytes = b"", *descriptors: int) -> None:
        await self.channel.send(encode(order, payload), descriptors)

    async def hear(self) -> tuple[Report, bytes]:
        """The next word that is neither a line nor a count."""
        with trio.fail_after(PATIENCE):
            while True:
                message = await self.channel.receive()
                assert message is not None
                report, payload = read_report(message.data)
                if isinstance(report, messages.Lines):
                    self.lines += payload
                elif isinstance(report, messages.Counts):
                    if payload:
                        self.totals.add(0, payload)
                else:
                    return report, payload

    @property
    def counted(self) -> float:
        """Requests that it was told of."""
        reported = self.registry.counter("istio_requests_total", "", REQUEST_LABELS)
        return sum(child.value for child in reported.children.values())

    async def give_socket(self) -> None:
        await self.say(messages.Sockets((self.address,)), b"", self.sock.fileno())

    async def configure(self, snapshot: Snapshot, *, but: frozenset[str] = frozenset()) -> frozenset[str]:
        encoded = encoder.encode(snapshot)
        parts = [part for name, part in encoded.parts.items() if name not in but]
        await self.say(messages.Parts(), b"\n".join(parts))
        await self.say(messages.Configuration(snapshot.version), encoded.manifest)
        return frozenset(encoded.parts)

    async def confirm(self, serial: int) -> messages.Done:
        await self.say(messages.Confirm(serial))
        report, _ = await self.hear()
        assert isinstance(report, messages.Done)
        assert report.serial == serial
        return report

    async def get(self) -> str:
        """By a connection of its own; the status line and the last line."""
        stream = await trio.open_tcp_stream(self.address.host, self.address.port)
        async with stream:
            await stream.send_all(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            lines = (b"".join([piece async for piece in stream])).decode().splitlines()
            return f"{lines[0]} {lines[-1]}"


@asynccontextmanager
async def working(*, held: bool = False) -> AsyncIterator[FakeSupervisor]:
    ours, theirs = (Channel(sock) for sock in socket.socketpair())
    sock = socket.create_server(("127.0.0.1", 0))
    address = Address(*sock.getsockname())
    bindings = Bindings(ports=((80, Binding(address)),))
    start = Start(0, 2, GATEWAY.http, GATEWAY.proxy, bindings, "text", "info", access_log=True, held=held)
    memory = make_memory(2)
    ledger = SharedCounts(memory, WorkerPosition(0, 2))
    os.close(memory)
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        nursery.start_soon(Worker(theirs, deps, ledger, start).run)
        yield FakeSupervisor(ours, address, sock)
        # Its supervisor is gone: it drains, and is done.
        ours.close()
        sock.close()
        theirs_end = trio.current_time() + PATIENCE
        nursery.cancel_scope.deadline = theirs_end
    assert trio.current_time() < theirs_end
    theirs.close()


@pytest.fixture
async def supervisor() -> AsyncIterator[FakeSupervisor]:
    async with working() as supervisor:
        yield supervisor


def answering(text: str, version: str = "1") -> Snapshot:
    return gateway(route(DirectResponse(200, text)), version=version)


async def test_it_serves_what_it_is_told_to(supervisor: FakeSupervisor) -> None:
    assert (await supervisor.confirm(1)).waiting == "no configuration yet"
    await supervisor.give_socket()
    parts = await supervisor.configure(answering("one"))
    assert await supervisor.confirm(2) == messages.Done(2)
    assert await supervisor.get() == "HTTP/1.1 200 OK one"
    await supervisor.configure(answering("two", "2"), but=parts)
    await supervisor.configure(answering("three", "3"), but=parts)
    assert await supervisor.confirm(3) == messages.Done(3)
    assert await supervisor.get() == "HTTP/1.1 200 OK three"


async def test_it_refuses_what_it_cannot_run_and_goes_on(supervisor: FakeSupervisor) -> None:
    await supervisor.configure(answering("one"))
    assert "cannot listen" in (await supervisor.confirm(1)).refused, "it opens no socket of its own"
    await supervisor.give_socket()
    await supervisor.configure(answering("one"))
    assert (await supervisor.confirm(2)).refused == ""
    await supervisor.say(messages.Configuration("broken"), b"{}")
    assert "manifest" in (await supervisor.confirm(3)).refused
    assert await supervisor.get() == "HTTP/1.1 200 OK one"


async def test_it_reports_counts_lines_and_pages(supervisor: FakeSupervisor) -> None:
    await supervisor.give_socket()
    limited = cluster("backend", max_connections=5)
    await supervisor.configure(
        gateway(route(forward("backend")), clusters=[limited], endpoints={"backend": ["10.0.0.1:80"]})
    )
    await supervisor.confirm(1)
    await supervisor.say(messages.AdminRequest(1, "/clusters"))
    report, page = await supervisor.hear()
    assert report == messages.Page(1)
    assert b"backend::10.0.0.1:80::rq_total::0\n" in page
    await supervisor.say(messages.AdminRequest(2, "/listeners", json=True))
    _, page = await supervisor.hear()
    assert json.loads(page)["listeners"][0]["address"] == str(supervisor.address)
    await supervisor.configure(answering("one", "2"))
    await supervisor.confirm(2)
    await supervisor.get()
    await supervisor.say(messages.AdminRequest(3, "/stats"))
    assert (await supervisor.hear())[0] == messages.Page(3)
    assert supervisor.counted == 1
    await supervisor.get()
    await supervisor.say(messages.DrainNow())
    assert (await supervisor.hear())[0] == messages.Drained()
    assert supervisor.counted == 2, "who leaves tells of its last requests, too"
    assert [json.loads(line)["response_code"] for line in supervisor.lines.splitlines()] == [200, 200], (
        "so does its log"
    )
    supervisor.sock.close()
    with pytest.raises(OSError, match=r"refused|failed"):
        await supervisor.get()


async def test_hosts_that_fail_are_left_alone_by_all_workers(supervisor: FakeSupervisor) -> None:
    await supervisor.give_socket()
    nobody = f"127.0.0.1:{free_port()}"
    detection = OutlierDetection(consecutive_5xx=1, max_ejection_percent=100)
    clusters = [cluster(name, outlier_detection=detection) for name in ("a", "b")]
    endpoints = {"a": [nobody], "b": ["10.0.0.1:80"]}
    await supervisor.configure(gateway(route(forward("a")), clusters=clusters, endpoints=endpoints))
    await supervisor.confirm(1)
    assert (await supervisor.get()).startswith("HTTP/1.1 503")
    report, _ = await supervisor.hear()
    assert isinstance(report, messages.Ejected)
    assert (report.cluster, report.host, report.row, report.length) == ("a", nobody, ConsecutiveErrors.SERVER, 1)
    assert 20 < report.seconds <= 40
    # The other way round; nobody is told of what others have found.
    await supervisor.say(messages.Eject("b", "10.0.0.1:80", ConsecutiveErrors.GATEWAY))
    await supervisor.say(messages.Eject("gone", "10.0.0.1:80", ConsecutiveErrors.GATEWAY))
    await supervisor.say(messages.AdminRequest(1, "/clusters"))
    report, page = await supervisor.hear()
    assert report == messages.Page(1)
    assert b"b::10.0.0.1:80::health_flags::/failed_outlier_check\n" in page
    await supervisor.configure(answering("none of them any more", "2"))
    assert {(await supervisor.hear())[0] for _ in "ab"} == {
        messages.EjectionEnded("a", nobody),
        messages.EjectionEnded("b", "10.0.0.1:80"),
    }


async def test_it_accepts_nothing_while_another_process_serves() -> None:
    async with working(held=True) as supervisor:
        await supervisor.give_socket()
        await supervisor.configure(answering("one"))
        assert await supervisor.confirm(1) == messages.Done(1), "ready is what lets the other one go"
        async with trio.open_nursery() as nursery:
            answers: list[str] = []

            async def get() -> None:
                answers.append(await supervisor.get())

            nursery.start_soon(get)
            await trio.testing.wait_all_tasks_blocked(0.05)
            assert answers == []
            await supervisor.say(messages.Open())
        assert answers == ["HTTP/1.1 200 OK one"]


async def test_its_end_is_told_by_the_line(supervisor: FakeSupervisor) -> None:
    """With a request that never ends under way, only a proxy that is ending anyway ends at once."""
    await supervisor.give_socket()
    await supervisor.configure(answering("one"))
    await supervisor.confirm(1)
    stream = await trio.open_tcp_stream(supervisor.address.host, supervisor.address.port)
    await stream.send_all(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\n\r\n")
    await supervisor.say(messages.Ending())
    supervisor.channel.close()
    with trio.fail_after(PATIENCE):
        while True:
            try:
                if not await stream.receive_some():
                    break
            except trio.BrokenResourceError:
                break
    await stream.aclose()


async def test_nobody_is_there(supervisor: FakeSupervisor) -> None:
    supervisor.channel.close()
    with pytest.raises((ConnectionLost, trio.ClosedResourceError)):
        await supervisor.say(messages.Ending())


@pytest.mark.slow
def test_it_loads_no_more_than_it_needs() -> None:
    code = "import sys, meshd.app.workers.program; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout.split()
    assert "meshd.proxy.engine" in loaded
    assert {"yaml", "cryptography", "typer", "asyncio"}.isdisjoint(loaded)
    rooms = {name.split(".")[1] for name in loaded if name.startswith("meshd.")}
    assert rooms.isdisjoint({"agent", "api", "control", "cli", "explain"})


async def test_a_worker_tells_what_it_remembers(supervisor: FakeSupervisor) -> None:
    await supervisor.give_socket()
    await supervisor.configure(answering("one", "v1"))
    await supervisor.confirm(1)
    await supervisor.get()
    await supervisor.say(messages.AdminRequest(1, "/requests?status=200"))
    report, reported = await supervisor.hear()
    assert report == messages.Page(1)
    (record,) = json.loads(reported)["requests"]
    assert (record["status"], record["version"]) == (200, "v1")
    await supervisor.say(messages.AdminRequest(2, "/requests?status=503"))
    _, reported = await supervisor.hear()
    page = json.loads(reported)
    assert (page["recorded"], page["requests"]) == (1, [])
