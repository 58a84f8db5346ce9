"""The guarantee Contained: a disk that does not respond has the same effect as a full one."""

import json
import signal
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.system.http import get
from tests.support.system.programs import (
    NO_SERVERS,
    answering,
    ca_hash,
    control_arguments,
    gateway_port,
    needs_linux,
    replace_file,
    running,
    until,
)

pytestmark = [pytest.mark.slow, needs_linux]

PYTHON = ("-P", str(Path(__file__).with_name("stalled_disk.py")))


@contextmanager
def stalled(home):
    (home / "stalled").touch()
    yield
    (home / "stalled").unlink()


def test_a_mesh_serves_while_its_disk_is_stalled(tmp_path):
    def run(*arguments, code=0):
        result, text = control.run_meshd(*arguments)
        assert result == code, text
        return text

    state = tmp_path / "disk/control"
    arguments = (*control_arguments(tmp_path, answering(8080, "before")), "--state", str(state))
    with running(tmp_path, *arguments, python=PYTHON) as control:
        url, console = control.wait_for(r"INFO serving api=(\S+) console=(\S+)").groups()
        address = ("--control", url, "--ca-hash", ca_hash(control))
        operator = json.loads(run("operator", "add", "anna", "--role", "admin", "--state", str(state), "-o", "json"))
        (tmp_path / "credential").write_text(operator["credential"])
        run("login", *address[1:], "--credential-file", "credential")
        (tmp_path / "watched").touch()
        token = json.loads(run("token", "create", "door", "--control", url, "-o", "json"))["token"]
        run("cert", "ban", "--node", "thief", "--control", url, code=1)
        unban = ("cert", "unban", "--node", "thief", "--control", url)
        flags = (
            "--token",
            token,
            "-n",
            "default",
            "--service-account",
            "door",
            "--port",
            "8080=127.0.0.1:0",
            *NO_SERVERS,
        )
        with running(tmp_path, "gateway", *address, *flags, forked=True) as gateway:
            page = f"http://127.0.0.1:{gateway_port(gateway)}/"
            until((state / "nodes.json").exists)
            with stalled(tmp_path):
                control.signal(signal.SIGHUP)
                control.wait_for("the audit log cannot be opened again")
                get(f"{console}/ready")
                assert "the disk does not respond" in control.run_meshd("check", "--control", url)[1]
                assert "the disk does not respond" in control.run_meshd(*unban)[1]
                for text in ("during", "still"):
                    replace_file(tmp_path / "store/mesh.yaml", answering(8080, text))
                    until(lambda text=text: get(page) == text)
                gateway.stop()
                control.wait_for("the registrations cannot be written")
        until(lambda: (state / "nodes.json").read_text() == "[]")
        run(*unban)
        assert control.stop() == 0
    assert "Traceback" not in control.text, control.text
