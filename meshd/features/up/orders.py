"""The messages between the launcher and the process with its proxies (``proxies.py``). Pure.

Each ``Order`` comes with a socket for its ``Notice``s.

* An order on the standard input of that process starts a sidecar. It also brings the application's input and output.
  A notice follows for each start of the application, and one with the exit code after the end of the sidecar.
* An order on the socket of a sidecar replaces its application. It gets a notice with a problem, or an empty one when the
  old application has ended. The launcher then prepares the terminal and disconnects, and the new application starts.
  Without a notice, the sidecar is starting or ends.

All proxies log to standard error, and each line begins with the name of its proxy and ``NAME_END``.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Final, NamedTuple

GATEWAY_NAME: Final = "_gateway"
"""The name of a sidecar is that of its service, which has no underscore."""
NAME_END: Final = "\t"


class Order(NamedTuple):
    """The application that a sidecar shall run."""

    service: str
    command: Sequence[str]


class Notice(NamedTuple):
    """What has become of an order."""

    pid: int = 0
    code: int | None = None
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
