"""The Unix socket and the messages with which a new process takes over from a running one.

Each running process has such a socket, in a private directory. Only the same user has access: the directory has mode
0700, and the kernel reports the user of each connection.

::

    old   Greeting                its name, and the version of this protocol
    new   TAKE                    or it closes: it needs another process
    old   sockets                 in the format of ``net/handover.py``
    old   HandedOverResources     with the descriptors of the locks
    new   READY                   or it closes: the old process simply continues
    old   GOING                   it accepts nothing new

The fields of the greeting never change, so that different releases can explain why they are not compatible.
``PROTOCOL`` counts the changes of all other messages.
"""

from __future__ import annotations

import json
import os
import secrets
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import attrs

from meshd.disk import files
from meshd.errors import ConfigError, ConnectionLost
from meshd.net.address import Address
from meshd.protocol.snapshot.codec import read_json
from meshd.text import json_object

PROTOCOL = 1
TAKE, READY, GOING = b"take", b"ready", b"going"
RENAMED = b"renamed"
"""The successor is ready, and has another name in the mesh. So the old process must unregister."""
SOCKET_DIRECTORY = "takeover"
"""The name of the private directory in this user's runtime directory."""
MAX_SOCKET_PATH_LENGTH = 100
"""Bytes for the path of a Unix socket on every system (unix(7): 108 on Linux, 104 on others)."""


@attrs.frozen
class ProcessIdentity:
    """The identity that both processes must share."""

    kind: str
    """``gateway`` or ``sidecar``."""
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"{self.kind} {self.namespace}/{self.name}"


@attrs.frozen
class Greeting:
    """The first message of the running process."""

    who: ProcessIdentity
    protocol: int
    release: str
    pid: int
    successor: bool = False
    """Whether another process is already taking over."""
    admin: str = ""
    """The address of its admin interface, "" without one. `meshd tap` uses it to find the proxies."""
    node: str = ""
    """Its name in `meshd proxy-status`, without the namespace."""
    replaced: bool = False
    """Whether its successor serves, and it only finishes its requests."""
    owner_secret: str = attrs.field(default="", repr=False)
    """For its admin interface (``net/access.py``). Only the process's own user gets a greeting."""

    def write(self) -> bytes:
        """Encode for the channel."""
        return json.dumps(attrs.asdict(self)).encode()

    @classmethod
    def read(cls, data: bytes) -> Greeting:
        """Decode from the channel. Unknown fields are ignored.

        Raises:
            ConnectionLost: it is not valid.
        """
        try:
            return read_json(data, cls)
        except ConfigError as error:
            raise ConnectionLost("the received data is not a greeting") from error


@attrs.frozen
class HandedOverResources:
    """Additional data with the sockets."""

    addresses: Mapping[str, Address]
    """The addresses of the small servers, by flag."""
    locks: tuple[str, ...]
    """Paths of the locks, in the order of the descriptors."""

    def write(self) -> bytes:
        """Encode for the channel."""
        addresses = {flag: str(address) for flag, address in self.addresses.items()}
        return json.dumps({"addresses": addresses, "locks": self.locks}).encode()

    @classmethod
    def read(cls, data: bytes) -> HandedOverResources:
        """Decode from the channel.

        Raises:
            ConnectionLost: it is not valid.
        """
        fields = json_object(data) or {}
        try:
            addresses = {str(flag): Address.parse(text) for flag, text in fields["addresses"].items()}
            return cls(addresses, tuple(str(path) for path in fields["locks"]))
        except (KeyError, TypeError, AttributeError, ConfigError) as error:
            raise ConnectionLost("the received data about the sockets is not valid") from error


def create_handover_socket(directory: Path) -> tuple[Path, socket.socket]:
    """Create this process's socket.

    Raises:
        ConfigError: the directory cannot be private.
        OSError: the socket cannot be bound there.
    """
    with suppress(ConfigError):
        # A control plane may start later and need a private parent directory, too. The mode can only be changed while
        # it is empty.
        files.ensure_directory(directory.parent)
    files.ensure_directory(directory)
    path = directory / f"{secrets.token_hex(4)}.sock"
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with _short_path(path) as name:
            sock.bind(name)
        path.chmod(0o600)
        sock.listen(16)
    except BaseException:
        sock.close()
        raise
    return path, sock


def connect_running_processes(directory: Path) -> list[socket.socket]:
    """Connections to all running processes. Sockets of ended processes are removed."""
    sockets: list[socket.socket] = []
    for path in sorted(directory.glob("*.sock")):
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        try:
            with _short_path(path) as name:
                sock.connect(name)
        except OSError as error:
            sock.close()
            if isinstance(error, ConnectionRefusedError):
                with suppress(OSError):
                    path.unlink()
        else:
            sockets.append(sock)
    return sockets


@contextmanager
def _short_path(path: Path) -> Iterator[str]:
    """A shorter name for the path, because the address of a Unix socket has little room."""
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH_LENGTH:
        yield str(path)
        return
    if not Path("/proc/self/fd").exists():
        import tempfile

        # On macOS, TMPDIR alone takes half of the room.
        with tempfile.TemporaryDirectory(prefix="meshd-", dir="/tmp") as temporary:
            Path(temporary, "link").symlink_to(path.parent.absolute())
            yield f"{temporary}/link/{path.name}"
        return
    directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        yield f"/proc/self/fd/{directory}/{path.name}"
    finally:
        os.close(directory)
