"""Passes on the output of a program that a command runs as a part of its work, such as ``docker compose``.

A program that inherits our streams would wait for a stalled reader, and SIGPIPE would end it when the reader leaves.
"""

from __future__ import annotations

import os
import termios
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final, TextIO

from meshd import streams
from meshd.units import SECONDS

END_TIMEOUT: Final = 1 * SECONDS
"""How long to wait for the last output. The program may have started another one that keeps the descriptor open."""


@contextmanager
def relay_to(*targets: TextIO) -> Iterator[list[int | TextIO]]:
    """For each standard stream, the output of a program that runs within the block.

    A program that writes to a terminal still gets a terminal. Output that does not fit into the backlog is dropped.
    """
    relays: dict[streams.Destination, int] = {}
    outputs: list[int | TextIO] = []
    with ExitStack() as stack:
        for target in targets:
            target.flush()
            destination = streams.destination_of(target)
            if destination is None or not destination.has_reader:
                outputs.append(target)
                continue
            if destination not in relays:
                relays[destination] = stack.enter_context(_relay(destination, target.fileno()))
            outputs.append(relays[destination])
        yield outputs


@contextmanager
def _relay(destination: streams.Destination, descriptor: int) -> Iterator[int]:
    reader, writer = _open_like(descriptor)
    thread = threading.Thread(target=_copy, args=(reader, destination), name="relay", daemon=True)
    thread.start()
    try:
        yield writer
    finally:
        os.close(writer)
        thread.join(END_TIMEOUT)


def _open_like(descriptor: int) -> tuple[int, int]:
    """Both ends of a pseudo-terminal of the same size, or else of a pipe."""
    with suppress(OSError, termios.error):
        size = termios.tcgetwinsize(descriptor)
        master, slave = os.openpty()
        termios.tcsetwinsize(slave, size)
        mode = termios.tcgetattr(slave)
        # The user's terminal converts the line ends.
        mode[1] &= ~termios.OPOST
        termios.tcsetattr(slave, termios.TCSANOW, mode)
        return master, slave
    return os.pipe()


def _copy(reader: int, destination: streams.Destination) -> None:
    # A terminal reports its end with an error.
    with suppress(OSError):
        while data := os.read(reader, streams.PIECE_SIZE):
            if not destination.is_full:
                destination.write(data)
    os.close(reader)
