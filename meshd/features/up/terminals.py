"""The input and output of each line of the Procfile, and the keys that the user types into ``meshd up`` itself.

If ``meshd up`` has a terminal, a process reads from its own pseudo-terminal. Otherwise it reads from a named pipe, so
that tools do not ask questions. The pipe stays open, because watchers such as esbuild and Vite exit at its end. It is
closed only for a process that asks anyway.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import select
import sys
import termios
import tty
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final, NoReturn

import trio

from meshd.errors import StartError
from meshd.features.up.history import ends_with_question
from meshd.features.up.messages import BYTES_ENCODING
from meshd.features.up.output import Backlog, LineReader, Terminal
from meshd.units import KIB, SECONDS

STDIN: Final = 0
ANSWER_TIME: Final = 5 * SECONDS
"""How long a question waits for ``meshd attach``, if ``meshd up`` has no terminal."""
READ_INTERVAL: Final = 0.005 * SECONDS
"""Between two checks whether a process has read its input. It limits the speed of piped input."""
MAX_TYPED_LINE: Final = 4095 if sys.platform == "linux" else 1023
"""A terminal that edits lines drops the rest of a longer one (termios(3), and ``MAX_CANON`` of macOS)."""
FOREGROUND_INTERVAL: Final = 1 * SECONDS
RECENT_SIZE: Final = 8 * KIB
PAGERS: Final = ("PAGER", "GIT_PAGER", "PSQL_PAGER", "MANPAGER", "SYSTEMD_PAGER", "AWS_PAGER", "GH_PAGER")
"""All but the first also replace a pager from the tool's own configuration."""


def without_pagers(environ: Mapping[str, str]) -> dict[str, str]:
    """The variables with which tools print their output at once, although it goes to a terminal."""
    names = (*PAGERS, *(name for name in environ if name.endswith("_PAGER")))
    return dict.fromkeys(names, "cat")


class InputPipe:
    """A named pipe. Unlike that of another pipe, its end can be undone."""

    def __init__(self, path: Path) -> None:
        os.mkfifo(path, 0o600)
        self._path = path
        self.reader = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
        self.writer: int | None = None

    def open(self) -> int:
        """Let readers wait for more input. Returns the descriptor to write to."""
        if self.writer is None:
            self.writer = os.open(self._path, os.O_WRONLY | os.O_NONBLOCK)
        return self.writer

    def end(self) -> None:
        """Let readers see the end of the input."""
        if self.writer is not None:
            os.close(self.writer)
            self.writer = None

    def close(self) -> None:
        """Close both sides."""
        self.end()
        os.close(self.reader)


class LineTerminal:
    """The streams of one line. They outlive its processes, so that ``meshd attach`` continues after a restart."""

    def __init__(self, terminal: Terminal, pipe: InputPipe | None, on_line: Callable[[str], None]) -> None:
        self._terminal = terminal
        self._pipe = pipe
        self._settings = termios.tcgetattr(terminal.slave)
        # Ctrl-S would stop the process at its next output. Ctrl-Z would only discard its input.
        self._settings[0] &= ~termios.IXON
        self._settings[3] &= ~termios.ISIG
        termios.tcsetattr(terminal.slave, termios.TCSANOW, self._settings)
        self._discards = 0
        """How often a restart has discarded input."""
        self._open_line = b""
        self._own_size = termios.tcgetwinsize(terminal.slave)
        self._viewers: list[Backlog] = []
        self._recent = b""
        self._activity = trio.Event()
        self._is_released = False
        self.has_terminal = pipe is None
        self.stdin = terminal.slave if pipe is None else pipe.reader
        self.stdout = terminal.slave
        self.reader = LineReader(terminal.master, on_line, self._handle_output)

    @property
    def recent_output(self) -> str:
        """The end of what the present process has written."""
        return self._recent.decode(errors="replace")

    def reset(self) -> None:
        """Undo what the last process has changed, and discard the input that it has not read."""
        self.reader.flush()
        self._recent = b""
        self._is_released = False
        self._discards += self._has_unread_input()
        self._open_line = b""
        self._discard_input()
        termios.tcsetattr(self._terminal.slave, termios.TCSANOW, self._settings)
        os.set_blocking(self.stdin, True)
        os.set_blocking(self.stdout, True)

    def release(self, *, ends_input: bool) -> None:
        """Let the command begin: see ``application_command``. ``ends_input`` has no effect on a terminal."""
        os.write(self._writer(), b"\n")
        self._is_released = True
        if self._pipe is not None and ends_input and not self._viewers:
            self._pipe.end()

    @contextlib.contextmanager
    def attach(self) -> Iterator[Backlog]:
        """Within the block, the backlog gets the bytes of the terminal."""
        viewer = Backlog()
        self._viewers.append(viewer)
        # The echo of each key would otherwise be a line in the merged output.
        self.reader.shows_prompts = False
        self._writer()
        try:
            yield viewer
        finally:
            self._viewers.remove(viewer)
            self._activity.set()
            if not self._viewers:
                self.reader.shows_prompts = True
                self.resize(*self._own_size)

    def resize(self, rows: int, columns: int) -> None:
        """Set the size of the window."""
        termios.tcsetwinsize(self._terminal.slave, (rows, columns))

    async def send_keys(self, keys: bytes, *, waits_for_reader: bool) -> None:
        """Type into the process, once it has begun.

        Raises:
            StartError: not all keys reach it.
        """
        discards = self._discards
        while keys or (waits_for_reader and self._has_unread_input()):
            # Several commands may be attached, and only one task could wait for the descriptor.
            with contextlib.suppress(BlockingIOError):
                if keys and self._is_released:
                    keys = keys[self._write_some(keys) :]
                    continue
            await trio.sleep(READ_INTERVAL)
            if self._discards != discards:
                raise StartError("the process was restarted before it read all input", exit_code=1)

    async def end_unanswered_input(self, on_end: Callable[[], None]) -> None:
        """Without a terminal, end the input after each question that nobody answers."""
        while self._pipe is not None:
            self._activity = trio.Event()
            await trio.sleep(ANSWER_TIME / 5)
            if self._activity.is_set():
                continue
            if self._pipe.writer is not None and not self._viewers and ends_with_question(self.recent_output):
                with trio.move_on_after(ANSWER_TIME * 4 / 5):
                    await self._activity.wait()
                if not self._activity.is_set() and not self._viewers and self._recent:
                    on_end()
                    self._pipe.end()
            await self._activity.wait()

    def _discard_input(self) -> None:
        # Older versions of gVisor cannot flush a terminal. The loop below then reads its input.
        with contextlib.suppress(termios.error):
            termios.tcflush(self._terminal.slave, termios.TCIFLUSH)
        # In this mode, an unfinished line is also readable.
        tty.setcbreak(self._terminal.slave, termios.TCSANOW)
        if self._pipe is not None:
            self._pipe.open()
        os.set_blocking(self.stdin, False)
        with contextlib.suppress(BlockingIOError):
            while os.read(self.stdin, RECENT_SIZE):
                pass

    def _write_some(self, keys: bytes) -> int:
        edits_lines = self.has_terminal and termios.tcgetattr(self.stdin)[3] & termios.ICANON
        if edits_lines and max(map(len, (self._open_line + keys).splitlines())) > MAX_TYPED_LINE:
            problem = f"the input was dropped, because the process's terminal takes lines of {MAX_TYPED_LINE} bytes"
            raise StartError(f"{problem} at most: shorten the line, or let the process read a file", exit_code=1)
        size = os.write(self._writer(), keys)
        written = (self._open_line + keys[:size]).replace(b"\r", b"\n")
        self._open_line = written.rpartition(b"\n")[2] if edits_lines else b""
        return size

    def _has_unread_input(self) -> bool:
        # A terminal counts new input only after `select`. A pipe is also readable at its end.
        is_readable = bool(select.select([self.stdin], [], [], 0)[0])
        return is_readable and any(fcntl.ioctl(self.stdin, termios.FIONREAD, bytes(4)))

    def _writer(self) -> int:
        return self._terminal.master if self._pipe is None else self._pipe.open()

    def _handle_output(self, data: bytes) -> None:
        self._recent = (self._recent + data)[-RECENT_SIZE:]
        self._activity.set()
        for viewer in self._viewers:
            viewer.add(data.decode(BYTES_ENCODING))


async def watch_typing(on_line: Callable[[bytes], None]) -> NoReturn:
    """Pass on each line that the user types into the launcher's terminal."""
    # After `su`, the terminal belongs to another user.
    with contextlib.suppress(OSError, termios.error), contextlib.ExitStack() as stack:
        # The shell shares the blocking mode of standard input, so this needs its own descriptor.
        descriptor = os.open(os.ttyname(STDIN), os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)
        stack.callback(os.close, descriptor)
        while True:
            await trio.lowlevel.wait_readable(descriptor)
            if line := _read_own_line(descriptor):
                on_line(line)
            else:
                await trio.sleep(FOREGROUND_INTERVAL)
    await trio.sleep_forever()


def _read_own_line(descriptor: int) -> bytes:
    """The keys may be for the shell, after ``meshd up &``, or for a pager that shows the output."""
    # This fails unless it is the controlling terminal. Only that one stops a reader in the background.
    with contextlib.suppress(OSError):
        if os.tcgetpgrp(descriptor) != os.getpgrp():
            return b""
    if not termios.tcgetattr(descriptor)[3] & termios.ICANON:
        return b""
    try:
        return os.read(descriptor, RECENT_SIZE)
    except BlockingIOError:
        return b""
