"""Asks OpenSSL whether a chain leads to a root.

The module ``ssl`` verifies chains only in a handshake. A client of TLS 1.2 does so as soon as it has the server's
certificates, and before the server proves that it has the key. So this module writes these two messages of a server
into a buffer, and needs no key.

``cryptography.x509.verification`` gives other verdicts than the proxies' OpenSSL. Even with its most permissive policy,
it refuses a CA with an Ed25519 key, and one whose name constraints name a SPIFFE trust domain.

OpenSSL knows only the machine's clock. So it checks no times here, and callers pass the certificates that are valid.
They also check the strength of keys themselves. One verification takes about 2 ms.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence
from functools import lru_cache
from typing import Final, NamedTuple

from meshd.certs.x509.parser import read_certificate
from meshd.net.tls.context import NO_CHECK_TIME

MAX_CANDIDATES: Final = 16
"""The number of intermediates, and of roots, among which a path is searched."""

_WRONG_PURPOSE: Final = 26
"""X509_V_ERR_INVALID_PURPOSE"""
_MAX_RECORD_SIZE: Final = 1 << 14
_CIPHER: Final = "ECDHE-RSA-AES128-GCM-SHA256:@SECLEVEL=0"
_SERVER_HELLO: Final = bytes.fromhex(f"0303 {'00' * 32} 00 c02f 00 0009 ff01000100 00170000")
"""TLS 1.2 with ``_CIPHER``, secure renegotiation and the extended master secret (RFC 5246, section 7.4.1.3)."""
_AFTER_VERIFICATION: Final = ("WRONG_CERTIFICATE_TYPE", "UNKNOWN_CERTIFICATE_TYPE")
"""The key of a verified certificate does not fit ``_CIPHER``."""


class Refusal(NamedTuple):
    """The reason for which OpenSSL refuses a chain."""

    message: str
    is_only_for_clients: bool = False
    """OpenSSL has found a path, but has stopped before its signatures, because no server may use it."""


@lru_cache(maxsize=256)
def verify_chain(chain: tuple[bytes, ...], roots: tuple[bytes, ...]) -> Refusal | None:
    """Verify a server's certificates (DER, the leaf first). As in proxies, an intermediate can be one of the roots."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.minimum_version = context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(_CIPHER)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN | NO_CHECK_TIME
    incoming = ssl.MemoryBIO()
    messages = b"\x02" + _vector(_SERVER_HELLO) + b"\x0b" + _vector(_vector(b"".join(map(_vector, chain))))
    for offset in range(0, len(messages), _MAX_RECORD_SIZE):
        incoming.write(b"\x16\x03\x03" + _vector(messages[offset : offset + _MAX_RECORD_SIZE], 2))
    try:
        if roots:
            context.load_verify_locations(cadata=b"".join(roots))
        context.wrap_bio(incoming, ssl.MemoryBIO()).do_handshake()
    except ssl.SSLCertVerificationError as error:
        return Refusal(error.verify_message, error.verify_code == _WRONG_PURPOSE)
    except ssl.SSLWantReadError:
        pass
    except ssl.SSLError as error:
        if getattr(error, "reason", "") not in _AFTER_VERIFICATION:
            return Refusal("a certificate cannot be read")
    return None


def _vector(data: bytes, size: int = 3) -> bytes:
    return len(data).to_bytes(size) + data


def find_path(chain: Sequence[bytes], roots: Sequence[bytes]) -> list[bytes] | Refusal:
    """The certificates that OpenSSL needs: the leaf, each issuer, and then the root.

    Older versions of Python do not report the path. So each certificate is left out once, the last one first.
    """
    leaf, issuers = chain[0], {read_certificate(each).issuer for each in chain}
    likely = sorted(
        dict.fromkeys(roots), key=lambda each: each != leaf and read_certificate(each).subject not in issuers
    )
    sent, trusted = [*dict.fromkeys(each for each in chain if each != leaf)][:MAX_CANDIDATES], likely[:MAX_CANDIDATES]
    if refusal := verify_chain((leaf, *sent), tuple(trusted)):
        return refusal
    for each in sent[::-1]:
        others = [other for other in sent if other != each]
        sent = sent if verify_chain((leaf, *others), tuple(trusted)) else others
    root = next((each for each in trusted if not verify_chain((leaf, *sent), (each,))), trusted[0])
    path = [leaf]
    while sent:
        name = read_certificate(path[-1]).issuer
        # After a change of its key, an authority has signed a certificate with its own name. That one comes first.
        path.append(
            max(sent, key=lambda each: (read_certificate(each).subject == name, read_certificate(each).issuer == name))
        )
        sent.remove(path[-1])
    return [*path, root]
