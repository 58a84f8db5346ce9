"""Mutual TLS on a ``LocalConnection``: the same checks and the same ``TlsInfo``, without encryption.

The caller offers its SSL context in the place of a ClientHello. The callee selects its own as usual, and OpenSSL makes
one real handshake in memory for each pair of contexts. A new certificate, root, ban or revocation list means a new
context (``certs/tls/contexts.py``), and so a new handshake. All checks that follow a handshake run for each connection.

If the callee reads bytes instead, or the handshake fails, the offer is declined. Both sides then use ordinary TLS on the
connection, so a failure has its usual alert and message.
"""

from __future__ import annotations

import ssl
from contextlib import suppress
from typing import Final

from meshd.caches import put_newest
from meshd.internals.tls_chain import has_chains
from meshd.net.local.connection import LocalConnection, TlsOffer
from meshd.net.poller import READABLE
from meshd.net.sniffing import SniffResult, classify
from meshd.net.tls.connection import Verify, certificate_host, check_peer, describe_handshake
from meshd.net.tls.context import LocalHandshakes, VerifyingSslContext

MAX_CACHED_HELLOS: Final = 256
"""For each context of a caller: one for each port and subset that it calls."""
MAX_FLIGHTS: Final = 4
"""A handshake needs three for each side, if the server asks for another key."""


async def offer_handshake(
    connection: LocalConnection,
    context: ssl.SSLContext,
    handshakes: LocalHandshakes,
    *,
    server_name: str,
    verify: Verify,
    local_uri: str,
) -> bool:
    """As ``wrap_client``. Returns False if the caller must use that function instead."""
    assert isinstance(context, VerifyingSslContext)
    server_name = certificate_host(server_name)
    sniffed = _read_hello(context, server_name)
    other = connection.end.other
    if sniffed is None or other is None:
        return False
    offer = other.offer = TlsOffer(context, handshakes, sniffed)
    other.post(READABLE)
    try:
        await offer.answered.wait()
    except BaseException:
        connection.close()
        raise
    if offer.result is not None:
        _secure(connection, offer.result, verify, server_name, local_uri)
    return offer.result is not None


def accept_handshake(
    connection: LocalConnection,
    context: ssl.SSLContext,
    handshakes: LocalHandshakes,
    *,
    server_name: str,
    verify: Verify | None,
    local_uri: str,
) -> bool:
    """As ``wrap_server``. Returns False if the caller must use that function instead."""
    offer = connection.find_offer()
    if offer is None:
        return False
    caller_sides, own_sides = offer.handshakes.setdefault(context, {}), handshakes.setdefault(offer.context, {})
    # Without the chains, only a handshake notices that an intermediate has expired.
    if offer.context not in caller_sides or context not in own_sides or not has_chains():
        sides = _run_handshake(offer.context, context)
        if sides is None:
            return False
        caller_sides[offer.context], own_sides[context] = sides
    offer.result = caller_sides[offer.context]
    connection.end.offer = None
    offer.answered.set()
    _secure(connection, own_sides[context], verify, server_name, local_uri)
    return True


def _secure(
    connection: LocalConnection, side: ssl.SSLObject, verify: Verify | None, server_name: str, local_uri: str
) -> None:
    connection.end.is_secured = True
    try:
        identity = check_peer(side, verify)
    except BaseException:
        # The peer must not take this for a clean end of its stream.
        connection.close()
        raise
    connection.ssl_object = side
    connection.tls = describe_handshake(side, identity, server_name, local_uri)


def _read_hello(context: VerifyingSslContext, server_name: str) -> SniffResult | None:
    """What a server would read in the ClientHello. None for a name that OpenSSL refuses."""
    sniffed = context.local_hellos.get(server_name)
    if sniffed is not None:
        return sniffed
    output = ssl.MemoryBIO()
    with suppress(ssl.SSLError, ValueError):
        context.wrap_bio(ssl.MemoryBIO(), output, server_hostname=server_name or None).do_handshake()
    sniffed = classify(output.read(), tls=True, http=False)
    if sniffed is None or sniffed.hello is None:
        return None
    return put_newest(context.local_hellos, server_name, sniffed, MAX_CACHED_HELLOS)


def _run_handshake(caller: ssl.SSLContext, callee: ssl.SSLContext) -> tuple[ssl.SSLObject, ssl.SSLObject] | None:
    """The client's and the server's side. None if one of them refuses the other."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = caller.wrap_bio(to_client, to_server), callee.wrap_bio(to_server, to_client, server_side=True)
    with suppress(ssl.SSLError):
        for _ in range(MAX_FLIGHTS):
            finished = [_continue_handshake(side) for side in sides]
            if all(finished):
                return sides
    return None


def _continue_handshake(side: ssl.SSLObject) -> bool:
    try:
        side.do_handshake()
    except ssl.SSLWantReadError:
        return False
    return True
