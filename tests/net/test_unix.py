"""Unix sockets: the same connections at a path, and who may connect."""

from __future__ import annotations

import errno
import os
import socket
from pathlib import Path

import pytest

from meshd.errors import ConfigError, ConnectionLost
from meshd.net.address import Address
from meshd.net.network import open_socket_network
from meshd.net.unix import connect_unix, listen_unix
from tests.support.system.programs import needs_linux


@needs_linux
async def test_two_programs_meet_at_a_path(tmp_path: Path) -> None:
    path = tmp_path / "door"
    with listen_unix(path, mode=0o660) as listening:
        assert path.stat().st_mode & 0o777 == 0o660
        async with open_socket_network() as network:
            client = await connect_unix(network, str(path))
            server = network.hold(listening.accept()[0], Address(str(path), 0))
            await client.send(b"hello")
            assert await server.receive() == b"hello"
            await server.send(b"you")
            server.close()
            assert await client.receive() == b"you"
            assert await client.receive() == b""
            client.close()


@needs_linux
async def test_nobody_is_there(tmp_path: Path) -> None:
    async with open_socket_network() as network:
        with pytest.raises(ConnectionLost, match="no such file"):
            await connect_unix(network, str(tmp_path / "door"))
        listen_unix(tmp_path / "door", mode=0o600).close()
        with pytest.raises(ConnectionLost, match="refused"):
            await connect_unix(network, str(tmp_path / "door"))


@needs_linux
def test_only_what_nobody_uses_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "door"
    listen_unix(path, mode=0o666).close()
    with listen_unix(path, mode=0o666):
        with pytest.raises(ConfigError, match="another process is already listening here"):
            listen_unix(path, mode=0o666)
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(path))
    (tmp_path / "file").write_text("mine")
    with pytest.raises(ConfigError, match="not a socket"):
        listen_unix(tmp_path / "file", mode=0o666)
    with pytest.raises(ConfigError, match="its directory does not exist"):
        listen_unix(tmp_path / "nowhere" / "door", mode=0o666)
    with pytest.raises(ConfigError, match="too long"):
        listen_unix(tmp_path / ("x" * 200), mode=0o666)
    assert os.umask(0o022) == 0o022


def test_a_directory_that_cannot_be_written(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def bind(*_arguments: object) -> None:
        raise PermissionError(errno.EACCES, "Permission denied")

    monkeypatch.setattr(socket.socket, "bind", bind)
    with pytest.raises(ConfigError, match="permission denied: use a path in a directory"):
        listen_unix(tmp_path / "door", mode=0o666)
