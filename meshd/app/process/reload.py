"""A reload with a result: ``meshd reload`` learns from the process whether it uses all settings.

A signal has no response, so each process also listens at a Unix socket. Its name is abstract, and needs no directory
that both processes agree on. Only the user of the process and root can use it.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Final, TypeAlias

import trio

from meshd.errors import ConnectionLost
from meshd.net.handover import Channel
from meshd.unknown import Unknown, UnknownResult

logger = logging.getLogger(__name__)

RELOAD_TIMEOUT: Final = 60.0
"""Seconds. systemd ends a reload after 90 s (``TimeoutStartSec=``)."""
MAX_ERRORS: Final = 20

ReloadCheck: TypeAlias = Callable[[], Awaitable[Sequence[str]]]
"""Waits until a reload is complete, and returns the errors in the configuration."""


def socket_name(pid: int) -> str:
    """The address of a process."""
    return f"\0meshd-reload-{pid}"


def variable_digests(environ: Mapping[str, str]) -> dict[str, str]:
    """The variables of meshd. Their values are hashed, because some are secrets."""
    variables = {name: value for name, value in environ.items() if name.startswith("MESHD_")}
    return {name: hashlib.sha256(os.fsencode(value)).hexdigest() for name, value in variables.items()}


def changed_variables(old: Mapping[str, str], new: Mapping[str, str]) -> list[str]:
    """An error for each variable that the process would only get by a restart."""
    changed = sorted(name for name in old.keys() | new.keys() if old.get(name) != new.get(name))
    return [
        f"{name} has changed, but a reload does not read environment variables: restart the process" for name in changed
    ]


async def serve_reloads(
    reload: Callable[[], None], checks: Sequence[ReloadCheck], variables: Mapping[str, str]
) -> None:
    """Respond to ``request_reload`` until cancelled. ``variables``: the ``variable_digests`` at the start."""
    with trio.socket.socket(socket.AF_UNIX) as listener:
        try:
            await listener.bind(socket_name(os.getpid()))
        except OSError as error:
            # Only Linux has such names, and containers of one pod may have the same process id.
            logger.debug("`meshd reload` can only send a signal", extra={"reason": error.strerror})
            return
        listener.listen()
        while True:
            try:
                client, _ = await listener.accept()
            except OSError:
                # The process has no free descriptor.
                await trio.sleep(1)
                continue
            with closing(Channel(socket.socket(fileno=client.detach()))) as channel:
                if channel.peer_user in (0, os.geteuid()):
                    with trio.move_on_after(RELOAD_TIMEOUT), suppress(ConnectionLost):
                        reload()
                        errors = [error for check in checks for error in await check()]
                        await channel.send(json.dumps({"errors": errors[:MAX_ERRORS], "variables": variables}).encode())


async def request_reload(pid: int, environ: Mapping[str, str] | None) -> list[str] | None:
    """Let a process reload. Returns its errors; None if it has no socket for this.

    Args:
        pid: The process.
        environ: The variables that the process should have; None: they are not compared.

    Raises:
        UnknownResult: the process does not respond.
    """
    sock = socket.socket(socket.AF_UNIX)
    sock.settimeout(0)
    if sock.connect_ex(socket_name(pid)):
        sock.close()
        return None
    message = None
    with closing(Channel(sock)) as channel:
        if channel.peer_process != pid:
            return None
        with trio.move_on_after(RELOAD_TIMEOUT), suppress(ConnectionLost):
            message = await channel.receive()
    if message is None:
        missing = f"the process {pid} has not confirmed the reload: it hangs, or belongs to another user"
        raise UnknownResult([Unknown(missing, "read its log, or run this command as its user")])
    result = json.loads(message.data)
    return [
        *result["errors"],
        *(() if environ is None else changed_variables(result["variables"], variable_digests(environ))),
    ]
