"""Finds the client's address behind load balancers (``proxy-real-ip-cidr``). Pure.

The search runs before the first filter, so policies, annotations, logs and the application get the same address.

Source: nginx's ``ngx_http_realip_module``.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache, partial
from typing import Final

from meshd.net.address import is_ip_literal
from meshd.net.http.headers import ResponseHead
from meshd.net.http.validation import list_members
from meshd.policy.authz.attributes import remote_ip
from meshd.policy.cidr import compile_blocks
from meshd.protocol.snapshot.filters import Authorization
from meshd.protocol.snapshot.matching import decoded_path
from meshd.protocol.snapshot.nginx import Forwarding, NginxLocation
from meshd.protocol.snapshot.pcre import find_groups
from meshd.protocol.snapshot.regex import MatchLimitError
from meshd.request.exchange import REPLACED_HEADERS, Exchange, RemovedHeaders, Reply

MAX_ADDRESSES: Final = 64
"""The number of entries that are read from the end of ``x-forwarded-for``. If all are trusted, more are refused."""
MAX_CACHED_SETTINGS: Final = 1024
"""With more different lists of load balancers, some requests compile theirs again."""

_WITH_PORT: Final = re.compile(r"\[(.+)\](?::([0-9]+))?|([0-9.]+):([0-9]+)")
_cached_blocks: Final = lru_cache(maxsize=MAX_CACHED_SETTINGS)(compile_blocks)
_cached_pattern: Final = lru_cache(maxsize=MAX_CACHED_SETTINGS)(find_groups)

ReadHeader = Callable[[bytes], list[bytes]]


class ClientSearch:
    """The search for one request. Its result is ``Exchange.remote_host``, which never changes once it is set."""

    def __init__(self, exchange: Exchange) -> None:
        peer = exchange.connection.peer
        self.port = b"%d" % peer.port if exchange.remote_host in ("", peer.host) else b""
        self.has_long_chain = False
        """Whether the address of the client comes before those that were read."""
        self.finished: tuple[Forwarding, ...] = ()
        """The settings that were used before the filters. A header that a filter has set must not change the result."""

    def run(self, exchange: Exchange, forwarding: Forwarding, names: tuple[str, ...], read: ReadHeader) -> None:
        """Take the last address in one of these headers that is not trusted, or else the first one."""
        # The setting numTrustedProxies of the mesh has priority.
        if exchange.remote_host or not forwarding.trusted or forwarding in self.finished:
            return
        is_trusted, direct = _cached_blocks(forwarding.trusted), exchange.connection.direct
        if direct is not None and not is_trusted(direct.host):
            exchange.remote_host, self.port = direct.host, b"%d" % direct.port
        for name in names:
            if exchange.remote_host:
                return
            lines = read(name.encode())
            text = b" ".join(lines if name == "x-forwarded-for" else lines[:1])
            entries = text.decode("latin-1").replace(",", " ").split()
            self._follow(exchange, entries if forwarding.recursive else entries[-1:], is_trusted)

    def _follow(self, exchange: Exchange, entries: list[str], is_trusted: Callable[[str], bool]) -> None:
        for entry in reversed(entries[-MAX_ADDRESSES:]):
            found = _WITH_PORT.fullmatch(entry)
            host, port = (found[1] or found[3], found[2] or found[4] or "") if found else (entry, "")
            if not is_trusted(remote_ip(exchange)) or "%" in host or not is_ip_literal(host):
                return
            exchange.remote_host, self.port = host, port.encode()
        self.has_long_chain = len(entries) > MAX_ADDRESSES and is_trusted(remote_ip(exchange))


def has_policies(exchange: Exchange) -> bool:
    """Whether filters of the gateway or of the route decide about the request."""
    route_filters = () if exchange.route is None else exchange.route.filters
    return exchange.has_policies() or any(isinstance(each, Authorization) for each in route_filters)


class ClientFinder:
    """The first filter of a chain that serves Ingresses."""

    decides_only = True

    def request(self, exchange: Exchange) -> Reply | None:
        if exchange.route is not None:
            for specification in exchange.route.filters:
                if isinstance(specification, NginxLocation) and specification.forwarding.trusted:
                    _find_client(exchange, specification)
        return None

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass


def _find_client(exchange: Exchange, location: NginxLocation) -> None:
    search, read = ClientSearch(exchange), partial(_received_lines, exchange, location)
    of_server = (location.server or location).forwarding
    search.run(exchange, of_server, of_server.address_headers, read)
    if not exchange.remote_host:
        of_block = _block_of(location, exchange.request.path).forwarding
        search.run(exchange, of_block, of_block.address_headers[-1:], read)
        search.finished = (of_server, of_block)
    exchange.set_state(search)
    if exchange.remote_host:
        # Authorizers and scripts read the client's address from this header.
        exchange.request.headers.set(b"x-envoy-external-address", exchange.remote_host.encode())


def _block_of(location: NginxLocation, path: bytes) -> NginxLocation:
    for pattern, inner in location.inner:
        # The location reaches the same limit, and refuses the request.
        with suppress(MatchLimitError):
            if _cached_pattern(pattern)(decoded_path(path)) is not None:
                return inner
    return location


def _received_lines(exchange: Exchange, location: NginxLocation, name: bytes) -> list[bytes]:
    """The values that ``NginxRequest.header_lines`` would return if no filter changed them."""
    removed = exchange.get_state(RemovedHeaders)
    if removed is None or name in list_members(b",".join(removed.headers.get_all(b"connection"))):
        return []
    if b"_" in name and not (location.keeps_underscores or location.keeps_invalid_names):
        return []
    lines = removed.headers.get_all(name)
    if lines or name in REPLACED_HEADERS or name.startswith(b"x-envoy-"):
        return lines
    return exchange.request.headers.get_all(name)
