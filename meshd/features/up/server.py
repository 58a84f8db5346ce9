"""The socket of ``meshd up`` for the other commands, such as ``restart``, ``logs``, ``attach`` and ``down``.

The socket and its directory are open only to the user who runs ``meshd up``.
"""

from __future__ import annotations

import contextlib
import json
import math
import signal
from collections import deque
from collections.abc import AsyncIterator
from typing import Final

import attrs
import trio

from meshd.children import describe_exit
from meshd.disk.socket_paths import short_path
from meshd.errors import ConfigError, StartError
from meshd.features.up.history import unfinished_line
from meshd.features.up.lines import clean_line
from meshd.features.up.messages import BYTES_ENCODING, SOCKET, Input, Reply, Request, encode
from meshd.features.up.output import Backlog, Style
from meshd.features.up.processes import Member
from meshd.features.up.runner.children import Children
from meshd.features.up.supervisor import Supervisor
from meshd.net.owners import Contained, Owner, run_owned
from meshd.net.unix import listen_unix
from meshd.text import first_names
from meshd.units import SECONDS

CONTEXT_LINES: Final = 20
"""``meshd attach`` begins with these, so that the user sees where a debugger has stopped."""
DELIVERY_TIME: Final = 0.2 * SECONDS
"""How long a command can take its last output when ``meshd up`` ends."""
ACCEPT_PAUSE: Final = 1 * SECONDS


@attrs.define(eq=False)
class Client:
    """The connection of one command."""

    stream: trio.SocketStream
    _is_sending: bool = attrs.field(default=False, init=False)
    """It stays set if a message is cut off."""
    _send_lock: trio.Lock = attrs.field(factory=trio.Lock, init=False)

    async def send(self, reply: Reply) -> None:
        """Send a message. Raises trio.BrokenResourceError."""
        async with self._send_lock:
            if self._is_sending:
                raise trio.BrokenResourceError
            self._is_sending = True
            await self.stream.send_all(encode(reply))
            self._is_sending = False

    async def receive_lines(self) -> AsyncIterator[bytes]:
        """The messages, until the command ends."""
        rest = b""
        async for data in self.stream:
            *lines, rest = (rest + data).split(b"\n")
            for line in lines:
                yield line

    async def send_backlog(self, backlog: Backlog) -> None:
        """Send output until the backlog is closed or the task is cancelled, and then its rest."""
        try:
            while await backlog.wait():
                await self._send_taken(backlog)
        finally:
            with trio.move_on_after(DELIVERY_TIME, shield=True), contextlib.suppress(trio.BrokenResourceError):
                await self._send_taken(backlog)

    async def _send_taken(self, backlog: Backlog) -> None:
        output, has_lost = backlog.take()
        note = "some output was dropped, because it was not read in time" if has_lost else ""
        await self.send(Reply(output, note))


@attrs.frozen
class Server:
    """Serves the commands until it is cancelled."""

    supervisor: Supervisor

    async def run(self) -> None:
        """Without its socket, the mesh still runs."""
        try:
            with short_path(self.supervisor.layout.runtime / SOCKET) as path:
                sock = listen_unix(path, mode=0o600)
        except (ConfigError, OSError) as error:
            self.supervisor.session.report(f"warning: commands cannot control the processes: {error}; change TMPDIR")
            return
        with trio.socket.from_stdlib_socket(sock) as listener:
            async with trio.open_nursery() as clients_nursery:
                while True:
                    try:
                        connected, _ = await listener.accept()
                    except OSError:
                        # The process has no free descriptor.
                        await trio.sleep(ACCEPT_PAUSE)
                        continue
                    clients_nursery.start_soon(run_owned, Contained(Owner.REQUEST), self._serve, connected)

    async def _serve(self, connected: trio.socket.SocketType) -> None:
        client = Client(trio.SocketStream(connected))
        with connected:
            try:
                async with contextlib.aclosing(client.receive_lines()) as lines:  # type: ignore[type-var]
                    if line := await anext(lines, b""):
                        await self._respond(client, Request(**json.loads(line)), lines)
            except* trio.BrokenResourceError:
                pass

    async def _respond(self, client: Client, request: Request, lines: AsyncIterator[bytes]) -> None:
        try:
            if request.action == "restart":
                await self._restart(client, request)
            elif request.action == "logs":
                await self._send_logs(client, request, lines)
            elif request.action == "pipes":
                await client.send(Reply(json.dumps(self.supervisor.project.piped), code=0))
            elif request.action == "states":
                await client.send(Reply(json.dumps(self.supervisor.process_states()), code=0))
            elif request.action == "wait":
                await self._wait_processes(client, request)
            elif request.action == "down":
                self.supervisor.session.stop("meshd down")
                await client.send(Reply())
                await anext(lines, b"")
            else:
                await self._attach(client, request, lines)
        except (StartError, ConfigError) as error:
            await client.send(Reply(note=str(error), code=error.exit_code))

    async def _wait_processes(self, client: Client, request: Request) -> None:
        supervisor = self.supervisor
        if not supervisor.session.children.is_stopping and (names := supervisor.changed_lines()):
            problem = f"{supervisor.procfile} has changed since the start ({first_names(names)})"
            raise StartError(f"{problem}: run `meshd down`, and then this command again")
        try:
            processes = await supervisor.wait_processes(request.timeout)
            reply = Reply("".join(f"{each.name} {each.reason}\n" for each in processes), code=0)
        except StartError as error:
            hint = "the mesh continues: run `meshd restart NAME`, or `meshd down`"
            reply = Reply(note=f"{error}\n{hint}", code=error.exit_code)
        if supervisor.session.children.is_stopping:
            # The command learns it from the end of the connection.
            await trio.sleep_forever()
        await client.send(reply)

    async def _restart(self, client: Client, request: Request) -> None:
        results = await self.supervisor.restart(request.names)
        for result in results:
            await client.send(Reply(note=result.text) if result.code else Reply(f"{result.text}\n"))
        # A failure wins over an unknown result, whose code is higher.
        await client.send(Reply(code=min((result.code for result in results if result.code), default=0)))

    async def _send_logs(self, client: Client, request: Request, lines: AsyncIterator[bytes]) -> None:
        output = self.supervisor.starter.output
        subjects = {self.supervisor.find_entry(name).name for name in request.names}
        style = Style(request.colour, request.is_plain, request.is_whole)
        selected = output.history.select(subjects, only_own=style.is_plain)
        if not (request.follow and style.is_whole):
            selected += output.unfinished_lines(subjects)
        earlier = output.format_lines(deque(selected, request.tail), style)
        if not request.follow:
            await client.send(Reply(earlier, code=0))
            return
        with output.follow(subjects, style) as backlog:
            await client.send(Reply(earlier))
            async with trio.open_nursery() as logs_nursery:
                logs_nursery.start_soon(client.send_backlog, backlog)
                await anext(lines, b"")
                logs_nursery.cancel_scope.cancel()

    async def _attach(self, client: Client, request: Request, lines: AsyncIterator[bytes]) -> None:
        member = await self.supervisor.wait_member(request.names[0])
        name, sidecar, terminal = member.entry.name, member.sidecar, member.terminal
        if (code := sidecar.code) is not None:
            raise StartError(f"{name} has exited ({describe_exit(code)}): run `meshd restart {name}`", exit_code=1)
        with terminal.attach() as backlog:
            context = _recent_screen(terminal.recent_output, colour=request.colour)
            note = f"attached to {name}; Ctrl-C detaches, and leaves it running"
            await client.send(Reply(note=note, has_terminal=terminal.has_terminal))
            await client.send(Reply(context.encode().decode(BYTES_ENCODING)))
            # The end of the connection must also be seen while keys wait for the process.
            sender, receiver = trio.open_memory_channel[Input](math.inf)
            async with trio.open_nursery() as attach_nursery:
                children = self.supervisor.session.children
                attach_nursery.start_soon(_receive_input, lines, member, children, sender, attach_nursery.cancel_scope)
                attach_nursery.start_soon(_deliver_keys, receiver, member, client)
                attach_nursery.start_soon(_close_at_exit, member, backlog)
                await client.send_backlog(backlog)
                await client.send(Reply(note=f"{name} has exited ({describe_exit(sidecar.code)})", code=0))
                attach_nursery.cancel_scope.cancel()


def _recent_screen(output: str, *, colour: bool) -> str:
    """Without control sequences, because a terminal would answer those that are questions."""
    finished = (clean_line(line, colour=colour) for line in output.split("\n")[:-1])
    visible = [line for line in finished if line]
    return "\r\n".join([*visible[-CONTEXT_LINES:], unfinished_line(output, colour=colour)])


async def _close_at_exit(member: Member, backlog: Backlog) -> None:
    await member.sidecar.wait_exit()
    # The last keys that it has read are confirmed meanwhile.
    await trio.sleep(DELIVERY_TIME)
    backlog.close()


async def _deliver_keys(messages: trio.MemoryReceiveChannel[Input], member: Member, client: Client) -> None:
    async for message in messages:
        # The keys are for the new process.
        async with member.restart_lock:
            pass
        try:
            await member.terminal.send_keys(message.keys.encode(BYTES_ENCODING), waits_for_reader=message.is_piped)
        except StartError as error:
            await client.send(Reply(note=str(error), code=error.exit_code))
            return
        await client.send(Reply(is_delivered=True))


async def _receive_input(
    lines: AsyncIterator[bytes],
    member: Member,
    children: Children,
    keys: trio.MemorySendChannel[Input],
    attach_scope: trio.CancelScope,
) -> None:
    has_size = False
    async for line in lines:
        message = Input(**json.loads(line))
        if message.rows and message.columns:
            member.terminal.resize(message.rows, message.columns)
            # Only a controlling terminal sends this itself. Some servers stop for it, so attaching alone sends none.
            if has_size:
                children.signal_application(member.entry.service, signal.SIGWINCH)
            has_size = True
        if message.keys:
            keys.send_nowait(message)
    attach_scope.cancel()
