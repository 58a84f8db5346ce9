"""The messages between a proxy and the process of a threaded adapter. Pure.

Each request needs two messages, so they are tuples in ``marshal``'s format, and one system call can transfer many. The
codec and the channel of workers would cost more than the request, and would load Trio into the child. The child runs
the operator's code as the proxy's user, so the proxy trusts it as much as an inline adapter.

A message begins with its kind. The docstring of each kind lists the other items.
"""

from __future__ import annotations

import builtins
import marshal
import struct
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from meshd import errors
from meshd.units import KIB, MIB, SECONDS

Message = tuple[Any, ...]
HeaderEdit = tuple[bytes, bytes | None]
"""Adds a field with this name and value. None removes all fields with the name."""
SavedModule = tuple[str, str, bytes]
"""Its name, its file, and its source."""

VERSION: Final = 1
"""Raise it when a message changes. After an upgrade of its files, a running proxy starts children of the new release."""
RECEIVE_SIZE: Final = 64 * KIB
MAX_MESSAGE_SIZE: Final = 256 * MIB
"""A larger body would not fit into the memory of a child."""
TEARDOWN_TIMEOUT: Final = 10 * SECONDS
"""The end of the stream stops the child, which then has as much time as for its setup."""
CALL_ENDED: Final = "the proxy no longer waits for this call"
REQUEST_ATTRIBUTES: Final = (
    "method", "path", "host", "canonical_host", "canonical_path", "server_name", "caller", "address", "id",
)  # fmt: skip
"""The attributes of ``Request`` that a call contains, besides the query and the headers."""

# To the child.
LOAD: Final = 1
"""The items of a ``Program``."""
CALL: Final = 2
"""Its number, its timeout, whether it fails open, the request, and the response or None."""
SERVICE_RESULT: Final = 3
"""The number of a ``SERVICE`` message, the return value, and a packed error or None."""

# To the proxy.
STARTED: Final = 4
"""The child's ``VERSION``."""
LOADED: Final = 5
"""The items of a ``LoadResult``."""
EDIT: Final = 6
"""The number of a call that fails open, and a ``HeaderEdit``, which must survive a timeout or a crash."""
RESULT: Final = 7
"""The number of a call, its ``Verdict``, and its remaining ``HeaderEdit`` values."""
SERVICE: Final = 8
"""Its own number, that of the call, the name of a function of the proxy, and the arguments."""
LOG: Final = 9
"""The name of the logger, the level, the text, and the extra fields."""
OUTPUT: Final = 10
"""``stdout`` or ``stderr``, and the text."""
CONFLICT: Final = 11
"""No items. The next ``LOADED`` has a problem because a port or a lock is in use."""

_LENGTH: Final = struct.Struct("!I")
_MARSHAL_VERSION: Final = 2
"""Later versions spend time on finding repeated objects."""


class Program(NamedTuple):
    """What a child runs."""

    origin: str
    source: bytes
    name: str
    settings: dict[str, str | int]
    max_threads: int
    modules: tuple[SavedModule, ...] = ()


class LoadResult(NamedTuple):
    """Why a child cannot serve, or the form of its ``Code``."""

    problem: str = ""
    is_invalid: bool = False
    """Whether the problem lasts until somebody changes a file."""
    imports: tuple[str, ...] = ()
    """The other files and directories whose change needs a new process."""
    modules: tuple[SavedModule, ...] = ()
    request_waits: bool = False
    has_response: bool = False
    response_waits: bool = False
    edits_answers: bool = False


def encode(message: Message) -> bytes:
    """The bytes of a message.

    Raises:
        ValueError: it is too large, or has a value of a type that is not built in.
    """
    data = marshal.dumps(message, _MARSHAL_VERSION)
    _check_size(len(data))
    return _LENGTH.pack(len(data)) + data


def take_messages(buffer: bytearray) -> Iterator[Message]:
    """Remove the complete messages from the start of a buffer.

    Raises:
        ValueError, EOFError, TypeError: the bytes are not a message.
    """
    while len(buffer) >= _LENGTH.size:
        (size,) = _LENGTH.unpack_from(buffer)
        _check_size(size)
        end = _LENGTH.size + size
        if len(buffer) < end:
            return
        message = marshal.loads(memoryview(buffer)[_LENGTH.size : end])  # noqa: S302 - see the module's docstring
        del buffer[:end]
        yield message


def _check_size(size: int) -> None:
    if size > MAX_MESSAGE_SIZE:
        raise ValueError(f"a threaded filter cannot send or receive more than {MAX_MESSAGE_SIZE // MIB} MiB at once")


def pack_error(error: Exception) -> Message:
    """The nearest public class of an error, its text, and its plain attributes."""
    public = next(each for each in type(error).__mro__ if each.__module__ in {"builtins", errors.__name__})
    if issubclass(public, UnicodeError):
        # Its subclasses ignore the text.
        public = UnicodeError
    attributes = {name: value for name, value in vars(error).items() if type(value) in {str, bytes, int, float, bool}}
    return public.__name__, str(error), attributes


def unpack_error(name: str, text: str, attributes: dict[str, object]) -> Exception:
    """The reverse of ``pack_error``."""
    public: type[Exception] = getattr(errors, name, None) or getattr(builtins, name)
    error = public.__new__(public, text)
    vars(error).update(attributes)
    return error
