"""The state of one call of a script, and the conversion of the arguments that the script passes. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, Final, Protocol

from lupa.luajit21 import lua_type

from meshd.exchange import Exchange, Question, Reply
from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.policy.lua.sandbox import ScriptError, Stopped
from meshd.protocol.snapshot.lua import LuaScript

MOST_WRITTEN: Final = 256 * 1024
"""The bytes of all headers and metadata that one call writes: four times Envoy's limit for a received head."""
_ENTRY: Final = 32
"""The bytes that each header or value counts in addition to its text (RFC 9113 section 6.5.2)."""
_DEEPEST: Final = 32


class ScriptServices(Protocol):
    """The functions of the proxy that all calls of a script share."""

    wall_clock: Callable[[], float]

    def log(self, level: int, message: bytes) -> None: ...

    def send_beside(self, exchange: Exchange, question: Question) -> None:
        """Send a request without waiting for its response."""
        ...


class Run:
    """One call of ``envoy_on_request`` or ``envoy_on_response``. Few calls change the attributes of the class."""

    body: Body | None = None
    """The body of a response; None for a request, and for a script that cannot wait."""
    data: bytes | None = None
    """The whole body or its current chunk, after the script has asked for it."""
    edited = False
    trailers: Headers | None = None
    held = False
    """Whether the end of the body has arrived."""
    streams = False
    """Whether the script reads chunks or waits for trailers. Envoy has then sent the head."""
    reply: Reply | None = None
    calls = 0
    written = 0

    def __init__(
        self, script: LuaScript, services: ScriptServices, exchange: Exchange, response: ResponseHead | None = None
    ) -> None:
        self.script = script
        self.services = services
        self.exchange = exchange
        self.head: RequestHead | ResponseHead = exchange.request if response is None else response
        self.side = 0 if response is None else 1

    def write(self, size: int) -> None:
        """Count a header or value that the proxy keeps for the script.

        Raises:
            Stopped: there are too many.
        """
        self.written += size + _ENTRY
        if self.written > MOST_WRITTEN:
            raise Stopped(f"it writes more than {MOST_WRITTEN // 1024} KiB of headers and metadata")


def as_text(value: object) -> bytes:
    """A string argument. As in Lua, a number is converted."""
    if type(value) is bytes:
        return value
    return b"%.14g" % as_number(value, "string")


def as_number(value: object, expected: str = "number") -> float:
    """A finite number argument. As in Lua, a string is converted."""
    if isinstance(value, (int, float, bytes)) and not isinstance(value, bool):
        try:
            if abs(number := float(value)) < float("inf"):
                return number
        except ValueError:
            pass
    raise ScriptError(f"bad argument ({expected} expected)")


def as_table(value: Any) -> Mapping[object, object]:
    """A table argument."""
    if not is_table(value):
        raise ScriptError("bad argument (table expected)")
    table: Mapping[object, object] = value
    return table


def is_table(value: object) -> bool:
    """Whether an argument is a table."""
    return bool(lua_type(value) == "table")


def as_json(run: Run, value: object, depth: int = 0) -> object:
    """An argument as a value of dynamic metadata."""
    if depth > _DEEPEST:
        raise Stopped(f"it writes metadata with more than {_DEEPEST} levels")
    run.write(len(value) if isinstance(value, bytes) else 0)
    if isinstance(value, bytes):
        return value.decode("utf-8", "surrogateescape")
    if value is None or isinstance(value, (int, float)):
        return value
    items = {key: as_json(run, each, depth + 1) for key, each in as_table(value).items()}
    if items and items.keys() == set(range(1, len(items) + 1)):
        return [items[at + 1] for at in range(len(items))]
    return {as_json(run, as_text(key)): each for key, each in items.items()}
