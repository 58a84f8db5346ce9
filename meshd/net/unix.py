"""Connects to Unix sockets and listens on them."""

from __future__ import annotations

import errno
import os
import socket
import stat
from pathlib import Path

import trio

from meshd.errors import ConfigError, ConnectionLost, describe_os_error
from meshd.net.address import Address
from meshd.net.network import SocketNetwork
from meshd.net.tcp import SocketConnection


async def connect_unix(network: SocketNetwork, path: str) -> SocketConnection:
    """Connect to the program that listens at a path.

    Raises:
        ConnectionLost: no program listens, or access is denied. The message is that of the system.
    """
    await trio.lowlevel.checkpoint()
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.settimeout(0)
        # This never waits: a full backlog is an error here (EAGAIN, unix(7)).
        sock.connect(path)
    except OSError as error:
        sock.close()
        raise ConnectionLost(describe_os_error(error)) from error
    return network.hold(sock, Address(path, 0))


def listen_unix(path: Path, *, mode: int) -> socket.socket:
    """Listen at a path. An old socket without a program is replaced; one in use is not.

    Args:
        path: The path. Its directory must exist.
        mode: The file permissions: with 0o666, every user who can enter the directory may connect.

    Raises:
        ConfigError: the path cannot be used.
    """
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    # The socket must have its permissions from the beginning, so that no other user can connect in between.
    before = os.umask(0o777 & ~mode)
    try:
        sock.settimeout(0)
        _remove_stale_socket(path)
        sock.bind(str(path))
        sock.listen()
    except OSError as error:
        sock.close()
        raise ConfigError(f"cannot listen here: {_describe_error(error)}", origin=str(path)) from error
    except BaseException:
        sock.close()
        raise
    finally:
        os.umask(before)
    return sock


def _remove_stale_socket(path: Path) -> None:
    """Remove a socket without a listening program."""
    try:
        if not stat.S_ISSOCK(path.lstat().st_mode):
            raise ConfigError("the file exists and is not a socket: use another path", origin=str(path))
    except FileNotFoundError:
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(0)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError:
            path.unlink()
        except BlockingIOError:
            # The backlog is full, so a program listens there.
            pass


def _describe_error(error: OSError) -> str:
    if error.errno == errno.EADDRINUSE:
        return "another process is already listening here: stop it, or use another path"
    if error.errno == errno.ENOENT:
        return "its directory does not exist: create it, or use another path"
    if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
        return f"{describe_os_error(error)}: use a path in a directory that this user can write to"
    return describe_os_error(error)
