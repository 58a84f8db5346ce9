"""The kernel of a Docker machine: its interfaces and rules, and the network namespaces of containers. Linux only.

All functions block, so the agent calls them in threads.
"""

from __future__ import annotations

import errno
import json
import os
import re
import socket
import stat
import struct
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice, takewhile
from pathlib import Path
from typing import Final

import attrs

from meshd.app.capture.kernel import LOCK_TIMEOUT, add_container_routes, ipv6_scopes, run_program
from meshd.app.capture.namespaces import enter_network
from meshd.app.docker.capture import CAPTURED_MARK, CaptureStatus, container_rules, has_original_source
from meshd.app.docker.containers import Container, ContainerWorkload
from meshd.app.docker.plan import Interface
from meshd.app.docker.rules import is_plain_name
from meshd.errors import StartError
from meshd.proxy.capture.iptables import SavedRules, parse, render_rule_replacement
from meshd.text import printable

PROCESSES: Final = Path("/proc")
BRIDGE_SETTINGS: Final = Path("/proc/sys/net/bridge")
MAX_LINKS: Final = 40
"""In one path. Source: path_resolution(7)."""
VIRTUAL_RANGE: Final = "240.0.0.0/4"
"""It has the virtual addresses of all services."""
# Source: linux/netlink.h, linux/rtnetlink.h and linux/netfilter/nfnetlink_conntrack.h.
NETLINK_NETFILTER: Final = 12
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

    is_legacy: bool = False

    @classmethod
    def of_engine(cls, before: Iptables | None = None) -> Iptables:
        """Find the variant with Docker's chains. If a reload has removed them, it is the one from ``before``."""
        # Reading a legacy table would create it.
        with suppress(OSError, StartError):
            if "filter" in (PROCESSES / "net/ip_tables_names").read_text(encoding="ascii").split():
                return next((each for each in (cls(is_legacy=True), cls()) if each.has_docker()), before or cls())
        return cls()

    def has_docker(self, *, ipv6: bool = False) -> bool:
        """Whether Docker has its chains in this variant."""
        return "DOCKER" in self.read(ipv6=ipv6).chains.get("filter", ())

    def read(self, *, ipv6: bool = False) -> SavedRules:
        """The rules of this thread's network namespace."""
        return parse(run_program(self._command("save", ipv6=ipv6)))

    def read_counters(self, *, ipv6: bool) -> str:
        """These rules as text, each with the number of its packets."""
        return run_program((*self._command("save", ipv6=ipv6), "--counters"))

    def change(self, text: str, *, ipv6: bool = False) -> None:
        """Apply changes to these rules."""
        if text:
            run_program((*self._command("restore", ipv6=ipv6), "-w", LOCK_TIMEOUT, "--noflush"), text)

    def change_both(self, render: Callable[[SavedRules, bool], str]) -> None:
        """Change the rules of IPv4 and IPv6. A machine without IPv6 may lack its tables.

        Raises:
            StartError: a program has failed.
        """
        self.change(render(self.read(), False))  # noqa: FBT003
        try:
            self.change(render(self.read(ipv6=True), True), ipv6=True)  # noqa: FBT003
        except StartError:
            if ipv6_scopes():
                raise

    def _command(self, action: str, *, ipv6: bool) -> Sequence[str]:
        name = f"ip{'6' if ipv6 else ''}tables-{action}"
        return ("xtables-legacy-multi", name) if self.is_legacy else (name,)


def list_interfaces() -> list[Interface]:
    """The interfaces of this thread's network."""
    return [
        Interface(
            name=each["ifname"],
            index=each["ifindex"],
            bridge=each.get("master", ""),
            hardware_address=each.get("address", ""),
        )
        for each in json.loads(run_program(("ip", "-json", "link", "show")))
        if is_plain_name(each.get("ifname", ""))
    ]


def foreign_interfaces() -> frozenset[str]:
    """The interfaces to the containers of other programs, such as LXC or Kubernetes. Their names have another form."""
    names = (name for _, name in socket.if_nameindex() if name.startswith("veth") and is_plain_name(name))
    return frozenset(each for each in names if not re.fullmatch(r"veth[0-9a-f]{7}", each))


def open_interface_monitor() -> socket.socket:
    """A socket that gets a message for each change of an interface. The containers of a build cause no event."""
    monitor = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, socket.NETLINK_ROUTE)
    monitor.bind((0, RTMGRP_LINK))
    return monitor


def filters_bridges(program: str) -> bool:
    """Whether ``iptables`` or ``ip6tables`` sees the packets between the containers of one bridge."""
    with suppress(OSError):
        return (BRIDGE_SETTINGS / f"bridge-nf-call-{program}").read_text(encoding="ascii").strip() == "1"
    return False


def control_groups(process: int) -> str:
    """The control groups of a process, which contain the ID of its container; "" if it has ended."""
    with suppress(OSError):
        return (PROCESSES / str(process) / "cgroup").read_text(encoding="ascii", errors="replace")
    return ""


def is_running(container: Container) -> bool:
    """Whether the first process of a container exists. Another process may have got its ID."""
    return container.id in control_groups(container.pid)


def write_stderr(container: Container, problem: str) -> None:
    """Show a problem in the output of a container, where the user of ``docker compose run`` or ``logs`` looks first."""
    with suppress(OSError), ExitStack() as files:
        # The container chooses this file, so the agent examines it before it opens it with its greater rights.
        found = os.open(PROCESSES / str(container.pid) / "fd/2", os.O_PATH)
        files.callback(os.close, found)
        status = os.fstat(found)
        is_terminal = stat.S_ISCHR(status.st_mode) and os.major(status.st_rdev) == _TERMINAL_MAJOR
        if is_running(container) and (is_terminal or stat.S_ISFIFO(status.st_mode)):
            stderr = os.open(PROCESSES / f"self/fd/{found}", os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
            files.callback(os.close, stderr)
            os.write(stderr, f"meshd: {printable(problem)}\n".encode())


def machine_path(path: str) -> Path:
    """The path at which the agent finds a file of the machine, also from a container."""
    root = PROCESSES / "1/root"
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
def inside(container: Container) -> Iterator[None]:
    """Move this thread into the network of a container. Its new sockets and child processes stay there.

    Raises:
        OSError: the container has ended, or the agent lacks a right.
    """
    with (
        (PROCESSES / "thread-self/ns/net").open("rb") as original,
        (PROCESSES / str(container.pid) / "ns/net").open("rb") as other,
    ):
        if not is_running(container) or os.path.sameopenfile(original.fileno(), other.fileno()):
            raise OSError(errno.ESRCH, "the agent does not see its process, or it has no network of its own")
        enter_network(other.fileno())
        try:
            yield
        finally:
            enter_network(original.fileno())


def outer_interfaces() -> dict[str, int]:
    """The interfaces of this thread's network, with the index of their other end on the machine."""
    links = json.loads(run_program(("ip", "-json", "link", "show", "up")))
    return {each["ifname"]: each["link_index"] for each in links if each.get("link_index")}


def capture(container: Container, workload: ContainerWorkload, iptables: Iptables, *, is_retry: bool = False) -> None:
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
        return render_rule_replacement(saved, {}, container_rules(workload, has_docker_dns=has_docker_dns, ipv6=ipv6))

    if interface := next(iter(outer_interfaces()), ""):
        # An internal network has no default route, and the kernel needs a route before it redirects a connection.
        run_program(("ip", "route", "replace", VIRTUAL_RANGE, "dev", interface))
    if ipv6_scopes():
        run_program(("ip", "-6", "addr", "replace", "::6/128", "dev", "lo"))
    iptables.change_both(render)
    if has_original_source(workload):
        add_container_routes(interface)
    # A flush leaves the empty chains, so only a rule shows an earlier capture.
    if is_retry or not any(" -j ISTIO_MARK" in each for each in before[0].rules.get("nat", ())):
        _forget_connections()


def read_capture(container: Container, iptables: Iptables) -> CaptureStatus:
    """The present state of a container's rules. This thread must be in its network."""
    return CaptureStatus.of("".join(iptables.read_counters(ipv6=ipv6) for ipv6 in sorted({False, container.has_ipv6})))


def _forget_connections() -> None:
    """The rules apply only to new connections. After this, a repeated SYN is new, and older connections are reset.

    A connection that the rules have already redirected must stay, because it would lose its destination.
    """
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:
        kernel.send(_FLUSH_CONNTRACK)
        if error := -struct.unpack_from("=i", kernel.recv(1024), 16)[0]:
            raise OSError(error, f"its earlier connections cannot be ended: {os.strerror(error)}")


def listening_ports(container: Container) -> frozenset[int]:
    """The TCP ports at which other containers can reach a program of this one."""
    ports = set()
    for table in ("tcp", "tcp6"):
        with suppress(OSError), (PROCESSES / str(container.pid) / "net" / table).open(encoding="ascii") as lines:
            # The listening sockets come first.
            for row in takewhile(lambda row: row[3] == _LISTEN, map(str.split, islice(lines, 1, None))):
                host, _, port = row[1].partition(":")
                if not _LOOPBACK.fullmatch(host):
                    ports.add(int(port, 16))
    return frozenset(ports)
