"""Starts the processes of ``meshd up``, and follows their output.

meshd's own processes log JSON to a pipe. The launcher learns their addresses from it, and shows only what the user must
know. An application writes to its own pseudo-terminal.
"""

from __future__ import annotations

import contextlib
import math
import os
from collections.abc import Callable
from functools import partial
from typing import Final

import attrs
import trio

from meshd.app.launcher.children import Children
from meshd.app.launcher.spares import Streams
from meshd.app.proxy.auto_upstream import EXPOSED_FIELD, LISTENS_FIELD
from meshd.app.up.lines import OwnAddress, format_record, is_notable
from meshd.app.up.output import OWN_NAME, LineReader, Output, open_terminal
from meshd.app.up.plan import Command, entry_command
from meshd.app.up.procfile import Entry
from meshd.children import Child, wait_exit
from meshd.net.address import Address
from meshd.text import json_object

ADMIN_FIELD: Final = "admin"
"""A field of the line that a proxy logs when it is ready."""


class ProcessLog:
    """Handles the log of one of meshd's processes."""

    def __init__(self, label: str, output: Output, is_quiet: Callable[[], bool], *, verbose: bool) -> None:
        """``label`` comes before each line; "" for none. While ``is_quiet``, its warnings do not matter."""
        self._prefix = f"{label}: " if label else ""
        self._output = output
        self._is_quiet = is_quiet
        self._verbose = verbose
        self._admin_sender, self.admin_addresses = trio.open_memory_channel[Address](math.inf)
        self._application_sender, self.application_addresses = trio.open_memory_channel[OwnAddress](math.inf)

    def handle_line(self, line: str) -> None:
        """Pass on the addresses in a line, and show it if necessary."""
        record = json_object(line)
        if record is None or not {"level", "message"} <= record.keys():
            # The process cannot start, or has crashed.
            self._output.write(OWN_NAME, self._prefix + line.removeprefix("meshd: "))
            return
        if ADMIN_FIELD in record:
            self._admin_sender.send_nowait(Address.parse(record[ADMIN_FIELD]))
        if LISTENS_FIELD in record:
            self._application_sender.send_nowait(
                OwnAddress(Address.parse(record[LISTENS_FIELD]), record[EXPOSED_FIELD])
            )
        if self._verbose or (is_notable(record) and not self._is_quiet()):
            self._output.report(self._prefix + format_record(record))


@attrs.frozen
class Process:
    """A process of meshd."""

    name: str
    child: Child
    log: ProcessLog
    readers: tuple[LineReader, ...]

    async def wait_exit(self) -> int:
        """The exit code, after the last output; negative for a signal."""
        code = await wait_exit(self.child)
        for reader in self.readers:
            reader.flush()
        return code


@attrs.frozen
class Member:
    """An entry of the Procfile, and the ``meshd run`` for it."""

    entry: Entry
    process: Process
    terminal: int
    """The master of the application's pseudo-terminal."""

    def release(self) -> None:
        """Let the entry's command begin: see ``entry_command``."""
        os.write(self.terminal, b"\n")


@attrs.frozen
class Starter:
    """Starts processes. ``output_nursery`` and ``resources`` must outlive them."""

    children: Children
    output: Output
    output_nursery: trio.Nursery
    resources: contextlib.ExitStack
    verbose: bool

    def start_part(self, name: str, command: Command, *, label: str) -> Process:
        """Start the control plane or the gateway. ``label`` is that of ``ProcessLog``."""
        # Both stop at the same time, and would complain about each other.
        log = ProcessLog(label, self.output, lambda: self.children.is_stopping, verbose=self.verbose)
        return self._follow_log(name, self.children.start(name, command, Streams()), log)

    def start_entry(self, entry: Entry) -> Member:
        """Start the sidecar of an entry."""
        terminal = self.resources.enter_context(open_terminal(self.output.columns))
        name = f"the sidecar of {entry.name}"
        streams = Streams(stdin=terminal.slave, stdout=terminal.slave)
        child = self.children.start(name, entry_command(entry), streams, has_application=True)
        reader = self._run_reader(LineReader(terminal.master, partial(self.output.write, entry.name)))
        log = ProcessLog(entry.name, self.output, lambda: False, verbose=self.verbose)
        return Member(entry, self._follow_log(name, child, log, reader), terminal.master)

    def _follow_log(self, name: str, child: Child, log: ProcessLog, *others: LineReader) -> Process:
        assert child.stderr is not None
        self.resources.enter_context(child.stderr)
        reader = self._run_reader(LineReader(child.stderr.fileno(), log.handle_line))
        return Process(name, child, log, (*others, reader))

    def _run_reader(self, reader: LineReader) -> LineReader:
        self.output_nursery.start_soon(reader.run)
        self.resources.callback(reader.flush)
        return reader
