"""The certificates of the simulation, and TLS for its peers.

The length of an ECDSA signature is random, and would change how a handshake is split into reads. So the CA uses RSA,
and all others use Ed25519.
"""

from __future__ import annotations

import ssl
import tempfile
from contextlib import suppress
from functools import cache

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from meshd.certs.spiffe.svid import Identity
from tests.robustness.chaos.simulation.configuration import APP
from tests.support.builders.pki import DAY, KEY_MAKERS, TestCa, make_ca
from tests.support.builders.tls import issue
from tests.support.mesh.engine import EPOCH

INVALID_RECORD = b"\x17\3\3\0\x20" + bytes(32)


@cache
def _ca() -> TestCa:
    while True:
        ca = make_ca(not_before=EPOCH - DAY, key=KEY_MAKERS["RSA"]())
        # A few random serial numbers are a byte shorter.
        if ca.certificate.serial_number >= 2**152:
            return ca


@cache
def identity(account: str = "") -> Identity:
    """That of a workload, or without an account that of a web server."""
    spiffe_id = f"spiffe://cluster.local/ns/default/sa/{account}" if account else None
    return issue(spiffe_id, _ca(), dns=[] if account else [APP], key=Ed25519PrivateKey.generate(), serial=1)


@cache
def server_context() -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.num_tickets = 0
    context.set_alpn_protocols(["h2", "http/1.1"])
    with tempfile.NamedTemporaryFile("w") as file:
        file.write(identity().chain_pem + identity().key_pem)
        file.flush()
        context.load_cert_chain(file.name)
    return context


@cache
def client_context(protocol: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if protocol != "TCP":
        context.set_alpn_protocols(["h2" if protocol == "HTTP/2" else "http/1.1"])
    return context


class PeerTls:
    """TLS over a connection. Unlike ``trio.SSLStream``, it can half-close and send an alert."""

    def __init__(self, transport, context: ssl.SSLContext) -> None:
        self._transport = transport
        self.close, self.abort = transport.close, transport.abort
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        is_server = context.protocol == ssl.PROTOCOL_TLS_SERVER
        self._tls = context.wrap_bio(self._incoming, self._outgoing, is_server, None if is_server else APP)

    async def handshake(self) -> PeerTls:
        while True:
            try:
                self._tls.do_handshake()
            except ssl.SSLWantReadError:
                await self._flush()
                await self._fill()
            else:
                await self._flush()
                return self

    async def receive(self) -> bytes:
        while True:
            try:
                return self._tls.read(65536)
            except ssl.SSLZeroReturnError:
                return b""
            except ssl.SSLWantReadError:
                await self._fill()

    async def send(self, data: bytes) -> None:
        self._tls.write(data)
        await self._flush()

    async def send_eof(self) -> None:
        # OpenSSL would discard the unread records.
        unread = self._incoming.read()
        with suppress(ssl.SSLWantReadError):
            self._tls.unwrap()
        self._incoming.write(unread)
        await self._flush()

    async def send_alert(self) -> None:
        self._incoming.read()
        self._incoming.write(INVALID_RECORD)
        with suppress(ssl.SSLError):
            self._tls.read()
        await self._flush()

    async def _flush(self) -> None:
        await self._transport.send(self._outgoing.read())

    async def _fill(self) -> None:
        if not (data := await self._transport.receive()):
            raise ConnectionError("TLS ended without close_notify")
        self._incoming.write(data)
