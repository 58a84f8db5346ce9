"""Resolves names as ``getaddrinfo`` does, in another network namespace than that of the process.

The C library would use the files and sockets of the process. The order is that of ``hosts: files dns``.
"""

from __future__ import annotations

import os
import socket
from functools import partial

import trio

from meshd.net.abc import Network
from meshd.net.dns.client import (
    ResolvConf,
    query_servers,
    query_tcp,
    query_udp,
    read_resolv_conf,
    search_list_names,
    server_order,
)
from meshd.net.dns.message import Kind, is_server_failure, is_truncated, make_query, read_addresses
from meshd.net.dns.resolver import read_hosts_file, routable_addresses


async def look_up(network: Network, name: str) -> tuple[str, ...]:
    """The addresses of a name, with IPv4 first; () if it has none. A ``Query`` of ``SystemResolver``.

    Raises:
        OSError: no server responds.
        ValueError: the name or a response is invalid.
    """
    addresses = read_hosts_file(name) or await _search(network, name, read_resolv_conf())
    return routable_addresses(tuple(sorted(addresses, key=lambda each: ":" in each)))


async def _search(network: Network, name: str, resolv: ResolvConf) -> tuple[str, ...]:
    is_unknown = False
    for full_name in search_list_names(name, resolv):
        responses = await _query_both_families(network, full_name, resolv)
        if addresses := tuple(address for each in responses if each for address in read_addresses(each)):
            return tuple(dict.fromkeys(addresses))
        is_unknown |= any(not each or is_server_failure(each) for each in responses)
        if not any(responses):
            # The servers would be as silent for the next name.
            break
    if is_unknown:
        raise OSError(socket.EAI_AGAIN, "Temporary failure in name resolution")
    return ()


async def _query_both_families(network: Network, name: str, resolv: ResolvConf) -> list[bytes]:
    queries = [make_query(name, kind, int.from_bytes(os.urandom(2))) for kind in (Kind.A, Kind.AAAA)]
    responses = [b""] * len(queries)
    servers = server_order(resolv, 0)

    async def ask(index: int) -> None:
        with trio.move_on_after(resolv.timeout * len(servers)):
            responses[index] = await query_servers(queries[index], servers, partial(_send, network), resolv.timeout)

    # A bug ends the lookup.
    async with trio.open_nursery() as query_nursery:
        for index in range(len(queries)):
            query_nursery.start_soon(ask, index)
    return responses


async def _send(network: Network, server: str, query: bytes) -> bytes:
    response = await query_udp(server, query)
    return await query_tcp(network, server, query) if response and is_truncated(response) else response
