"""The section "Static files" of docs/gateway/publish.md works with the real nginx."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.support.servers.web import nginx
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.pages import read_page
from tests.support.system.ports import free_port
from tests.support.system.programs import ONLY_ADMIN, PATIENCE, finished_forked, running_control, running_forked

pytestmark = [pytest.mark.slow, pytest.mark.undisturbed(reason="test_gateway_pages.py disturbs a gateway with routes")]

SECTION = read_page("gateway/publish.md").partition("\n## Static files\n")[2].partition("\n## ")[0]
SHOP, SITE = "shop.example.com", "www.example.com"
OTHER_PORTS = ("--outbound=127.0.0.1:0", *ONLY_ADMIN)


class Application(Handler):
    def do_GET(self) -> None:
        self.reply(200, b"shop")


@pytest.fixture
def files_port(tmp_path: Path) -> Iterator[int]:
    """nginx with the settings of the page."""
    root = tmp_path / "www"
    (root / "static").mkdir(parents=True)
    (root / "index.html").write_text("home")
    (root / "static/app.css").write_text("style")
    (settings,) = re.findall(r"listen 127\.0\.0\.1:8081;\n(.*?)\}", SECTION, re.DOTALL)
    with nginx(tmp_path, settings.replace("/var/www/shop", str(root))) as port:
        yield port


def get(port: int, host: str, path: str) -> str:
    """The target of a redirect, or else the body."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=PATIENCE)) as connection:
        connection.request("GET", path, headers={"host": host})
        with connection.getresponse() as response:
            return response.getheader("location") or response.read().decode()


def expect_files_beside_the_application(port: int) -> None:
    assert [get(port, SHOP, path) for path in ("/static/app.css", "/static", "/cart")] == ["style", "/static/", "shop"]


def test_with_a_sidecar(files_port: int, tmp_path: Path) -> None:
    text = SECTION.replace(":8081", f":{files_port}").replace(":17006 --port-offset 2000", ":0")
    sidecar, *publish = map(shlex.split, re.findall(r"^meshd ((?:sidecar|publish) .*)", text, re.MULTILINE))
    shop_sidecar = ("sidecar", "--service=shop", "--inbound=127.0.0.1:0", *OTHER_PORTS)
    port = free_port()
    with (
        ThreadedServer(Application) as shop,
        running_control(tmp_path),
        running_forked(tmp_path, *sidecar, *OTHER_PORTS) as files,
        running_forked(tmp_path, *shop_sidecar, f"--upstream=:{shop.server_port}") as application,
        running_forked(tmp_path, "gateway", f"--port=80=127.0.0.1:{port}", *ONLY_ADMIN) as gateway,
    ):
        for proxy in (files, application, gateway):
            proxy.wait_for("INFO ready")
        for arguments in (["publish", "shop", SHOP], *publish):
            code, output = finished_forked(tmp_path, *arguments)
            assert code == 0, output
        assert get(port, SITE, "/") == "home"
        expect_files_beside_the_application(port)


def test_with_a_standalone_gateway(files_port: int, tmp_path: Path) -> None:
    (flag,) = re.findall(r"`(--publish .*?)`", SECTION.replace(":8081", f":{files_port}"))
    port = free_port()
    with ThreadedServer(Application) as shop:
        flags = (f"--publish={SHOP}=:{shop.server_port}", *flag.split(), f"--port=80=127.0.0.1:{port}")
        with running_forked(tmp_path, "gateway", *flags, *ONLY_ADMIN) as gateway:
            gateway.wait_for("INFO ready")
            expect_files_beside_the_application(port)
