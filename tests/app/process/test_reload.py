"""A reload fails if the process does not use a setting."""

from __future__ import annotations

import os
import signal
import subprocess
import sys

import pytest

from tests.app.gateways import addresses_of, gateway_arguments
from tests.support.system.http import get
from tests.support.system.programs import answering, environment, finished, run_command, running_control, running_forked

pytestmark = pytest.mark.slow

WRONG = answering(8080).replace("status: 200", "state: 200")


def test_a_gateway_reports_its_files(tmp_path):
    with running_forked(tmp_path, *gateway_arguments(tmp_path, "one")) as program:
        url, reload = f"http://{addresses_of(program)[0]}/", ("reload", str(program.process.pid))
        (tmp_path / "one.yaml").write_text(answering(8080, "two"))
        assert finished(tmp_path, *reload) == (0, "")
        assert get(url) == "two"
        (tmp_path / "one.yaml").write_text(WRONG)
        code, text = finished(tmp_path, *reload)
        assert (code, get(url)) == (1, "two")
        assert "one.yaml:" in text
        assert "unknown field" in text


def test_a_control_plane_reports_its_store_and_changed_variables(tmp_path):
    def reload_as_systemd(**variables):
        variables |= environment(tmp_path) | {"MAINPID": pid}
        command = [sys.executable, "-m", "meshd", "reload", pid]
        return run_command(command, env=variables)

    with running_control(tmp_path) as program:
        pid = str(program.process.pid)
        assert reload_as_systemd().returncode == 0
        (tmp_path / "store/wrong.yaml").write_text(WRONG)
        result = reload_as_systemd(MESHD_CONTROL_LOG_LEVEL="debug")
        assert result.returncode == 1
        assert "wrong.yaml:" in result.stderr
        assert "MESHD_CONTROL_LOG_LEVEL has changed" in result.stderr


def accept_hangup():
    """Tests that run under nohup would pass on its setting."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL)


def test_a_process_without_a_socket_gets_the_signal(tmp_path):
    with subprocess.Popen(["sleep", "600"], preexec_fn=accept_hangup) as process:  # noqa: PLW1509
        code, text = finished(tmp_path, "reload", str(process.pid))
        assert (code, process.wait()) == (4, -signal.SIGHUP)
    assert "reported no result" in text
    assert finished(tmp_path, "reload", str(process.pid))[0] == 1


def test_a_detached_takeover_has_a_result(tmp_path):
    flags = (*gateway_arguments(tmp_path, "two"), "--takeover", "--detach")
    code, text = finished(tmp_path, *flags)
    assert code == 78
    assert "needs a restart" in text
    with running_forked(tmp_path, *gateway_arguments(tmp_path, "one")) as old:
        url = f"http://{addresses_of(old)[0]}/"
        (tmp_path / "two.yaml").write_text(WRONG)
        assert (finished(tmp_path, *flags)[0], get(url)) == (65, "one")
        with running_forked(tmp_path, *gateway_arguments(tmp_path, "two"), "--takeover", "--detach") as new:
            pid = int(new.wait_for(r"ready .*pid=(\d+)")[1])
            try:
                assert (new.wait(), old.wait(), get(url)) == (0, 0, "two")
            finally:
                os.kill(pid, signal.SIGKILL)
