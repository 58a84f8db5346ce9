"""Starts the processes of ``meshd up``, and follows their output.

meshd's own programs log JSON to a pipe. The launcher learns their addresses from it, and shows only what the user must
know. An application writes to its own pseudo-terminal.
"""

from __future__ import annotations

import contextlib
import math
import socket
from collections.abc import AsyncIterator, Callable
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.children import wait_exit
from meshd.errors import ConnectionLost, StartError
from meshd.features.up import plan
from meshd.features.up.lines import OwnAddress, format_record, is_notable, lacks_port, own_address
from meshd.features.up.orders import GATEWAY_NAME, NAME_END, Notice, Order, decode_notice, encode
from meshd.features.up.output import LineReader, Output, open_terminal
from meshd.features.up.plan import RELEASE_SERVICE, Layout
from meshd.features.up.procfile import Entry
from meshd.features.up.runner.children import Child, Children, Streams
from meshd.features.up.runner.session import Report
from meshd.features.up.states import Progress
from meshd.features.up.terminals import InputPipe, LineTerminal, without_pagers
from meshd.net.address import Address
from meshd.net.handover import Channel
from meshd.text import json_object

ADMIN_FIELD: Final = "admin"
"""A field of the line that a proxy logs when it is ready."""
SEND_TIMEOUT = 1.0
"""Seconds. The process of the proxies may hang."""


class ProcessLog:
    """Handles the log of the control plane, of a proxy, or of the process with the proxies."""

    def __init__(self, label: str, report: Report, is_quiet: Callable[[], bool], *, verbose: bool) -> None:
        """``label`` comes before each line; "" for none. While ``is_quiet``, its warnings do not matter."""
        self._prefix = f"{label}: " if label else ""
        self._report = report
        self._is_quiet = is_quiet
        self._verbose = verbose
        self.admin_address: Address | None = None
        self.is_ready = trio.Event()
        self._application_sender, self.application_addresses = trio.open_memory_channel[OwnAddress | None](math.inf)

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
        if (own := own_address(record)) or lacks_port(record):
            self._application_sender.send_nowait(own)
        if self._verbose or (is_notable(record) and not self._is_quiet()):
            self._report(self._prefix + format_record(record))


@attrs.frozen
class Process:
    """A process of meshd."""

    name: str
    child: Child
    reader: LineReader

    async def wait_exit(self) -> int:
        """The exit code, after the last output; negative for a signal."""
        code = await wait_exit(self.child)
        self.reader.flush()
        return code


@attrs.define(eq=False)
class Sidecar:
    """A sidecar in the process with the proxies. It ends with its application."""

    name: str
    log: ProcessLog
    channel: Channel
    code: int | None = None
    """The exit code of the application, as a shell reports it; None while the sidecar runs."""
    _has_ended: trio.Event = attrs.field(factory=trio.Event, init=False)
    _reply: Notice = attrs.field(default=Notice("idle"), init=False)
    _has_reply: trio.Event = attrs.field(factory=trio.Event, init=False)

    @contextlib.asynccontextmanager
    async def stop_application(self, entry: Entry) -> AsyncIterator[None]:
        """Stop the application before the block, and start the entry's command after it. One task at a time may call it.

        Raises:
            ConnectionLost: the sidecar is starting, or ends.
            StartError: a file with variables is invalid, so the application continues.
        """
        self._has_reply = trio.Event()
        await self.channel.send(_encode_order(entry))
        if self.code is None:
            await self._has_reply.wait()
        if self._reply.event == "refused":
            raise StartError(self._reply.problem, exit_code=self._reply.code)
        if self._reply.event != "stopped":
            raise ConnectionLost("the sidecar runs no application")
        try:
            yield
        finally:
            # The application would otherwise stay stopped.
            with trio.move_on_after(SEND_TIMEOUT, shield=True):
                await self.channel.send(b"")

    def note_reply(self, notice: Notice) -> None:
        """Handle any notice but ``started``. The application's last output must come before ``exited``."""
        self._reply = notice
        self._has_reply.set()
        if notice.event == "exited":
            if notice.problem:
                self.log.handle_line(notice.problem)
            self.code = notice.code
            self._has_ended.set()

    async def wait_exit(self) -> int:
        """The exit code. If the process with the proxies ends first, there is none, and the whole run ends."""
        await self._has_ended.wait()
        assert self.code is not None
        return self.code


def _encode_order(entry: Entry) -> bytes:
    return encode(Order(entry.service, plan.application_command(entry)))


@attrs.define(eq=False)
class Member:
    """An entry of the Procfile, and the last sidecar for it."""

    entry: Entry
    sidecar: Sidecar
    terminal: LineTerminal
    has_listened: bool = False
    listens: trio.Event = attrs.field(factory=trio.Event)
    """Set when the present application has opened its port."""
    first_line: int = 0
    """The number of its first line in the history."""
    progress: Progress = attrs.field(factory=Progress)
    restart_lock: trio.Lock = attrs.field(factory=trio.Lock)

    @property
    def is_running(self) -> bool:
        """Whether the sidecar runs."""
        return self.sidecar.code is None

    def note_restart(self, entry: Entry, first_line: int) -> None:
        """A new application will run this entry. An earlier restart that still waits for a port then waits for its port."""
        self.entry, self.first_line = entry, first_line
        self.progress = Progress()
        if self.listens.is_set():
            self.listens = trio.Event()

    def release(self) -> None:
        """Let the entry's command begin."""
        self.progress = attrs.evolve(self.progress, began=trio.current_time())
        # A migration is no watcher, so it needs no open input.
        self.terminal.release(ends_input=self.entry.service == RELEASE_SERVICE)


@attrs.define(eq=False)
class Starter:
    """Starts processes and sidecars. ``output_nursery`` and ``resources`` must outlive them."""

    children: Children
    output: Output
    output_nursery: trio.Nursery
    resources: contextlib.ExitStack
    verbose: bool
    has_terminal: bool
    """Whether ``meshd up`` was started from one."""
    _logs: dict[str, ProcessLog] = attrs.field(factory=dict, init=False)
    """Those of the proxies, by the names before their lines."""
    _orders: Channel | None = attrs.field(default=None, init=False)
    _orders_lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    def start_control(self, layout: Layout) -> Process:
        """Start the control plane."""
        name = "the control plane"
        child = self.children.start(name, plan.control_command(layout), Streams())
        return self._follow_log(name, child, self._create_mesh_log("").handle_line)

    def start_proxies(self, layout: Layout) -> tuple[Process, ProcessLog]:
        """Start the process with the proxies. Returns it with the log of its gateway."""
        name = "the process with the proxies"
        ours, theirs = socket.socketpair()
        self._orders = self.resources.enter_context(contextlib.closing(Channel(ours)))
        with theirs:
            command, streams = plan.proxies_command(layout), Streams(stdin=theirs.fileno())
            pagers = without_pagers(self.children.environment)
            child = self.children.start(name, command, streams, has_application=True, variables=pagers)
        gateway = self._logs[GATEWAY_NAME] = self._create_mesh_log("gateway")
        return self._follow_log(name, child, partial(self._route_line, self._create_mesh_log("proxies"))), gateway

    def _create_mesh_log(self, label: str) -> ProcessLog:
        # At the end, the parts of the mesh would complain about each other.
        return ProcessLog(label, self.output.report, lambda: self.children.is_stopping, verbose=self.verbose)

    def _route_line(self, process_log: ProcessLog, line: str) -> None:
        name, _, text = line.partition(NAME_END)
        if text and name in self._logs:
            self._logs[name].handle_line(text)
        else:
            process_log.handle_line(line)

    def start_entry(self, entry: Entry, runtime: Path) -> Member:
        """Create the streams of an entry, and start its sidecar."""
        pipe = None
        if not self.has_terminal:
            pipe = self.resources.enter_context(contextlib.closing(InputPipe(runtime / f"{entry.service}.input")))
        pair = self.resources.enter_context(open_terminal(self.output.columns))
        terminal = LineTerminal(pair, pipe, partial(self.output.write, entry.name))
        self._run_reader(terminal.reader)
        return Member(entry, self.start_sidecar(entry, terminal), terminal)

    def start_sidecar(self, entry: Entry, terminal: LineTerminal) -> Sidecar:
        """Start the sidecar of an entry. Its command waits for ``Member.release``."""
        terminal.reset()
        report = partial(self.output.report, subject=entry.name)
        log = self._logs[entry.service] = ProcessLog(entry.name, report, lambda: False, verbose=self.verbose)
        ours, theirs = socket.socketpair()
        sidecar = Sidecar(f"the sidecar of {entry.name}", log, Channel(ours))
        self.output_nursery.start_soon(self._follow_sidecar, sidecar, theirs, entry, terminal)
        return sidecar

    async def _follow_sidecar(
        self, sidecar: Sidecar, theirs: socket.socket, entry: Entry, terminal: LineTerminal
    ) -> None:
        assert self._orders is not None
        # macOS can destroy a socket that its sender closes before it arrives.
        # The supervisor reports the end of the process with the proxies.
        with theirs, contextlib.closing(sidecar.channel), contextlib.suppress(ConnectionLost):
            async with self._orders_lock:
                await self._orders.send(_encode_order(entry), (theirs.fileno(), terminal.stdin, terminal.stdout))
            while sidecar.code is None and (message := await sidecar.channel.receive()):
                notice = decode_notice(message.data)
                if notice.event == "started":
                    self.children.applications[entry.service] = notice.pid
                    continue
                if notice.event == "exited":
                    self.children.applications.pop(entry.service, None)
                    terminal.reader.flush()
                sidecar.note_reply(notice)

    def _follow_log(self, name: str, child: Child, on_line: Callable[[str], None]) -> Process:
        assert child.stderr is not None
        self.resources.enter_context(child.stderr)
        reader = LineReader(child.stderr.fileno(), lambda line: on_line(line.removesuffix("\n")))
        reader.shows_prompts = False
        return Process(name, child, self._run_reader(reader))

    def _run_reader(self, reader: LineReader) -> LineReader:
        self.output_nursery.start_soon(reader.run)
        self.resources.callback(reader.flush)
        return reader
