"""Commands that ask a control plane, against one and against what is none."""

from __future__ import annotations

import json
import socket
from pathlib import Path

import pytest
import trio

from meshd.app.hot_restart.protocol import create_handover_socket
from meshd.app.paths import DEMO_LINK
from meshd.cli.clients import control, meshes, proxy
from meshd.cli.clients.meshes import hot_restart_directory, runtime_directory
from meshd.cli.clients.state import control_state
from meshd.control import discovery
from meshd.errors import MeshdError, StartError
from meshd.net.clients.service import Service, ServiceError, response_error_message
from meshd.protocol.messages.proxy import NodesResponse
from tests.support.fakes.console import Console
from tests.support.features import needs_features
from tests.support.system.programs import finished, running_control


@pytest.mark.fast_sample(2)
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
        control.query_control_plane(
            control.resolve_control_plane(f"http://{console.address}", fallback_hint=""), NodesResponse, "nodes"
        )
    assert raised.value.exit_code == 69
    assert f"the control plane's console at {console.address} " in str(raised.value)


@pytest.mark.slow
def test_without_a_console(tmp_path: Path) -> None:
    """The API tells its own user as much."""
    with running_control(tmp_path, "--console", "off"):
        assert finished(tmp_path, "proxy-status", "-o", "json") == (0, "[]\n")


def test_nobody_answers_where_one_was_sent() -> None:
    for url in ("https://10.0.0.1:15012", "https://10.0.0.1:15012,https://10.0.0.2:15012"):
        error = control.unreachable_error(url, MeshdError("10.0.0.1:15012: connection refused"))
        assert str(error).startswith(f"no control plane responds at {url}: connection refused; check the address")
        assert error.exit_code == 69


def test_a_login_is_only_advised_where_something_listens() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        url = f"https://127.0.0.1:{server.getsockname()[1]}"
        with pytest.raises(StartError, match="log in with"):
            control.resolve_control_plane(url, fallback_hint="stop")
    with pytest.raises(StartError, match=f"no control plane responds at {url}: connection refused; check the address"):
        control.resolve_control_plane(url, fallback_hint="stop")


def test_a_control_plane_of_systemd_needs_a_login(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Users who installed the systemd units have a control plane, but not as their own user."""
    unit = tmp_path / "meshd-control.service"
    unit.symlink_to("/usr/lib/systemd/system/meshd-control.service")
    monkeypatch.setattr(meshes, "ENABLED_UNIT", unit)
    monkeypatch.delenv("MESHD_RUNTIME_DIR", raising=False)
    with pytest.raises(StartError, match=r"meshd operator add \$USER --role admin`, and then the `meshd login`"):
        control.resolve_control_plane("", fallback_hint="")
    with pytest.raises(StartError, match="run this command with `sudo`"):
        control_state(None)
    # The user of the control plane gets the usual message.
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path))
    with pytest.raises(StartError, match="no running control plane on this machine"):
        control.resolve_control_plane("", fallback_hint="")


def test_sudo_on_a_machine_without_a_control_plane(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`sudo meshd` on a machine that has only sidecars."""
    monkeypatch.setattr(meshes, "SYSTEMD_MARKER", tmp_path)
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setattr(meshes, "RUNTIME", tmp_path)
    with pytest.raises(StartError, match="run this command on the machine of the control plane"):
        control.resolve_control_plane("", fallback_hint="")
    with pytest.raises(StartError, match="run this command on the machine of the control plane"):
        control_state(None)


def test_proxies_of_systemd_need_sudo(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(meshes, "SYSTEMD_MARKER", tmp_path)
    monkeypatch.setattr(meshes, "RUNTIME", tmp_path)
    monkeypatch.delenv("MESHD_RUNTIME_DIR", raising=False)
    with pytest.raises(StartError, match="run this command with `sudo`"):
        trio.run(proxy.find_proxies, (), tmp_path)
    # The user of the services gets the usual message.
    monkeypatch.setenv("MESHD_RUNTIME_DIR", str(tmp_path))
    with pytest.raises(StartError, match="no running proxy on this machine"):
        trio.run(proxy.find_proxies, (), tmp_path)


def leave_word(directory: Path) -> None:
    """As a control plane that runs does."""
    discovery.write(directory, discovery.make_descriptor("https://127.0.0.1:15012", "cluster.local", "roots", "secret"))


@needs_features("up")
def test_who_has_nothing_but_the_demo_means_it(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    from meshd.features.up.runner.session import advertise

    own, demo = tmp_path / "own", tmp_path / "demo"
    environ = {"MESHD_RUNTIME_DIR": str(own)}
    assert runtime_directory(environ) == own
    leave_word(demo)
    with advertise(own / DEMO_LINK, demo):
        assert runtime_directory(environ) == demo
        assert not caplog.text
        assert hot_restart_directory(environ, announce=True).parent == demo
        assert "`meshd demo`" in caplog.text
        with advertise(own / DEMO_LINK, tmp_path / "later"):
            assert runtime_directory(environ) == own, "nobody is there"
    assert list(own.iterdir()) == []


@needs_features("up")
def test_a_mesh_of_ones_own_goes_before_the_demo(tmp_path: Path) -> None:
    from meshd.features.up.runner.session import advertise

    own, demo = tmp_path / "own", tmp_path / "demo"
    environ = {"MESHD_RUNTIME_DIR": str(own)}
    leave_word(demo)
    with advertise(own / DEMO_LINK, demo):
        _, sock = create_handover_socket(own / "takeover")
        with sock:
            assert runtime_directory(environ) == own, "a proxy without a control plane runs"
        assert runtime_directory(environ) == demo
        leave_word(own)
        assert runtime_directory(environ) == own


def test_a_long_refusal_keeps_its_hint():
    body = json.dumps({"message": f"the store lacks {'a policy, ' * 40}", "mend": "correct --store"}).encode()
    error = ServiceError("it", f"responded with status 503: {response_error_message(body)}", status=503, body=body)
    assert str(control.request_error(Service("it", "http://127.0.0.1:1/"), "", error)).endswith("; correct --store")
