"""``meshd graph`` and ``meshd top`` as they are used: asked of a console, and on a terminal."""

from __future__ import annotations

import os
import pty
import select
import signal
import sys
import termios
import time
from pathlib import Path

import pytest

from meshd.protocol.messages.proxy import write
from tests.cli.graphs import SLOW
from tests.support.fakes.console import Console
from tests.support.system.programs import PATIENCE, environment, running


@pytest.fixture
def console(console: Console) -> Console:
    console.answers["/debug/graph?seconds=60"] = (200, write(SLOW))
    return console


class Terminal:
    """A ``meshd top`` on a terminal of its own."""

    def __init__(self, home: Path, console: Console) -> None:
        self.process, self.screen = pty.fork()
        if not self.process:
            command = (sys.executable, "-m", "meshd", "top", "--control", f"http://{console.address}")
            os.execve(command[0], command, {**environment(home), "TERM": "xterm", "COLUMNS": "80", "LINES": "24"})
        self.text = ""

    def wait_for(self, text: str) -> None:
        deadline = time.monotonic() + PATIENCE
        begin = len(self.text)
        while text not in self.text[begin:]:
            assert time.monotonic() < deadline, f"{text!r} did not come: {self.text}"
            if select.select([self.screen], [], [], 0.1)[0]:
                self.text += os.read(self.screen, 65536).decode()

    def press(self, keys: str) -> None:
        os.write(self.screen, keys.encode())

    def end(self) -> int:
        self.wait_for("\x1b[?1049l")
        # Of another process, and still as it left it.
        assert termios.tcgetattr(self.screen)[3] & termios.ICANON
        code = os.waitstatus_to_exitcode(os.waitpid(self.process, 0)[1])
        os.close(self.screen)
        assert "Traceback" not in self.text
        return code


@pytest.mark.slow
def test_a_terminal_is_given_back_however_it_ends(tmp_path: Path, console: Console) -> None:
    terminal = Terminal(tmp_path, console)
    terminal.wait_for("sorted by rate")
    terminal.wait_for("ratings-v1")
    terminal.press("\x1b[A")
    terminal.wait_for("sorted by rate")
    terminal.press("t")
    terminal.wait_for("sorted by time")
    console.answers.clear()
    terminal.wait_for("the control plane's console at")
    terminal.press("q")
    assert terminal.end() == 0
    console.answers["/debug/graph?seconds=60"] = (200, write(SLOW))
    for end, code in ((signal.SIGINT, 130), (signal.SIGTERM, 0)):
        terminal = Terminal(tmp_path, console)
        terminal.wait_for("ratings-v1")
        os.kill(terminal.process, end)
        assert terminal.end() == code


@pytest.mark.slow
def test_without_a_terminal_it_prints_once(tmp_path: Path, console: Console) -> None:
    for command, first in (("top", "WORKLOAD "), ("graph", "FROM ")):
        with running(tmp_path, command, "--control", f"http://{console.address}") as program:
            assert program.wait() == 0
            assert program.text.startswith(first)
    with running(tmp_path, "graph") as program:
        assert program.wait() == 69
        assert "no running control plane on this machine" in program.text
    console.answers["/debug/graph?seconds=60"] = (404, b'{"code":"not_found","message":"there are /ready"}')
    with running(tmp_path, "graph", "--control", f"http://{console.address}") as program:
        assert program.wait() == 69
        assert "older than this command" in program.text
