"""Programs that are told of a proxy by HTTP_PROXY and HTTPS_PROXY, and a proxy that meshd is told of."""

from __future__ import annotations

import shutil
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import trio

from meshd.app.proxy.sources.plain import plain_snapshot
from meshd.protocol.snapshot.cluster import Tunnel
from tests.support.builders.snapshots import NODE, cluster, tcp
from tests.support.fakes.connections import receive_until_closed
from tests.support.mesh.sidecars import LOOPBACK, LoopbackMesh
from tests.support.servers.web import find, listening
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE


class Site(Handler):
    def do_GET(self) -> None:
        self.reply(200, f"{self.headers['host']}{self.path}".encode())


@pytest.fixture
def serve() -> Iterator[object]:
    """Begin to serve; gives the port."""
    with ExitStack() as stack:
        yield lambda tls=None: stack.enter_context(ThreadedServer(Site, tls=tls)).server_port


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")
async def test_curl(loopback: LoopbackMesh, serve, tmp_path: Path) -> None:
    (tmp_path / "web.pem").write_text(loopback.web.certificate_pem + loopback.web.key_pem)
    (tmp_path / "roots.pem").write_text(loopback.ca.root_pem)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "web.pem")
    secure, plain = serve(context), serve()
    running = await loopback.proxy(plain_snapshot(None, NODE))
    proxy = f"http://{running.address('virtualOutbound')}"
    environment = {"PATH": "/usr/bin:/bin", "https_proxy": proxy, "http_proxy": proxy}
    for url, host in (
        (f"https://localhost:{secure}/x", f"localhost:{secure}"),
        (f"http://{LOOPBACK}:{plain}/x", f"{LOOPBACK}:{plain}"),
    ):
        command = ["curl", "-sS", "--max-time", "10", "--cacert", str(tmp_path / "roots.pem"), url]
        with trio.fail_after(PATIENCE):
            done = await trio.run_process(
                command, env=environment, capture_stdout=True, stderr=subprocess.STDOUT, check=False
            )
        assert done.stdout.decode() == f"{host}/x"


@pytest.mark.slow
async def test_bytes_go_through_tinyproxy(loopback: LoopbackMesh, serve, tmp_path: Path) -> None:
    """A DestinationRule's ``tunnel``, with somebody else's proxy."""
    port, there = free_port(), serve()
    config = tmp_path / "tinyproxy.conf"
    config.write_text(f"Port {port}\nListen {LOOPBACK}\nTimeout 10\nAllow {LOOPBACK}\nConnectPort {there}\n")
    with listening([find("tinyproxy"), "-d", "-c", str(config)], port):
        for target, works in ((there, True), (1, False)):
            through = cluster("c", tunnel=Tunnel(f"{LOOPBACK}:{target}"))
            proxy = await loopback.proxy(tcp(("c", 1), endpoints={"c": [f"{LOOPBACK}:{port}"]}, more=[through]))
            connection = await proxy.connect(b"GET /x HTTP/1.0\r\nhost: h\r\n\r\n")
            with trio.fail_after(PATIENCE):
                data = await receive_until_closed(connection)
            assert data.endswith(b"h/x") is works
