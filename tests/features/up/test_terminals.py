"""The terminal of a line."""

import errno
import os
import select
import termios

import pytest

from meshd.features.up.output import open_terminal
from meshd.features.up.terminals import LineTerminal


def refuse(*_):
    raise termios.error(errno.ENOTTY, "Inappropriate ioctl for device")


@pytest.mark.parametrize("flush", [termios.tcflush, refuse], ids=["Linux", "gVisor"])
async def test_a_new_process_gets_no_input_of_the_last_one(flush, monkeypatch):
    monkeypatch.setattr(termios, "tcflush", flush)
    with open_terminal(80) as terminal:
        line = LineTerminal(terminal, None, lambda _: None)
        settings = termios.tcgetattr(terminal.slave)
        os.write(terminal.master, b"line\n\x04unfinished")
        select.select([line.stdin], [], [])
        line.reset()
        line.release(ends_input=False)
        assert (os.read(line.stdin, 100), termios.tcgetattr(terminal.slave)) == (b"\n", settings)
