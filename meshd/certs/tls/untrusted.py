"""TLS servers that request a client certificate and accept it from any issuer.

OpenSSL can only request a certificate together with verifying it, and it ends the handshake if the verification
fails. Therefore the client's certificate is added to the trusted authorities of the context, before OpenSSL verifies
it. A certificate that the roots have signed has a longer chain and can be recognized by that. The client still proves
that it has the certificate's private key.

A context with an added certificate may only be used for one handshake. Otherwise the certificate of one client could
sign certificates for others. ``internals/tls_messages.py`` passes on the client's certificate. If it is off, OpenSSL
rejects the certificates of unknown issuers.

Certificates that the roots have signed, but not for clients, are rejected nevertheless.
"""

from __future__ import annotations

import base64
import functools
import logging
import ssl
from typing import Final

from meshd.certs.tls.contexts import secret_file
from meshd.certs.tls.peers import verified_chain
from meshd.errors import IdentityError
from meshd.internals.tls_messages import HANDSHAKE, INTERNAL, TlsMessage, watch_messages
from meshd.net.tls.context import NO_CHECK_TIME

logger = logging.getLogger(__name__)

_CERTIFICATE: Final = 11
"""The message with the certificates (RFC 8446, section 4.4.2)."""
_NO_COMPRESSED_CERTIFICATES: Final = 1 << 33
"""SSL_OP_NO_RX_CERTIFICATE_COMPRESSION of OpenSSL 3.2. A compressed certificate (RFC 8879) could not be read here."""
_AS_CLIENT: Final = bytes.fromhex("300c300a06082b06010505070302")
"""OpenSSL stores this after a trusted certificate. It allows the use for clients, whatever the certificate contains."""


def trust_anyone(context: ssl.SSLContext) -> None:
    """Accept any certificate of the next client. ``context`` must verify clients, and is used for one handshake."""

    def on_message(message: TlsMessage) -> None:
        if (message.content_type, message.message_type) == (HANDSHAKE, _CERTIFICATE):
            certificate = _leaf_certificate(message.data, skip_context=message.version == ssl.TLSVersion.TLSv1_3)
            if certificate:
                _add(context, certificate)

    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | NO_CHECK_TIME
    context.options |= _NO_COMPRESSED_CERTIFICATES
    if not watch_messages(context, on_message):
        _warn_once()


@functools.cache
def _warn_once() -> None:
    logger.warning(
        "client certificates of unknown issuers are refused although the configuration allows them, "
        "because the internal tls_messages is off",
        extra={"reason": INTERNAL.problem},
    )


def _leaf_certificate(message: bytes, *, skip_context: bool) -> bytes:
    """Return the client's own certificate in a Certificate message, b"" if there is none."""
    offset = 4  # type and length
    if skip_context:
        offset += 1 + message[offset]
    offset += 3  # the length of the list
    length = int.from_bytes(message[offset : offset + 3])
    return message[offset + 3 : offset + 3 + length]


def _add(context: ssl.SSLContext, der: bytes) -> None:
    text = base64.encodebytes(der + _AS_CLIENT).decode()
    with secret_file(f"-----BEGIN TRUSTED CERTIFICATE-----\n{text}-----END TRUSTED CERTIFICATE-----\n") as path:
        try:
            context.load_verify_locations(cafile=path)
        except ssl.SSLError:
            # The data is not a certificate. OpenSSL reports this itself.
            return


def is_client_chain_verified(tls: ssl.SSLObject) -> bool:
    """Whether the roots have signed the client's certificate, after a finished handshake."""
    try:
        return tls.getpeercert(binary_form=True) is not None and len(verified_chain(tls)) > 1
    except IdentityError:
        return False
