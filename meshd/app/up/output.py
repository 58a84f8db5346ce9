"""Merges the output of all processes into one stream, with a name before each line."""

from __future__ import annotations

import contextlib
import math
import os
import shutil
import termios
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple, TextIO

import trio

from meshd import streams
from meshd.app.up.lines import RESET, clean_line, is_progress
from meshd.text import format_count
from meshd.units import KIB, SECONDS

OWN_NAME: Final = "meshd"
COLOURS: Final = ("36", "33", "32", "35", "34", "96", "93", "92", "95", "94")
"""Red is left out, because it means an error."""
BOLD: Final = "1"
MAX_LINE_SIZE: Final = 64 * KIB
"""A longer line is split."""
PARTIAL_LINE_DELAY: Final = 0.5 * SECONDS
"""How long a text without a line end, such as a prompt, waits for its rest."""
MIN_COLUMNS: Final = 40


class Output:
    """The stream for the user."""

    def __init__(self, stream: TextIO, names: Sequence[str], *, colour: bool) -> None:
        self._stream = stream
        self._colour = colour
        self._codes = {name: COLOURS[index % len(COLOURS)] for index, name in enumerate(names)}
        self._width = max(map(len, (OWN_NAME, *names)))
        self._dropped_lines = 0

    @property
    def columns(self) -> int:
        """The width of the terminal beside the names."""
        return max(shutil.get_terminal_size().columns - len(" | ") - self._width, MIN_COLUMNS)

    def report(self, text: str) -> None:
        """Write meshd's own lines."""
        for line in text.strip("\n").split("\n"):
            self.write(OWN_NAME, line)

    def write(self, name: str, line: str) -> None:
        """Write a line of a process, unless it is blank. Some tools write many of those to clear the screen."""
        text = clean_line(line, colour=self._colour)
        if not text:
            return
        if streams.is_full(self._stream):
            # To wait would stop the event loop, and then the processes.
            self._dropped_lines += 1
            return
        if count := self._dropped_lines:
            self._dropped_lines = 0
            self._print(OWN_NAME, f"{format_count(count, 'line')} dropped, because the output was not read in time")
        self._print(name, text)

    def _print(self, name: str, text: str) -> None:
        prefix = f"{name:<{self._width}} |"
        if self._colour:
            prefix = f"\x1b[{self._codes.get(name, BOLD)}m{prefix}{RESET}"
        self._stream.write(f"{prefix} {text}\n")
        self._stream.flush()


class Terminal(NamedTuple):
    """The descriptors of a pseudo-terminal."""

    master: int
    slave: int


@contextlib.contextmanager
def open_terminal(columns: int) -> Iterator[Terminal]:
    """A pseudo-terminal for one process. Without one, programs buffer their output, and some watchers exit.

    It is not a controlling terminal. The end of the shell would otherwise send SIGHUP to servers that are still stopping.
    """
    terminal = Terminal(*os.openpty())
    try:
        settings = termios.tcgetattr(terminal.slave)
        settings[3] &= ~termios.ECHO
        termios.tcsetattr(terminal.slave, termios.TCSANOW, settings)
        termios.tcsetwinsize(terminal.slave, (shutil.get_terminal_size().lines, columns))
        yield terminal
    finally:
        os.close(terminal.slave)
        os.close(terminal.master)


class LineReader:
    """Passes on the lines from a pipe or a terminal. The caller closes the descriptor."""

    def __init__(self, descriptor: int, on_line: Callable[[str], None]) -> None:
        os.set_blocking(descriptor, False)
        self._descriptor = descriptor
        self._on_line = on_line
        self._partial = b""

    async def run(self) -> None:
        """Read until the end of the stream."""
        while True:
            delay = math.inf
            if self._partial and not is_progress(self._partial.decode(errors="replace")):
                delay = PARTIAL_LINE_DELAY
            with trio.move_on_after(delay) as timeout:
                await trio.lowlevel.wait_readable(self._descriptor)
            if timeout.cancelled_caught:
                self.flush()
            elif self._read() == b"":
                return

    def flush(self) -> None:
        """Pass on what has arrived, also a line without an end."""
        # A process that never pauses must not block the others.
        for _ in range(MAX_LINE_SIZE // KIB):
            if not self._read():
                break
        self._end_line()

    def _read(self) -> bytes | None:
        """The bytes that were read; b"" at the end, and None if there are none now."""
        try:
            data = os.read(self._descriptor, MAX_LINE_SIZE)
        except BlockingIOError:
            return None
        except OSError:
            # This is how a terminal reports that its other side is closed.
            data = b""
        *lines, self._partial = (self._partial + data).split(b"\n")
        for line in lines:
            self._on_line(line.decode(errors="replace"))
        if len(self._partial) >= MAX_LINE_SIZE:
            self._end_line()
        return data

    def _end_line(self) -> None:
        line, self._partial = self._partial, b""
        if line:
            self._on_line(line.decode(errors="replace"))
