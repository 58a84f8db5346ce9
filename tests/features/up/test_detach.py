"""`meshd up --detach` and `meshd down` with real processes."""

import json
import os
import shutil
import signal
import sys
from pathlib import Path

import pytest

from meshd.app.process.tree import ProcessTree
from tests.support.system.http import fetch
from tests.support.system.programs import environment, finished_forked, needs_linux, run_command, running, until

pytestmark = [pytest.mark.slow, needs_linux]

MESHD = (sys.executable, "-P", "-m", "meshd")
SERVER = f"{sys.executable} {Path(__file__).with_name('server.py')} $PORT"
DETACH = ("up", "--detach", "--port", "127.0.0.1:0")


@pytest.fixture
def project(tmp_path):
    yield tmp_path
    finished_forked(tmp_path, "down")


def launcher_of(home):
    return json.loads(next(home.glob("run/projects/*/project.json")).read_text())["launcher_pid"]


def states_of(project):
    rows = json.loads(finished_forked(project, "status", "-o", "json")[1])
    return {row["process"]["name"]: row for row in rows if "process" in row}


def test_a_script_starts_checks_and_stops_a_project(project):
    procfile = (
        f"web: sleep 1; {SERVER}\nrelease: true\nworker: until test -e crash; do sleep 0.1; done; echo boom; exit 3\n"
    )
    (project / "Procfile").write_text(procfile)
    # This ends only when no process has the pipe, under any descriptor.
    script = ["sh", "-c", 'text=$("$@" 2>&1 3>&1) && echo "$text"', "sh", *MESHD, *DETACH]
    result = run_command(script, cwd=project, env=environment(project))
    assert (result.returncode, "web is at http" in result.stdout) == (0, True), result.stdout
    rows = states_of(project)
    assert {name: row["state"] for name, row in rows.items()} == {
        "web": "serving",
        "release": "done",
        "worker": "running",
    }
    assert fetch(rows["web"]["process"]["url"].replace("web.localhost", "127.0.0.1")).status == 200
    assert finished_forked(project, "check")[0] == 0
    assert finished_forked(project, *DETACH)[0] == 0
    assert finished_forked(project, *DETACH, "--except", "web")[0] == 78

    (project / "crash").touch()
    until(lambda: states_of(project)["worker"]["process"]["exit_code"] == 3)
    code, text = finished_forked(project, "check")
    assert (code, "worker has exited (exit code 3)" in text) == (1, True), text
    code, text = finished_forked(project, *DETACH)
    assert (code, "| boom" in text) == (1, True), text
    (project / "Procfile").write_text(f"{procfile}new: true\n")
    assert finished_forked(project, *DETACH)[0] == 78

    inner = project / "inner"
    inner.mkdir()
    (inner / "Procfile").touch()
    assert "does not run" in run_command([*MESHD, "down"], cwd=inner, env=environment(project)).stdout
    processes = ProcessTree([launcher_of(project)])
    os.kill(launcher_of(project), signal.SIGSTOP)
    assert (finished_forked(project, "down")[0], processes.pids()) == (0, set())
    assert finished_forked(project, "down")[0] == 0
    assert finished_forked(project, "logs", "worker")[1].splitlines()[1:] == ["boom"]


@pytest.mark.parametrize(("line", "problem"), [("exit 3", "exit code 3"), ("sleep 600", "does not listen")])
def test_a_failed_start_shows_the_log_and_leaves_nothing(project, line, problem):
    (project / "Procfile").write_text(f"web: echo $((6 * 7)); {line}\n")
    code, text = finished_forked(project, *DETACH, "--timeout", "2s")
    assert (code, problem in text, "| 42" in text) == (1, True, True), text
    assert list(project.glob("run/projects/*")) == []


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGKILL, -9)])
def test_an_interrupted_wait_leaves_nothing(project, number, code):
    (project / "Procfile").write_text("web: touch begun; sleep 600\n")
    with running(project, *DETACH, python=("-P",)) as up:
        until((project / "begun").exists)
        processes = ProcessTree([up.process.pid])
        up.process.send_signal(number)
        assert up.wait() == code
        until(lambda: not processes.pids())


@pytest.mark.long
def test_it_outlives_its_processes_but_not_its_directory(tmp_path):
    checkout = tmp_path / "checkout"
    checkout.mkdir()
    (checkout / "Procfile").write_text("release: true\n")
    try:
        assert run_command([*MESHD, *DETACH], cwd=checkout, env=environment(tmp_path)).returncode == 0
        assert run_command([*MESHD, "restart", "release"], cwd=checkout, env=environment(tmp_path)).returncode == 0
        processes = ProcessTree([launcher_of(tmp_path)])
    finally:
        shutil.rmtree(checkout)
    until(lambda: not processes.pids())
