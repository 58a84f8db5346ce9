"""Lets ``connect`` fail where no program of a labelled container listens, as it does without the mesh.

The kernel accepts a captured connection before the sidecar sees it. A client would then not try its next host, and a
script would take the port for open. So the agent decides about the first packet (``syn_queue.py``). Before a refusal it
asks the kernel, because an application may open a port and name it to its client at once.
"""

from __future__ import annotations

import json
import math
import socket
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, suppress
from typing import Final, NamedTuple

import attrs
import trio

from meshd.caches import put_or_reset
from meshd.capture.iptables import render
from meshd.errors import StartError
from meshd.features.docker.capture.containers import Container
from meshd.features.docker.capture.kernel import Iptables, Kernel
from meshd.features.docker.capture.messages import REPLACEMENT_WAIT
from meshd.features.docker.capture.syn_queue import (
    Verdict,
    change_sets,
    create_sets,
    open_queue,
    queue_rules,
    serve_queue,
)
from meshd.net.address import Address
from meshd.net.linux import find_loopback_ports, find_open_ports, open_sock_diag
from meshd.units import SECONDS

UNKNOWN_ADDRESS_WAIT: Final = 2.5 * SECONDS
"""A new container may have the address. Without the mesh, Linux searches for an address equally long."""
MAX_ATTEMPT_PAUSE: Final = 10 * SECONDS
"""After a longer pause, a call to the address of an ended container waits again."""
MAX_UNKNOWN_ADDRESSES: Final = 1024
RETRY_INTERVAL: Final = 5 * SECONDS

PortCheck = Callable[[int], Verdict]


class _Attempts(NamedTuple):
    first: float
    last: float


@attrs.define(eq=False)
class Neighbours:
    """The addresses in the networks of one container, with its own ones."""

    _peers: Mapping[str, PortCheck] = attrs.field(factory=dict)
    _outsiders: frozenset[str] = frozenset()
    _ended: set[str] = attrs.field(factory=set)
    _unknown: dict[str, _Attempts] = attrs.field(factory=dict)
    _replaced_until: dict[str, float] = attrs.field(factory=dict)

    def update(self, peers: Mapping[str, PortCheck], outsiders: Iterable[str]) -> None:
        """Use the present addresses of labelled containers, and of all others."""
        self._outsiders = frozenset(outsiders)
        self._ended = (self._ended | self._peers.keys()) - peers.keys() - self._outsiders
        self._peers = peers
        self._unknown = {host: each for host, each in self._unknown.items() if host not in peers}

    def set_replaced(self, hosts: Iterable[str], now: float) -> None:
        """Accept calls to these containers, also for a while after their end: the sidecar waits for their successors."""
        ended = {
            host: min(end, now + REPLACEMENT_WAIT) for host, end in self._replaced_until.items() if host in self._ended
        }
        self._replaced_until = ended | dict.fromkeys(hosts, math.inf)

    def decide(self, destination: Address, now: float) -> Verdict:
        """The verdict for a new connection."""
        host = destination.host
        if now < self._replaced_until.get(host, now):
            return Verdict.ACCEPT
        if (check := self._peers.get(host)) is not None:
            return check(destination.port)
        if host in self._outsiders or not self._peers:
            return Verdict.ACCEPT
        before, has_ended = self._unknown.get(host), host in self._ended
        first = now if before is None or (has_ended and now > before.last + MAX_ATTEMPT_PAUSE) else before.first
        put_or_reset(self._unknown, host, _Attempts(first, now), MAX_UNKNOWN_ADDRESSES)
        if now < first + UNKNOWN_ADDRESS_WAIT:
            return Verdict.WAIT
        # Not every address belongs to a container.
        return Verdict.REFUSE if has_ended else Verdict.ACCEPT


@attrs.define(eq=False)
class ClosedPorts:
    """The queue of one container, and the view of its listening sockets."""

    kernel: Kernel
    neighbours: Neighbours = attrs.field(factory=Neighbours)
    _rule_problem: str = ""
    _queue_problem: str = ""
    _diagnostics: socket.socket | None = None
    _queue: socket.socket | None = None
    _open: frozenset[Address] = frozenset()

    @property
    def problem(self) -> str:
        """Why it does not work, or ""."""
        reason = self._rule_problem or self._queue_problem
        modules = "xt_NFQUEUE, nfnetlink_queue, xt_set, ip_set_hash_ip and ip_set_hash_ipport"
        return reason and f"its closed ports seem open: load the kernel modules {modules} ({reason})"

    def install(self, iptables: Iptables, sidecar_user: int) -> None:
        """Add the rules to those of ``Kernel.capture``. This blocks, and the thread must be in the container's network."""
        self._rule_problem = ""
        try:
            create_sets()
            # In other networks than bridges, the agent does not know the neighbours.
            links = json.loads(self.kernel.run(("ip", "-json", "address", "show", "type", "veth")))
            addresses = [each for link in links for each in link.get("addr_info", ()) if each["scope"] == "global"]
            for family in sorted({each["family"] for each in addresses}):
                subnets = [f"{each['local']}/{each['prefixlen']}" for each in addresses if each["family"] == family]
                iptables.change(render(queue_rules(subnets, sidecar_user).tables()), ipv6=family == "inet6")
        except (OSError, StartError) as error:
            self._rule_problem = str(error)

    def set_open(self, destinations: frozenset[Address]) -> None:
        """Let connections to these destinations pass without a verdict. The port 0 stands for all ports."""
        before, self._open = self._open, destinations
        if self._queue is not None:
            # The socket is closed when the container has ended.
            with suppress(OSError):
                change_sets(self._queue, before - destinations, destinations - before)

    def is_closed(self, port: int) -> bool:
        """Whether it is certain that no program of this container accepts other containers at a port."""
        with suppress(OSError):
            return self._diagnostics is not None and not find_open_ports(self._diagnostics, port)
        return False

    def listening_ports(self, *, loopback: bool = False) -> frozenset[int] | None:
        """As ``Kernel.listening_ports``, but a hundred times faster; None if the kernel does not tell them this way."""
        find_ports = find_loopback_ports if loopback else find_open_ports
        with suppress(OSError):
            return None if self._diagnostics is None else find_ports(self._diagnostics)
        return None

    async def run(self, container: Container) -> None:
        """Serve the queue until cancelled."""

        def open_sockets(sockets: ExitStack) -> socket.socket:
            with self.kernel.inside(container):
                self._diagnostics = sockets.enter_context(open_sock_diag())
                return sockets.enter_context(open_queue())

        while True:
            with ExitStack() as sockets:
                try:
                    queue = await trio.to_thread.run_sync(open_sockets, sockets)
                    change_sets(queue, (), self._open)
                except OSError as error:
                    self._queue_problem = str(error) if self.kernel.is_running(container) else ""
                else:
                    self._queue, self._queue_problem = queue, ""
                    await serve_queue(queue, lambda wanted: self.neighbours.decide(wanted, trio.current_time()))
            await trio.sleep(RETRY_INTERVAL)
