"""Each command with a reader that has left or stalls. ``test_results.py`` runs those that judge or change something."""

import base64
import json
import os
import re
import signal
import subprocess
import sys
import termios
from contextlib import contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshd.app.process.tree import ProcessTree
from meshd.streams import MAX_BACKLOG
from tests.support.results.trial import closed_pipe
from tests.support.results.without_result import RUNNING, SHOWING, command_tree
from tests.support.system.forked_commands import Forked
from tests.support.system.http import application, status_and_text
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    ONLY_ADMIN,
    PATIENCE,
    answering,
    ca_hash,
    environment,
    finished_forked,
    gateway_port,
    needs_linux,
    run_command,
    running_control,
    running_forked,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

ENCODED = base64.b64encode(b"text").decode()
TOKEN = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "a"}, "data": {"token": ENCODED, "ca.crt": ENCODED}}
SERVER = f"{sys.executable} {Path(__file__).parents[1] / 'features/up/server.py'} $PORT"
IGNORES_SIGINT = """
import pathlib, signal, time
signal.signal(signal.SIGINT, lambda *_: pathlib.Path("asked").touch())
pathlib.Path("started").touch()
time.sleep(600)
"""
FAILING_HERE = {"cert local-ca": 1, "password": 2}
"""There is no local CA, and no password on standard input."""
FAILING_AT_START = {"capture node": 78, "intercept": 69, "state mirror": 65}
"""They need a Kubernetes node or cluster, or a mesh with tunnels."""


@contextmanager
def stalled_pipe():
    """The writing end of a full pipe whose reader stays."""
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    with suppress(BlockingIOError):
        while True:
            os.write(writing, b"\n" * 4096)
    os.set_blocking(writing, True)
    with os.fdopen(reading, "rb"), os.fdopen(writing, "wb") as writer:
        yield writer


READERS = {"closed": closed_pipe, "stalled": stalled_pipe}


@pytest.fixture(scope="module")
def mesh(tmp_path_factory):
    """A control plane, a gateway that has served a request, and the input file of a command."""
    home = tmp_path_factory.mktemp("mesh")
    (home / "secret.json").write_text(json.dumps(TOKEN))
    with (
        running_control(home, config=answering(8080)) as control,
        running_forked(home, "gateway", "--port", "8080=127.0.0.1:0", *ONLY_ADMIN) as gateway,
        application() as app,
    ):
        status_and_text(f"http://127.0.0.1:{gateway_port(gateway)}/")
        yield SimpleNamespace(
            home=home,
            api=control.wait_for(r"api=(\S+)")[1],
            ca_hash=ca_hash(control),
            app=app.server_port,
        )


def exit_code(home, words, output, errors=None):
    command = Forked(tuple(words.split()), environment(home), home, output, errors)
    try:
        return command.wait(PATIENCE)
    finally:
        command.kill()


@contextmanager
def started(home, words, output, **options):
    """A new process, because a fork of the tests' template keeps the streams of a command when it becomes a server."""
    command = [sys.executable, "-m", "meshd", *words.split()]
    streams = {"stdin": subprocess.DEVNULL, "stdout": output, "stderr": output}
    with subprocess.Popen(command, cwd=home, env=environment(home), **streams | options) as process:
        try:
            yield process
        finally:
            ProcessTree([process.pid]).send_signal(signal.SIGKILL)


def handles(process, number):
    assert process.poll() is None
    mask = re.search(r"SigCgt:\s+(\w+)", Path(f"/proc/{process.pid}/status").read_text())[1]
    return int(mask, 16) >> (number - 1) & 1


def wait_for_response(process, port, **options):
    def responds():
        assert process.poll() is None
        return status_and_text(f"http://127.0.0.1:{port}/ready", **options)[0] < 500

    until(responds, ignoring=OSError)


def test_help_and_wrong_flags_of_all_commands(tmp_path):
    with closed_pipe() as output:
        for name in command_tree():
            codes = [exit_code(tmp_path, f"{name} {flag}", output) for flag in ("--help", "--wrong")]
            assert codes == [0, 2], name


@pytest.mark.parametrize("name", SHOWING)
def test_a_command_that_shows_something_keeps_its_exit_code(mesh, name):
    words = f"{name} {SHOWING[name].format_map(vars(mesh))}"
    code, text = finished_forked(mesh.home, *words.split())
    assert text
    assert code == FAILING_HERE.get(name, 0), text
    with closed_pipe() as output:
        assert exit_code(mesh.home, words, output) == code


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize(
    "name",
    [
        pytest.param(name, marks=[pytest.mark.long] * (name == "demo"))
        for name in RUNNING
        if name not in FAILING_AT_START
    ],
)
def test_a_process_serves_until_the_first_signal(mesh, tmp_path, name, reader):
    (tmp_path / "empty").mkdir()
    (tmp_path / "mesh.yaml").write_text(answering(8080))
    (tmp_path / "Procfile").write_text(f"web: {SERVER}\n")
    token = finished_forked(mesh.home, "token", "create", "--state", "state", "--node", reader)[1].split()[-1]
    port = free_port()
    words = f"{name} {RUNNING[name].format(port=port, token=token, **vars(mesh))}"
    with READERS[reader]() as output, started(tmp_path, words, output) as process:
        until(lambda: handles(process, signal.SIGTERM))
        if "{port}" in RUNNING[name]:
            wait_for_response(process, port)
        processes = ProcessTree([process.pid])
        process.terminate()
        assert process.wait(PATIENCE) == (128 + signal.SIGTERM if name in {"run", "capture wait"} else 0)
        assert not processes.pids()


@pytest.mark.parametrize("name", FAILING_AT_START)
def test_a_process_that_cannot_start_keeps_its_exit_code(tmp_path, name):
    # In a user namespace, the command is not root, so it cannot change this machine.
    if run_command(["sh", "-c", "unshare --user true"]).returncode:
        pytest.skip("it needs user namespaces")
    command = ["unshare", "--user", sys.executable, "-m", "meshd", *f"{name} {RUNNING[name]}".split()]
    with closed_pipe() as output:
        done = subprocess.run(
            command,
            cwd=tmp_path,
            env=environment(tmp_path),
            stdout=output,
            stderr=output,
            timeout=PATIENCE,
            check=False,
        )
    assert done.returncode == FAILING_AT_START[name]


@pytest.mark.parametrize("flags", ["", "--mesh"])
def test_tap_ends_when_its_reader_leaves_although_no_request_comes(mesh, flags):
    with started(mesh.home, f"tap {flags}", subprocess.PIPE) as tap:
        assert b"watching" in tap.stderr.readline()
        tap.stdout.close()
        assert tap.wait(PATIENCE) == 0


@pytest.mark.parametrize("stalls", [False, True])
def test_top_ends_with_its_terminal_and_after_ctrl_s(mesh, stalls):
    master, slave = os.openpty()
    with (
        os.fdopen(master, "rb", 0) as screen,
        os.fdopen(slave, "wb") as terminal,
        started(mesh.home, "top", terminal, stdin=terminal) as top,
    ):
        screen.read(1)
        if stalls:
            termios.tcflow(slave, termios.TCOOFF)
            top.terminate()
        else:
            screen.close()
        assert top.wait(PATIENCE) == 0


@pytest.mark.parametrize("words", ["token create shop", "operator add ann", "operator add ann -o json", "backup -"])
def test_output_that_cannot_be_repeated_must_not_be_lost(mesh, tmp_path, words):
    with closed_pipe() as output, (tmp_path / "errors").open("wb") as errors:
        assert exit_code(mesh.home, f"{words} --state state", output, errors) == 1
    last_line = (tmp_path / "errors").read_text().splitlines()[-1]
    assert last_line.startswith("meshd: standard output cannot be written (it is closed), so ")


def test_up_runs_its_command_without_a_reader(tmp_path):
    (tmp_path / "Procfile").write_text(f"web: {SERVER}\n")
    (tmp_path / "check").write_text("exit 7")
    with closed_pipe() as output, started(tmp_path, "up --port 127.0.0.1:0 sh check", output) as up:
        assert up.wait(PATIENCE) == 7


def test_up_counts_the_lines_that_it_drops(tmp_path):
    lines = MAX_BACKLOG // 10_000 + 200
    talk = f"seq -f %10000g {lines}; touch done; while sleep 0.05; do echo more; done"
    (tmp_path / "Procfile").write_text(f"talk: {talk}\n")
    with started(tmp_path, "up --port 127.0.0.1:0", subprocess.PIPE, stderr=subprocess.STDOUT) as up:
        until((tmp_path / "done").exists)
        assert any(re.search(rb"meshd \| [\d,]+ lines dropped", line) for line in up.stdout)
        up.terminate()
        assert up.wait(PATIENCE) == 0


def test_the_second_signal_ends_up_with_a_stalled_reader(tmp_path):
    (tmp_path / "web.py").write_text(IGNORES_SIGINT)
    (tmp_path / "Procfile").write_text(f"web: {sys.executable} web.py\n")
    with stalled_pipe() as output, started(tmp_path, "up --port 127.0.0.1:0", output) as up:
        until((tmp_path / "started").exists)
        processes = ProcessTree([up.pid])
        up.terminate()
        until((tmp_path / "asked").exists)
        up.terminate()
        assert up.wait(PATIENCE) == 0
        until(lambda: not processes.pids())
