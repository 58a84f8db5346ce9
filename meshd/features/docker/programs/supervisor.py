"""The first process in the proxy container of a namespace. It keeps the process of ``shared.py`` running.

That process reads the traffic, so it has no capabilities. This one has only ``CAP_SYS_ADMIN``, with which it enters
the network of an application to create sockets there. Both have the sidecars' user, because the rules in a container
recognize a socket by its creator.

It holds each sidecar's plan and listening sockets. So after a crash, new connections wait in the kernel, and the next
process needs no agent. It has no Trio and one thread, and never waits for a peer.
"""

# ruff: noqa: TID251 - a process without Trio

from __future__ import annotations

import errno
import math
import os
import selectors
import signal
import socket
import struct
import sys
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from itertools import product
from typing import Final

from meshd.capture.namespaces import become_user, enter_network
from meshd.features.docker.capture import packets
from meshd.features.docker.capture.packets import Kind, Packet
from meshd.net import open_files

COMMAND: Final = (sys.executable, "-m", "meshd.app.process.launcher", "meshd.features.docker.programs.shared")
FIRST_SIDECAR_TIMEOUT: Final = 10.0
IDLE_TIMEOUT: Final = 3.0
"""Seconds without a sidecar after which the container ends. A restart of its only application is faster."""
MIN_START_INTERVAL: Final = 1.0
"""Seconds between two starts of the child."""
# Source: linux/socket.h and linux/netlink.h.
_NETLINK, _NETLINK_ROUTE, _NETLINK_SOCK_DIAG = 16, 0, 4
SOCKET_KINDS: Final = (
    *product((socket.AF_INET, socket.AF_INET6), (socket.SOCK_STREAM, socket.SOCK_DGRAM), (0,)),
    (socket.AF_UNIX, socket.SOCK_STREAM, 0),
    (_NETLINK, socket.SOCK_RAW, _NETLINK_ROUTE),
    (_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG),
)
"""The child gets no other sockets."""
_PEER_USER: Final = struct.Struct("4xI4x")
"""``struct ucred`` in unix(7)."""


class Child:
    """One start of the process with the sidecars."""

    def __init__(self, command: Sequence[str]) -> None:
        self.events, their_events = packets.open_pair()
        self.requests, their_requests = packets.open_pair()
        """For sockets. The child waits for each response, so that no event may come between."""
        self.outbox: deque[tuple[Kind, str]] = deque()
        with their_events, their_requests:
            for each in (their_events, their_requests):
                each.set_inheritable(True)
            arguments = [*command, str(their_events.fileno()), str(their_requests.fileno())]
            self._pid = os.posix_spawn(command[0], arguments, os.environ)
        for each in (self.events, self.requests):
            each.settimeout(0)

    def end(self) -> str:
        """Kill it if it still runs, and return how it has ended."""
        os.kill(self._pid, signal.SIGKILL)
        code = os.waitstatus_to_exitcode(os.waitpid(self._pid, 0)[1])
        self.events.close()
        self.requests.close()
        return f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"


class Supervisor:
    """The state of the process.

    Args:
        listener: For the agent.
        create_sockets: Gets the descriptor of a network, the arguments of ``socket.socket``, and a number.
        command: Starts the child.
        agent_user: The only user who may connect.
    """

    def __init__(
        self,
        listener: socket.socket,
        create_sockets: Callable[[int, Sequence[int], int], list[int]],
        command: Sequence[str] = COMMAND,
        agent_user: int = 0,
    ) -> None:
        self._listener = listener
        self._create_sockets = create_sockets
        self._command = command
        self._agent_user = agent_user
        self._selector = selectors.DefaultSelector()
        self._sidecars: dict[str, Packet] = {}
        """The last ``put`` of each."""
        self._agents: dict[socket.socket, str] = {}
        """The connections of the agent, each with the sidecar that it follows."""
        self._child: Child | None = None
        self._next_start = -math.inf
        self._idle_deadline = time.monotonic() + FIRST_SIDECAR_TIMEOUT
        self._stop_time = math.inf

    def run(self, stop_signals: socket.socket) -> None:
        """Serve until no sidecar is left. After a byte on ``stop_signals``, wait only as long as the applications may."""
        self._selector.register(self._listener, selectors.EVENT_READ, self._accept)
        self._selector.register(stop_signals, selectors.EVENT_READ, partial(self._note_stop, stop_signals))
        while (now := time.monotonic()) < (deadline := self._find_deadline()):
            if self._child is None and now >= self._next_start:
                self._start_child()
            self._flush()
            wake_time = deadline if self._child is not None else min(deadline, self._next_start)
            for key, _ in self._selector.select(None if math.isinf(wake_time) else wake_time - now):
                # An earlier callback may have closed the socket.
                if self._selector.get_map().get(key.fd) is key:
                    key.data()
        if self._child is not None:
            self._child.end()
        for sock in list(self._agents):
            self._disconnect(sock)
        for each in self._sidecars.values():
            each.close()
        self._selector.close()

    def _find_deadline(self) -> float:
        if not self._sidecars:
            # An agent that has connected is about to add one.
            return self._stop_time if self._agents else min(self._idle_deadline, self._stop_time)
        if math.isinf(self._stop_time):
            return math.inf
        # An engine that stops sends its signal to all containers at once. A sidecar ends after its application.
        timeouts = [each.fields["stop_timeout"] for each in self._sidecars.values()]
        return math.inf if min(timeouts) < 0 else self._stop_time + float(max(timeouts))

    def _note_stop(self, stop_signals: socket.socket) -> None:
        stop_signals.recv(64)
        self._stop_time = min(self._stop_time, time.monotonic())

    # The agent.

    def _accept(self) -> None:
        with suppress(OSError), ExitStack() as refused:
            sock = refused.enter_context(self._listener.accept()[0])
            credentials = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _PEER_USER.size)  # type: ignore[attr-defined, unused-ignore]
            if _PEER_USER.unpack(credentials)[0] == self._agent_user:
                sock.settimeout(0)
                self._selector.register(sock, selectors.EVENT_READ, partial(self._read_agent, sock))
                self._agents[sock] = ""
                refused.pop_all()

    def _read_agent(self, sock: socket.socket) -> None:
        try:
            packet = packets.receive(sock)
        except OSError:
            self._disconnect(sock)
            return
        run = self._agents[sock] = packet.run
        if packet.kind == Kind.PUT:
            self._put(packet)
            return
        packet.close()
        if run not in self._sidecars:
            self._forget(run, "")
        elif packet.kind == Kind.FIND:
            self._tell_agents(self._sidecars[run], [sock])
        elif packet.kind == Kind.REMOVE:
            self._tell_child(Kind.REMOVE, run)
            self._forget(run, "")

    def _put(self, packet: Packet) -> None:
        if (former := self._sidecars.get(packet.run)) is None:
            self._tell_child(Kind.PUT, packet.run)
        else:
            former.close()
        self._sidecars[packet.run] = packet

    def _forget(self, run: str, reason: str) -> None:
        """The descriptors of a sidecar would keep the network of its container alive."""
        if (ended := self._sidecars.pop(run, None)) is not None:
            ended.close()
            self._idle_deadline = time.monotonic() + IDLE_TIMEOUT
        followers = [sock for sock, followed in self._agents.items() if followed == run]
        self._tell_agents(Packet(Kind.ENDED, run, {"reason": reason}), followers)
        for sock in followers:
            self._disconnect(sock)

    def _tell_agents(self, packet: Packet, agents: Sequence[socket.socket]) -> None:
        for sock in agents:
            # The agent has ended or hangs. The next one asks.
            with suppress(OSError):
                packets.send(sock, packet)

    def _disconnect(self, sock: socket.socket) -> None:
        self._selector.unregister(sock)
        del self._agents[sock]
        sock.close()

    # The child.

    def _start_child(self) -> None:
        self._next_start = time.monotonic() + MIN_START_INTERVAL
        child = self._child = Child(self._command)
        child.outbox.extend((Kind.PUT, run) for run in self._sidecars)
        self._selector.register(child.events, selectors.EVENT_READ, partial(self._read_child, child, child.events))
        self._selector.register(child.requests, selectors.EVENT_READ, partial(self._read_child, child, child.requests))

    def _tell_child(self, kind: Kind, run: str) -> None:
        if self._child is not None:
            self._child.outbox.append((kind, run))

    def _flush(self) -> None:
        """Send as much as the child takes."""
        if (child := self._child) is None:
            return
        events = selectors.EVENT_READ
        while child.outbox:
            kind, run = child.outbox[0]
            try:
                if kind is Kind.REMOVE:
                    packets.send(child.events, Packet(kind, run))
                elif run in self._sidecars:
                    packets.send(child.events, self._sidecars[run])
            except OSError:
                events |= selectors.EVENT_WRITE
                break
            child.outbox.popleft()
        self._selector.modify(child.events, events, self._selector.get_key(child.events).data)

    def _read_child(self, child: Child, sock: socket.socket) -> None:
        try:
            packet = packets.receive(sock)
        except BlockingIOError:
            return
        except OSError:
            self._end_child(child)
            return
        packet.close()
        if packet.kind == Kind.ENDED:
            self._forget(packet.run, str(packet.fields.get("reason", "")))
        elif packet.kind == Kind.SOCKETS:
            response = self._respond(packet)
            with suppress(OSError):
                packets.send(sock, response)
            response.close()

    def _respond(self, request: Packet) -> Packet:
        wanted = tuple(request.fields.get(each) for each in ("family", "type", "proto"))
        arguments = next((each for each in SOCKET_KINDS if each == wanted), None)
        count = request.fields.get("count")
        if arguments is None or not isinstance(count, int) or count > packets.MAX_DESCRIPTORS:
            return Packet(Kind.SOCKETS, request.run, {"errno": errno.EPERM})
        if (put := self._sidecars.get(request.run)) is None:
            return Packet(Kind.SOCKETS, request.run, {"errno": errno.ENETDOWN})
        try:
            created = self._create_sockets(put.descriptors[0], arguments, count)
        except OSError as error:
            return Packet(Kind.SOCKETS, request.run, {"errno": error.errno})
        return Packet(Kind.SOCKETS, request.run, descriptors=created)

    def _end_child(self, child: Child) -> None:
        self._selector.unregister(child.events)
        self._selector.unregister(child.requests)
        self._child = None
        reason = child.end()
        with suppress(OSError):
            os.write(2, f"meshd: the process with the sidecars {reason}, and starts again\n".encode())
        self._tell_agents(Packet(Kind.RESTARTED, "", {"reason": reason}), list(self._agents))


def create_sockets(own_network: int, network: int, arguments: Sequence[int], count: int) -> list[int]:
    """Create sockets in another network, and return their descriptors.

    Raises:
        OSError: the kernel refuses.
    """
    with ExitStack() as failure:
        enter_network(network)
        try:
            created = [failure.enter_context(socket.socket(*arguments)) for _ in range(count)]
        finally:
            _return_to(own_network)
        return [each.detach() for each in created]


def _return_to(own_network: int) -> None:
    try:
        enter_network(own_network)
    except OSError as error:
        # The next child would start in the network of an application.
        sys.exit(f"meshd: {error}")


def main() -> None:
    """Run as the first process of a container."""
    open_files.raise_limit()
    own_network = os.open("/proc/self/ns/net", os.O_RDONLY)
    try:
        become_user(packets.SIDECAR_USER)
        enter_network(own_network)
    except OSError as error:
        sys.exit(f"meshd: this container needs the capabilities SYS_ADMIN, SETUID and SETGID ({error.strerror})")
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    listener.bind(packets.SUPERVISOR_SOCKET)
    listener.listen()
    listener.settimeout(0)
    stop_signals, signal_sender = socket.socketpair()
    signal_sender.settimeout(0)
    signal.set_wakeup_fd(signal_sender.fileno())
    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, lambda _number, _frame: None)
    Supervisor(listener, partial(create_sockets, own_network)).run(stop_signals)


if __name__ == "__main__":
    main()
