"""The kernel of a Docker machine: its interfaces and rules, and the network namespaces of containers. Linux only.

All methods block, so the agent calls them in threads.
"""

from __future__ import annotations

import errno
import json
import os
import re
import socket
import stat
import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice, takewhile
from pathlib import Path
from typing import BinaryIO, Final

import attrs

from meshd.capture.iptables import SavedRules, parse, render_rule_replacement
from meshd.capture.kernel import LOCK_TIMEOUT, add_container_routes, ipv6_scopes, run_program
from meshd.capture.namespaces import enter_network
from meshd.errors import StartError
from meshd.features.docker.capture.containers import Container, ContainerWorkload
from meshd.features.docker.capture.nftables import Nftables
from meshd.features.docker.capture.plan import Interface
from meshd.features.docker.capture.redirect import (
    CAPTURED_MARK,
    VIRTUAL_RANGE,
    CaptureStatus,
    container_rules,
    has_original_source,
)
from meshd.features.docker.capture.rules import is_plain_name
from meshd.features.docker.capture.versions import NETLINK_NETFILTER, RuleVersion, read_rule_version
from meshd.text import printable

MAX_LINKS: Final = 40
"""In one path. Source: path_resolution(7)."""
# Source: linux/netlink.h, linux/rtnetlink.h and linux/netfilter/nfnetlink_conntrack.h.
RTMGRP_LINK: Final = 1
_CT_DELETE, _REQUEST_WITH_ACK = 0x0102, 0x5
_CTA_MARK: Final = 8
_CTA_MARK_MASK: Final = 21
_FLUSH_CONNTRACK: Final = b"".join(
    (
        struct.pack("=IHHIIBBH", 36, _CT_DELETE, _REQUEST_WITH_ACK, 0, 0, socket.AF_UNSPEC, 0, 0),
        struct.pack("=HH", 8, _CTA_MARK) + (0).to_bytes(4),
        struct.pack("=HH", 8, _CTA_MARK_MASK) + CAPTURED_MARK.to_bytes(4),
    )
)
"""Deletes the connections without the mark."""
_TERMINAL_MAJOR: Final = 136
"""The device number of ``/dev/pts/*``."""
_LISTEN: Final = "0A"
"""The state of a listening socket in ``/proc/net/tcp``."""
_LOOPBACK: Final = re.compile(r"0{24}01000000|(0{16}FFFF0000)?.{6}7F")
"""``::1`` and ``127.0.0.0/8`` in that file, also mapped to IPv6."""


@attrs.frozen
class Iptables:
    """The variant of iptables that the engine uses. Rules in the other one could not override those of Docker."""

    kernel: Kernel
    is_legacy: bool = False

    @classmethod
    def of_engine(cls, kernel: Kernel, before: Iptables | None = None) -> Iptables:
        """Find the variant with Docker's chains. If a reload has removed them, it is the one from ``before``."""
        # Reading a legacy table would create it.
        with suppress(OSError, StartError):
            if "filter" in (kernel.processes / "net/ip_tables_names").read_text(encoding="ascii").split():
                variants = cls(kernel, is_legacy=True), cls(kernel)
                return next((each for each in variants if each.has_docker()), before or cls(kernel))
        return cls(kernel)

    def has_docker(self, *, ipv6: bool = False) -> bool:
        """Whether Docker has its chains in this variant."""
        return "DOCKER" in self.read(ipv6=ipv6).chains.get("filter", ())

    def read(self, *, ipv6: bool = False) -> SavedRules:
        """The rules of this thread's network namespace."""
        return parse(self.kernel.run(self._command("save", ipv6=ipv6)))

    def read_counters(self, *, ipv6: bool) -> str:
        """These rules as text, each with the number of its packets."""
        return self.kernel.run((*self._command("save", ipv6=ipv6), "--counters"))

    def change(self, text: str, *, ipv6: bool = False) -> None:
        """Apply changes to these rules."""
        if text:
            self.kernel.run((*self._command("restore", ipv6=ipv6), "-w", LOCK_TIMEOUT, "--noflush"), text)

    def change_both(self, render: Callable[[SavedRules, bool], str]) -> None:
        """Change the rules of IPv4 and IPv6. A machine without IPv6 may lack its tables.

        Raises:
            StartError: a program has failed.
        """
        self.change(render(self.read(), False))  # noqa: FBT003
        try:
            self.change(render(self.read(ipv6=True), True), ipv6=True)  # noqa: FBT003
        except StartError:
            if self.kernel.ipv6_scopes():
                raise

    def _command(self, action: str, *, ipv6: bool) -> Sequence[str]:
        name = f"ip{'6' if ipv6 else ''}tables-{action}"
        return ("xtables-legacy-multi", name) if self.is_legacy else (name,)


@attrs.define(eq=False)
class Kernel:
    """All access of the watcher to the kernel. The fake of the tests replaces the methods up to ``rule_version``."""

    processes: Path = Path("/proc")

    def run(self, command: Sequence[str], stdin: str = "") -> str:
        """A ``ProgramRunner``."""
        return run_program(command, stdin)

    def open_nftables(self) -> Nftables:
        """See ``Nftables``."""
        return Nftables()

    def open_netlink(self, protocol: int) -> socket.socket:
        """A socket to the kernel, in this thread's network."""
        return socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol)  # type: ignore[attr-defined, unused-ignore]

    def enter_network(self, descriptor: int) -> None:
        """Move this thread into a network namespace."""
        enter_network(descriptor)

    def interface_names(self) -> list[str]:
        """Those of this thread's network."""
        return [name for _, name in socket.if_nameindex()]

    def ipv6_scopes(self) -> set[str]:
        """Those of the addresses in this thread's network: ``global`` and ``link``."""
        return ipv6_scopes()

    def rule_version(self) -> RuleVersion | None:
        """The version of all rules in this thread's network; None if it is unknown."""
        return read_rule_version(self.processes / "thread-self/net")

    @property
    def bridge_settings(self) -> Path:
        """This directory exists if ``br_netfilter`` is loaded."""
        return self.processes / "sys/net/bridge"

    def list_interfaces(self) -> list[Interface]:
        """The interfaces of this thread's network."""
        return [
            Interface(
                name=each["ifname"],
                index=each["ifindex"],
                bridge=each.get("master", ""),
                hardware_address=each.get("address", ""),
            )
            for each in json.loads(self.run(("ip", "-json", "link", "show")))
            if is_plain_name(each.get("ifname", ""))
        ]

    def foreign_interfaces(self) -> frozenset[str]:
        """The interfaces to the containers of other programs, such as LXC or Kubernetes. Their names have another form."""
        names = (name for name in self.interface_names() if name.startswith("veth") and is_plain_name(name))
        return frozenset(each for each in names if not re.fullmatch(r"veth[0-9a-f]{7}", each))

    def open_interface_monitor(self) -> socket.socket:
        """A socket that gets a message for each change of an interface. The containers of a build cause no event."""
        monitor = self.open_netlink(socket.NETLINK_ROUTE)  # type: ignore[attr-defined, unused-ignore]
        monitor.bind((0, RTMGRP_LINK))
        return monitor

    def filters_bridges(self, program: str) -> bool:
        """Whether ``iptables`` or ``ip6tables`` sees the packets between the containers of one bridge."""
        with suppress(OSError):
            return (self.bridge_settings / f"bridge-nf-call-{program}").read_text(encoding="ascii").strip() == "1"
        return False

    def control_groups(self, process: int) -> str:
        """The control groups of a process, which contain the ID of its container; "" if it has ended."""
        with suppress(OSError):
            return (self.processes / str(process) / "cgroup").read_text(encoding="ascii", errors="replace")
        return ""

    def is_running(self, container: Container) -> bool:
        """Whether the first process of a container exists. Another process may have got its ID."""
        return container.id in self.control_groups(container.pid)

    def write_stderr(self, container: Container, problem: str) -> None:
        """Show a problem in the output of a container, where the user of ``docker compose run`` or ``logs`` looks first."""
        with suppress(OSError), ExitStack() as files:
            # The container chooses this file, so the agent examines it before it opens it with its greater rights.
            found = os.open(self.processes / str(container.pid) / "fd/2", os.O_PATH)  # type: ignore[attr-defined, unused-ignore]
            files.callback(os.close, found)
            status = os.fstat(found)
            is_terminal = stat.S_ISCHR(status.st_mode) and os.major(status.st_rdev) == _TERMINAL_MAJOR
            if self.is_running(container) and (is_terminal or stat.S_ISFIFO(status.st_mode)):
                stderr = os.open(self.processes / f"self/fd/{found}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
                files.callback(os.close, stderr)
                os.write(stderr, f"meshd: {printable(problem)}\n".encode())

    def machine_path(self, path: str) -> Path:
        """The path at which the agent finds a file of the machine, also from a container."""
        root = self.processes / "1/root"
        # The kernel would follow an absolute link, such as /var/run, in the agent's own files.
        found, rest, links = root, path.split("/"), 0
        while rest:
            found /= rest.pop(0)
            with suppress(OSError):
                if found != root and links < MAX_LINKS:
                    target = str(found.readlink())
                    found = root if target.startswith("/") else found.parent
                    rest, links = [*target.split("/"), *rest], links + 1
        return found

    @contextmanager
    def inside(self, container: Container) -> Iterator[None]:
        """Move this thread into the network of a container. Its new sockets and child processes stay there.

        Raises:
            OSError: the container has ended, or the agent lacks a right.
        """
        with (self.processes / "thread-self/ns/net").open("rb") as original, self.open_network(container) as other:
            self.enter_network(other.fileno())
            try:
                yield
            finally:
                self.enter_network(original.fileno())

    @contextmanager
    def open_network(self, container: Container) -> Iterator[BinaryIO]:
        """The network namespace of a container. Raises as ``inside``."""
        with (self.processes / str(container.pid) / "ns/net").open("rb") as network:
            is_own = os.path.samestat(os.fstat(network.fileno()), (self.processes / "thread-self/ns/net").stat())
            if is_own or not self.is_running(container):
                raise OSError(errno.ESRCH, "the agent does not see its process, or it has no network of its own")
            yield network

    def outer_interfaces(self) -> dict[str, int]:
        """The interfaces of this thread's network, with the index of their other end on the machine."""
        links = json.loads(self.run(("ip", "-json", "link", "show", "up")))
        return {each["ifname"]: each["link_index"] for each in links if each.get("link_index")}

    def capture(
        self, container: Container, workload: ContainerWorkload, iptables: Iptables, *, is_retry: bool = False
    ) -> None:
        """Install the rules of a container. This thread must be in its network.

        ``is_retry``: the last attempt has failed, perhaps after it had installed rules.

        Raises:
            StartError: a program has failed.
            OSError: the kernel refuses.
        """
        has_docker_dns = set(container.networks) != {"bridge"}
        before: list[SavedRules] = []

        def render(saved: SavedRules, ipv6: bool) -> str:  # noqa: FBT001
            before.append(saved)
            return render_rule_replacement(
                saved, {}, container_rules(workload, has_docker_dns=has_docker_dns, ipv6=ipv6)
            )

        if interface := next(iter(self.outer_interfaces()), ""):
            # An internal network has no default route, and the kernel needs a route before it redirects a connection.
            self.run(("ip", "route", "replace", VIRTUAL_RANGE, "dev", interface))
        if self.ipv6_scopes():
            self.run(("ip", "-6", "addr", "replace", "::6/128", "dev", "lo"))
        iptables.change_both(render)
        if has_original_source(workload):
            add_container_routes({"-4": interface, "-6": self._find_ipv6_interface()}, self.ipv6_scopes(), self.run)
        # A flush leaves the empty chains, so only a rule shows an earlier capture.
        if is_retry or not any(" -j ISTIO_MARK" in each for each in before[0].rules.get("nat", ())):
            self._forget_connections()

    def _find_ipv6_interface(self) -> str:
        """Docker turns IPv6 off at the interfaces to networks without it."""
        if "global" not in self.ipv6_scopes():
            return ""
        lines = self.run(("ip", "-6", "-oneline", "address", "show", "scope", "global")).splitlines()
        return next((name for each in lines if (name := each.split()[1]) != "lo"), "")

    def read_capture(self, container: Container, iptables: Iptables) -> CaptureStatus:
        """The present state of a container's rules. This thread must be in its network."""
        return CaptureStatus.of(
            "".join(iptables.read_counters(ipv6=ipv6) for ipv6 in sorted({False, container.has_ipv6}))
        )

    def count_lost_packets(self, container: Container) -> int:
        """A number that grows when a rule in a container drops a packet, and for a few other reasons."""
        directory = self.processes / str(container.pid) / "net"
        names, values, *_ = (directory / "snmp").read_text(encoding="ascii").splitlines()
        counters = dict(zip(names.split(), values.split(), strict=True))
        if container.has_ipv6:
            words = (directory / "snmp6").read_text(encoding="ascii").split()
            counters.update(zip(words[::2], words[1::2], strict=True))
        received, delivered, unsent = (
            int(counters[each]) + int(counters.get(f"Ip6{each}", 0))
            for each in ("InReceives", "InDelivers", "OutDiscards")
        )
        return received - delivered + unsent

    def _forget_connections(self) -> None:
        """The rules apply only to new connections. After this, a repeated SYN is new, and older connections are reset.

        A connection that the rules have already redirected must stay, because it would lose its destination.
        """
        with self.open_netlink(NETLINK_NETFILTER) as kernel:
            kernel.send(_FLUSH_CONNTRACK)
            if error := -struct.unpack_from("=i", kernel.recv(1024), 16)[0]:
                raise OSError(error, f"its existing connections cannot be closed: {os.strerror(error)}")

    def listening_ports(self, container: Container, *, loopback: bool = False) -> frozenset[int]:
        """The TCP ports at which other containers can reach a program of this one, or those on loopback.

        The kernel needs milliseconds for these files, because it visits all buckets of its table of connections.
        """
        ports: set[int] = set()
        for table in ("tcp", "tcp6"):
            with (
                suppress(OSError),
                (self.processes / str(container.pid) / "net" / table).open(encoding="ascii") as lines,
            ):
                ports |= parse_listening_ports(lines, loopback=loopback)
        return frozenset(ports)


def parse_listening_ports(lines: Iterable[str], *, loopback: bool = False) -> set[int]:
    """The ports in ``/proc/net/tcp`` or ``tcp6`` that accept connections of other containers, or those on loopback."""
    ports = set()
    # The listening sockets come first.
    for row in takewhile(lambda row: row[3] == _LISTEN, map(str.split, islice(lines, 1, None))):
        host, _, port = row[1].partition(":")
        if bool(_LOOPBACK.fullmatch(host)) == loopback:
            ports.add(int(port, 16))
    return ports
