"""The messages between ``meshd up`` and the other commands, such as ``restart`` and ``logs``. Pure.

Each message is one line of JSON. A command sends a ``Request``, and then gets ``Reply`` messages. The last one has an
exit code. Only ``attach`` also sends ``Input``.
"""

from __future__ import annotations

import json
from typing import Final, Literal, NamedTuple

from meshd.units import SECONDS

SOCKET: Final = "launcher.sock"
"""The name of the launcher's socket in the runtime directory of its mesh."""
BYTES_ENCODING: Final = "latin-1"
"""The text for the bytes of a terminal, which can end inside a character."""
REPLY_TIMEOUT: Final = 5 * SECONDS
"""For the requests that the launcher answers at once. It may be suspended."""


class Request(NamedTuple):
    """What a command asks for."""

    action: Literal["restart", "logs", "attach", "pipes", "states", "wait", "down"]
    """``pipes`` gets ``Project.piped`` as JSON, and ``states`` a list of ``ProcessState``. ``wait`` is for a second
    ``meshd up --detach``."""
    names: list[str]
    follow: bool = False
    tail: int | None = None
    colour: bool = False
    is_plain: bool = False
    """For ``logs``: only the processes' own lines, without their names."""
    is_whole: bool = False
    """For ``logs``: whether a line waits for its end."""
    timeout: float = 0.0
    """For ``wait``."""


class Input(NamedTuple):
    """Keys for a process, or the size of the user's window."""

    keys: str = ""
    rows: int = 0
    columns: int = 0
    is_piped: bool = False
    """Whether the keys count as delivered only when the process has read them."""


class Reply(NamedTuple):
    """A part of the response."""

    output: str = ""
    note: str = ""
    """A line of meshd for standard error."""
    code: int | None = None
    has_terminal: bool = False
    """In the first reply to ``attach``: whether the process has a terminal that shows and edits what the user types."""
    is_delivered: bool = False
    """It confirms the keys of one ``Input``."""


def encode(message: Request | Input | Reply) -> bytes:
    """The line for a message."""
    return json.dumps(message._asdict()).encode() + b"\n"
