"""The network of one application, for a sidecar whose process is outside of it."""

from __future__ import annotations

import errno
import os
import socket
import threading
from collections.abc import Mapping
from pathlib import Path
from typing import Final

import attrs

from meshd.features.docker.capture import packets
from meshd.features.docker.capture.packets import Kind, Packet
from meshd.units import MIB

MAX_FILE_SIZE: Final = 1 * MIB
"""The application can write to its files. Further lines are ignored."""
_NONBLOCK: Final[int] = getattr(socket, "SOCK_NONBLOCK", 0)

SocketKind = tuple[int, int, int]


@attrs.frozen(eq=False)
class SocketSupply:
    """Gets sockets from the supervisor. This blocks, but the supervisor does little else, and its end is also ours."""

    _requests: socket.socket
    _turn: threading.Lock = attrs.field(factory=threading.Lock)

    def fetch(self, run: str, kind: SocketKind, count: int) -> list[int]:
        """At least one descriptor.

        Raises:
            OSError: there is none.
        """
        fields = dict(zip(("family", "type", "proto", "count"), (*kind, count), strict=True))
        with self._turn:
            packets.send(self._requests, Packet(Kind.SOCKETS, run, fields))
            response = packets.receive(self._requests)
        if not response.descriptors:
            number = response.fields.get("errno", errno.EMFILE)
            raise OSError(number, os.strerror(number))
        return list(response.descriptors)


@attrs.define(eq=False)
class ContainerNamespace:
    """A ``Namespace``. The creator closes it, because a spare socket keeps the network of an ended container alive."""

    _supply: SocketSupply
    _run: str
    _files: Mapping[str, int]
    """Descriptors by path, which it owns. Docker changes these files in place."""
    _spares: dict[SocketKind, list[int]] = attrs.field(factory=dict, init=False)
    _batch_sizes: dict[SocketKind, int] = attrs.field(factory=dict, init=False)
    _is_closed: bool = attrs.field(default=False, init=False)

    def open_socket(self, family: int, kind: int, protocol: int = 0) -> socket.socket:
        if self._is_closed:
            raise OSError(errno.ENETDOWN, os.strerror(errno.ENETDOWN))
        key = (family, kind & ~_NONBLOCK, protocol)
        spares = self._spares.setdefault(key, [])
        if not spares:
            # A busy sidecar asks rarely, and a quiet one holds few files.
            size = self._batch_sizes.get(key, 1)
            spares += self._supply.fetch(self._run, key, size)
            self._batch_sizes[key] = min(2 * size, packets.MAX_DESCRIPTORS)
        sock = socket.socket(*key, fileno=spares.pop())
        if kind & _NONBLOCK:
            sock.settimeout(0)
        return sock

    def read_file(self, path: Path) -> str:
        descriptor = self._files.get(str(path))
        if descriptor is None or self._is_closed:
            return ""
        return os.pread(descriptor, MAX_FILE_SIZE, 0).decode(errors="replace")

    def close(self) -> None:
        """Close its descriptors."""
        self._is_closed = True
        for descriptor in (*self._files.values(), *(one for each in self._spares.values() for one in each)):
            os.close(descriptor)
