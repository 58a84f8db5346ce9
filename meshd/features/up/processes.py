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
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.children import Child, wait_exit
from meshd.features.up.lines import OwnAddress, format_record, is_notable, own_address
from meshd.features.up.output import LineReader, Output, open_terminal
from meshd.features.up.plan import RELEASE_SERVICE, Command, entry_command
from meshd.features.up.procfile import Entry
from meshd.features.up.runner.children import Children
from meshd.features.up.runner.session import Report
from meshd.features.up.runner.spares import Streams
from meshd.features.up.terminals import STDIN, InputPipe, LineTerminal, without_pagers
from meshd.net.address import Address
from meshd.text import json_object

ADMIN_FIELD: Final = "admin"
"""A field of the line that a proxy logs when it is ready."""


class ProcessLog:
    """Handles the log of one of meshd's processes."""

    def __init__(self, label: str, report: Report, is_quiet: Callable[[], bool], *, verbose: bool) -> None:
        """``label`` comes before each line; "" for none. While ``is_quiet``, its warnings do not matter."""
        self._prefix = f"{label}: " if label else ""
        self._report = report
        self._is_quiet = is_quiet
        self._verbose = verbose
        self.admin_address: Address | None = None
        self.is_ready = trio.Event()
        self._application_sender, self.application_addresses = trio.open_memory_channel[OwnAddress](math.inf)

    def handle_line(self, line: str) -> None:
        """Pass on the addresses in a line, and show it if necessary."""
        record = json_object(line)
        if record is None or not {"level", "message"} <= record.keys():
            # The process cannot start, or has crashed.
            self._report(self._prefix + line.removeprefix("meshd: "))
            return
        if ADMIN_FIELD in record:
            self.admin_address = Address.parse(record[ADMIN_FIELD])
            self.is_ready.set()
        if own := own_address(record):
            self._application_sender.send_nowait(own)
        if self._verbose or (is_notable(record) and not self._is_quiet()):
            self._report(self._prefix + format_record(record))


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


@attrs.define(eq=False)
class Member:
    """An entry of the Procfile, and the last ``meshd run`` for it."""

    entry: Entry
    process: Process
    terminal: LineTerminal
    has_listened: bool = False
    listens: trio.Event = attrs.field(factory=trio.Event)
    """Set when the present application has opened its port."""
    first_line: int = 0
    """The number of its first line in the history."""
    restart_lock: trio.Lock = attrs.field(factory=trio.Lock)

    @property
    def is_running(self) -> bool:
        """Whether the sidecar runs. It ends with its application."""
        return self.process.child.poll() is None

    def note_restart(self, entry: Entry, first_line: int) -> None:
        """A new application will run this entry. An earlier restart that still waits for a port then waits for its port."""
        self.entry, self.first_line = entry, first_line
        if self.listens.is_set():
            self.listens = trio.Event()

    def release(self) -> None:
        """Let the entry's command begin."""
        # A migration is no watcher, so it needs no open input.
        self.terminal.release(ends_input=self.entry.service == RELEASE_SERVICE)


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
        log = ProcessLog(label, self.output.report, lambda: self.children.is_stopping, verbose=self.verbose)
        return self._follow_log(name, self.children.start(name, command, Streams()), log)

    def start_entry(self, entry: Entry, runtime: Path) -> Member:
        """Create the streams of an entry, and start its sidecar."""
        pipe = None
        if not os.isatty(STDIN):
            pipe = self.resources.enter_context(contextlib.closing(InputPipe(runtime / f"{entry.service}.input")))
        pair = self.resources.enter_context(open_terminal(self.output.columns))
        terminal = LineTerminal(pair, pipe, partial(self.output.write, entry.name))
        self._run_reader(terminal.reader)
        return Member(entry, self.start_sidecar(entry, terminal), terminal)

    def start_sidecar(self, entry: Entry, terminal: LineTerminal) -> Process:
        """Start the ``meshd run`` of an entry. Its command waits for ``Member.release``."""
        terminal.reset()
        name = f"the sidecar of {entry.name}"
        streams = Streams(stdin=terminal.stdin, stdout=terminal.stdout)
        pagers = without_pagers(self.children.environment)
        child = self.children.start(name, entry_command(entry), streams, has_application=True, variables=pagers)
        report = partial(self.output.report, subject=entry.name)
        log = ProcessLog(entry.name, report, lambda: False, verbose=self.verbose)
        return self._follow_log(name, child, log, terminal.reader)

    def _follow_log(self, name: str, child: Child, log: ProcessLog, *others: LineReader) -> Process:
        assert child.stderr is not None
        self.resources.enter_context(child.stderr)
        reader = self._run_reader(LineReader(child.stderr.fileno(), log.handle_line))
        return Process(name, child, log, (*others, reader))

    def _run_reader(self, reader: LineReader) -> LineReader:
        self.output_nursery.start_soon(reader.run)
        self.resources.callback(reader.flush)
        return reader
