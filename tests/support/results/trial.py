"""Runs the scenario of one cell of docs/reference/results.md.

A scenario is a function with a ``Trial`` as its only argument. Each module of this package lists its scenarios in
``SCENARIOS``, by the first cell of the row without backquotes, and by the column::

    SCENARIOS = {("apply --traffic", "unknown"): policy_reads_a_header}

A scenario prepares its situation, calls ``judge`` or ``shows``, and then asserts what was changed or left. It runs a
second time with a closed reader, so it must not read the output of the judged command.
"""

import os
import re
from contextlib import ExitStack
from pathlib import Path

import attrs
import pytest

from tests.support.results.repeated import REPEATED, files_below
from tests.support.system.forked_commands import Forked
from tests.support.system.programs import PATIENCE, environment, finished_forked


@attrs.define
class Trial:
    home: Path
    """The home directory of all programs, as the helpers of ``tests/support/system/programs.py`` take it."""
    cell: str
    request: pytest.FixtureRequest
    stack: ExitStack
    has_reader: bool = True
    is_repeated: bool = False
    """Whether ``judge`` runs a command of ``REPEATED`` again."""
    is_judged: bool = False

    def enter(self, context):
        """Keep a program or server until the end of the test."""
        return self.stack.enter_context(context)

    def fixture(self, name):
        return self.request.getfixturevalue(name)

    def write(self, name, text):
        file = self.home / name
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def run(self, *arguments):
        """The output of a command that prepares or inspects the situation. It must succeed."""
        code, output = finished_forked(self.home, *map(str, arguments))
        assert code == 0, output
        return output

    def judge(self, *arguments, says, directory=None, variables=None, meanwhile=None):
        """Run the command of the cell. It must end with the cell's exit code, and print the pattern ``says``.

        ``meanwhile`` is called after the start of the command.
        """
        log = self.home / "judged-output"
        with log.open("wb") if self.has_reader else closed_pipe() as output:
            all_variables = environment(self.home) | (variables or {})
            command = Forked(tuple(map(str, arguments)), all_variables, directory or self.home, output)
        self.stack.callback(command.kill)
        if meanwhile is not None:
            meanwhile()
        code = command.wait(PATIENCE)
        text = log.read_text() if self.has_reader else ""
        assert code == int(self.cell.partition(":")[0]), text
        if self.has_reader:
            assert re.search(says, text), text
            assert ("the result is unknown" in text) == (code == 4), text
        if self.is_repeated:
            self._repeat(tuple(map(str, arguments)), all_variables, directory or self.home)
        self.is_judged = True

    def _repeat(self, arguments, variables, directory):
        expected = REPEATED.get(arguments[0], REPEATED.get(" ".join(arguments[:2])))
        if expected is None:
            return
        before, log = files_below(self.home), self.home / "judged-output"
        with log.open("wb") as output:
            command = Forked(arguments, variables, directory, output)
        self.stack.callback(command.kill)
        code = command.wait(PATIENCE)
        after = files_below(self.home)
        changed = sorted(name for name in before | after if before.get(name) != after.get(name))
        assert (code, changed) == (expected, []), f"{code=}, {changed=}: {log.read_text()}"

    def shows(self, page_text):
        """The text of a console page must contain the quoted words with which the cell begins."""
        assert self.cell.split('"')[1] in page_text
        self.is_judged = True


def closed_pipe():
    """The writing end of a pipe whose reader has left."""
    reader, writer = os.pipe()
    os.close(reader)
    return os.fdopen(writer, "wb")
