"""TLS over any connection: the handshake as a server or as a client, the check of the peer, and the encrypted connection.

Compared with ``ssl.SSLSocket`` and ``trio.SSLStream``, this implementation takes 55 to 70 % of the time, works over
connections in memory, and delivers alerts: all data that OpenSSL writes into its outgoing BIO is sent, even after a
failed handshake.

Guarantees:

- A refused peer gets the alert, and the connection is closed gracefully, so that a reset does not destroy the alert.
- ``send_eof`` sends close_notify, and receiving continues. Data that has already arrived is decrypted before, because
  OpenSSL would otherwise discard it.
- The peer's close_notify is a clean end of the stream. So is the end of the transport, because many programs never
  send close_notify. Proxies do, so inside the mesh's mutual TLS the stream then ends with ``truncated`` set.
- Receiving never sends. When OpenSSL must respond to received data (after a key update), the response leaves with the
  next send, as RFC 8446, section 4.6.3, requires. Its size is limited.
- When a client's first data arrives together with the end of its handshake, the session ticket leaves with the
  response. This saves a packet.
- ``receive_nowait`` and ``receive`` return decrypted data even when the transport has no new data.

The caller sets deadlines. A cancelled handshake closes the connection.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from functools import lru_cache
from typing import Any, Final

import trio

from meshd.caches import put_newest
from meshd.errors import ConnectionLost, IdentityError, MeshdError, ProtocolError, TlsAlert, TlsFault, UnknownIssuer
from meshd.internals.tls_chain import verified_certificates
from meshd.internals.tls_records import record_methods
from meshd.net.abc import AcknowledgedConnection, Connection, TlsInfo, interrupt
from meshd.net.address import Address
from meshd.net.linger import undelivered, wait_delivered
from meshd.net.tls.context import MAX_CACHED_PEERS, VerifyingSslContext, resumed_chain
from meshd.net.tls.subject import render
from meshd.units import KIB, SECONDS

MAX_RECORD_SIZE: Final = 16 * KIB
"""Maximum bytes of plaintext in a record (RFC 8446, section 5.1), so that one read empties it."""
RECEIVE_CHUNK: Final = 64 * KIB
"""Maximum bytes that one ``receive`` returns (``Connection.receive``)."""
SEND_CHUNK: Final = 64 * KIB
"""Bytes that are encrypted at a time. This limits the second copy of data that a slow peer does not accept."""
MAX_UNSENT_OUTPUT: Final = 4 * KIB
"""Maximum bytes of OpenSSL's responses while this side only receives: more than 50 key updates."""
MAX_OVERHEAD_SIZE: Final = MAX_UNSENT_OUTPUT + 1 * KIB
"""Maximum bytes that encryption adds to a message of a few records, including earlier responses."""
MAX_HELD_TICKETS_SIZE: Final = 1 * KIB
"""Maximum bytes of session tickets that wait for the first response. They count towards ``MAX_UNSENT_OUTPUT``."""
CLOSE_NOTIFY_TIMEOUT: Final = 1 * SECONDS
"""Maximum seconds to send close_notify or an alert to a peer that does not read, before the connection is closed."""


class TlsConnection:
    """The connection inside TLS (``Connection``).

    Created by ``wrap_server`` and ``wrap_client``; its user closes it.
    """

    __slots__ = (
        "_closed",
        "_decrypt",
        "_encrypt",
        "_ended",
        "_eof_sent",
        "_error",
        "_incoming",
        "_outgoing",
        "_put_back",
        "_server_side",
        "_truncated",
        "_undecrypted",
        "joins_records",
        "local",
        "on_closed",
        "peer",
        "ssl_object",
        "tls",
        "transport",
    )

    def __init__(
        self, transport: Connection, context: ssl.SSLContext, *, server_side: bool, server_hostname: str | None
    ) -> None:
        self.local: Address = transport.local
        self.peer: Address = transport.peer
        self.tls: TlsInfo | None = None
        self.on_closed: Callable[[TlsConnection], None] | None = None
        """Called once, when this connection is closed."""
        self.joins_records = True
        """False for a reader that joins them itself, with ``read_record_or_none``."""
        self.transport = transport
        self._server_side = server_side
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self.ssl_object = context.wrap_bio(self._incoming, self._outgoing, server_side, server_hostname)
        self._decrypt, self._encrypt = record_methods(self.ssl_object)
        self._put_back = b""
        self._undecrypted = 0
        """Bytes in the incoming BIO after the handshake. Its own attribute is slower."""
        self._ended = False
        self._truncated = False
        self._eof_sent = False
        self._closed = False
        self._error: Exception | None = None

    @property
    def on_hangup(self) -> Callable[[], None] | None:
        """See ``Connection.on_hangup``. The callback of the transport."""
        return self.transport.on_hangup

    @on_hangup.setter
    def on_hangup(self, callback: Callable[[], None] | None) -> None:
        self.transport.on_hangup = callback

    @property
    def truncated(self) -> bool:
        tls = self.tls
        return self._truncated and tls is not None and bool(tls.local_uri and tls.peer_uri)

    async def receive(self) -> bytes:
        """See ``Connection.receive``.

        Raises:
            TlsAlert: the peer ended TLS with an alert.
            ProtocolError: the received data is not a valid record.
        """
        while True:
            data = self._take()
            if data is not None:
                return data
            self._feed(await self.transport.receive())

    def receive_nowait(self) -> bytes | None:
        while True:
            data = self._take()
            if data is not None:
                return data
            fed = self.transport.receive_nowait()
            if fed is None:
                return None
            self._feed(fed)

    def _feed(self, data: bytes) -> None:
        if data:
            self._incoming.write(data)
            self._undecrypted += len(data)
        else:
            self._ended = self._truncated = True

    def _take(self) -> bytes | None:
        """Decrypted bytes; b"" at the end, None when more data of the transport is needed."""
        if self._error is not None:
            raise self._error
        if self._put_back:
            pushed, self._put_back = self._put_back, b""
            return pushed
        if self._ended:
            return b""
        if not self._undecrypted:
            return None
        data = self._read_record()
        if data and self._undecrypted >= MAX_RECORD_SIZE and self.joins_records:
            return self._read_more(data)
        return data

    def _read_record(self) -> bytes | None:
        try:
            data = self._decrypt(MAX_RECORD_SIZE)
        except ssl.SSLWantReadError:
            self._undecrypted = self._incoming.pending
            if self._outgoing.pending > MAX_UNSENT_OUTPUT:
                raise self._fail(ProtocolError("the peer sent too many TLS key updates", detail="tls_flood")) from None
            return None
        except ssl.SSLZeroReturnError:
            data = b""
        except ssl.SSLError as error:
            raise self._fail(_convert_ssl_error(error, "a TLS record")) from error
        self._undecrypted = self._incoming.pending
        if not data:
            self._ended = True
        return data

    def _read_more(self, first: bytes) -> bytes:
        """Add further records that have already arrived, because one large piece needs fewer sends."""
        pieces, size = [first], len(first)
        while size <= RECEIVE_CHUNK - MAX_RECORD_SIZE and (data := self.read_record_or_none()):
            pieces.append(data)
            size += len(data)
        return b"".join(pieces)

    def read_record_or_none(self) -> bytes | None:
        """The next record that has already arrived.

        An error is stored for the next call, so that earlier data is not lost.
        """
        if self._ended or self._error is not None or not self._undecrypted:
            return None
        try:
            return self._read_record()
        except MeshdError:
            return None

    def _fail(self, error: Exception) -> Exception:
        self._error = error
        return error

    def send_nowait(self, data: bytes) -> int:
        """See ``Connection.send_nowait``.

        Encrypted data must be sent completely, so this works only when the transport has room.
        """
        if not self.transport.holds(len(data) + MAX_OVERHEAD_SIZE):
            return 0
        self.transport.send_nowait(self.encrypt(data))
        return len(data)

    def holds(self, size: int) -> bool:
        return self._error is None and not self._eof_sent and self.transport.holds(size + MAX_OVERHEAD_SIZE)

    async def send(self, data: bytes) -> None:
        """See ``Connection.send``. Data is encrypted and sent in pieces of ``SEND_CHUNK``."""
        if len(data) <= SEND_CHUNK:
            wire = self.encrypt(data)
            sent = self.transport.send_nowait(wire)
            if sent < len(wire):
                await self.transport.send(wire[sent:])
            return
        unsent = memoryview(data)
        while unsent:
            self.write(unsent[:SEND_CHUNK])
            unsent = unsent[SEND_CHUNK:]
            await self.transport.send(self._outgoing.read())

    def encrypt(self, data: bytes | memoryview) -> bytes:
        """The records for this data. The caller must send them on ``transport`` before other data."""
        self.write(data)
        return self._outgoing.read()

    def write(self, data: bytes | memoryview) -> None:
        """Encrypt data. Its records leave with those of the next ``encrypt``."""
        if self._error is not None:
            raise self._error
        if self._eof_sent:
            raise trio.ClosedResourceError("the sending direction of this connection has already ended")
        if data:
            try:
                self._encrypt(data)
            except ssl.SSLError as error:
                raise self._fail(_convert_ssl_error(error, "sending")) from error

    async def send_eof(self) -> None:
        """See ``Connection.send_eof``: sends close_notify. The transport stays open in both directions."""
        if self._error is not None:
            raise self._error
        if not self._eof_sent:
            self._close_notify()
            await self.transport.send(self._outgoing.read())

    def _close_notify(self) -> None:
        """Write close_notify into the outgoing BIO. Keep data that has already arrived."""
        pieces: list[bytes] = []
        while data := self.read_record_or_none():
            pieces.append(data)
        self._put_back += b"".join(pieces)
        self._eof_sent = True
        # OpenSSL waits for the peer's close_notify, which ``receive`` will read; or TLS has already failed, and nothing
        # can be sent.
        try:  # noqa: SIM105 - ``suppress`` needs three calls for each connection
            self.ssl_object.unwrap()
        except ssl.SSLError:
            pass
        self._undecrypted = self._incoming.pending

    def unread(self, data: bytes) -> None:
        self._put_back = data + self._put_back

    def interrupt(self) -> bool:
        return interrupt(self.transport)

    def unresponsive(self) -> bool:
        return isinstance(self.transport, AcknowledgedConnection) and self.transport.unresponsive()

    def undelivered(self) -> int:
        return undelivered(self.transport)

    def peer_closed(self) -> bool:
        return isinstance(self.transport, AcknowledgedConnection) and self.transport.peer_closed()

    def abort(self, error: Exception) -> None:
        if not self._closed:
            self._end(error)
            self.transport.abort(error)

    def close(self) -> None:
        """See ``Connection.close``. Sends no close_notify, because that could wait."""
        if not self._closed:
            self._end(trio.ClosedResourceError("this connection was closed"))
            self.transport.close()

    def _end(self, error: Exception) -> None:
        """Later operations raise this error."""
        self._closed = True
        self._error = error
        callback, self.on_closed = self.on_closed, None
        if callback is not None:
            callback(self)

    async def aclose(self) -> None:
        """See ``Connection.aclose``.

        Sends the remaining output (close_notify or an alert), and then closes the transport.
        """
        try:
            if not self._closed:
                await self._send_last_output()
        finally:
            if not self._closed:
                self._end(trio.ClosedResourceError("this connection was closed"))
            await self.transport.aclose()

    async def _send_last_output(self) -> None:
        if not self._eof_sent and self._error is None:
            self._close_notify()
        output = self._outgoing.read()
        try:
            sent = self.transport.send_nowait(output) if output else 0
            if sent < len(output):
                # The socket is full, and a slow peer needs more time than one that does not read.
                await wait_delivered(self.transport)
                with trio.move_on_after(CLOSE_NOTIFY_TIMEOUT):
                    await self.transport.send(output[sent:])
        except ConnectionLost:
            # The peer has disconnected and cannot receive it.
            pass
        except Exception as error:
            if not self._closed or error is not self._error:
                raise

    async def do_handshake(self) -> None:
        """Run the handshake. Afterwards ``ssl_object`` has the identity of the peer.

        Raises:
            MeshdError: the handshake failed; ``aclose`` sends the reason to the peer.
        """
        received = 0
        server_side = self._server_side
        # The client sends first.
        done = not server_side and self._continue_handshake()
        while not done:
            if self._outgoing.pending:
                await self._send_output()
            if received > MAX_HANDSHAKE_BYTES:
                raise self._fail(ProtocolError("the TLS handshake has too many bytes", detail="tls_handshake"))
            data = await self.transport.receive()
            if not data:
                closed = ConnectionLost("the peer closed the connection during the TLS handshake")
                raise self._fail(closed.with_tls_fault(TlsFault.CLOSED))
            received += len(data)
            self._incoming.write(data)
            done = self._continue_handshake()
        context = self.ssl_object.context
        if server_side and isinstance(context, VerifyingSslContext):
            context.follow_client(self.ssl_object)
        self._undecrypted = self._incoming.pending
        unsent: int = self._outgoing.pending
        # With TLS 1.3, the last output of a server contains only tickets. A client that has sent nothing more gets them
        # at once: with Nagle's algorithm, it would wait for the delayed acknowledgement of its last packet.
        holds_tickets = (
            server_side
            and self._undecrypted
            and unsent <= MAX_HELD_TICKETS_SIZE
            and self.ssl_object.version() == "TLSv1.3"
        )
        if unsent and not holds_tickets:
            await self._send_output()

    def _continue_handshake(self) -> bool:
        """Let OpenSSL process the received messages. Returns whether the handshake is finished."""
        try:
            self.ssl_object.do_handshake()
        except ssl.SSLWantReadError:
            return False
        except ssl.SSLError as error:
            raise self._fail(_convert_ssl_error(error, "the TLS handshake", "tls_handshake")) from error
        return True

    def _send_output(self) -> Awaitable[None]:
        return self.transport.send(self._outgoing.read())

    def __repr__(self) -> str:
        return f"<TlsConnection over {self.transport!r}>"


_NOT_TRUSTED: Final = frozenset({2, 18, 19, 20, 21})
"""X509_V_ERR_*: no issuer was found, or only a self-signed one."""
_FAULTS_BY_CODE: Final = {9: TlsFault.NOT_YET_VALID, 10: TlsFault.EXPIRED, 23: TlsFault.REVOKED}
_FAULTS_BY_REASON: Final = {
    "http request": TlsFault.PLAIN_TEXT,
    "unsupported protocol": TlsFault.VERSION,
    "no shared cipher": TlsFault.CIPHER,
}


def _convert_ssl_error(error: ssl.SSLError, during: str, detail: str = "tls_record") -> Exception:
    """Convert an error of OpenSSL to one of meshd.

    The reasons look like ``TLSV1_ALERT_UNKNOWN_CA`` (sent by the peer), ``CERTIFICATE_VERIFY_FAILED`` (found by this
    side) and ``WRONG_VERSION_NUMBER``.
    """
    if isinstance(error, ssl.SSLCertVerificationError):
        problem = f"the peer's certificate is refused: {error.verify_message}"
        if error.verify_code in _NOT_TRUSTED:
            return UnknownIssuer(f"{problem}, because no trusted certificate authority signed it")
        return IdentityError(problem).with_tls_fault(_FAULTS_BY_CODE.get(error.verify_code))
    # ``reason`` is None for some alerts, although its type is ``str``, which compiled code would check. Then only the
    # message has the text: "[SSL] tlsv1 alert no application protocol (_ssl.c:1006)".
    untyped: Any = error
    text = untyped.reason or str(error).partition("] ")[2].rpartition(" (")[0] or "protocol error"
    reason = str(text).replace("_", " ").lower()
    _, alert, name = reason.partition(" alert ")
    if alert:
        return TlsAlert(f"the peer ended TLS with the alert: {name}", name)
    if reason in ("peer did not return a certificate", "no certificate returned"):
        return IdentityError("the peer has no certificate").with_tls_fault(TlsFault.NO_CERTIFICATE)
    return ProtocolError(f"{during} failed: {reason}", detail=detail).with_tls_fault(_FAULTS_BY_REASON.get(reason))


MAX_HANDSHAKE_BYTES: int = 128 * KIB
"""Maximum bytes that a peer may send before the end of the handshake. OpenSSL accepts certificate lists of 100 KiB."""
NO_APPLICATION_PROTOCOL: Final = bytes((21, 3, 3, 0, 2, 2, 120))
"""A record with one fatal alert (RFC 7301 section 3.2)."""

Verify = Callable[[ssl.SSLObject], str]
"""Checks the peer after a handshake. Returns its SPIFFE ID, or "" for a peer that needs none. Raises IdentityError."""


async def wrap_server(
    connection: Connection,
    context: ssl.SSLContext,
    *,
    verify: Verify | None = None,
    server_name: str = "",
    local_uri: str = "",
) -> TlsConnection:
    """Run a TLS handshake as the server.

    Args:
        connection: The transport, which the result owns from now on.
        context: The context for this ClientHello (``net/sniffing.py``).
        verify: Checks the peer after its certificate was verified.
        server_name: The server name in the ClientHello, for ``TlsInfo``.
        local_uri: The SPIFFE ID of this workload, for ``TlsInfo``.

    Raises:
        IdentityError: the peer's certificate is invalid, or ``verify`` refused it.
        TlsAlert: the peer refused the handshake.
        ProtocolError: the peer sent invalid TLS.
        ConnectionLost: the peer disconnected. After all these errors, the connection is closed.

    Cancellation: the connection is closed.
    """
    tls = TlsConnection(connection, context, server_side=True, server_hostname=None)
    tls.tls = describe_handshake(tls.ssl_object, await _run_handshake(tls, verify), server_name, local_uri)
    return tls


async def refuse_protocols(connection: Connection) -> None:
    """Refuse a ClientHello that offers only unsupported protocols, which ``ssl`` itself would accept.

    Closes the connection.

    Raises:
        ConnectionLost: the connection has already ended.
    """
    try:
        await connection.send(NO_APPLICATION_PROTOCOL)
    finally:
        await connection.aclose()


async def wrap_client(
    connection: Connection,
    context: ssl.SSLContext,
    *,
    server_hostname: str | None = None,
    verify: Verify | None = None,
    local_uri: str = "",
) -> TlsConnection:
    """Run a TLS handshake as the client; otherwise as ``wrap_server``.

    ``server_hostname`` is sent as SNI (unless it is an address), and checked if the context checks host names. With
    TLS 1.3, the server may still refuse the client's certificate after the handshake. Then the first ``receive``
    raises ``TlsAlert``.
    """
    server_hostname = certificate_host(server_hostname or "")
    if context.check_hostname and not server_hostname:
        # ``wrap_socket`` refuses this, but ``wrap_bio`` would silently check nothing.
        connection.close()
        raise IdentityError("the server's certificate cannot be checked, because there is no host name to compare")
    try:
        tls = TlsConnection(connection, context, server_side=False, server_hostname=server_hostname or None)
    except ValueError as error:
        connection.close()
        raise IdentityError(f"the server's certificate cannot be checked: {error}") from error
    tls.tls = describe_handshake(tls.ssl_object, await _run_handshake(tls, verify), server_hostname, local_uri)
    return tls


def certificate_host(name: str) -> str:
    """A host name as in certificates: without a final dot (RFC 6066, section 3), or an address without its zone."""
    return name.partition("%")[0] if ":" in name else name.removesuffix(".")


async def _run_handshake(tls: TlsConnection, verify: Verify | None) -> str:
    """Run the handshake, check the peer and return its SPIFFE ID.

    After a failure, send an alert, close, and raise.
    """
    try:
        await tls.do_handshake()
        return check_peer(tls.ssl_object, verify)
    except (IdentityError, ProtocolError, ConnectionLost):
        await tls.aclose()
        raise
    except BaseException:
        tls.close()
        raise


def check_peer(ssl_object: ssl.SSLObject, verify: Verify | None) -> str:
    """Run the checks that follow a handshake, and return the peer's SPIFFE ID. Raises IdentityError."""
    context = ssl_object.context
    if isinstance(context, VerifyingSslContext) and context.check_peer is not None:
        context.check_peer(ssl_object)
    return verify(ssl_object) if verify is not None else ""


def describe_handshake(ssl_object: ssl.SSLObject, identity: str, server_name: str, local_uri: str) -> TlsInfo:
    """The result of a finished handshake."""
    cipher = ssl_object.cipher()
    negotiated = (
        ssl_object.version() or "",
        cipher[0] if cipher else "",
        ssl_object.selected_alpn_protocol() or "",
    )
    der: bytes = ssl_object.getpeercert(binary_form=True) or b""
    context = ssl_object.context
    if identity and isinstance(context, VerifyingSslContext):
        cache, key = context.tls_infos, (der, negotiated, (identity, server_name, local_uri))
        return cache.get(key) or put_newest(cache, key, _tls_info(ssl_object, *key), MAX_CACHED_PEERS)
    return _tls_info(ssl_object, der, negotiated, (identity, server_name, local_uri))


def _tls_info(
    ssl_object: ssl.SSLObject, der: bytes, negotiated: tuple[str, str, str], identities: tuple[str, str, str]
) -> TlsInfo:
    identity, server_name, local_uri = identities
    if not der or ssl_object.context.verify_mode == ssl.CERT_NONE:
        return _anonymous_tls_info(negotiated, server_name, identity, local_uri)
    certificate: dict[str, Any] = ssl_object.getpeercert() or {}
    names = certificate.get("subjectAltName", ())
    # If Python reports no chain, the handshake has accepted only issuers that this process has itself.
    is_outside_mesh = ssl_object.server_side and not identity
    chain = (list(resumed_chain(ssl_object)) or verified_certificates(ssl_object)) if is_outside_mesh else None
    return TlsInfo(
        *negotiated,
        server_name=server_name,
        peer_uri=identity,
        peer_certificate=der,
        local_uri=local_uri,
        peer_subject=render(certificate.get("subject", ())),
        peer_dns=tuple([name for kind, name in names if kind == "DNS"]),
        peer_uris=tuple([name for kind, name in names if kind == "URI"]),
        peer_intermediates=len(chain[1:-1]) if chain else 0,
    )


@lru_cache(maxsize=64)
def _anonymous_tls_info(negotiated: tuple[str, str, str], server_name: str, identity: str, local_uri: str) -> TlsInfo:
    """Most clients of a gateway have one of a few results, so they share it."""
    return TlsInfo(*negotiated, server_name, identity, local_uri=local_uri)
