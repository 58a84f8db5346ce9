"""Reads from the Linux kernel: the original destination of a redirected connection, unacknowledged data, listening ports, the addresses of this machine, and its file systems.

Original destination: connection tracking stores it for REDIRECT and DNAT. TPROXY changes nothing, so there it is the
local address of the socket. Source: linux/netfilter_ipv4.h and linux/netfilter_ipv6/ip6_tables.h.

Unacknowledged data: when a machine fails or loses its network, its connections do not end. TCP repeats the same data
for 15 minutes before it gives up, and sends no keep-alive probes during this time. Source: ``struct tcp_info`` in
linux/tcp.h.

Listening ports: Linux reports them over netlink (``man 7 sock_diag``), like for ``ss``.
"""

from __future__ import annotations

import fcntl
import ipaddress
import socket
import struct
import sys
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Final

from meshd.errors import StartError
from meshd.net.address import Address, is_loopback
from meshd.net.namespace import open_socket

SO_ORIGINAL_DST = 80
"""Also ``IP6T_SO_ORIGINAL_DST``."""
_SOL_IP = 0
_SOL_IPV6 = 41
_SIZE_IPV4 = 16
"""``struct sockaddr_in``."""
_SIZE_IPV6 = 28
"""``struct sockaddr_in6``."""
IS_LINUX: Final = sys.platform == "linux"
"""For an early return: after one that tests ``sys.platform``, mypy reports unreachable code on other systems."""


def require_linux(feature: str, explanation: str) -> None:
    """Refuse a feature on other systems. ``explanation`` continues the message after "needs Linux,".

    Raises:
        StartError: this is not Linux.
    """
    if not IS_LINUX:
        raise StartError(f"{feature} needs Linux, {explanation}")


def original_destination(sock: socket.socket, local: Address) -> Address | None:
    """The original destination. None when the kernel does not know it, or the client connected to this address.

    Args:
        sock: An accepted connection.
        local: Its local address. For IPv4 on a socket of both families, an IPv4 address.
    """
    if not IS_LINUX:
        return None
    ipv6 = ":" in local.host
    try:
        raw = sock.getsockopt(_SOL_IPV6 if ipv6 else _SOL_IP, SO_ORIGINAL_DST, _SIZE_IPV6 if ipv6 else _SIZE_IPV4)
    except OSError:
        # ENOENT: this connection is not tracked; ENOPROTOOPT: there is no connection tracking.
        return None
    address = parse_sockaddr(raw)
    return None if address == local else address


def parse_sockaddr(raw: bytes) -> Address | None:
    """Parse a ``sockaddr`` of the kernel: the family in the machine's byte order, the port in the network's."""
    if len(raw) < _SIZE_IPV4:
        return None
    family = int.from_bytes(raw[:2], sys.byteorder)
    (port,) = struct.unpack_from("!H", raw, 2)
    if family == socket.AF_INET:
        return Address(socket.inet_ntop(socket.AF_INET, raw[4:8]), port)
    if family == socket.AF_INET6 and len(raw) >= _SIZE_IPV6:
        return Address(socket.inet_ntop(socket.AF_INET6, raw[8:24]), port)
    return None


MAX_RETRANSMISSIONS: Final = 6
"""Number of repetitions without an answer. Each wait is twice as long as the previous one, so this takes at least 12
seconds."""
_PROBES: Final = 3
_BACKOFF: Final = 4
_UNACKNOWLEDGED: Final = slice(24, 28)
_TCP_INFO_SIZE: Final = 28


def read_tcp_info(sock: socket.socket, size: int) -> bytes:
    """The first bytes of ``struct tcp_info``.

    Raises:
        OSError: the kernel does not tell it.
    """
    if sys.platform == "linux":
        info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, size)
        # qemu passes on only the first four bytes.
        if len(info) == size:
            return info
    raise OSError("this system has no complete TCP_INFO")


def is_unacknowledged(sock: socket.socket) -> bool:
    """Whether the same data was repeated several times without any answer.

    False when the kernel does not report it.
    """
    try:
        info = read_tcp_info(sock, _TCP_INFO_SIZE)
    except OSError:
        return False
    # The kernel also sends probes to a peer that reads nothing, but such a peer has acknowledged all data, and
    # answers the probes. Without a route, for example after this machine got a new address, only the probes are counted.
    return info[_BACKOFF] >= MAX_RETRANSMISSIONS and (
        any(info[_UNACKNOWLEDGED]) or info[_PROBES] >= MAX_RETRANSMISSIONS
    )


_SIOCOUTQ: Final = 0x5411
_SO_NWRITE: Final = 0x1024
"""The same number on macOS, as a socket option (sys/socket.h)."""


def unacknowledged_size(sock: socket.socket) -> int:
    """The number of bytes in the send queue of a TCP socket, where a FIN may count as one. 0 when it is unknown."""
    try:
        if IS_LINUX:
            return int.from_bytes(fcntl.ioctl(sock, _SIOCOUTQ, bytes(4)), sys.byteorder)
        return sock.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    except OSError:
        return 0


SOCK_DIAG = 4
"""The netlink family ``NETLINK_SOCK_DIAG``."""
BY_FAMILY = 20
DUMP = 0x301
"""``NLM_F_REQUEST | NLM_F_DUMP``."""
_NLM_F_REQUEST: Final = 1
_ESTABLISHED: Final = 1
"""``TCP_ESTABLISHED``."""
LISTENING = 1 << 10
"""``TCP_LISTEN`` as a bit in the requested states."""
END = (2, 3)
"""``NLMSG_ERROR`` and ``NLMSG_DONE``."""
ONLY_IPV6 = 11
"""The attribute ``INET_DIAG_SKV6ONLY``, which every listening IPv6 socket has."""

NETLINK_HEADER = struct.Struct("=IHHII")
SOCKET = struct.Struct("!B3xH2x16s48x")
"""``struct inet_diag_msg``. Only its family, port and address are needed."""
_INODE: Final = struct.Struct("=68xI")
"""The last member of the same structure."""
OWNER: Final = struct.Struct("=xB62xII")
"""Its state, user and inode."""
_SOCKET_OPTIONS: Final = 22
"""The attribute ``INET_DIAG_SOCKOPT``."""
_NO_PORT_BIT: Final = 1 if sys.byteorder == "little" else 0x80
"""``bind_address_no_port``, in the second byte of ``struct inet_diag_sockopt``."""
BIND_ADDRESS_NO_PORT: Final = 24
"""``IP_BIND_ADDRESS_NO_PORT`` (linux/in.h)."""
ATTRIBUTE = struct.Struct("=HH")
_ALL_FAMILIES: Final = 18
_REQUEST: Final = struct.Struct("=4xH46xI4x")
"""``TCPDIAG_GETSOCK``, and the port and the states in its ``struct inet_diag_req``."""
_LOOPBACK_PREFIXES: Final = {
    socket.AF_INET: (b"\x7f",),
    socket.AF_INET6: ((1).to_bytes(16), bytes(10) + b"\xff\xff\x7f"),
}


def open_sock_diag() -> socket.socket:
    """A non-blocking socket for requests about the sockets of this thread's network. The kernel answers immediately.

    Raises:
        OSError: the system has no such sockets, or the process has no room for one.
    """
    if sys.platform == "linux":
        return open_socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, SOCK_DIAG)
    raise OSError("only Linux lists its sockets")


def is_listening(address: Address) -> bool:
    """Whether a program certainly listens at an IP address and TCP port. False may mean that it is unknown."""
    try:
        return find_listener(address)
    except (OSError, ValueError, struct.error):
        return False


def listening_sockets(address: Address) -> frozenset[int]:
    """The inodes of the sockets that ``is_listening`` finds. A server has other ones after its restart."""
    try:
        return _find_sockets(address)
    except (OSError, ValueError, struct.error):
        return frozenset()


def find_listener(address: Address) -> bool:
    """Whether a program listens at an IP address and TCP port.

    Raises:
        OSError: the kernel does not tell it.
        ValueError: the host is not an IP address.
    """
    return bool(_find_sockets(address))


def _find_sockets(address: Address) -> frozenset[int]:
    server_address = ipaddress.ip_address(address.host)
    with open_sock_diag() as kernel:
        if server_address.version == 4:
            kernel.send(diag_request(socket.AF_INET, address.port))
            hosts = (bytes(4), server_address.packed)
            if inodes := frozenset(inode for bound, _, inode in _bound_addresses(kernel) if bound[:4] in hosts):
                return inodes
            # An IPv6 socket may also accept IPv4.
            server_address = ipaddress.IPv6Address(b"\xff\xff".rjust(12, b"\0") + server_address.packed)
        kernel.send(diag_request(socket.AF_INET6, address.port))
        mapped = server_address.ipv4_mapped is not None
        return frozenset(
            inode
            for bound, only_ipv6, inode in _bound_addresses(kernel)
            if bound == server_address.packed or (bound == bytes(16) and not (only_ipv6 and mapped))
        )


def describe_socket(source: Address, destination: Address) -> bytes:
    """The ``struct inet_diag_msg`` of a connected TCP socket of this machine; b"" if the kernel does not tell it."""
    family = socket.AF_INET6 if ":" in source.host else socket.AF_INET
    with suppress(OSError, struct.error), open_sock_diag() as kernel:
        hosts = (socket.inet_pton(family, each.host) for each in (source, destination))
        request = struct.pack(
            "!BB2xiHH16s16s4xq", family, socket.IPPROTO_TCP, -1, source.port, destination.port, *hosts, -1
        )
        kernel.send(NETLINK_HEADER.pack(NETLINK_HEADER.size + len(request), BY_FAMILY, _NLM_F_REQUEST, 1, 0) + request)
        return receive_socket(kernel)
    return b""


def receive_socket(kernel: socket.socket) -> bytes:
    """The ``struct inet_diag_msg`` in the response to a request for one socket; b"" if there is no such socket."""
    response = kernel.recv(4096)
    return response[NETLINK_HEADER.size :] if NETLINK_HEADER.unpack_from(response)[1] == BY_FAMILY else b""


def awaits_accept(client: Address, server: Address) -> bool:
    """Whether a connection is in the queue of a server on this machine. False may mean that it is unknown."""
    message = describe_socket(server, client)
    # A socket gets its inode when the server accepts it.
    return len(message) >= _INODE.size and message[1] == _ESTABLISHED and _INODE.unpack_from(message)[0] == 0


def has_connection(server: Address, client: Address) -> bool:
    """Whether a connection has arrived at a server in this network. False may mean that it is unknown."""
    message = describe_socket(server, client)
    # Without such a connection, the kernel describes the listener.
    return len(message) >= OWNER.size and 1 << OWNER.unpack_from(message)[0] != LISTENING


def mark_forwarded(sock: socket.socket) -> None:
    """Show ``socket_owners.py`` that a socket carries the data of others.

    The mark is an option that needs no privileges and changes no packet, and that the kernel reports since Linux 5.10.
    """
    if IS_LINUX:
        with suppress(OSError):
            sock.setsockopt(_SOL_IP, BIND_ADDRESS_NO_PORT, 1)


def list_listeners() -> dict[int, Address]:
    """The address of each listening TCP socket, by its inode.

    A socket for all addresses of both families counts as one for IPv4, because many containers have no ``::1``.

    Raises:
        OSError: the kernel does not tell it.
    """
    listeners = {}
    with open_sock_diag() as kernel:
        for message in _dump_listeners(kernel, 0):
            family, port, bound = SOCKET.unpack_from(message)
            if bound == bytes(16) and not _is_only_ipv6(message):
                family = socket.AF_INET
            host = socket.inet_ntop(family, bound[:4] if family == socket.AF_INET else bound)
            listeners[_INODE.unpack_from(message)[0]] = Address(host, port)
    return listeners


def find_open_ports(kernel: socket.socket, port: int = 0) -> frozenset[int]:
    """The ports at which a program listens, and not only at loopback, in the network of a ``SOCK_DIAG`` socket.

    With ``port``, the result has only that one.

    Raises:
        OSError: the kernel does not tell it.
    """
    return frozenset(number for number, is_loopback in _listening_sockets(kernel, port) if not is_loopback)


def find_loopback_ports(kernel: socket.socket) -> frozenset[int]:
    """As ``find_open_ports``, but the ports at which a program listens at loopback."""
    return frozenset(number for number, is_loopback in _listening_sockets(kernel, 0) if is_loopback)


def _listening_sockets(kernel: socket.socket, port: int) -> list[tuple[int, bool]]:
    """The port of each socket, and whether it is bound to loopback."""
    sockets = (SOCKET.unpack_from(each) for each in _dump_listeners(kernel, port))
    return [(number, bound.startswith(_LOOPBACK_PREFIXES[family])) for family, number, bound in sockets]


def _dump_listeners(kernel: socket.socket, port: int) -> Iterator[bytes]:
    # With this older request, the kernel searches its table only once for IPv4 and IPv6.
    kernel.send(
        NETLINK_HEADER.pack(NETLINK_HEADER.size + _REQUEST.size, _ALL_FAMILIES, DUMP, 1, 0)
        + _REQUEST.pack(socket.htons(port), LISTENING)
    )
    return _receive_messages(kernel)


def diag_request(family: int, port: int, states: int = LISTENING) -> bytes:
    """``struct inet_diag_req_v2`` for all addresses of this port."""
    request = struct.pack("=BBBBI", family, socket.IPPROTO_TCP, 0, 0, states)
    request += struct.pack("!HH", port, 0) + bytes(36) + b"\xff" * 8
    return NETLINK_HEADER.pack(NETLINK_HEADER.size + len(request), BY_FAMILY, DUMP, 1, 0) + request


def _bound_addresses(kernel: socket.socket) -> Iterator[tuple[bytes, bool, int]]:
    """The addresses in a response, 16 bytes each, whether they accept only IPv6, and the inodes of their sockets."""
    for message in _receive_messages(kernel):
        yield SOCKET.unpack_from(message)[2], _is_only_ipv6(message), _INODE.unpack_from(message)[0]


def _is_only_ipv6(message: bytes) -> bool:
    return any(netlink_attributes(message[SOCKET.size :]).get(ONLY_IPV6, b""))


def _receive_messages(kernel: socket.socket) -> Iterator[bytes]:
    """The messages of a response, without their headers. The caller must read all before the next request."""
    while True:
        data = kernel.recv(64 * 1024)
        offset = 0
        while offset < len(data):
            length, kind, *_ = NETLINK_HEADER.unpack_from(data, offset)
            if kind in END and (error := -struct.unpack_from("=i", data, offset + NETLINK_HEADER.size)[0]) > 0:
                raise OSError(error, "the kernel does not list its sockets")
            if kind in END or length < NETLINK_HEADER.size:
                return
            yield data[offset + NETLINK_HEADER.size : offset + length]
            offset += _aligned_length(length)


def read_forwarded_mark(attributes: Mapping[int, bytes]) -> bool | None:
    """Whether a socket has the mark of ``mark_forwarded``. None if the kernel does not report its options."""
    options = attributes.get(_SOCKET_OPTIONS)
    return None if options is None else bool(options[1] & _NO_PORT_BIT)


def netlink_attributes(data: bytes) -> dict[int, bytes]:
    """The attributes at the end of a netlink message, by their type."""
    attributes, offset = {}, 0
    while offset + ATTRIBUTE.size <= len(data):
        length, kind = ATTRIBUTE.unpack_from(data, offset)
        attributes[kind] = data[offset + ATTRIBUTE.size : offset + length]
        offset += _aligned_length(max(length, ATTRIBUTE.size))
    return attributes


def _aligned_length(length: int) -> int:
    return (length + 3) & ~3


_SIOCGIFADDR = 0x8915
"""``SIOCGIFADDR`` (Linux, ``netdevice(7)``)."""
_ROUTES = Path("/proc/net/route")


def default_route_interface(routes: str) -> str:
    """The interface of the default route in the kernel's table. The one with the lowest metric, "" for none."""
    rows = [line.split() for line in routes.splitlines()[1:]]
    defaults = [(int(row[6]), row[0]) for row in rows if len(row) > 7 and row[1] == row[7] == "00000000"]
    return min(defaults, default=(0, ""))[1]


def own_addresses() -> tuple[str, ...]:
    """IPv4 addresses under which others may reach this machine; () when they are unknown.

    The address of the default route comes first, then those of other interfaces such as bridges of containers.
    """
    if not IS_LINUX:
        return ()
    addresses: list[str] = []
    default_interface = ""
    with suppress(OSError):
        default_interface = default_route_interface(_ROUTES.read_text())
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        for name in sorted((name for _, name in socket.if_nameindex()), key=lambda name: name != default_interface):
            with suppress(OSError):  # the interface has no address
                answer = fcntl.ioctl(sock, _SIOCGIFADDR, struct.pack("256s", name.encode()[:15]))
                addresses.append(socket.inet_ntoa(answer[20:24]))
    return tuple(address for address in addresses if not is_loopback(address))


_NETLINK_ROUTE: Final = 0
_GET_ADDRESSES: Final = 22
"""``RTM_GETADDR`` (``man 7 rtnetlink``)."""
_INTERFACE_ADDRESS: Final = struct.Struct("=BB6x")
"""The family and the prefix length in ``struct ifaddrmsg``."""
_IFA_ADDRESS: Final = 1
_ADDRESS_GROUPS: Final = 0x1 | 0x10 | 0x40
"""``RTMGRP_LINK``, ``RTMGRP_IPV4_IFADDR`` and ``RTMGRP_IPV4_ROUTE``."""


def open_address_monitor() -> socket.socket:
    """A non-blocking socket that gets a message for each change of an interface, an IPv4 address or an IPv4 route.

    Raises:
        OSError: the system has no such sockets.
    """
    if sys.platform == "linux":
        with ExitStack() as unless_bound:
            kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
            monitor = unless_bound.enter_context(open_socket(socket.AF_NETLINK, kind, _NETLINK_ROUTE))
            monitor.bind((0, _ADDRESS_GROUPS))
            unless_bound.pop_all()
            return monitor
    raise OSError("only Linux reports changes of its addresses")


def attached_networks() -> list[str]:
    """The address of each interface with its prefix length, such as ``172.17.0.2/16``; [] if they are unknown."""
    networks: list[str] = []
    if sys.platform == "linux":
        with suppress(OSError), open_socket(socket.AF_NETLINK, socket.SOCK_RAW, _NETLINK_ROUTE) as kernel:
            request = _INTERFACE_ADDRESS.pack(socket.AF_UNSPEC, 0)
            kernel.send(NETLINK_HEADER.pack(NETLINK_HEADER.size + len(request), _GET_ADDRESSES, DUMP, 1, 0) + request)
            for message in _receive_messages(kernel):
                family, prefix_length = _INTERFACE_ADDRESS.unpack_from(message)
                address = netlink_attributes(message[_INTERFACE_ADDRESS.size :]).get(_IFA_ADDRESS)
                if address and family in (socket.AF_INET, socket.AF_INET6):
                    networks.append(f"{socket.inet_ntop(family, address)}/{prefix_length}")
    return networks


_SHARED_FILE_SYSTEMS: Final = (
    "nfs",
    "cifs",
    "smb",
    "ceph",
    "fuse",
    "gfs",
    "ocfs",
    "lustre",
    "gpfs",
    "beegfs",
    "afs",
    "9p",
    # The directories that Docker Desktop and other virtual machines share with their host.
    "virtiofs",
    "fakeowner",
    "drvfs",
    "vboxsf",
    "prl_fs",
    "vmhgfs",
)


def is_local_directory(path: Path, mounts: Path = Path("/proc/self/mounts")) -> bool:
    """Whether it is known that only this machine changes a directory, so that inotify reports every change in it."""
    try:
        real, rows = path.resolve(), [line.split() for line in mounts.read_text(errors="surrogateescape").splitlines()]
    except OSError:
        return False
    points = {Path(point.replace("\\040", " ")): kind for _, point, kind, *_ in rows}
    mount_point = max(
        (each for each in points if real.is_relative_to(each)), key=lambda each: len(each.parts), default=None
    )
    inside = [point for point in points if point == mount_point or point.is_relative_to(real)]
    if not inside or any(points[point].startswith(_SHARED_FILE_SYSTEMS) for point in inside):
        return False
    # The change of a mounted file is reported only in its original directory.
    with suppress(OSError):
        return not any(point.is_file() for point in inside)
    return False


_NET_BIND_SERVICE: Final = 1 << 10
"""Source: linux/capability.h."""


def may_bind(port: int, proc: Path = Path("/proc")) -> bool:
    """Whether this process has the permission to listen at a port; True if this is unknown, as on macOS."""
    try:
        first_unprivileged = int((proc / "sys/net/ipv4/ip_unprivileged_port_start").read_text())
        status = (proc / "self/status").read_text(errors="replace")
        capabilities = int(status.partition("\nCapEff:")[2].partition("\n")[0], 16)
    except (OSError, ValueError):
        return True
    return port >= first_unprivileged or bool(capabilities & _NET_BIND_SERVICE)
