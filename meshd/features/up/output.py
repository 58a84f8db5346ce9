"""Merges the output of all processes into one stream, with a name before each line."""

from __future__ import annotations

import codecs
import contextlib
import math
import os
import shutil
import termios
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple, TextIO

import trio

from meshd import streams
from meshd.features.up.history import History, Line
from meshd.features.up.lines import RESET, clean_line, is_progress
from meshd.features.up.logfile import LogFile
from meshd.text import format_count
from meshd.units import KIB, MIB, SECONDS

OWN_NAME: Final = "meshd"
COLOURS: Final = ("36", "33", "32", "35", "34", "96", "93", "92", "95", "94")
"""Red is left out, because it means an error."""
BOLD: Final = "1"
MAX_LINE_SIZE: Final = 8 * MIB
"""Characters. A longer line is split."""
READ_SIZE: Final = 64 * KIB
FLUSH_READS: Final = 64
"""A process that never pauses must not block the others."""
PARTIAL_LINE_DELAY: Final = 0.5 * SECONDS
"""How long a text without a line end, such as a prompt, waits for its rest."""
MAX_BLANK_LINES: Final = 5
"""In a row. Tools such as Vite write a whole screen of them to clear it."""
MIN_COLUMNS: Final = 40
MAX_BACKLOG: Final = 2 * MAX_LINE_SIZE
"""The characters that wait for one ``meshd logs`` or ``meshd attach``."""


class Backlog:
    """The output that waits for another command. A command that does not read must not stop the processes."""

    def __init__(self) -> None:
        self._texts: list[str] = []
        self._size = 0
        self._is_closed = False
        self._changed = trio.Event()

    def add(self, text: str) -> None:
        """Keep a text, unless the backlog is full."""
        self._size += len(text)
        if self._size <= MAX_BACKLOG:
            self._texts.append(text)
        self._changed.set()

    def close(self) -> None:
        """No more output will come."""
        self._is_closed = True
        self._changed.set()

    async def wait(self) -> bool:
        """Wait for output. Returns False once the backlog is closed."""
        if not self._is_closed:
            await self._changed.wait()
        return not self._is_closed

    def take(self) -> tuple[str, bool]:
        """The output so far, and whether some was dropped after it."""
        taken = "".join(self._texts), self._size > MAX_BACKLOG
        self._texts, self._size, self._changed = [], 0, trio.Event()
        return taken


class Style(NamedTuple):
    """How lines are written."""

    colour: bool = False
    is_plain: bool = False
    """Only the processes' own lines, without their names."""
    is_whole: bool = False
    """Whether a line waits for its end. Otherwise its parts are shown as they come, so that people see a prompt."""


class _Follower(NamedTuple):
    backlog: Backlog
    subjects: Collection[str]
    style: Style


class Output:
    """The stream for the user, and its copies for ``meshd logs``."""

    def __init__(self, stream: TextIO, names: Sequence[str], *, colour: bool, log: LogFile | None = None) -> None:
        """With a log, the stream gets only meshd's own lines."""
        self._stream: TextIO | None = stream
        self._log = log
        self._style = Style(colour)
        self._blank_lines: Counter[str] = Counter()
        self._codes = {name: COLOURS[index % len(COLOURS)] for index, name in enumerate(names)}
        self._width = max(map(len, (OWN_NAME, *names)))
        self._dropped_lines = 0
        self._followers: list[_Follower] = []
        self._unfinished: dict[str, str] = {}
        """For each process, the parts of its present line that are shown."""
        self.history = History()

    @property
    def columns(self) -> int:
        """The width of the terminal beside the names."""
        return max(shutil.get_terminal_size().columns - len(" | ") - self._width, MIN_COLUMNS)

    def report(self, text: str, subject: str = "") -> None:
        """Write meshd's own lines. ``subject`` is the process that they are about, if there is one."""
        for line in text.strip("\n").split("\n"):
            if cleaned := clean_line(line, colour=True):
                self._keep(subject, OWN_NAME, cleaned)
                self._show(subject, OWN_NAME, cleaned)

    def write(self, name: str, part: str) -> None:
        """Write a text from the ``LineReader`` of a process, unless it has only control sequences."""
        beginning = self._unfinished.pop(name, "")
        text = clean_line(part.removesuffix("\n"), colour=True)
        is_blank = not (beginning or part.strip()) and self._blank_lines[name] < MAX_BLANK_LINES
        if text or is_blank:
            self._blank_lines[name] = 0 if text else self._blank_lines[name] + 1
            self._show(name, name, text)
        if not part.endswith("\n"):
            self._unfinished[name] = beginning + part
            return
        whole = clean_line(beginning + part[:-1], colour=True) if beginning else text
        if whole or is_blank:
            self._keep(name, name, whole)

    def unfinished_lines(self, subjects: Collection[str]) -> list[Line]:
        """The lines of these subjects, or else of all, that are not in the history because they have no end yet."""
        names = (name for name in self._unfinished if not subjects or name in subjects)
        texts = ((name, clean_line(self._unfinished[name], colour=True)) for name in names)
        return [Line(self.history.next_number, name, name, text) for name, text in texts if text]

    def leave_stream(self) -> None:
        """Write no more lines to the stream."""
        self._stream = None

    @contextlib.contextmanager
    def follow(self, subjects: Collection[str], style: Style) -> Iterator[Backlog]:
        """Within the block, the backlog gets the new lines of these subjects, or else of all."""
        follower = _Follower(Backlog(), subjects, style)
        self._followers.append(follower)
        try:
            yield follower.backlog
        finally:
            self._followers.remove(follower)

    def format_lines(self, lines: Iterable[Line], style: Style) -> str:
        """The text of lines from the history."""
        return "".join(self._format(line.author, line.text, style) for line in lines)

    def _keep(self, subject: str, author: str, text: str) -> None:
        """Handle a whole line."""
        self.history.add(subject, author, text)
        if self._log is not None:
            self._log.write(self._format(author, text, Style()))
        self._send(subject, author, text, is_whole=True)

    def _send(self, subject: str, author: str, text: str, *, is_whole: bool) -> None:
        for backlog, subjects, style in self._followers:
            is_wanted = (not subjects or subject in subjects) and (author == subject or not style.is_plain)
            if is_wanted and style.is_whole == is_whole:
                backlog.add(self._format(author, text, style))

    def _show(self, subject: str, author: str, text: str) -> None:
        """Handle a line, or a part of one."""
        self._send(subject, author, text, is_whole=False)
        if self._stream is None or (self._log is not None and author == subject):
            return
        if streams.is_full(self._stream):
            # To wait would stop the event loop, and then the processes.
            self._dropped_lines += 1
            return
        if count := self._dropped_lines:
            self._dropped_lines = 0
            self._print(OWN_NAME, f"{format_count(count, 'line')} dropped, because the output was not read in time")
        self._print(author, text)

    def _print(self, author: str, text: str) -> None:
        assert self._stream is not None
        self._stream.write(self._format(author, text, self._style))
        self._stream.flush()

    def _format(self, author: str, text: str, style: Style) -> str:
        prefix = f"{author:<{self._width}} |"
        if style.colour:
            prefix = f"\x1b[{self._codes.get(author, BOLD)}m{prefix}{RESET}"
        elif RESET in text:
            text = clean_line(text, colour=False)
        if style.is_plain:
            return f"{text}\n"
        return f"{prefix} {text}\n" if text else f"{prefix}\n"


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
        termios.tcsetwinsize(terminal.slave, (shutil.get_terminal_size().lines, columns))
        yield terminal
    finally:
        os.close(terminal.slave)
        os.close(terminal.master)


class LineReader:
    """Passes on the lines from a pipe or a terminal. The caller closes the descriptor.

    ``on_line`` gets each line with its newline. A text without one is a part of a line, whose rest comes later.
    """

    def __init__(
        self, descriptor: int, on_line: Callable[[str], None], on_data: Callable[[bytes], None] | None = None
    ) -> None:
        os.set_blocking(descriptor, False)
        self._descriptor = descriptor
        self._on_line = on_line
        self._on_data = on_data
        self._decoder = codecs.getincrementaldecoder("utf-8")("replace")
        self._parts: list[str] = []
        """Those of the present line that are not passed on yet."""
        self._size = 0
        """That of the whole present line."""
        self.shows_prompts = True
        """Whether a text without a line end is passed on after a pause."""

    async def run(self) -> None:
        """Read until the end of the stream."""
        delay = math.inf
        while True:
            with trio.move_on_after(delay) as timeout:
                await trio.lowlevel.wait_readable(self._descriptor)
            # The event loop may have been busy, so that this was no pause of the process.
            data = self._read()
            if data == b"":
                return
            if timeout.cancelled_caught and not data:
                self._pass_prompt()
            delay = PARTIAL_LINE_DELAY if data and self._parts and self.shows_prompts else math.inf

    def flush(self) -> None:
        """Pass on what has arrived, and end the present line."""
        for _ in range(FLUSH_READS):
            if not self._read():
                break
        self._add(self._decoder.decode(b"", final=True))
        if self._size:
            self._end_line()

    def _read(self) -> bytes | None:
        """The bytes that were read; b"" at the end, and None if there are none now."""
        try:
            data = os.read(self._descriptor, READ_SIZE)
        except BlockingIOError:
            return None
        except OSError:
            # This is how a terminal reports that its other side is closed.
            data = b""
        if data and self._on_data is not None:
            self._on_data(data)
        *lines, rest = self._decoder.decode(data).split("\n")
        for line in lines:
            self._add(line)
            self._end_line()
        self._add(rest)
        if self._size > MAX_LINE_SIZE:
            self._end_line()
        return data

    def _add(self, text: str) -> None:
        if text:
            self._parts.append(text)
            self._size += len(text)

    def _pass_prompt(self) -> None:
        text = "".join(self._parts)
        if is_progress(text):
            self._parts = [text]
        elif text:
            self._parts = []
            self._on_line(text)

    def _end_line(self) -> None:
        line = "".join(self._parts)
        self._parts, self._size = [], 0
        self._on_line(f"{line}\n")
