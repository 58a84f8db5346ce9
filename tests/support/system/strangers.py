"""A machine in a network namespace, and clients that have no credential: another user, and another machine."""

from __future__ import annotations

import ctypes
import http.client
import os
import socket
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

import attrs

from meshd.net.address import Address
from meshd.net.linux import list_listeners
from tests.support.system.namespaces import NEW_NETWORK, PATH, alone_with, make, unmake
from tests.support.system.programs import run_command

USER, PRIVATE, PUBLIC = "another user", "a private address", "a public address"
OTHER_USER_ID = 54321
NETWORKS = {PRIVATE: ("10.77.0.", "fd00:77::"), PUBLIC: ("203.0.113.", "2001:db8::")}
"""The machine has the address 1 in each, and the other machine 2. Addresses for documentation stand for public ones."""
TIMEOUT = 10.0
_TLS = ssl._create_unverified_context()
_LIBC = ctypes.CDLL(None, use_errno=True)


@contextmanager
def as_user(user: int) -> Iterator[None]:
    """This thread creates sockets and opens files as this user."""
    _LIBC.setfsgid(user)
    _LIBC.setfsuid(user)
    try:
        yield
    finally:
        _LIBC.setfsuid(0)
        _LIBC.setfsgid(0)


@contextmanager
def _in_network(name: str) -> Iterator[None]:
    with Path("/proc/thread-self/ns/net").open("rb") as before, Path("/run/netns", name).open("rb") as other:
        assert _LIBC.setns(other.fileno(), NEW_NETWORK) == 0
        try:
            yield
        finally:
            _LIBC.setns(before.fileno(), NEW_NETWORK)


@attrs.frozen
class Stranger:
    """A client that calls the machine at one of its addresses."""

    name: str
    host: str
    network: str = ""
    """The namespace of the other machine; "" for another user of this one."""
    user: int = OTHER_USER_ID

    def connect(self, port: int) -> socket.socket:
        with _in_network(self.network) if self.network else as_user(self.user):
            sock = socket.create_connection((self.host, port), TIMEOUT)
        # Otherwise each request after a TLS handshake waits for 40 ms.
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return sock

    def reaches(self, port: int) -> bool:
        with suppress(ConnectionRefusedError), self.connect(port):
            return True
        return False

    def get(self, port: int, host: str, target: str, *, tls: bool = False, tunnel: str = "") -> tuple[int, bytes]:
        """The status and the body; 0 without a response. ``tunnel``: the port is a proxy that connects to this address."""
        with suppress(OSError, http.client.HTTPException), closing(http.client.HTTPConnection(host)) as client:
            client.sock = self.connect(port)
            if tunnel:
                # ``getresponse`` would close the connection, because this response has no length.
                client.sock.sendall(f"CONNECT {tunnel} HTTP/1.1\r\nhost: {tunnel}\r\n\r\n".encode())
                with http.client.HTTPResponse(client.sock, method="CONNECT") as response:
                    response.begin()
                    if response.status != 200:
                        return 0, b""
            if tls:
                client.sock = _TLS.wrap_socket(client.sock, server_hostname=host)
            client.request("GET", target)
            with client.getresponse() as response:
                return response.status, response.read()
        return 0, b""

    def send(self, port: int, data: bytes) -> bytes:
        """All that the server sends before it closes the connection."""
        received = b""
        with suppress(OSError), self.connect(port) as sock:
            sock.sendall(data)
            while piece := sock.recv(4096):
                received += piece
        return received


@contextmanager
def machine_with_strangers() -> Iterator[list[Stranger]]:
    """This thread and its programs run on a machine that can reach only one other machine."""
    with alone_with():
        other = make()
        try:
            has_ipv6 = Path("/proc/net/if_inet6").exists()
            strangers = [Stranger(USER, host) for host in ("127.0.0.1", "::1")[: 1 + has_ipv6]]
            here, there = [f"link add cable type veth peer name cable netns {other.name}"], []
            for name, prefixes in NETWORKS.items():
                for prefix, length in zip(prefixes[: 1 + has_ipv6], ("24", "64"), strict=False):
                    flags = "nodad" if ":" in prefix else ""
                    here.append(f"address add {prefix}1/{length} dev cable {flags}")
                    there.append(f"address add {prefix}2/{length} dev cable {flags}")
                    strangers.append(Stranger(name, f"{prefix}1", other.name))
            for command, lines in ((["ip"], here), (["ip", "-netns", other.name], there)):
                batch = "\n".join([*lines, "link set cable up\n"])
                done = run_command([*command, "-batch", "-"], input=batch, env={**os.environ, "PATH": PATH})
                assert done.returncode == 0, done.stderr
            yield strangers
        finally:
            unmake(other)


def tcp_listeners() -> list[Address]:
    """The listening TCP sockets of this thread's network."""
    return sorted(set(list_listeners().values()), key=str)


def udp_listeners() -> list[str]:
    """The unconnected UDP sockets, in the kernel's notation."""
    tables = Path("/proc/thread-self/net").glob("udp*")
    rows = [line.split() for table in tables for line in table.read_text().splitlines()[1:]]
    return [local for _, local, remote, *_ in rows if remote.endswith(":0000")]


def open_unix_sockets() -> list[str]:
    """The paths of the Unix sockets to which another user can connect."""
    rows = map(str.split, Path("/proc/thread-self/net/unix").read_text().splitlines()[1:])
    paths = []
    for path in {row[-1] for row in rows if row[-1].startswith("/")}:
        with as_user(OTHER_USER_ID), socket.socket(socket.AF_UNIX) as sock:
            if sock.connect_ex(path) == 0:
                paths.append(path)
    return paths
