"""What `--wait` and `meshd publish` say about real proxies."""

import signal
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.builders.resources import app_policy
from tests.support.builders.tokens import Signer
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import Handler, ThreadedServer, application
from tests.support.system.programs import (
    FREE_PORTS,
    QUIET,
    finished_forked,
    needs_linux,
    running_control,
    running_forked,
    until,
)

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


class Issuer(Handler):
    def do_GET(self) -> None:
        self.reply(200 if self.path == "/keys" else 404, Signer().jwks.encode())


def start(stack: ExitStack, home: Path, *arguments: str):
    proxy = stack.enter_context(running_forked(home, *arguments, *QUIET))
    proxy.wait_for("INFO ready")
    return proxy


@needs_linux
@pytest.mark.parametrize("has_envoy", [False, pytest.param(True, marks=pytest.mark.long)], ids=["workers", "envoy"])
def test_wait_knows_the_lists_and_keys_of_other_processes(tmp_path: Path, *, has_envoy: bool) -> None:
    def apply(kind: str, fields: str) -> tuple[int, str]:
        (file := tmp_path / "change.yaml").write_text(app_policy(kind, "shop", fields))
        return finished_forked(tmp_path, "apply", "-f", str(file), "--wait", "--force")

    (lists := tmp_path / "lists").mkdir()
    (lists / "right.txt").write_text("192.0.2.7\n")
    mode = ("--envoy", envoy_path(), "--workers", "1") if has_envoy else ("--workers", "2")
    with running_control(tmp_path), ThreadedServer(Issuer) as issuer, ExitStack() as stack:
        port = issuer.server_port
        sidecar = ("sidecar", *FREE_PORTS, "--upstream", f":{port}", "--service")
        start(stack, tmp_path, *sidecar, "login")
        shop = start(stack, tmp_path, *sidecar, "shop", "--lists", str(lists), *mode)
        # Only the mesh knows the name of the issuer.
        keys = "jwtRules: [{issuer: me, jwksUri: 'http://login:%d/%s'}]"
        for kind, wrong, right in (
            ("AccessList", "action: DENY, file: wrong.txt", "action: DENY, file: right.txt"),
            ("RequestAuthentication", keys % (port, "wrong"), keys % (port, "keys")),
        ):
            code, text = apply(kind, wrong)
            assert (code, f"NOT_LOADED: {kind} default/shop" in text) == (1, True), text
            code, text = apply(kind, right)
            assert code == 0, text
        assert shop.stop() == 0
        assert "Traceback" not in shop.text


def test_publish_names_a_gateway_without_a_connection(tmp_path: Path) -> None:
    with running_control(tmp_path), application() as app, ExitStack() as stack:
        start(stack, tmp_path, "sidecar", *FREE_PORTS, "--upstream", f":{app.server_port}", "--service", "shop")
        gateway = ("gateway", "--port", "8080=127.0.0.1:0", "--name")
        start(stack, tmp_path, *gateway, "connected")
        lost = start(stack, tmp_path, *gateway, "lost")
        assert finished_forked(tmp_path, "wait")[0] == 0
        lost.signal(signal.SIGKILL)
        until(lambda: "UNKNOWN" in finished_forked(tmp_path, "proxy-status")[1])
        code, text = finished_forked(tmp_path, "publish", "shop", "http://shop.test:8080", "--timeout", "1")
        assert (code, "meshd forget lost" in text) == (4, True), text
