"""The connection to the ``meshd up`` of the working directory."""

from __future__ import annotations

import contextlib
import json
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import attrs

from meshd.app.project import find_project
from meshd.disk.socket_paths import short_path
from meshd.errors import UNREACHABLE, StartError, describe_os_error
from meshd.features.up.messages import SOCKET, Input, Reply, Request, encode
from meshd.units import MIB

RECEIVE_SIZE: Final = 1 * MIB


@attrs.define(eq=False)
class Connection:
    """A blocking socket for the messages of ``features/up/messages.py``."""

    sock: socket.socket
    _rest: bytearray = attrs.field(factory=bytearray, init=False)

    def send(self, message: Request | Input) -> None:
        """Send a message. If ``meshd up`` has ended, ``receive`` shows it."""
        with contextlib.suppress(ConnectionError):
            self.sock.sendall(encode(message))

    def receive(self) -> list[Reply] | None:
        """Wait for data, and return the replies that are complete. None means that ``meshd up`` has ended."""
        try:
            data = self.sock.recv(RECEIVE_SIZE)
        except ConnectionError:
            return None
        self._rest += data
        if b"\n" not in data:
            return [] if data else None
        *lines, self._rest = self._rest.split(b"\n")
        return [Reply(**json.loads(line)) for line in lines]


@contextlib.contextmanager
def send_request(request: Request) -> Iterator[Connection]:
    """Connect to the launcher, and send it the request.

    Raises:
        StartError: none runs for this directory.
    """
    place = find_project(os.environ)
    if place is None:
        problem = f"`meshd {request.action}` is for the processes of `meshd up`, which does not run in this directory"
        raise StartError(f"{problem}: start it, or change to the directory of its Procfile", exit_code=UNREACHABLE)
    with socket.socket(socket.AF_UNIX) as sock:
        try:
            with short_path(Path(os.path.realpath(place.runtime), SOCKET)) as path:
                sock.connect(str(path))
        except (FileNotFoundError, ConnectionRefusedError) as error:
            problem = place.problem("run this command in the checkout in which it runs")
            raise StartError(problem, exit_code=UNREACHABLE) from error
        except OSError as error:
            problem = f"the `meshd up` of this project cannot be reached: {describe_os_error(error)}"
            raise StartError(f"{problem}; run this command as its user", exit_code=UNREACHABLE) from error
        connection = Connection(sock)
        connection.send(request)
        yield connection
