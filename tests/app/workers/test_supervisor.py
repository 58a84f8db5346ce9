"""The supervisor and processes that are no good workers."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator
from typing import Any

import pytest
import trio

from meshd.app.limits import GATEWAY
from meshd.app.process.resources import AUTO
from meshd.app.process.runtime import ProcessDependencies, expected_error, open_dependencies
from meshd.app.proxy.engine import EngineDependencies, make_engine
from meshd.app.proxy.sources.abc import NoIdentity
from meshd.app.workers import messages
from meshd.app.workers.handle import WorkerHandle
from meshd.app.workers.limits import Place
from meshd.app.workers.messages import Start, encode
from meshd.app.workers.sockets import SharedNetwork
from meshd.app.workers.supervisor import WorkerSupervisor, WorkerSupervisorSettings
from meshd.errors import ConfigError, StartError
from meshd.net.address import Address
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import Bindings
from meshd.proxy.dependencies import ignore_ejection
from meshd.proxy.upstream.endpoint import ConsecutiveErrors
from meshd.telemetry.metrics.prometheus import Registry

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux shares connections out among processes")

QUICK = (sys.executable, "-I", "-S", "-c")
SAYS = "import socket, sys, time; s = socket.socket(fileno=int(sys.argv[1])); s.sendall({!r}); time.sleep(60)"


@pytest.fixture
async def world() -> AsyncIterator[ProcessDependencies]:
    async with open_dependencies() as world:
        yield world


def crew_of(
    world: ProcessDependencies, *command: str, count: int = 2, on_ejection: Any = ignore_ejection
) -> WorkerSupervisor:
    network = SharedNetwork(world.estate, count or 1)
    fittings = EngineDependencies(
        identity=NoIdentity(),
        secrets={},
        registry=Registry(),
        bindings=Bindings(),
        limits=GATEWAY,
        log_writer=None,
        on_ejection=on_ejection,
    )
    engine = make_engine(world, network, fittings)
    return WorkerSupervisor(
        engine, network, WorkerSupervisorSettings(count, NoIdentity(), {}, "text", "info", 4, command)
    )


def message(data: bytes) -> bytes:
    """As ``Channel`` frames it."""
    return len(data).to_bytes(4, "big") + bytes(4) + data


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "how"),
    [
        ("raise SystemExit(3)", "exit code 3"),
        ("import os; os.kill(os.getpid(), 9)", "SIGKILL"),
        (SAYS.format(message(b"hello")), "it sent a message that is not valid: not a message"),
        (SAYS.format(message(encode(messages.Ending()))), "unknown type 'Ending'"),
        (SAYS.format(message(encode(messages.Done(0, "", "no")))), "it rejects a configuration"),
        (
            SAYS.format(message(encode(messages.Counts(), b"[]"))),
            "it sent a message that is not valid: the report of metrics is invalid",
        ),
        (SAYS.format(b""), "it has been silent for 1 s"),
    ],
)
async def test_how_a_process_ends(world: ProcessDependencies, code: str, how: str) -> None:
    member = WorkerHandle(Place(0, 2), crew_of(world), (*QUICK, code), silence=1 if "silent" in how else 60)
    with trio.fail_after(60):
        assert how in await member.live()
    assert member.waiting == "worker 1 has ended"
    assert await member.ask("/clusters") is None
    await member.drain()


@pytest.mark.slow
async def test_workers_that_never_start_end_the_proxy(world: ProcessDependencies) -> None:
    crew = crew_of(world, *QUICK, "raise SystemExit(3)")
    with trio.fail_after(60), pytest.raises(BaseExceptionGroup) as caught:
        await crew.run()
    error = expected_error(caught.value)
    assert isinstance(error, StartError)
    assert "does not start (exit code 3)" in str(error)


async def test_the_first_configuration_may_say_how_many_there_are(world: ProcessDependencies) -> None:
    crew = crew_of(world, count=AUTO)
    assert crew.ready.reason == "no configuration yet"
    listener = crew._network.listen(Address("127.0.0.1", 0))
    for concurrency in (3, 2):
        crew.pack(Snapshot(concurrency=concurrency))
        assert crew.count == 3, "only the first: all that is shared out would have to be shared out anew"
    ports = {listener.socket_of(worker).sock.getsockname()[1] for worker in range(3)}
    assert ports == {listener.address.port}
    listener.close()


async def test_what_a_worker_is_told_first(world: ProcessDependencies) -> None:
    start = crew_of(world).start(Place(1, 2))
    assert isinstance(start, Start)
    assert start.proxy_limits.connections_per_source == GATEWAY.proxy.connections_per_source // 2
    assert start.http_limits == GATEWAY.http
    assert start.access_log is False


async def test_what_one_worker_finds_of_a_host_the_others_are_told(world: ProcessDependencies) -> None:
    heard: list[tuple[str, str, str]] = []
    crew = crew_of(world, on_ejection=lambda *said: heard.append((*said[:2], said[2].why if said[2] else "")))
    crew.hear(Place(0, 2), messages.Ejected("a", "10.0.0.1:80", ConsecutiveErrors.SERVER, 5, 30.0), b"")
    assert [member._orders for member in crew._members] == [
        [],
        [messages.Eject("a", "10.0.0.1:80", ConsecutiveErrors.SERVER)],
    ]
    crew.hear(Place(1, 2), messages.EjectionEnded("a", "10.0.0.1:80"), b"")
    assert heard == [("a", "10.0.0.1:80", "5 errors in a row"), ("a", "10.0.0.1:80", "")], "and who tells of it"


async def test_a_crew_is_ready_when_all_serve(world: ProcessDependencies) -> None:
    crew = crew_of(world)
    assert crew.ready.reason == "no configuration yet"
    with pytest.raises(ConfigError, match="unexpected message Drained"):
        crew.hear(Place(0, 2), messages.Drained(), b"")
