"""Commands that ask a control plane, against one and against what is none."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest
import trio

from meshd.cli.clients import control as clients_control
from meshd.cli.clients import proxy
from meshd.cli.join.tokens import control_state
from meshd.errors import MeshdError, StartError
from meshd.protocol.messages.proxy import NodesResponse
from tests.consoles import Console
from tests.programs import finished, running


@pytest.mark.parametrize(
    ("status", "body", "message"),
    [
        (404, b"<html>", "is not a control plane: another server responds there"),
        (
            404,
            json.dumps({"code": "not_found", "message": "there are /ready, ..."}).encode(),
            "older than this command",
        ),
        (200, b"<html>", "sent an unexpected response: expected JSON"),
        (200, b'{"nodes": [{"name": 5}]}', r"unexpected response: nodes\[0\].name: expected a string, found a number"),
        (500, b"", "responded with status 500"),
    ],
)
def test_what_is_no_answer(console: Console, status: int, body: bytes, message: str) -> None:
    console.answers["/debug/nodes"] = (status, body)
    with pytest.raises(StartError, match=message) as raised:
        clients_control.ask(clients_control.console(console.address), NodesResponse, "nodes")
    assert raised.value.exit_code == 69
    assert f"the control plane's console at {console.address} " in str(raised.value)


@pytest.mark.slow
def test_without_a_console(tmp_path: Path) -> None:
    """The API tells its own user as much."""
    (tmp_path / "store").mkdir()
    flags = ("--store", str(tmp_path / "store"), "--listen", "127.0.0.1:0", "--console", "off")
    with running(tmp_path, "control", *flags) as control:
        control.wait_for("serving")
        assert finished(tmp_path, "proxy-status", "-o", "json") == (0, "[]\n")


def test_nobody_answers_where_one_was_sent() -> None:
    for url in ("https://10.0.0.1:15012", "https://10.0.0.1:15012,https://10.0.0.2:15012"):
        error = clients_control.unreachable_error(url, MeshdError("10.0.0.1:15012: connection refused"))
        assert str(error).startswith(f"no control plane responds at {url}: connection refused; check the address")
        assert error.exit_code == 69


def test_a_login_is_only_advised_where_something_listens(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for name in ("MESHD_RUNTIME_DIR", "XDG_STATE_HOME", "XDG_CONFIG_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"https://127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(StartError, match="log in with"):
            clients_control.resolve_control_plane(url, otherwise="stop")
    with pytest.raises(StartError, match=f"no control plane responds at {url}: connection refused; check the address"):
        clients_control.resolve_control_plane(url, otherwise="stop")


def test_a_control_plane_of_systemd_needs_a_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Users who installed the systemd units have a control plane, but not as their own user."""
    unit = tmp_path / "meshd-control.service"
    unit.symlink_to("/usr/lib/systemd/system/meshd-control.service")
    monkeypatch.setattr(clients_control, "ENABLED_UNIT", unit)
    monkeypatch.delenv("MESHD_RUNTIME_DIR", raising=False)
    for name in ("HOME", "XDG_RUNTIME_DIR", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    with pytest.raises(StartError, match=r"meshd operator add \$USER --role admin`, and then the `meshd login`"):
        clients_control.resolve_control_plane("", otherwise="")
    with pytest.raises(StartError, match="write `sudo` before this command"):
        control_state(None)
    # The user of the control plane gets the usual message.
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path))
    with pytest.raises(StartError, match="no running control plane on this machine"):
        clients_control.resolve_control_plane("", otherwise="")


def test_sudo_on_a_machine_without_a_control_plane(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`sudo meshd` on a machine that has only sidecars."""
    monkeypatch.setattr(clients_control, "BOOTED", tmp_path)
    for name in ("HOME", "XDG_STATE_HOME"):
        monkeypatch.setenv(name, str(tmp_path))
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setattr(clients_control, "RUNTIME_OF_SERVICES", tmp_path)
    with pytest.raises(StartError, match="run this command on the machine of the control plane"):
        clients_control.resolve_control_plane("", otherwise="")
    with pytest.raises(StartError, match="run this command on the machine of the control plane"):
        control_state(None)


def test_proxies_of_systemd_need_sudo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clients_control, "BOOTED", tmp_path)
    monkeypatch.setattr(clients_control, "RUNTIME_OF_SERVICES", tmp_path)
    monkeypatch.delenv("MESHD_RUNTIME_DIR", raising=False)
    with pytest.raises(StartError, match="write `sudo` before this command"):
        trio.run(proxy.find, (), tmp_path)
    # The user of the services gets the usual message.
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path))
    with pytest.raises(StartError, match="no running proxy on this machine"):
        trio.run(proxy.find, (), tmp_path)
