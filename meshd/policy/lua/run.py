"""The state of one call of a script, and the conversion of the arguments that the script passes. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import Any, Final, Protocol

from meshd.net.http.abc import Body
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.policy.body_limit import HeldBody
from meshd.policy.lua.sandbox import ScriptAborted, ScriptError
from meshd.protocol.snapshot.lua import LuaScript
from meshd.request.exchange import Exchange, Reply, Subrequest
from meshd.units import MIB

# Without lupa, no script starts.
with suppress(ImportError):
    from lupa.luajit21 import lua_type

MAX_WRITTEN_SIZE: Final = 256 * 1024
"""The bytes of all headers that one call writes: four times Envoy's limit for a received head."""
DEFAULT_BODY_SIZE: Final = MIB
"""The size of a body that a script reads as a whole (Envoy's default buffer limit)."""
MAX_BODY_SIZE: Final = 8 * MIB
"""The same with a higher limit of the listener or of a ``buffer`` filter: half of the memory that a script may keep."""
_TABLE_SIZE: Final = 128
"""The bytes that a table of the metadata counts, which is about its size in Lua."""
_ENTRY_OVERHEAD: Final = 32
"""The bytes that each header or value counts in addition to its text (RFC 9113 section 6.5.2)."""
_MAX_DEPTH: Final = 32


class ScriptServices(Protocol):
    """The functions of the proxy that all calls of a script share."""

    wall_clock: Callable[[], float]

    def log(self, level: int, message: bytes) -> None: ...

    def send_in_background(self, exchange: Exchange, subrequest: Subrequest) -> None:
        """Send a request without waiting for its response."""
        ...

    def handle_failure(self, error: ScriptError | ScriptAborted) -> Reply | None:
        """Record the early end of a call, and return the response if the request must be refused."""
        ...


class BodyState(Enum):
    """What a script has done with the body of its message. ``bodies.py`` has the transitions."""

    UNTOUCHED = auto()
    """The script has not asked for the body."""
    EMPTY = auto()
    """The message has no body."""
    HELD = auto()
    """The proxy holds the head and the whole body."""
    STREAMING = auto()
    """The body passes the script in chunks. Envoy has then sent the head."""
    PASSED = auto()
    """The last chunk has arrived."""


class Run:
    """One call of ``envoy_on_request`` or ``envoy_on_response``. Rarely changed fields have defaults in the class."""

    body: Body | None = None
    """The body of a response; None for a request."""
    state = BodyState.UNTOUCHED
    data: bytes | None = None
    """The whole body or its current chunk, after the script has asked for it."""
    trailers: Headers | None = None
    edited_body = False
    edited_length = False
    """Whether the script has changed or removed the header ``content-length``."""
    reply: Reply | None = None
    calls = 0
    written = 0
    metadata_size = 0
    entry_sizes: dict[tuple[bytes, bytes], int] | None = None

    def __init__(
        self, script: LuaScript, services: ScriptServices, exchange: Exchange, response: ResponseHead | None = None
    ) -> None:
        self.script = script
        self.services = services
        self.exchange = exchange
        self.head: RequestHead | ResponseHead = exchange.request if response is None else response
        self.side = 0 if response is None else 1

    def write(self, size: int) -> None:
        """Count a header that the proxy keeps for the script.

        Raises:
            ScriptAborted: there are too many.
        """
        self.written += size + _ENTRY_OVERHEAD
        if self.written > MAX_WRITTEN_SIZE:
            raise ScriptAborted(f"it writes more than {MAX_WRITTEN_SIZE // 1024} KiB of headers")

    @property
    def streams(self) -> bool:
        """Whether it is too late to change the head or to respond."""
        return self.state in (BodyState.STREAMING, BodyState.PASSED)

    @property
    def max_body_size(self) -> int:
        """The size of a body that the script can read as a whole. As in Envoy, ``buffer`` sets it only for the request."""
        held = None if self.side else self.exchange.get_state(HeldBody)
        size = self.exchange.buffer_limit() or DEFAULT_BODY_SIZE
        return min(size if held is None else max(size, held.max_size), MAX_BODY_SIZE)

    def set_metadata(self, name: bytes, key: bytes, value: object) -> None:
        """Store dynamic metadata. A replaced value no longer counts.

        Raises:
            ScriptAborted: the metadata is too large.
        """
        sizes = self.entry_sizes = self.entry_sizes or {}
        self.metadata_size -= sizes.pop((name, key), 0)
        size_before = self.metadata_size
        try:
            namespace, entry, converted = (self._as_json(each) for each in (name, key, value))
        finally:
            sizes[name, key] = self.metadata_size - size_before
        self.exchange.note({str(namespace): {str(entry): converted}})

    def _as_json(self, value: object, depth: int = 0) -> object:
        if depth > _MAX_DEPTH:
            raise ScriptAborted(f"it writes metadata with more than {_MAX_DEPTH} levels")
        self.metadata_size += (
            _TABLE_SIZE if is_table(value) else _ENTRY_OVERHEAD + (len(value) if type(value) is bytes else 0)
        )
        # A script may keep a whole body, for example for the access log.
        if self.metadata_size > (limit := max(self.max_body_size, DEFAULT_BODY_SIZE) + MAX_WRITTEN_SIZE):
            raise ScriptAborted(f"it writes more than {limit // 1024} KiB of metadata")
        if isinstance(value, bytes):
            return value.decode("utf-8", "surrogateescape")
        if value is None or isinstance(value, (int, float)):
            return value
        items = {key: self._as_json(each, depth + 1) for key, each in as_table(value).items()}
        if items and items.keys() == set(range(1, len(items) + 1)):
            return [items[index + 1] for index in range(len(items))]
        return {self._as_json(as_text(key)): each for key, each in items.items()}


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
