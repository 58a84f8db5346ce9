"""The socket with which ``meshd up`` restarts the application of a ``meshd run``. The sidecar stays, and holds requests.

The launcher sends the new command. The sidecar replies with a problem, or stops the old application and replies with an
empty message. The launcher then prepares the terminal and disconnects, and the new application starts.
"""

from __future__ import annotations

import json
import os
import socket
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing, suppress
from pathlib import Path

import trio

from meshd.disk.socket_paths import short_path
from meshd.errors import ConfigError, ConnectionLost, StartError, describe_os_error
from meshd.net.handover import Channel
from meshd.net.unix import listen_unix

Replace = Callable[[Sequence[str]], AbstractAsyncContextManager[None]]
"""Stops the application before its block, and starts a command after it. It may raise ConfigError."""


def _socket_path(mesh: Path, pid: int) -> Path:
    return mesh / f"{pid}.sock"


async def serve_restarts(mesh: Path, replace: Replace) -> None:
    """Respond to ``stopped_application`` until cancelled. ``mesh`` is its runtime directory."""
    try:
        with short_path(_socket_path(mesh, os.getpid())) as path:
            listener = trio.socket.from_stdlib_socket(listen_unix(path, mode=0o600))
    except (ConfigError, OSError):
        # The launcher reports that its own socket fails for the same reason.
        return
    with listener:
        while True:
            client, _ = await listener.accept()
            with closing(Channel(socket.socket(fileno=client.detach()))) as channel, suppress(ConnectionLost):
                await _serve_restart(channel, replace)


async def _serve_restart(channel: Channel, replace: Replace) -> None:
    if (message := await channel.receive()) is None:
        return
    try:
        async with replace(json.loads(message.data)):
            await channel.send(b"{}")
            await channel.receive()
    except ConfigError as error:
        await channel.send(json.dumps({"problem": str(error), "code": error.exit_code}).encode())


@asynccontextmanager
async def stopped_application(mesh: Path, pid: int, command: Sequence[str]) -> AsyncIterator[None]:
    """Let a sidecar stop its application before the block, and start the command after it.

    Raises:
        ConnectionLost: the sidecar is starting, or ends.
        StartError: a file with variables is invalid, so the application continues.
    """
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(0)
    try:
        with short_path(_socket_path(mesh, pid)) as path:
            sock.connect(str(path))
    except OSError as error:
        sock.close()
        raise ConnectionLost(describe_os_error(error)) from error
    with closing(Channel(sock)) as channel:
        await channel.send(json.dumps(command).encode())
        if (message := await channel.receive()) is None:
            raise ConnectionLost("the sidecar has ended")
        if refusal := json.loads(message.data):
            raise StartError(refusal["problem"], exit_code=refusal["code"])
        yield
