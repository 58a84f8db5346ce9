"""The client of the template process in ``forked_commands.py``. As a script, it is the command ``meshd`` of a shell.

Each command of a shell starts this script, so it imports few modules.
"""

from __future__ import annotations

import contextlib
import marshal
import os
import signal
import socket
import sys

LONGEST = 1 << 18


def connect(path: str) -> socket.socket:
    channel = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    channel.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2 * LONGEST)
    channel.connect(path)
    return channel


def ask(
    channel: socket.socket, arguments: list[str], environment: dict[str, str], place: str, streams: list[int]
) -> int:
    """Start a command with these three streams. Returns its process ID."""
    asked = marshal.dumps({"arguments": arguments, "environment": environment, "place": place})
    assert len(asked) < LONGEST
    socket.send_fds(channel, [asked], streams)
    return int(channel.recv(16))


def send_signal(pid: int, number: int) -> None:
    """Send a signal to a command. The command may have ended, because its exit code arrives later than its end."""
    with contextlib.suppress(ProcessLookupError):
        os.kill(pid, number)


def follow(path: str, arguments: list[str]) -> int:
    """Run a command, pass signals on to it, and return its exit code."""
    channel = connect(path)
    pid = ask(channel, arguments, dict(os.environ), os.getcwd(), [0, 1, 2])  # noqa: PTH109  pathlib loads slowly
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda received, _frame: send_signal(pid, received))
    code = int(channel.recv(16))
    return code if code >= 0 else 128 - code


if __name__ == "__main__":
    sys.exit(follow(sys.argv[1], sys.argv[2:]))
