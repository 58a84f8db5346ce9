"""The messages between the launcher and the process with its proxies (``proxies.py``). Pure.

* An ``Order`` on the standard input of that process starts a sidecar. It comes with a socket for that sidecar, and with
  the application's input and output. The sidecar sends ``started`` for each application, and ``exited`` at its own end.
* An ``Order`` on the socket of a sidecar replaces its application. The reply is ``stopped`` when the old one has ended.
  The launcher then prepares the terminal and sends an empty message, and the new application starts. The reply is
  ``refused`` if the old one continues, and ``idle`` while the sidecar starts or ends.

All proxies log to standard error, and each line begins with the name of its proxy and ``NAME_END``.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final, Literal, NamedTuple

GATEWAY_NAME: Final = "_gateway"
"""The name of a sidecar is that of its service, which has no underscore."""
NAME_END: Final = "\t"


class Order(NamedTuple):
    """The application that a sidecar shall run."""

    service: str
    command: Sequence[str]


class Notice(NamedTuple):
    """What has become of an order."""

    event: Literal["started", "exited", "stopped", "refused", "idle"]
    pid: int = 0
    code: int = 0
    problem: str = ""


def encode(message: Order | Notice) -> bytes:
    """The bytes of a message."""
    return json.dumps(message).encode()


def decode_order(data: bytes) -> Order:
    """The opposite of ``encode``."""
    return Order(*json.loads(data))


def decode_notice(data: bytes) -> Notice:
    """The opposite of ``encode``."""
    return Notice(*json.loads(data))
