"""The network namespace of the running program: where its sockets belong, and its files for host names.

One process can run the sidecars of several containers. So the code of a sidecar creates each socket with
``open_socket``. ``tests/test_layers.py`` checks this.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Final, Protocol


class Namespace(Protocol):
    """A network namespace."""

    def open_socket(self, family: int, kind: int, protocol: int = 0) -> socket.socket:
        """As ``socket.socket``.

        Raises:
            OSError: the kernel refuses, or the namespace is gone.
        """
        ...

    def read_file(self, path: Path) -> str:
        """The text of ``/etc/hosts`` or ``/etc/resolv.conf``; "" if it is missing."""
        ...


class ProcessNamespace:
    """The ``Namespace`` of the process itself."""

    def open_socket(self, family: int, kind: int, protocol: int = 0) -> socket.socket:
        return socket.socket(family, kind, protocol)

    def read_file(self, path: Path) -> str:
        try:
            return path.read_text(encoding="utf-8", errors="replace")
        except OSError:
            return ""


PROCESS_NAMESPACE: Final[Namespace] = ProcessNamespace()
NAMESPACE: Final = ContextVar[Namespace]("network namespace of a program", default=PROCESS_NAMESPACE)


@contextmanager
def using_namespace(namespace: Namespace) -> Iterator[None]:
    """Set the namespace of the current task, and of all that it starts."""
    token = NAMESPACE.set(namespace)
    try:
        yield
    finally:
        NAMESPACE.reset(token)


def open_socket(family: int, kind: int, protocol: int = 0) -> socket.socket:
    """A new socket in the namespace of the running program."""
    return NAMESPACE.get().open_socket(family, kind, protocol)


def has_route(host: str) -> bool:
    """Whether the running program has a route to an address. This sends no packet."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        with open_socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
    except OSError:
        return False
    return True
