"""The settings for nginx and HAProxy of docs/gateway/behind-a-proxy.md work with the real programs."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

import pytest

from tests.journeys.example_mesh import command, play_in_example_mesh, rules, save
from tests.support.servers.web import haproxy, nginx
from tests.support.system.pages import example, read_page
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.slow

PAGE = "gateway/behind-a-proxy.md"
LOCATION = re.compile(r"^ *location /\S* \{\n(?: +proxy_.*\n)+ *\}\n", re.MULTILINE)


def forwarded_head(start: Callable[[str], AbstractContextManager[int]], config: str, request: bytes) -> set[bytes]:
    """The lines that a proxy sends to the mesh. The client forges its address, and the proxy must replace it."""
    with socket.create_server(("127.0.0.1", 0)) as mesh:
        mesh.settimeout(PATIENCE)
        config = re.sub(r"(?<=127\.0\.0\.1:)\d+", str(mesh.getsockname()[1]), config)
        with start(config) as port, socket.create_connection(("127.0.0.1", port)) as browser:
            browser.sendall(request + b"\r\nhost: shop.example.com\r\nx-forwarded-for: 9.9.9.9\r\n\r\n")
            connection, _ = mesh.accept()
            with connection, connection.makefile("rb") as received:
                head = set(iter(lambda: received.readline().strip().lower(), b""))
    assert head >= {b"host: shop.example.com", b"x-forwarded-proto: http"}, config
    assert {line for line in head if line.startswith(b"x-forwarded-for")} == {b"x-forwarded-for: 127.0.0.1"}, config
    return head


@pytest.mark.undisturbed(reason="no meshd runs")
def test_nginx_forwards_websockets_the_domain_and_the_client(tmp_path: Path) -> None:
    found = LOCATION.findall(read_page(PAGE))
    assert found
    request = b"GET /shop/ HTTP/1.1\r\nconnection: Upgrade\r\nupgrade: websocket"
    for location in found:
        assert forwarded_head(partial(nginx, tmp_path), location, request) >= set(request.lower().splitlines())


BACKEND = re.compile(r"^ *backend (\w+)\n(?: +(?:mode|timeout|http-request|option|server) .*\n)+", re.MULTILINE)


@pytest.mark.undisturbed(reason="no meshd runs")
def test_haproxy_replaces_the_address_that_a_client_sends(tmp_path: Path) -> None:
    found = [*BACKEND.finditer(read_page(PAGE))]
    assert found
    for backend in found:
        forwarded_head(partial(haproxy, tmp_path), f"default_backend {backend[1]}\n{backend[0]}", b"GET / HTTP/1.1")


@pytest.mark.parametrize(
    ("proxy", "header"),
    [
        ("sidecar --service nginx --bind shop:80=127.0.0.1:{port} --outbound 127.0.0.1:0", "x-forwarded-for"),
        ("gateway --port 80=127.0.0.1:{port}", "x-envoy-external-address"),
    ],
    ids=["sidecar", "gateway"],
)
def test_the_mesh_gets_the_domain_and_the_client_from_nginx(
    proxy: str,
    header: str,
    environ: dict[str, str],
    tmp_path: Path,
) -> None:
    [location] = LOCATION.findall(read_page(PAGE))
    port = free_port()
    seen = f'{{response: {{set: {{seen: "%REQ(:authority)% %REQ({header})%"}}}}}}'
    with nginx(tmp_path, location.replace("17080", str(port))) as public:
        # The client has another address than nginx, and tries to forge a third one.
        request = (
            "curl --silent --include --interface 127.0.0.5 -H 'host: shop.example.com' -H 'x-forwarded-for: 9.9.9.9'"
            f" http://127.0.0.1:{public}/ | grep -i '^seen' | tr -d '\\r'"
        )
        text = (
            save("mesh/trusted.yaml", example(PAGE, "numTrustedProxies"))
            + rules(f"- {{headers: {seen}, route: [{{destination: {{host: shop}}}}]}}\n")
            + f"```sh background\nmeshd {proxy.format(port=port)} --config mesh\n```\n\n"
            + command(request, "seen: shop.example.com 127.0.0.5")
        )
        play_in_example_mesh(text, environ, tmp_path)
