"""nginx and HAProxy are told whose a connection is."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.builders.snapshots import cluster, forward, gateway, route, tcp
from tests.support.fakes.connections import receive_all
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import LOOPBACK, LoopbackMesh
from tests.support.servers.web import haproxy, nginx

pytestmark = pytest.mark.slow

TOLD = 'location / { return 200 "$proxy_protocol_addr:$proxy_protocol_port $proxy_protocol_server_port"; }'
HAPROXY = 'http-request return status 200 content-type text/plain lf-string "%ci:%cp %[dst_port]"'


@pytest.fixture(params=["nginx", "haproxy"])
def port(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[int]:
    """Of a server that wants to be told."""
    servers = {
        "nginx": nginx(tmp_path, TOLD, listen="proxy_protocol"),
        "haproxy": haproxy(tmp_path, HAPROXY, bind="accept-proxy"),
    }
    with servers[request.param] as port:
        yield port


async def ask(proxy: RunningProxy) -> tuple[str, str]:
    """What the server says, and what it should."""
    connection = await proxy.connect(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
    data = await receive_all(connection)
    connection.close()
    return data.rpartition(b"\r\n")[2].decode(), f"{connection.local} {proxy.address().port}"


@pytest.mark.parametrize("version", ["V1", "V2"])
async def test_they_know_the_client(loopback: LoopbackMesh, port: int, version: str) -> None:
    there = {"c": [f"{LOOPBACK}:{port}"]}
    told = cluster("c", proxy_protocol=version)
    for snapshot in (
        gateway(route(forward("c")), clusters=[told], endpoints=there),
        tcp(("c", 1), more=[told], endpoints=there),
    ):
        proxy = await loopback.proxy(snapshot)
        for _ in range(3):
            said, meant = await ask(proxy)
            assert said == meant
