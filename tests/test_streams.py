"""Readers that stall or leave. The commands here are small programs behind the real ``main``."""

import os
import signal
import socket
import subprocess
import sys
import termios
import textwrap
from contextlib import ExitStack, contextmanager

import pytest

from meshd import streams
from meshd.streams import Destination
from tests.support.system.programs import PATIENCE, environment, needs_linux, until

LINES = b"".join(b"%99d\n" % number for number in range(5000))
"""More than a pipe, a socket or a terminal holds."""
PROGRAM = """
import os, signal, sys, time
from pathlib import Path
import meshd.cli.main, meshd.cli.version
from meshd import streams

def print_much():
    for number in range(5000):
        print(f"{{number:99}}", file=(sys.stdout, sys.stderr)[number % 2], flush=True)

def version():
{body}

meshd.cli.version.version = version
meshd.cli.main.main()
"""


def nonblocking_pipe(_directory):
    reader, writer = os.pipe()
    os.set_blocking(writer, False)
    return reader, writer


def named_pipe(directory):
    os.mkfifo(directory / "pipe")
    reader = os.open(directory / "pipe", os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(reader, True)
    return reader, os.open(directory / "pipe", os.O_WRONLY)


def terminal(_directory):
    master, slave = os.openpty()
    mode = termios.tcgetattr(slave)
    mode[1] &= ~termios.OPOST
    termios.tcsetattr(slave, termios.TCSANOW, mode)
    return master, slave


KINDS = {
    "pipe": lambda _directory: os.pipe(),
    "non-blocking pipe": nonblocking_pipe,
    "named pipe": named_pipe,
    "socket": lambda _directory: [each.detach() for each in socket.socketpair()],
    "terminal": terminal,
}


@contextmanager
def opened(kind, directory):
    reading, writing = KINDS[kind](directory)
    with os.fdopen(reading, "rb") as reader, os.fdopen(writing, "wb") as writer:
        yield reader, writer


@pytest.fixture
def start(tmp_path):
    """Starts a command with this body. Both of its streams lead to a reader of this kind."""

    def start(body, kind="pipe", **options):
        reader, writer = stack.enter_context(opened(kind, tmp_path))
        program = PROGRAM.format(body=textwrap.indent(textwrap.dedent(body), "    "))
        options = {"stdin": subprocess.DEVNULL, "stdout": writer, "stderr": writer} | options
        command = [sys.executable, "-c", program, "version"]
        process = stack.enter_context(subprocess.Popen(command, cwd=tmp_path, env=environment(tmp_path), **options))
        stack.callback(process.kill)
        return process, reader

    with ExitStack() as stack:
        yield start


@pytest.mark.parametrize("kind", KINDS)
def test_a_stalled_reader_delays_no_write_and_gets_everything(kind, tmp_path):
    with opened(kind, tmp_path) as (reader, writer):
        was_blocking = os.get_blocking(writer.fileno())
        destination = Destination(writer.fileno())
        for line in LINES.splitlines(keepends=True):
            destination.write(line)
        assert not destination.is_closed()
        assert reader.read(len(LINES)) == LINES
        destination.wait(PATIENCE)
        assert (destination.error, os.get_blocking(writer.fileno())) == (None, was_blocking)


@needs_linux
@pytest.mark.parametrize("kind", KINDS)
def test_a_reader_that_leaves_is_no_failure(kind, tmp_path):
    with opened(kind, tmp_path) as (reader, writer):
        destination = Destination(writer.fileno())
        destination.write(LINES)
        reader.close()
        assert destination.is_closed()
        destination.wait(PATIENCE)
        destination.write(LINES)
        assert (destination.error is not None, destination.has_failed) == (True, False)


def test_a_server_drops_what_exceeds_the_backlog(monkeypatch, tmp_path):
    monkeypatch.setattr(streams, "MAX_BACKLOG", len(LINES) // 2)
    monkeypatch.setattr(streams, "_EXIT_TIMEOUTS", {0})
    with opened("pipe", tmp_path) as (reader, writer):
        destination = Destination(writer.fileno())
        destination.write(LINES)
        destination.write(b"dropped")
        assert reader.read(len(LINES)) == LINES
        destination.write(b"written")
        assert reader.read(7) == b"written"
        destination.wait(PATIENCE)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pipe", "terminal"])
def test_the_work_is_done_before_anything_is_read(start, tmp_path, kind):
    process, reader = start("print_much(); Path('done').touch(); sys.exit(3)", kind)
    until((tmp_path / "done").exists)
    assert process.poll() is None
    assert reader.read(len(LINES)) == LINES
    assert process.wait(PATIENCE) == 3


@pytest.mark.slow
def test_a_command_waits_at_the_limit_and_loses_nothing(start, tmp_path):
    body = """
    streams.MAX_BACKLOG = 1000
    for number in range(5000):
        if streams.is_full(sys.stdout):
            Path("full").touch()
        print(f"{number:99}", flush=True)
    Path("done").touch()
    """
    process, reader = start(body)
    until((tmp_path / "full").exists)
    assert reader.read(1000) == LINES[:1000]
    assert not (tmp_path / "done").exists()
    assert reader.read(len(LINES) - 1000) == LINES[1000:]
    assert process.wait(PATIENCE) == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rest", "number", "code"),
    [
        ("time.sleep(600)", signal.SIGINT, 130),
        ("time.sleep(600)", signal.SIGTERM, -signal.SIGTERM),
        ("streams.MAX_BACKLOG = 1; print_much()", signal.SIGINT, 130),
    ],
)
def test_one_signal_ends_a_command_with_a_stalled_reader(start, tmp_path, rest, number, code):
    process, _ = start(f"print_much()\ntry: Path('printed').touch(); {rest}\nfinally: print_much()")
    until((tmp_path / "printed").exists)
    process.send_signal(number)
    assert process.wait(PATIENCE) == code


@pytest.mark.slow
@pytest.mark.parametrize(("code", "expected"), [(0, 130), (3, 3)])
def test_an_interrupted_delivery_keeps_a_failure(start, code, expected):
    interrupt = "signal.signal(signal.SIGALRM, signal.default_int_handler); signal.setitimer(signal.ITIMER_REAL, 0.5)"
    process, _ = start(f"print_much(); {interrupt}; sys.exit({code})")
    assert process.wait(PATIENCE) == expected


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize(("code", "expected"), [(0, 1), (3, 3)])
def test_a_full_disk_is_an_error_after_the_work(start, tmp_path, code, expected):
    with os.fdopen(os.open("/dev/full", os.O_WRONLY), "wb") as full:
        process, reader = start(f"print('x', flush=True); Path('done').touch(); sys.exit({code})", stdout=full)
    assert process.wait(PATIENCE) == expected
    assert reader.readline() == b"meshd: the output cannot be written: no space left on device\n"
    assert (tmp_path / "done").exists()


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize(("hangs_up", "code"), [(True, 3), (False, -signal.SIGHUP)])
def test_a_closed_terminal_does_not_end_the_work(start, tmp_path, hangs_up, code):
    body = """
    print("started")
    while not Path("continue").exists():
        time.sleep(0.01)
    print_much()
    sys.exit(3)
    """
    process, reader = start(body, "terminal")
    reader.readline()
    if hangs_up:
        reader.close()
    process.send_signal(signal.SIGHUP)
    (tmp_path / "continue").touch()
    assert process.wait(PATIENCE) == code


@pytest.mark.slow
def test_a_fork_has_its_own_backlog(start):
    body = """
    print_much()
    if not os.fork():
        print("#", end="")
        sys.exit(0)
    os.wait()
    """
    process, reader = start(body)
    assert reader.read(len(LINES) + 1).replace(b"#", b"") == LINES
    assert process.wait(PATIENCE) == 0


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize("kind", ["pipe", "terminal"])
@pytest.mark.parametrize("leaves", [False, True])
def test_the_reader_does_not_affect_docker(start, tmp_path, kind, leaves):
    body = """
    import trio
    from meshd.features.rollouts.deploy.docker import Docker

    script = "set -e; [ ! -t 2 ] || touch terminal; seq -f %99g 0 2499; seq -f %99g 2500 4999 >&2"
    trio.run(lambda: Docker("sh").show("-c", script, timeout=60))
    Path("done").touch()
    """
    process, reader = start(body, kind)
    if leaves:
        reader.read(1)
        reader.close()
    until(lambda: (tmp_path / "done").exists() or process.poll() is not None)
    if not leaves:
        assert reader.read(len(LINES)) == LINES
    assert (process.wait(PATIENCE), (tmp_path / "terminal").exists()) == (0, kind == "terminal")


@pytest.mark.slow
def test_the_reader_does_not_affect_the_command_after_a_certificate(start):
    body = """
    from types import SimpleNamespace
    from meshd.cli.cert.fetch import IdentityFiles

    IdentityFiles(Path(), then="seq 100000").write(SimpleNamespace(bundle_pem="", key_pem="", chain_pem=""))
    """
    process, reader = start(body)
    reader.close()
    assert process.wait(PATIENCE) == 0


@pytest.mark.slow
def test_a_closed_connection_is_still_reported(start):
    process, reader = start("raise BrokenPipeError(32, 'Broken pipe')")
    assert b"unexpected BrokenPipeError" in reader.readline()
    assert process.wait(PATIENCE) == 1
