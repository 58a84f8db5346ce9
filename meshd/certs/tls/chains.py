"""Finds the authorities above a peer's certificate, if Python does not report them (``internals/tls_chain.py``). Pure.

OpenSSL has verified a chain, but only its leaf is known. This module follows the signatures through the certificates
that the process has itself. That is enough for peers whose authority is a trusted root, or has also signed this side.
"""

from __future__ import annotations

from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from meshd.certs.x509.crypto import MAX_CHAIN_LENGTH, is_ca, issued_by, load_certificates, load_der
from meshd.errors import IdentityError


@lru_cache(maxsize=256)
def rebuild_chain(leaf: bytes, roots_pem: str, intermediates_pem: str) -> tuple[bytes, ...]:
    """Return the chain from a leaf to one of the roots, in DER.

    Raises:
        IdentityError: a certificate between them is missing.
    """
    roots, chain = _load(roots_pem), [load_der(leaf)]
    issuers = [*roots, *filter(is_ca, _load(intermediates_pem))]
    while chain[-1] not in roots:
        issuer = next((each for each in issuers if each not in chain and issued_by(chain[-1], each)), None)
        if issuer is None or len(chain) > MAX_CHAIN_LENGTH:
            raise IdentityError(
                f"the peer's certificate is refused: the CA {chain[-1].issuer.rfc4514_string()!r} cannot be "
                "checked, because the internal tls_chain is off (see `meshd version`): turn it on, or use Python 3.13"
            )
        chain.append(issuer)
    return tuple(each.public_bytes(Encoding.DER) for each in chain)


def _load(pem: str) -> list[x509.Certificate]:
    return load_certificates(pem) if pem else []
