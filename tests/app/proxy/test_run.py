"""An application and its sidecar live and end together, in order."""

from __future__ import annotations

import fcntl
import os
import signal
import subprocess
import sys
import termios
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import trio
import trio.testing

from meshd.app.process.runtime import ProcessDependencies
from meshd.app.process.tree import ProcessTree
from meshd.app.proxy.command import environment
from meshd.app.proxy.run import ApplicationRunner
from meshd.app.proxy.status import ProxyStatus
from meshd.app.settings import Application
from meshd.children import shell_exit_code
from meshd.net.address import Address
from tests.support.features import needs_features
from tests.support.system.programs import FREE_PORTS, NO_SERVERS, PATIENCE, eventually, finished, run_command
from tests.support.system.programs import environment as environment_of_program

OUTBOUND = Address("127.0.0.1", 15001)


@attrs.define(eq=False)
class FakeSidecar:
    """All that a parent sees of one; ``order`` is what was done with it."""

    order: list[str] = attrs.field(factory=list)
    role: Any = SimpleNamespace(ports=SimpleNamespace(outbound=OUTBOUND), application=None, auto_upstream=None)
    termination_drain: float = 30.0
    status: ProxyStatus = attrs.field(factory=ProxyStatus)

    @property
    def program(self) -> FakeSidecar:
        return self

    proxy = parts = engine = data_plane = program

    def drain_timeout(self, *, stopping: bool) -> float:
        assert stopping
        return self.termination_drain

    async def run(self, deps: ProcessDependencies) -> None:
        deps.on_ready()
        await trio.sleep_forever()

    async def leave(self) -> None:
        self.order.append("leave")

    def stop_inbound(self) -> None:
        self.order.append("stop_inbound")

    async def drain(self) -> None:
        self.order.append("drain")


def runner_of(code: str) -> tuple[ApplicationRunner, FakeSidecar]:
    sidecar: Any = FakeSidecar()
    return ApplicationRunner(
        sidecar, sidecar, Application((sys.executable, "-c", code)), os.environ, propagation_time=0.0
    ), sidecar


DEPS = ProcessDependencies(*[None] * 4)  # type: ignore[arg-type]


async def test_the_application_ends_by_itself() -> None:
    runner, sidecar = runner_of("raise SystemExit(7)")
    with trio.fail_after(30):
        await runner.run(DEPS)
    assert (runner.code, sidecar.order) == (7, ["drain"])
    assert sidecar.status.instance.child_exit_code == 7


async def test_an_application_that_gets_the_stop_signal_first_has_not_failed() -> None:
    runner, sidecar = runner_of("import os; os.kill(os.getpid(), 15)")
    with trio.fail_after(30):
        await runner.run(DEPS)
    assert (runner.code, sidecar.status.instance.child_exit_code) == (143, 0)


async def test_both_are_told_to_end(tmp_path: Path) -> None:
    started = tmp_path / "started"
    runner, sidecar = runner_of(
        f"import pathlib, signal, time; signal.signal(15, lambda *_: exit(3)); pathlib.Path({str(started)!r}).touch();"
        " time.sleep(60)"
    )
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runner.run, DEPS)
            await eventually(started.exists)
            await runner.drain()
            nursery.cancel_scope.cancel()
    assert (runner.code, sidecar.order) == (3, ["leave", "stop_inbound", "drain"])
    assert sidecar.status.instance.child_exit_code == 0


@pytest.mark.slow
async def test_the_application_has_the_current_drain_timeout_of_its_proxy(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    started = tmp_path / "started"
    runner, sidecar = runner_of(
        f"import signal, time; signal.signal(15, signal.SIG_IGN); open({str(started)!r}, 'w'); time.sleep(60)"
    )
    with trio.fail_after(30):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(runner.run, DEPS)
            await eventually(started.exists)
            sidecar.termination_drain = 0.01
            await runner.drain()
            nursery.cancel_scope.cancel()
    assert [vars(each)["after"] for each in caplog.records if "killing it" in each.message] == [0.01]


async def test_an_application_that_never_started_has_not_succeeded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def wait_for_mesh(_self: FakeSidecar, _world: ProcessDependencies) -> None:
        await trio.sleep_forever()

    monkeypatch.setattr(FakeSidecar, "run", wait_for_mesh)
    runner, sidecar = runner_of("")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(runner.run, DEPS)
        await trio.testing.wait_all_tasks_blocked()
        await runner.drain()
        nursery.cancel_scope.cancel()
    assert (runner.code, sidecar.order) == (143, ["drain"])


def test_what_the_application_is_told() -> None:
    reported = environment({"PATH": "/bin", "MESHD_RUN_TOKEN": "secret", "no_proxy": "db,localhost"}, OUTBOUND, {})
    assert reported == {
        "PATH": "/bin",
        "http_proxy": "http://127.0.0.1:15001",
        "HTTP_PROXY": "http://127.0.0.1:15001",
        "no_proxy": "db,localhost,127.0.0.1,::1",
        "NO_PROXY": "db,localhost,127.0.0.1,::1",
    }
    own = {"HTTP_PROXY": "http://proxy.example:3128"}
    assert environment({}, OUTBOUND, own) == own
    assert (shell_exit_code(0), shell_exit_code(7), shell_exit_code(-15)) == (0, 7, 143)


@pytest.mark.slow
def test_the_real_program(tmp_path: Path) -> None:
    run = ("run", "--upstream", "127.0.0.1:1", *FREE_PORTS, *NO_SERVERS, "--")
    code, text = finished(tmp_path, *run, sys.executable, "-c", "import os; print(os.environ['http_proxy']); exit(7)")
    assert (code, "http://127.0.0.1:" in text) == (7, True), text
    assert finished(tmp_path, *run, "/nonexistent/app")[0] == 127


@pytest.mark.slow
def test_standard_output_is_only_for_the_application(tmp_path: Path) -> None:
    """The access log goes to standard error, with the rest of the output of meshd."""
    request = (
        "import http.client, os; client = http.client.HTTPConnection(os.environ['http_proxy'].partition('//')[2]);"
        " client.request('GET', 'http://127.0.0.1:1/'); print('status', client.getresponse().status)"
    )
    arguments = ("run", "--upstream", ":1", *FREE_PORTS, *NO_SERVERS, "--", sys.executable, "-c", request)
    done = run_command([sys.executable, "-m", "meshd", *arguments], env=environment_of_program(tmp_path))
    assert (done.returncode, done.stdout) == (0, "status 503\n")
    assert '"GET / HTTP/1.1" 503' in done.stderr


@needs_features("up")
@pytest.mark.slow
@pytest.mark.parametrize("has_terminal", [False, True])
def test_sigterm_also_ends_the_server_of_a_shell_script(tmp_path: Path, has_terminal: bool) -> None:
    from meshd.features.up.output import open_terminal

    script = f"trap '' HUP; {sys.executable} -uc 'import time; print(6 * 7); time.sleep(600)'; echo done"
    command = [sys.executable, "-m", "meshd", "run", "--upstream", ":1", *FREE_PORTS, *NO_SERVERS, "sh", "-c", script]
    with (
        open_terminal(80) as terminal,
        subprocess.Popen(
            command,
            env=environment_of_program(tmp_path),
            stdin=terminal.slave if has_terminal else subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            start_new_session=True,
            preexec_fn=(lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0)) if has_terminal else None,  # noqa: PLW1509
        ) as run,
    ):
        assert run.stdout.readline() == b"42\n"
        processes = ProcessTree([run.pid])
        try:
            groups = {os.getpgid(pid) for pid in processes.pids()}
            assert (groups == {run.pid}) == has_terminal, "only the terminal's foreground group can read from it"
            run.terminate()
            assert (run.wait(PATIENCE), processes.pids()) == (143, set())
        finally:
            processes.send_signal(signal.SIGKILL)


@pytest.mark.slow
async def test_in_a_terminal_a_background_process_ends_after_its_script(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(os, "ctermid", lambda: os.devnull)
    runner, _ = runner_of("")
    script = f"sleep 60 & echo $! >{tmp_path}/pid; sleep 1.5"
    runner.application = Application(("sh", "-c", script))
    await runner.run(DEPS)
    assert not ProcessTree([int((tmp_path / "pid").read_text())]).pids()


@pytest.mark.slow
def test_auto_needs_the_own_engine_of_meshd_run(tmp_path: Path) -> None:
    for arguments in (("sidecar", "--upstream", "auto"), ("run", "--upstream", "auto", "--workers", "2", "true")):
        code, text = finished(tmp_path, *arguments)
        assert (code, "--upstream" in text) == (2, True)
