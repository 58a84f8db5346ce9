"""Makes one TLS handshake with a server and records each step, also when the handshake fails.

The probe accepts any server, so it sends no data after the handshake. ``certs/tls/diagnosis.py`` checks the
recorded certificates.
"""

from __future__ import annotations

import re
import ssl
from typing import Final

import attrs
import trio

from meshd.certs.tls.contexts import Credential, load_credential
from meshd.certs.tls.diagnosis import Attempt
from meshd.errors import ConnectionLost, MeshdError
from meshd.internals.tls_chain import received_certificates
from meshd.internals.tls_messages import HANDSHAKE, TlsMessage, watch_messages
from meshd.net.abc import Connection
from meshd.units import SECONDS

HANDSHAKE_TIMEOUT = 10 * SECONDS
REJECTION_TIMEOUT = 1 * SECONDS
"""After a TLS 1.3 handshake the server may still reject our certificate. If it sends nothing within this time, it has
accepted it."""
MAX_HANDSHAKE_SIZE: Final = 256 * 1024
"""Maximum number of bytes from the server during a handshake."""

_ALERT = 21
_CERTIFICATE_REQUEST = 13
_RECORDS = frozenset({HANDSHAKE, _ALERT})
_ALERT_NUMBERS: Final = {
    **{each.name.removeprefix("ALERT_DESCRIPTION_"): each.value for each in ssl.AlertDescription},
    "CERTIFICATE_REQUIRED": 116,
    "NO_APPLICATION_PROTOCOL": 120,
}


@attrs.define
class _Recorder:
    """What the server has sent besides its certificates."""

    certificate_requested: bool | None = False
    alert: int | None = None

    def on_message(self, message: TlsMessage) -> None:
        if message.content_type == _ALERT and len(message.data) == 2 and message.data[1] != 0:
            self.alert = message.data[1]
        elif (message.content_type, message.message_type) == (HANDSHAKE, _CERTIFICATE_REQUEST):
            self.certificate_requested = True

    def on_error(self, error: ssl.SSLError) -> None:
        """Without the messages, only OpenSSL's text names the alert: "tlsv1 alert unknown ca"."""
        if self.alert is None and (match := re.search(r"(?:alert|tlsv1) (?!alert)([a-z ]+[a-z])", str(error))):
            self.alert = _ALERT_NUMBERS.get(match[1].upper().replace(" ", "_"))


async def probe_handshake(
    connection: Connection,
    *,
    server_name: str = "",
    alpn: tuple[str, ...] = (),
    credential: Credential | None = None,
    max_wait: float = REJECTION_TIMEOUT,
) -> Attempt:
    """Perform a handshake, wait ``max_wait`` seconds for a late rejection, and close the connection.

    Raises:
        ConfigError: the credential cannot be used.
    """
    recorder = _Recorder()
    try:
        tls, incoming, outgoing = _client(recorder, server_name, alpn, credential)
        attempt = Attempt()
        with trio.move_on_after(HANDSHAKE_TIMEOUT):
            attempt = await _handshake(connection, tls, incoming, outgoing, recorder)
        # After a rejection, Python no longer reports the server's own certificate.
        chain = _peer_chain(tls)
        if attempt.finished:
            with trio.move_on_after(max_wait):
                attempt = attrs.evolve(attempt, closed=await _is_refused(connection, tls, incoming, recorder))
        return attrs.evolve(
            attempt, certificate_requested=recorder.certificate_requested, alert=recorder.alert, chain=chain
        )
    finally:
        connection.close()


def _client(
    recorder: _Recorder, server_name: str, alpn: tuple[str, ...], credential: Credential | None
) -> tuple[ssl.SSLObject, ssl.MemoryBIO, ssl.MemoryBIO]:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    # Also accept values that are too weak for the mesh, so that they can be reported.
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    if alpn:
        context.set_alpn_protocols(list(alpn))
    if credential is not None:
        load_credential(context, credential)
    if not watch_messages(context, recorder.on_message):
        recorder.certificate_requested = None
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    return context.wrap_bio(incoming, outgoing, server_hostname=server_name or None), incoming, outgoing


async def _handshake(
    connection: Connection, tls: ssl.SSLObject, incoming: ssl.MemoryBIO, outgoing: ssl.MemoryBIO, recorder: _Recorder
) -> Attempt:
    received = 0
    while True:
        local_error, finished = "", False
        try:
            tls.do_handshake()
            finished = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            recorder.on_error(error)
            local_error = (error.reason or "protocol error").replace("_", " ").lower()
        try:
            if outgoing.pending:
                await connection.send(outgoing.read())
            if finished:
                return Attempt(
                    answered=True, finished=True, version=tls.version() or "", alpn=tls.selected_alpn_protocol() or ""
                )
            if local_error or received > MAX_HANDSHAKE_SIZE:
                return Attempt(answered=True, local_error=local_error or "the server's handshake is too long")
            data = await connection.receive()
        except ConnectionLost:
            data = b""
        if not received and data and data[0] not in _RECORDS:
            return Attempt(answered=True, plain=data[:80])
        if not data:
            return Attempt(answered=received > 0, closed=True)
        received += len(data)
        incoming.write(data)


async def _is_refused(connection: Connection, tls: ssl.SSLObject, incoming: ssl.MemoryBIO, recorder: _Recorder) -> bool:
    """Return whether the server ends the connection before the first request. If it sends data, it has accepted us."""
    while True:
        try:
            return not tls.read(1)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            recorder.on_error(error)
            return True
        try:
            data = await connection.receive()
        except MeshdError:
            return True
        if not data:
            return True
        incoming.write(data)


def _peer_chain(tls: ssl.SSLObject) -> tuple[bytes, ...]:
    """Return the server's certificates as it sent them, or at least its own one."""
    if (chain := received_certificates(tls)) is not None:
        return tuple(chain)
    try:
        leaf = tls.getpeercert(binary_form=True)
    except ValueError:
        # The handshake has not finished.
        return ()
    return (leaf,) if leaf else ()
