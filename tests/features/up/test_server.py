"""`meshd restart`, `logs` and `attach` with real processes and terminals."""

import contextlib
import fcntl
import os
import re
import select
import signal
import stat
import subprocess
import sys
import termios
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from meshd.features.up.output import open_terminal
from tests.support.system.http import status_and_text
from tests.support.system.programs import PATIENCE, environment, finished, run_command, running, until

pytestmark = pytest.mark.slow

MESHD = (sys.executable, "-P", "-m", "meshd")
SERVER = f"{sys.executable} {Path(__file__).with_name('server.py')} $PORT"
UP = ("up", "--port", "127.0.0.1:0")


class Window:
    """A command with its own controlling terminal."""

    def __init__(self, terminal, process):
        self.terminal, self.process, self.text = terminal, process, ""

    def type(self, keys):
        os.write(self.terminal.master, keys.encode())

    def wait_for(self, pattern):
        def search():
            while select.select([self.terminal.master], [], [], 0)[0]:
                self.text += os.read(self.terminal.master, 65536).decode()
            return re.search(pattern, self.text)

        return until(search, pattern)


@contextlib.contextmanager
def window(project, *arguments, columns=80):
    with open_terminal(columns) as terminal:
        settings = termios.tcgetattr(terminal.slave)
        process = subprocess.Popen(
            [*MESHD, *arguments],
            cwd=project,
            env={**environment(project), "NO_COLOR": "1"},
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),  # noqa: PLW1509
            **dict.fromkeys(("stdin", "stdout", "stderr"), terminal.slave),
        )
        opened = Window(terminal, process)
        try:
            yield opened
        finally:
            process.terminate()
            process.wait(PATIENCE)
            print(opened.text)  # noqa: T201 - pytest shows it when the test fails
        assert termios.tcgetattr(terminal.master) == settings


@contextlib.contextmanager
def running_up(project, procfile):
    (project / "Procfile").write_text(procfile)
    with running(project, *UP, python=("-P",)) as up:
        try:
            yield up
        finally:
            print(up.text)  # noqa: T201 - pytest shows it when the test fails
            up.stop()


def test_restart_reads_the_files_again_and_loses_no_request(tmp_path):
    procfile, dotenv = tmp_path / "Procfile", tmp_path / ".env"
    dotenv.write_text("GREETING=old\n")
    with running_up(tmp_path, f"web: {SERVER}\napi: exit 3\n") as up:
        url = f"http://127.0.0.1:{up.wait_for(r'web.localhost:([0-9]+)')[1]}/"

        def greeting(service="web"):
            status, text = status_and_text(url, "POST", host=f"{service}.localhost")
            assert status == 200
            return text.split()[0]

        dotenv.write_text("GREETING=new\n")
        with ThreadPoolExecutor() as pool:
            result = pool.submit(up.run_meshd, "restart", "web")
            until(lambda: greeting() == "new")
        assert result.result() == (0, "web is restarted\n")

        code, text = up.run_meshd("restart", "api")
        assert (code, "has exited (exit code 3)" in text) == (1, True), text
        procfile.write_text(f"web: GREETING=one {SERVER}\napi: GREETING=two {SERVER}\nmail: true\n")
        assert up.run_meshd("restart", "web", "api")[0] == 0
        assert (greeting(), greeting("api")) == ("one", "two")

        for names, hint in (["web", "apy"], "did you mean api?"), (["mail"], "restart `meshd up`"):
            code, text = up.run_meshd("restart", *names)
            assert (code, hint in text) == (1, True), text
        for file, content, expected in (
            (procfile, "web true\n", (65, "Procfile:1")),
            (procfile, "api: true\n", (1, "no longer has web")),
            (procfile, "web: true\n", None),
            (dotenv, "A=\0\n", (65, ".env:1")),
        ):
            file.write_text(content)
            if expected:
                code, text = up.run_meshd("restart", "web")
                assert (code, expected[1] in text, greeting()) == (expected[0], True, "one"), text
        assert "warning" not in up.text


def test_logs_have_earlier_and_later_lines(tmp_path):
    with running_up(
        tmp_path, "job: echo first; echo; echo second; exit 3\nbusy: seq 6000; echo $PAGER; sleep 600\n"
    ) as up:
        up.wait_for(r"busy +\| cat")
        up.wait_for("job has exited")
        assert up.run_meshd("logs", "job") == (0, "first\n\nsecond\n")
        lines = [line for line in up.run_meshd("logs")[1].splitlines() if "job" in line]
        assert lines == ["job   | first", "job   |", "job   | second", "meshd | job has exited (exit code 3)"]
        assert up.run_meshd("logs", "busy", "--tail", "2") == (0, "6000\ncat\n")
        (tmp_path / "src").mkdir()
        script = ["sh", "-c", '"$@" logs -f job | head -1', "sh", *MESHD]
        assert run_command(script, cwd=tmp_path / "src", env=environment(tmp_path)).stdout == "first\n"
        runtime = next((tmp_path / "run/projects").iterdir()).resolve()
        assert {stat.S_IMODE(path.stat().st_mode) & 0o077 for path in (runtime, *runtime.glob("*.sock"))} == {0}
        with running(tmp_path, "logs", "-f", "--tail", "1") as logs:
            logs.wait_for(r"\|")
            up.stop()
            assert (logs.wait(), "Stopping" in logs.text) == (0, True)
    assert finished(tmp_path, "logs")[0] == 69


def test_pdb_gets_the_keyboard(tmp_path):
    (tmp_path / "app.py").write_text("import os\nanswer = 21\nbreakpoint()\nraise SystemExit(3)\n")
    (tmp_path / "Procfile").write_text(f"api: {sys.executable} app.py\nweb: sleep 600\n")
    with window(tmp_path, *UP) as up:
        up.wait_for(r"api +\| \(Pdb\)")
        up.type("next\n")
        up.wait_for("run `meshd attach api`")
        with window(tmp_path, "attach", "api", columns=123) as first:
            first.wait_for(r"app.py\(\d\).*\n.*\n\(Pdb\) $")
            # Ctrl-S stops nothing, and Ctrl-U erases it.
            first.type("\x13\x15")
            first.type("p answer * 2, os.get_terminal_size().columns\r")
            first.wait_for(r"columns\r\n\(42, 123\)")
            with window(tmp_path, "attach", "api") as second:
                second.wait_for(r"\(Pdb\) $")
                second.type("p answer * 3\r")
                first.wait_for("\n63")
                second.type("\x03")
                assert second.process.wait(PATIENCE) == 0
            with window(tmp_path, "attach", "api") as third:
                third.wait_for(r"\(Pdb\) $")
                third.process.send_signal(signal.SIGTERM)
                assert third.process.wait(PATIENCE) == 143
            first.type("continue\r")
            first.wait_for(r"api has exited \(exit code 3\)")
            assert first.process.wait(PATIENCE) == 0
        code, text = finished(tmp_path, "attach", "api")
        assert (code, "run `meshd restart api`" in text) == (1, True)


def test_without_a_terminal_no_question_waits_and_watchers_stay(tmp_path):
    (tmp_path / "Procfile").write_text(
        "release: test -t 0 || cat\n"
        "css: echo watching; cat; exit 1\n"
        "api: printf 'Install it? '; read answer; touch continued\n"
    )
    command = [*MESHD, *UP, "--", "sh", "-c", "until test -e continued; do sleep 0.1; done"]
    result = run_command(command, cwd=tmp_path, env=environment(tmp_path), stdin=subprocess.DEVNULL)
    assert (result.returncode, "api waits for input" in result.stderr) == (0, True), result.stderr


def test_run_is_quiet_in_a_project(tmp_path):
    with running_up(tmp_path, "web: echo $((6 * 7)); sleep 600\n") as up:
        up.wait_for(r"\| 42")
        assert up.run_meshd("run", "--service", "job", "echo", "done")[1].splitlines()[1:] == ["done"]
        assert " INFO " in up.run_meshd("run", "--service", "job", "--log-level", "info", "true")[1]


def attach_with_input(project, name, text):
    (project / "input").write_text(text)
    with (project / "input").open() as stdin:
        result = run_command([*MESHD, "attach", name], cwd=project, env=environment(project), stdin=stdin)
    return result.returncode, result.stderr


@pytest.mark.parametrize("has_terminal", [False, True])
def test_piped_input_arrives_or_the_command_fails(tmp_path, has_terminal):
    text = "".join(f"{number}\x03\x13\n" for number in range(30000))
    wait = "until test -e input; do sleep 0.1; done; sleep 4"
    procfile = f"slow: {wait}; head -n 30000 >output\nshort: read line\nidle: echo ready; sleep 600\n"
    (tmp_path / "Procfile").write_text(procfile)
    with window(tmp_path, *UP) if has_terminal else running_up(tmp_path, procfile) as up:
        up.wait_for(r"\| ready")
        assert attach_with_input(tmp_path, "slow", text)[0] == 0
        until(lambda: (tmp_path / "output").read_text() == text)
        code, errors = attach_with_input(tmp_path, "short", "one\ntwo\n")
        assert (code, "has not read all input" in errors) == (1, True), errors
        if has_terminal:
            code, errors = attach_with_input(tmp_path, "idle", "x" * 5000)
            assert (code, "shorten the line" in errors) == (1, True), errors
        with ThreadPoolExecutor() as pool:
            result = pool.submit(attach_with_input, tmp_path, "idle", "unread\n")
            until(lambda: finished(tmp_path, "restart", "idle")[0] == 0 and result.done())
        code, errors = result.result()
        assert (code, "restarted before it read" in errors) == (1, True), errors


def test_each_checkout_has_its_own_processes(tmp_path):
    one, other = tmp_path / "one", tmp_path / "one/other"
    (other / "src").mkdir(parents=True)
    procfile = 'job: echo "start $NAME"; while read line; do echo "$NAME got $line"; done\n'
    for project in (one, other):
        (project / ".env").write_text(f"NAME={project.name}\n")
        (project / "run").mkdir(mode=0o700)
    with running_up(one, procfile) as first:
        first.wait_for("start one")
        # Both belong to one user.
        (other / "run/projects").symlink_to(one / "run/projects")
        with running_up(other, procfile) as second:
            second.wait_for("start other")
            assert second.run_meshd("restart", "job")[0] == 0
            assert attach_with_input(one, "job", "hello\n")[0] == 0
            assert first.run_meshd("logs", "job") == (0, "start one\none got hello\n")
            assert second.run_meshd("logs", "job") == (0, "start other\n" * 2)
            (other / "Procfile").write_text("job\n")
            for directory in (other, other / "src"):
                result = run_command([*MESHD, "up", "--", "true"], cwd=directory, env=environment(other))
                assert result.returncode == 0, result.stderr
                assert f"already runs in {other}," in result.stderr
