"""The client of the engine."""

from __future__ import annotations

from contextlib import closing

import trio

from meshd.features.docker.capture.engine import DockerEngine
from meshd.features.docker.capture.kernel import Kernel
from meshd.net.network import open_socket_network
from meshd.net.timers import Timers
from meshd.net.unix import listen_unix
from tests.support.system.programs import needs_linux


@needs_linux
async def test_the_socket_of_the_machine_replaces_a_mounted_one_that_is_dead(tmp_path):
    async def respond():
        await trio.lowlevel.wait_readable(listener)
        with listener.accept()[0] as connection:
            await trio.lowlevel.wait_readable(connection)
            connection.recv(4096)
            connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]")

    root = tmp_path / "1/root"
    (root / "run").mkdir(parents=True)
    (root / "link").symlink_to("/run")
    listen_unix(tmp_path / "mounted", mode=0o600).close()
    with listen_unix(root / "run/s", mode=0o600) as listener:
        async with open_socket_network() as network, trio.open_nursery() as nursery:
            nursery.start_soon(respond)
            with closing(DockerEngine(tmp_path / "mounted", network, Timers())) as engine:
                engine.second_path = Kernel(tmp_path).machine_path("/link/s")
                assert await engine.list_containers() == []
