"""The file format of recorded calls: JSON Lines, with one kind of call in each line. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from meshd.errors import ConfigError
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.proxy import read, write


def write_calls(calls: Iterable[RecordedCalls]) -> Iterator[bytes]:
    """The lines of a file."""
    return (write(each) + b"\n" for each in calls)


def read_calls(lines: Iterable[bytes], name: str) -> Iterator[RecordedCalls]:
    """The calls in a file.

    Args:
        lines: Its lines.
        name: Its name, for errors.

    Raises:
        ConfigError: a line is not a recorded call; the message has its number.
    """
    for number, line in enumerate(lines, 1):
        if line.strip():
            yield read_call(line, f"{name}:{number}")


def read_call(line: bytes, place: str) -> RecordedCalls:
    """The calls in one line. ``place`` is its file and number. Raises ConfigError as ``read_calls``."""
    try:
        return read(RecordedCalls, line, lenient=True)
    except ConfigError as error:
        raise ConfigError(f"not a recorded call: {error}", origin=place) from error
