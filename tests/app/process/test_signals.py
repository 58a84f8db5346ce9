"""No signal ends a process without a log line, and log files can be rotated."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from meshd.app.process.signals import Effect, RedirectedStreams, effect_of, handled_signals, name_of
from tests.support.features import needs_features
from tests.support.system.programs import PATIENCE, needs_linux, run_command, until

PROGRAM = """
import trio
from meshd.app.process import runtime
from meshd.app.settings import Logging

class Idle:
    async def run(self, world):
        runtime.logger.info("ready")
        await trio.sleep_forever()
    async def drain(self): pass
    def reload(self): runtime.logger.info("reloaded")

runtime.run(Idle(), Logging())
"""
SILENT = {"SIGALRM", "SIGPIPE", "SIGXFSZ"}
"""They are ignored."""


@needs_linux
def test_the_effect_of_each_signal() -> None:
    effects = {name_of(number): effect_of(number) for number in handled_signals()}
    assert {name for name, effect in effects.items() if effect is Effect.STOP} == {
        *("SIGINT", "SIGPWR", "SIGQUIT", "SIGTERM")
    }
    assert effects["SIGHUP"] is Effect.RELOAD
    assert effects["SIGUSR1"] is Effect.REOPEN
    assert effects["SIGUSR2"] is Effect.NONE
    assert effects["SIGRTMIN+3"] is Effect.NONE


@needs_features("up")
def test_a_closed_terminal_stops_the_demo() -> None:
    from meshd.features.up.runner.session import stops_launcher

    assert stops_launcher(signal.SIGHUP)
    assert stops_launcher(signal.SIGTERM)
    assert not stops_launcher(signal.SIGUSR1)
    assert not stops_launcher(signal.SIGUSR2)


@needs_linux
def test_a_renamed_file_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "meshd.log"
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT, 0o640)
    try:
        streams = RedirectedStreams.of_process((descriptor,))
        os.write(descriptor, b"1")
        streams.reopen()
        os.write(descriptor, b"2")
        path.rename(tmp_path / "meshd.log.1")
        os.write(descriptor, b"3")
        streams.reopen()
        os.write(descriptor, b"4")
        path.unlink()
        streams.reopen()
        os.write(descriptor, b"5")
    finally:
        os.close(descriptor)
    assert (tmp_path / "meshd.log.1").read_text() == "123"
    assert path.read_text() == "5"
    assert path.stat().st_mode & 0o777 == 0o640


@needs_linux
def test_a_worker_follows_its_supervisor(tmp_path: Path) -> None:
    path = tmp_path / "meshd.log"
    supervisor, worker = (os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND) for _ in range(2))
    try:
        first, second = (RedirectedStreams.of_process((each,)) for each in (supervisor, worker))
        path.rename(tmp_path / "meshd.log.1")
        second.follow()
        os.write(worker, b"1")
        first.reopen()
        second.follow()
        os.write(worker, b"2")
    finally:
        os.close(supervisor)
        os.close(worker)
    assert ((tmp_path / "meshd.log.1").read_text(), path.read_text()) == ("1", "2")


@needs_linux
def test_a_file_that_cannot_be_opened_stays_in_use(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    (tmp_path / "logs").mkdir()
    descriptor = os.open(tmp_path / "logs" / "meshd.log", os.O_WRONLY | os.O_CREAT, 0o640)
    try:
        streams = RedirectedStreams.of_process((descriptor,))
        (tmp_path / "logs").rename(tmp_path / "old")
        streams.reopen()
        os.write(descriptor, b"1")
    finally:
        os.close(descriptor)
    assert (tmp_path / "old" / "meshd.log").read_text() == "1"
    assert "its old file stays in use" in caplog.text


def test_a_pipe_is_no_log_file() -> None:
    reader, writer = os.pipe()
    try:
        assert RedirectedStreams.of_process((reader, writer)).paths == {}
    finally:
        os.close(reader)
        os.close(writer)


@pytest.fixture
def process(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A process that runs until a signal ends it, with its log in a file."""
    with (tmp_path / "log").open("wb") as log, subprocess.Popen([sys.executable, "-c", PROGRAM], stderr=log) as process:
        wait_for(tmp_path / "log", "ready")
        yield process
        process.kill()


def wait_for(log: Path, text: str) -> None:
    until(lambda: text in log.read_text(), f"no {text!r} in {log}", ignoring=FileNotFoundError)


@pytest.mark.slow
def test_signals_without_an_effect_do_not_end_a_process(process: subprocess.Popen[bytes], tmp_path: Path) -> None:
    for number in handled_signals():
        if effect_of(number) is Effect.NONE:
            process.send_signal(number)
            wait_for(tmp_path / "log", f"this signal has no effect signal={name_of(number)}\n")
    for name in SILENT:
        process.send_signal(signal.Signals[name])
    process.send_signal(signal.SIGHUP)
    wait_for(tmp_path / "log", "reloaded")
    assert process.poll() is None


@pytest.mark.slow
def test_logs_are_rotated_as_logrotate_does_it(process: subprocess.Popen[bytes], tmp_path: Path) -> None:
    (tmp_path / "log").rename(tmp_path / "log.1")
    process.send_signal(signal.SIGUSR1)
    wait_for(tmp_path / "log", "opening the log files again")
    wait_for(tmp_path / "log", "reloaded")
    assert "opening" not in (tmp_path / "log.1").read_text()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "line"),
    [
        ("SIGTERM", "stopping signal=SIGTERM"),
        ("SIGQUIT", "stopping signal=SIGQUIT"),
        ("SIGPWR", "stopping signal=SIGPWR"),
        ("SIGXCPU", "the CPU time limit is reached"),
        ("SIGSYS", "stopping immediately signal=SIGSYS"),
        ("SIGTRAP", "stopping immediately signal=SIGTRAP"),
        ("SIGSEGV", "Fatal Python error: Segmentation fault"),
        ("SIGABRT", "Fatal Python error: Aborted"),
        ("SIGBUS", "Fatal Python error: Bus error"),
    ],
)
@pytest.mark.sample(3)
def test_a_signal_that_ends_a_process_is_logged(
    process: subprocess.Popen[bytes], tmp_path: Path, name: str, line: str
) -> None:
    process.send_signal(signal.Signals[name])
    process.wait(PATIENCE)
    assert line in (tmp_path / "log").read_text()


def test_a_command_that_runs_until_a_signal_reports_it() -> None:
    code = """
import os, signal
from meshd.app.process.signals import report_signals
report_signals()
for number in (signal.SIGUSR1, signal.SIGUSR2, signal.SIGALRM, signal.SIGTERM):
    os.kill(os.getpid(), number)
"""
    done = run_command([sys.executable, "-c", code])
    assert (done.stderr, done.returncode) == ("meshd: ended by SIGTERM\n", -signal.SIGTERM)


@needs_linux
def test_a_signal_that_the_system_keeps_is_left_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    assert signal.SIGRTMAX in handled_signals()

    def refuse(number: int, action: object) -> None:
        # As Valgrind does.
        if action != signal.SIG_DFL:
            raise OSError(22, "Invalid argument")

    monkeypatch.setattr(signal, "signal", refuse)
    found = handled_signals()
    assert signal.SIGRTMAX not in found
    assert signal.SIGUSR2 in found
