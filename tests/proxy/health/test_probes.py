"""One probe of each kind, against servers of our own."""

from __future__ import annotations

import sys

import pytest
import trio
from trio.testing import MockClock

from meshd.net.address import Address
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.protocol.snapshot.root import Probe
from meshd.proxy.health.probes import SERVING, Prober, run_command
from tests.support.builders.pki import make_ca, tls_server
from tests.support.fakes.backends import FakeUpstream, RawUpstream, answer, grpc_answer, hang

APP = Address("127.0.0.1", 9080)


@pytest.fixture
async def app(nursery: trio.Nursery) -> FakeUpstream:
    return FakeUpstream()


@pytest.fixture
async def prober(nursery: trio.Nursery, app: FakeUpstream, timers: Timers) -> Prober:
    network = MemoryNetwork()
    await nursery.start(app.run, network, APP)
    return Prober(APP, network, StaticResolver(), timers)


@pytest.mark.parametrize(("status", "well"), [(200, True), (302, True), (399, True), (404, False), (503, False)])
async def test_http_is_well_below_400(
    prober: Prober, app: FakeUpstream, status: int, well: bool, autojump_clock: MockClock
) -> None:
    app.script(answer(status))
    why = await prober.run_probe(Probe("http", port=9080, path="up?", headers=(("Host", "app.test"), ("X-A", "b"))))
    assert why == ("" if well else f"http://127.0.0.1:9080/up?: status {status}")
    (request,) = app.requests
    assert (request.target, request.authority) == (b"/up?", b"app.test")
    assert request.headers.get(b"x-a") == b"b"


async def test_nobody_and_no_answer(prober: Prober, app: FakeUpstream, autojump_clock: MockClock) -> None:
    assert await prober.run_probe(Probe("tcp")) == ""
    assert (await prober.run_probe(Probe("tcp", port=1))).startswith("tcp://127.0.0.1:1: ")
    app.script(hang())
    assert (
        await prober.run_probe(Probe("http", timeout=2))
        == "http://127.0.0.1:9080/: the application did not respond within 2 s"
    )
    assert trio.current_time() == pytest.approx(2, abs=0.1)


async def test_a_way_that_a_later_release_has_says_nothing_against_it(prober: Prober) -> None:
    assert await prober.run_probe(Probe("telepathy")) == ""


async def test_https_believes_anybody(prober: Prober, nursery: trio.Nursery, autojump_clock: MockClock) -> None:
    context = tls_server(make_ca().issue("spiffe://other/ns/a/sa/b"))
    secure = FakeUpstream(context=lambda: context)
    await nursery.start(secure.run, prober.network, Address("127.0.0.1", 9443))
    assert await prober.run_probe(Probe("https", port=9443, timeout=5)) == ""
    assert len(secure.requests) == 1


@pytest.mark.parametrize(
    ("message", "code", "why"),
    [
        (SERVING, b"0", ""),
        (b"\x08\x02", b"0", "its gRPC health status is not SERVING"),
        (b"", b"5", "gRPC status NOT_FOUND"),
        (b"", b"12", "it does not implement the service grpc.health.v1.Health"),
    ],
)
async def test_grpc(
    prober: Prober, app: FakeUpstream, message: bytes, code: bytes, why: str, autojump_clock: MockClock
) -> None:
    app.script(grpc_answer(message, int(code)))
    problem = await prober.run_probe(Probe("grpc", port=9080, service="s" * 200))
    assert problem == (f"grpc://127.0.0.1:9080/{'s' * 200}: {why}" if why else "")
    (request,) = app.requests
    assert request.target == b"/grpc.health.v1.Health/Check"
    assert request.body == b"\x00\x00\x00\x00\xcb\x0a\xc8\x01" + b"s" * 200


async def test_who_speaks_something_else_is_not_well(
    prober: Prober, nursery: trio.Nursery, autojump_clock: MockClock
) -> None:
    async def hang_up(*_) -> None:
        """The server closes each connection at once."""

    await nursery.start(RawUpstream(hang_up).run, prober.network, Address("127.0.0.1", 9))
    for way in ("http", "grpc", "https"):
        why = await prober.run_probe(Probe(way, port=9))
        assert why.startswith(f"{way}://127.0.0.1:9"), why


@pytest.mark.parametrize(
    "probe",
    [
        Probe("http", port=9080, headers=(("a", "b\r\nc: d"),)),
        Probe("http", port=9080, headers=(("host", "b\r\nc: d"),)),
        Probe("http", port=9080, headers=(("\u20ac", "b"),)),
        Probe("tcp", port=70_000),
    ],
)
async def test_nonsense_is_a_probe_that_fails(prober: Prober, app: FakeUpstream, probe: Probe) -> None:
    # The kernel's network has no such port, either.
    assert (await prober.run_probe(probe)).startswith(f"{probe.way}://127.0.0.1:{probe.port}")
    assert app.requests == []


async def test_a_command_sees_no_setting_of_ours_and_ends_in_time() -> None:
    environ = {"MESHD_TOKEN": "secret", "PATH": "/usr/bin:/bin"}
    code = "import os, sys; sys.exit(len([name for name in os.environ if name.startswith('MESHD')]) + int(sys.argv[1]))"
    assert await run_command((sys.executable, "-SEc", code, "0"), environ) == ""
    assert await run_command((sys.executable, "-SEc", code, "3"), environ) == "the exit code was 3"
    assert await run_command(("/nowhere/at all",), environ) == "the command cannot be run: No such file or directory"
    began = trio.current_time()
    with trio.move_on_after(0.05) as scope:
        await run_command(("sleep", "60"), environ)
    assert scope.cancelled_caught
    assert trio.current_time() - began < 60


async def test_the_server_sees_a_normal_end_after_a_complete_response(timers: Timers) -> None:
    network = MemoryNetwork()
    listener = network.listen(APP)
    ended = list[bytes]()

    async def serve() -> None:
        connection = await listener.accept()
        await connection.receive()
        await connection.send(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nok\n")
        # A reset raises ConnectionLost here.
        ended.append(await connection.receive())

    async with trio.open_nursery() as serving:
        serving.start_soon(serve)
        assert await Prober(APP, network, StaticResolver(), timers).run_probe(Probe("http")) == ""
    assert ended == [b""]
