"""Reads /etc/resolv.conf and sends DNS queries to the name servers that it lists.

After a server refuses, fails or is unreachable, the next one is asked immediately. When a server is silent, the next
one is asked after some time, and a late response is still used. Clients use the timeouts of the same file, so all
servers together must respond within one client timeout.

Source: resolv.conf(5); ``res_send`` of the GNU C library for the responses that do not count.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing
from functools import partial
from pathlib import Path

import attrs
import trio

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection, Network
from meshd.net.address import Address, is_ip_literal
from meshd.net.dns.message import HEADER, Kind, is_response_to, is_server_failure, make_query, min_ttl
from meshd.net.namespace import NAMESPACE, open_socket

MAX_SERVERS = 3
"""resolv.conf(5), MAXNS: the number of servers that other programs use."""
DEFAULT_SERVER = "127.0.0.1"
"""The server when the file has none."""
MAX_SEARCH_DOMAINS = 32
RESOLV_CONF = Path("/etc/resolv.conf")
_MAX_OPTION_VALUES = {"ndots": 15, "timeout": 30, "attempts": 5}
"""The maximum values of the options. Larger ones are reduced to these."""


@attrs.frozen
class ResolvConf:
    """The settings of the file.

    ``servers`` are IP addresses, link-local ones with their zone. ``search`` are domains in lower case without a dot
    at the end.
    """

    servers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    ndots: int = 1
    """Names with fewer dots are first queried with the search domains."""
    timeout: int = 5
    """Seconds to wait for one server."""
    attempts: int = 2
    """How often all servers are asked."""
    rotate: bool = False
    """Whether the first server changes with each query."""


def read_resolv_conf(file: Path = RESOLV_CONF, hostname: str = "") -> ResolvConf:
    """Read the file. A missing file counts as an empty one. For ``hostname`` see ``parse_resolv_conf``."""
    return parse_resolv_conf(NAMESPACE.get().read_file(file), hostname)


def parse_resolv_conf(text: str, hostname: str = "") -> ResolvConf:
    """Parse the file. Invalid lines are ignored, as by all resolvers.

    Args:
        text: The content of the file.
        hostname: The machine's name. The part after its first dot is the search domain when the file has none.
    """
    servers: list[str] = []
    host_domain = hostname.partition(".")[2].strip(".").lower()
    search: tuple[str, ...] = (host_domain,) if host_domain else ()
    options: dict[str, int] = {}
    rotate = False
    for line in text.splitlines():
        words = line.partition("#")[0].partition(";")[0].split()
        if len(words) < 2:
            continue
        if words[0] == "nameserver" and is_ip_literal(words[1]):
            servers.append(words[1])
        elif words[0] in {"search", "domain"}:
            search = tuple(each.rstrip(".").lower() for each in words[1:] if each.strip("."))
        elif words[0] == "options":
            for word in words[1:]:
                name, _, value = word.partition(":")
                if name in _MAX_OPTION_VALUES and value.isdigit():
                    options[name] = min(int(value), _MAX_OPTION_VALUES[name])
                rotate = rotate or word == "rotate"
    return ResolvConf(
        tuple(dict.fromkeys(servers))[:MAX_SERVERS] or (DEFAULT_SERVER,),
        search[:MAX_SEARCH_DOMAINS],
        options.get("ndots", 1),
        # The timeout and the number of attempts are at least 1.
        max(1, options.get("timeout", 5)),
        max(1, options.get("attempts", 2)),
        rotate=rotate,
    )


PORT = 53
MAX_MESSAGE_SIZE = 4096
"""Maximum bytes of a response. EDNS allows as many for clients that ask for them."""

SendQuery = Callable[[str, bytes], Awaitable[bytes]]
"""Sends one query to one server. Returns the response, or b""."""


def server_order(resolv: ResolvConf, turn: int) -> tuple[str, ...]:
    """The order of the servers.

    All are repeated as often as the file says; with ``rotate``, the first one changes.
    """
    servers = resolv.servers
    if resolv.rotate and servers:
        first = turn % len(servers)
        servers = servers[first:] + servers[:first]
    return servers * resolv.attempts


async def query_servers(query: bytes, servers: tuple[str, ...], send_query: SendQuery, server_timeout: float) -> bytes:
    """The first valid response. If all servers decline, the first refusal; b"" when no server responded.

    The caller sets the deadline.
    """
    answers: list[bytes] = []
    declined: dict[str, bytes] = {}
    async with trio.open_nursery() as server_nursery:

        async def query_server(server: str, done: trio.Event) -> None:
            message = await send_query(server, query)
            if message and not is_server_failure(message):
                answers.append(message)
                server_nursery.cancel_scope.cancel()
            declined.setdefault(server, message)
            done.set()

        for server in servers:
            # Servers that declined are not asked again. Silent ones are, because the query may have been lost.
            if server not in declined:
                done = trio.Event()
                server_nursery.start_soon(query_server, server, done)
                with trio.move_on_after(server_timeout):
                    await done.wait()
    return next(filter(None, (*answers, *declined.values())), b"")


async def query_udp(server: str, query: bytes, *, port: int = PORT) -> bytes:
    """A ``SendQuery`` over UDP; b"" after a failure.

    Each query has its own socket, whose port nobody can predict.
    """
    family = socket.AF_INET6 if ":" in server else socket.AF_INET
    try:
        with trio.socket.from_stdlib_socket(open_socket(family, socket.SOCK_DGRAM)) as sock:
            await sock.connect((server, port))
            await sock.send(query)
            while True:
                message = await sock.recv(MAX_MESSAGE_SIZE)
                # Any machine may send data to this socket, so other messages are ignored.
                if is_response_to(message, query):
                    return message
    except OSError:
        return b""


async def query_tcp(network: Network, server: str, query: bytes, *, port: int = PORT) -> bytes:
    """A ``SendQuery`` over TCP; b"" after a failure."""
    try:
        with closing(await network.connect(Address(server, port))) as connection:
            await connection.send(len(query).to_bytes(2) + query)
            message = await read_message(connection, max_size=0xFFFF)
    except (ConnectionLost, trio.ClosedResourceError):
        return b""
    return message if is_response_to(message, query) else b""


async def read_message(connection: Connection, max_size: int = MAX_MESSAGE_SIZE) -> bytes:
    """The next message over TCP. b"" at the end of the connection, and for messages longer than ``max_size``."""
    data = b""
    while len(data) < 2 or len(data) < 2 + int.from_bytes(data[:2], "big"):
        piece = await connection.receive()
        if not piece:
            return b""
        data += piece
        if len(data) >= 2 and not HEADER.size <= int.from_bytes(data[:2], "big") <= max_size:
            return b""
    end = 2 + int.from_bytes(data[:2], "big")
    if data[end:]:
        connection.unread(data[end:])
    return data[2:end]


def search_list_names(name: str, resolv: ResolvConf) -> tuple[str, ...]:
    """The names to query when a program asks for this one, in order (resolv.conf(5), ``search``)."""
    longer = tuple(f"{name}.{domain}" for domain in resolv.search)
    return (name, *longer) if name.count(".") >= resolv.ndots else (*longer, name)


async def query_ttl(name: str, kinds: Iterable[Kind], resolv: ResolvConf, *, port: int = PORT) -> float:
    """For how many seconds the addresses of a name are valid; 0.0 when no server responds in time."""
    send_query = partial(query_udp, port=port)
    with trio.move_on_after(resolv.timeout):
        for full in search_list_names(name, resolv):
            ttls = []
            for kind in kinds:
                try:
                    query = make_query(full, kind, int.from_bytes(os.urandom(2), "big"))
                    response = await query_servers(query, resolv.servers, send_query, resolv.timeout)
                    ttls.append(min_ttl(response) if response else None)
                except ValueError:
                    # With a search domain, the name is too long; or the response is invalid.
                    continue
            known_ttls = [each for each in ttls if each is not None]
            if known_ttls:
                return float(min(known_ttls))
    return 0.0
