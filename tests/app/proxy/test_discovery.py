"""What a proxy is told of its control plane is judged before anybody is called."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from meshd.app.proxy import discovery
from meshd.app.settings import ControlAccess
from meshd.app.state import AGENT_SOCKET, SYSTEM_AGENT_SOCKET
from meshd.control.discovery import LocalDescriptor
from meshd.errors import StartError
from meshd.net.unix import listen_unix
from tests.support.builders.pki import make_ca
from tests.support.system.programs import needs_linux


@pytest.mark.parametrize(
    ("bundle", "why"),
    [
        (lambda ca: ca.issue("spiffe://a/ns/b/sa/c").chain_pem, "not of a CA: use the certificate"),
        (lambda ca: "nothing", "there is no certificate in it"),
        (lambda ca: "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----", "cannot be read"),
    ],
)
def test_roots_that_can_prove_nobody_are_refused_at_start(bundle, why) -> None:
    access = ControlAccess("https://127.0.0.1:1", trust_bundle=bundle(make_ca()))
    with pytest.raises(StartError, match=f"--trust-bundle is not valid: .*{why}"):
        discovery.find_control(access, {}, time.time)


@pytest.mark.parametrize(
    ("access", "own"),
    [
        (ControlAccess(), True),
        (ControlAccess("https://localhost:15012"), True),
        (ControlAccess("https://127.0.0.1:15013"), False),
        (ControlAccess("https://10.0.0.1:15012"), False),
        (ControlAccess("https://127.0.0.1:15012,https://10.0.0.1:15012"), False),
        (ControlAccess("https://127.0.0.1:15012", token="meshd1.a.b"), False),
    ],
)
def test_the_control_plane_of_this_user_needs_no_proof(
    access: ControlAccess, own: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = LocalDescriptor("https://127.0.0.1:15012", "cluster.local", "roots", "secret", 1)
    monkeypatch.setattr("meshd.control.discovery.find", lambda _directory: found)
    expected = ControlAccess(found.url, found.secret, found.bundle) if own else access
    assert discovery.find_control(access, {}, time.time) == expected


@needs_linux
def test_the_agent_is_where_the_environment_says_or_at_its_usual_place(tmp_path: Path) -> None:
    environ = {"MESHD_RUNTIME_DIR": str(tmp_path)}
    assert discovery.find_agent(environ) in ("", str(SYSTEM_AGENT_SOCKET))
    with listen_unix(tmp_path / AGENT_SOCKET, mode=0o600):
        assert discovery.find_agent(environ) == str(tmp_path / AGENT_SOCKET)
        for message, path in (
            ("unix:///run/spire/api.sock", "/run/spire/api.sock"),
            ("unix:/run/spire/api.sock", "/run/spire/api.sock"),
            ("unix://host/api.sock", ""),
            ("unix:api.sock", ""),
            ("tcp://127.0.0.1:1", ""),
        ):
            assert discovery.find_agent({**environ, "SPIFFE_ENDPOINT_SOCKET": message}) == path
