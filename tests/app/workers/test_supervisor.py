"""The supervisor and processes that are no good workers."""

from __future__ import annotations

import sys
import time
from typing import Any

import pytest
import trio

from meshd.app.process.resources import AUTO
from meshd.app.process.runtime import ProcessDependencies, expected_error, open_dependencies
from meshd.app.proxy.engine import make_engine
from meshd.app.settings import ProxySettings
from meshd.app.workers import handle, messages
from meshd.app.workers.handle import WorkerHandle
from meshd.app.workers.limits import WorkerPosition
from meshd.app.workers.messages import Start, encode
from meshd.app.workers.sockets import SharedNetwork
from meshd.app.workers.supervisor import WorkerSupervisor
from meshd.certs.credentials import Credentials
from meshd.errors import ConfigError, ProblemKind, StartError
from meshd.net.address import Address
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.addresses import OwnConnections, ReservedNetwork
from meshd.proxy.flags import GATEWAY
from meshd.proxy.upstream.endpoint import ConsecutiveErrors
from meshd.telemetry.metrics.prometheus import Registry
from tests.support.system.programs import needs_linux

pytestmark = needs_linux

QUICK = (sys.executable, "-I", "-S", "-c")
SAYS = "import socket, sys, time; s = socket.socket(fileno=int(sys.argv[1])); s.sendall({!r}); time.sleep(60)"


def supervisor_of(deps: ProcessDependencies, *, count: int = 2, **fields: Any) -> WorkerSupervisor:
    network = SharedNetwork(deps.resources, count or 1)
    reserved = ReservedNetwork(network, {}, OwnConnections())
    credentials = Credentials()
    engine = make_engine(deps, reserved, credentials, GATEWAY, registry=Registry(), **fields)
    return WorkerSupervisor(engine, network, ProxySettings(workers=count), credentials, 4)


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
async def test_how_a_process_ends(
    deps: ProcessDependencies, code: str, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handle, "COMMAND", (*QUICK, code))
    monkeypatch.setattr(handle, "SILENCE_TIMEOUT", 1 if "silent" in how else 60)
    member = WorkerHandle(WorkerPosition(0, 2), supervisor_of(deps))
    with trio.fail_after(60):
        assert how in await member.run_once()
    assert member.waiting == "worker 1 has ended"
    assert await member.fetch_page("/clusters") is None
    await member.drain()


@pytest.mark.slow
@pytest.mark.usefixtures("expected_restarts")
async def test_workers_that_never_start_end_the_proxy(
    deps: ProcessDependencies, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handle, "COMMAND", (*QUICK, "raise SystemExit(3)"))
    supervisor = supervisor_of(deps)
    with trio.fail_after(60), pytest.raises(BaseExceptionGroup) as caught:
        await supervisor.run()
    error = expected_error(caught.value)
    assert isinstance(error, StartError)
    assert "failed to start (exit code 3)" in str(error)


async def test_the_first_configuration_may_say_how_many_there_are(deps: ProcessDependencies) -> None:
    supervisor = supervisor_of(deps, count=AUTO)
    assert supervisor.ready.reason == "no configuration yet"
    listener = supervisor._network.listen(Address("127.0.0.1", 0))
    supervisor.prepare(Snapshot(concurrency=4))
    assert supervisor.count == 0, "the engine may reject this snapshot"
    for concurrency in (3, 2):
        snapshot = Snapshot(concurrency=concurrency)
        supervisor.commit(snapshot, supervisor.prepare(snapshot))
        assert supervisor.count == 3, "only the first: all that is shared out would have to be shared out anew"
    ports = {listener.socket_of(worker).sock.getsockname()[1] for worker in range(3)}
    assert ports == {listener.address.port}
    assert len(listener.sockets) == 3, "no worker would accept the connections of a further socket"
    listener.close()


async def test_what_a_worker_is_told_first(deps: ProcessDependencies) -> None:
    start = supervisor_of(deps).start(WorkerPosition(1, 2))
    assert isinstance(start, Start)
    assert start.proxy_limits.connections_per_source == GATEWAY.proxy.connections_per_source // 2
    assert start.http_limits == GATEWAY.http
    assert start.access_log is False


async def test_what_one_worker_finds_of_a_host_the_others_are_told(deps: ProcessDependencies) -> None:
    heard: list[tuple[str, str, str]] = []
    supervisor = supervisor_of(
        deps, on_ejection=lambda *message: heard.append((*message[:2], message[2].reason if message[2] else ""))
    )
    supervisor.handle(
        WorkerPosition(0, 2), messages.Ejected("a", "10.0.0.1:80", ConsecutiveErrors.SERVER, 5, 30.0), b""
    )
    assert [member._orders for member in supervisor._workers] == [
        [],
        [messages.Eject("a", "10.0.0.1:80", ConsecutiveErrors.SERVER)],
    ]
    supervisor.handle(WorkerPosition(1, 2), messages.EjectionEnded("a", "10.0.0.1:80"), b"")
    assert heard == [("a", "10.0.0.1:80", "5 errors in a row"), ("a", "10.0.0.1:80", "")], "and who tells of it"


async def test_a_supervisor_is_ready_when_all_serve(deps: ProcessDependencies) -> None:
    supervisor = supervisor_of(deps)
    assert supervisor.ready.reason == "no configuration yet"
    with pytest.raises(ConfigError, match="unexpected message Drained"):
        supervisor.handle(WorkerPosition(0, 2), messages.Drained(), b"")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "problem"),
    [("import time; time.sleep(600)", "worker 1 hangs"), ("raise SystemExit(3)", "worker 1 keeps crashing")],
)
@pytest.mark.usefixtures("expected_restarts")
async def test_a_worker_that_does_not_serve_is_reported(
    code: str, problem: str, mock_clock: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handle, "COMMAND", (*QUICK, code))
    problems: list[str] = []
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        supervisor = supervisor_of(deps, count=1, report_problem=lambda problem: problems.append(problem.text))
        (worker,) = supervisor._workers
        worker.served = True
        await nursery.start(supervisor.run)
        while problem not in problems:
            await trio.to_thread.run_sync(time.sleep, 0.001)
            # A process that ends by itself must not seem to run for long.
            mock_clock.jump(0.5 if bool(worker.pid) == ("hangs" in problem) else 0)
        # A faster clock would leave a killed process too little time to end on a busy machine.
        mock_clock.rate = 1
        nursery.cancel_scope.cancel()


async def test_a_problem_stays_while_one_worker_has_it(deps: ProcessDependencies) -> None:
    problems: list[str] = []
    supervisor = supervisor_of(deps, report_problem=lambda problem: problems.append(problem.text))
    for index, text in ((0, "refused"), (1, "refused"), (0, ""), (1, "")):
        supervisor.handle(
            WorkerPosition(index, 2), messages.ResourceProblem(ProblemKind.NEEDED_SERVICE, "redis", text, ""), b""
        )
    assert problems == ["refused", "refused", "refused", ""]
