"""Envoy's object for the TLS connection of the client. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Final
from urllib.parse import quote

from meshd.net.abc import TlsInfo
from meshd.policy.lua.run import Run
from meshd.policy.lua.sandbox import Object, ScriptError, Stopped


def _of_connection(read: Callable[[TlsInfo], object]) -> Callable[..., object]:
    def method(run: Run, *_: object) -> object:
        tls = run.exchange.tls_info()
        if tls is None:
            raise ScriptError("object used outside of proper scope")
        return read(tls)

    return method


def _of_certificate(field: str, absent: object = "") -> Callable[..., object]:
    def parse(tls: TlsInfo) -> object:
        if not tls.peer_certificate:
            return absent
        # This module loads a large library, and few scripts need it.
        from meshd.certs.x509.details import read_details

        try:
            return getattr(read_details(tls.peer_certificate), field)
        except ValueError:
            raise Stopped("it reads a client certificate that meshd cannot parse") from None

    return _of_connection(parse)


SUBJECT_METHODS: Final = {
    "commonName": _of_certificate("common_name"),
    "organizationName": _of_certificate("organizations", []),
}
TLS_METHODS: Final = {
    "ciphersuiteString": _of_connection(lambda tls: tls.cipher),
    "dnsSansPeerCertificate": _of_connection(lambda tls: list(tls.peer_dns)),
    "expirationPeerCertificate": _of_certificate("expiration", 0),
    "issuerPeerCertificate": _of_certificate("issuer"),
    "parsedSubjectPeerCertificate": _of_connection(lambda tls: Object("subject") if tls.peer_certificate else (None,)),
    "peerCertificatePresented": _of_connection(lambda tls: bool(tls.peer_certificate)),
    "peerCertificateValidated": _of_connection(lambda tls: bool(tls.peer_certificate) and tls.trusted),
    "serialNumberPeerCertificate": _of_certificate("serial_number"),
    "sha256PeerCertificateDigest": _of_connection(
        lambda tls: tls.peer_certificate and hashlib.sha256(tls.peer_certificate).hexdigest()
    ),
    "subjectPeerCertificate": _of_connection(lambda tls: tls.peer_subject),
    "tlsVersion": _of_connection(lambda tls: tls.version),
    "uriSanLocalCertificate": _of_connection(lambda tls: [tls.local_uri] if tls.local_uri else []),
    "uriSanPeerCertificate": _of_connection(lambda tls: list(tls.peer_uris or filter(None, [tls.peer_uri]))),
    "urlEncodedPemEncodedPeerCertificate": _of_connection(
        lambda tls: tls.peer_certificate and quote(tls.peer_pem(), safe="")
    ),
    "validFromPeerCertificate": _of_certificate("valid_from", 0),
}
