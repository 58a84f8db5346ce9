"""Connects the user's terminal to a process of ``meshd up``, and restores the terminal afterwards."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import sys
import termios
import tty
from collections.abc import Iterator
from typing import Final

import attrs

from meshd import streams
from meshd.errors import UNREACHABLE
from meshd.features.up.cli.connection import Connection
from meshd.features.up.messages import BYTES_ENCODING, Input, Reply
from meshd.units import KIB, SECONDS

STDIN: Final = 0
DETACH_KEY: Final = b"\x03"
"""Ctrl-C."""
KEYS_SIZE: Final = 64 * KIB
QUIET_TIME: Final = 0.5 * SECONDS
"""At the end of a pipe with the input, the command shows the response until it pauses for this time."""
DETACH_REPLIES: Final = 20
"""After Ctrl-C, the confirmation of the last keys must be among this many parts of the output."""
END_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
RESET_MODES: Final = b"\x1b[0m\x1b[?25h\x1b[?1l\x1b>\x1b[?1000l\x1b[?1002l\x1b[?1003l\x1b[?1006l\x1b[?2004l"
"""Default colours, a visible cursor, normal arrow keys and keypad, no mouse, and no bracketed paste (xterm's ctlseqs)."""
ENTER_SCREEN: Final = b"\x1b[?1049h"
LEAVE_SCREEN: Final = b"\x1b[?1049l"


@attrs.define(eq=False)
class Attachment:
    """One run of ``meshd attach``."""

    connection: Connection
    _restore: contextlib.ExitStack = attrs.field(factory=contextlib.ExitStack, init=False)
    _is_attached: bool = attrs.field(default=False, init=False)
    _has_input: bool = attrs.field(factory=lambda: sys.stdin is not None, init=False)
    _has_other_screen: bool = attrs.field(default=False, init=False)
    _is_piped: bool = attrs.field(factory=lambda: not os.isatty(STDIN), init=False)
    _undelivered: int = attrs.field(default=0, init=False)
    """The messages with keys that are not confirmed yet."""

    def run(self) -> Reply:
        """Forward keys and output. The result has the exit code, and the last message for the user."""
        end = self._forward()
        if end.code or not (self._undelivered or self._has_unsent_input()):
            return end
        return Reply(note="; ".join(filter(None, (end.note, "the process has not read all input"))), code=1)

    def _has_unsent_input(self) -> bool:
        return self._is_piped and self._has_input and bool(select.select([STDIN], [], [], 0)[0] and _read_keys())

    def _forward(self) -> Reply:
        with _receive_signals() as signals, self._restore:
            while True:
                sources: list[socket.socket | int] = [self.connection.sock, signals]
                # A pipe waits for the process. A keyboard cannot, because Ctrl-C may follow.
                if self._is_attached and self._has_input and not (self._is_piped and self._undelivered):
                    sources.append(STDIN)
                readable = select.select(sources, [], [], QUIET_TIME)[0]
                if self._is_attached and (
                    streams.is_closed() or not (readable or self._has_input or self._undelivered)
                ):
                    return Reply(code=0)
                if signals in readable and (end := self._handle_signal(signals.recv(1)[0])):
                    return end
                if self.connection.sock in readable and (end := self._show_replies()):
                    return end
                if STDIN in readable and (end := self._send_keys()):
                    return end

    def _handle_signal(self, number: int) -> Reply | None:
        if number == signal.SIGWINCH:
            self._send_size()
        if number == signal.SIGINT:
            return Reply(note="detached", code=0)
        if number in END_SIGNALS:
            streams.limit_exit_wait()
            return Reply(note="detached", code=128 + number)
        return None

    def _show_replies(self) -> Reply | None:
        replies = self.connection.receive()
        if replies is None:
            return Reply(note="`meshd up` has ended", code=0 if self._is_attached else UNREACHABLE)
        for reply in replies:
            if reply.code is not None:
                return reply
            self._undelivered -= reply.is_delivered
            self._show(reply.output.encode(BYTES_ENCODING))
            if not self._is_attached:
                self._begin(reply)
            elif reply.note:
                print(f"\r\nmeshd: {reply.note}\r", file=sys.stderr, flush=True)
        return None

    def _begin(self, reply: Reply) -> None:
        self._is_attached = True
        print(f"meshd: {reply.note}", file=sys.stderr, flush=True)
        streams.wait_for_readers()
        self._send_size()
        if reply.has_terminal and os.isatty(STDIN):
            self._restore.enter_context(_raw_mode())
        if sys.stdout.isatty():
            self._restore.callback(self._reset_screen)

    def _show(self, data: bytes) -> None:
        if ENTER_SCREEN in data or LEAVE_SCREEN in data:
            self._has_other_screen = data.rfind(ENTER_SCREEN) > data.rfind(LEAVE_SCREEN)
        sys.stdout.buffer.write(data)

    def _reset_screen(self) -> None:
        self._show(LEAVE_SCREEN * self._has_other_screen + RESET_MODES + b"\r\n")
        streams.wait_for_readers()

    def _send_size(self) -> None:
        with contextlib.suppress(termios.error):
            rows, columns = termios.tcgetwinsize(STDIN)
            self.connection.send(Input(rows=rows, columns=columns))

    def _send_keys(self) -> Reply | None:
        data = _read_keys()
        self._has_input = bool(data)
        keys, detach, _ = (data, b"", b"") if self._is_piped else data.partition(DETACH_KEY)
        if keys:
            self._undelivered += 1
            self.connection.send(Input(keys.decode(BYTES_ENCODING), is_piped=self._is_piped))
        return self._detach() if detach else None

    def _detach(self) -> Reply:
        for _ in range(DETACH_REPLIES):
            if not (self._undelivered and select.select([self.connection.sock], [], [], QUIET_TIME)[0]):
                break
            if end := self._show_replies():
                return end
        return Reply(note="detached", code=0)


def _read_keys() -> bytes:
    try:
        return os.read(STDIN, KEYS_SIZE)
    except OSError:
        # The terminal is closed.
        return b""


@contextlib.contextmanager
def _raw_mode() -> Iterator[None]:
    settings = termios.tcgetattr(STDIN)
    try:
        tty.setraw(STDIN, termios.TCSANOW)
        yield
    finally:
        # The terminal may be closed.
        with contextlib.suppress(termios.error):
            termios.tcsetattr(STDIN, termios.TCSANOW, settings)


@contextlib.contextmanager
def _receive_signals() -> Iterator[socket.socket]:
    """A socket that gets the number of each signal as one byte."""
    reader, writer = socket.socketpair()
    with reader, writer, contextlib.ExitStack() as stack:
        writer.settimeout(0)
        stack.callback(signal.set_wakeup_fd, signal.set_wakeup_fd(writer.fileno()))
        for number in (*END_SIGNALS, signal.SIGWINCH):
            stack.callback(signal.signal, number, signal.signal(number, lambda _number, _frame: None))
        yield reader
