"""Checks a peer's own certificate by its host names and by its hashes. Pure."""

from __future__ import annotations

import base64
import hashlib
from collections.abc import Collection, Iterable
from functools import lru_cache

import attrs

from meshd.certs.x509.parser import PEM_CERTIFICATE, SEQUENCE, encode_item, expect, items, leaf_first, signed_items
from meshd.errors import IdentityError

_VERSION, _EXTENSIONS, _DNS_NAME = 0xA0, 0xA3, 0x82
_SUBJECT_ALT_NAME = bytes([0x55, 0x1D, 0x11])  # 2.5.29.17


@attrs.frozen
class Leaf:
    """The names and the key of one certificate."""

    hosts: tuple[str, ...]
    """Its DNS names, including wildcards such as ``*.example.com``."""
    key_kind: bytes
    """The encoded object identifier of its key's algorithm."""
    key_hash: str
    """SHA-256 of its SubjectPublicKeyInfo (RFC 7469, section 2.4), hexadecimal."""

    def covers(self, name: str) -> bool:
        """Return whether it is valid for a host."""
        return _has_name(self.hosts, name)


def covers(names: Iterable[str], host: str) -> bool:
    """Return whether a certificate with these names is valid for a host of a Gateway.

    For a wildcard host, a name for one of its hosts is enough, because clients may use only that one.
    """
    if host.startswith("*."):
        return any(name.endswith(host[1:]) for name in names)
    return host == "*" or _has_name(names, host)


def _has_name(names: Iterable[str], host: str) -> bool:
    return any(each == host or (each[:2] == "*." and each[2:] == host.partition(".")[2]) for each in names)


@lru_cache(maxsize=256)
def read_leaf(der: bytes) -> Leaf:
    """Read a certificate. Cached, because peers connect repeatedly.

    Raises:
        IdentityError: the bytes are not a certificate.
    """
    try:
        fields = signed_items(der)
        # serial number, signature, issuer, validity, subject, public key, ...
        key = fields[5 + (fields[0][0] == _VERSION)]
        algorithm = items(expect(items(expect(key, SEQUENCE))[0], SEQUENCE))[0][1]
        hosts = tuple(name for tag, value in fields if tag == _EXTENSIONS for name in _hosts(value))
    except (IndexError, ValueError) as error:
        raise IdentityError("a certificate cannot be read") from error
    return Leaf(hosts, algorithm, hashlib.sha256(encode_item(*key)).hexdigest())


def _hosts(extensions: bytes) -> list[str]:
    for _, extension in items(items(extensions)[0][1]):
        parts = items(extension)
        if parts[0][1] == _SUBJECT_ALT_NAME:
            names = items(items(parts[-1][1])[0][1])
            return [value.decode("ascii").lower() for tag, value in names if tag == _DNS_NAME]
    return []


@lru_cache(maxsize=64)
def leaf_of(chain_pem: str) -> Leaf:
    """Return the leaf of a chain in any order.

    Raises:
        IdentityError: it cannot be read.
    """
    try:
        block = PEM_CERTIFICATE.search(leaf_first(chain_pem))
        return read_leaf(base64.b64decode("".join(block[1].split())) if block else b"")
    except ValueError as error:
        raise IdentityError("a certificate cannot be read") from error


def check_hashes(der: bytes, certificates: Collection[str], keys: Collection[str]) -> None:
    """Check that the hash of a certificate or of its key (SHA-256, hexadecimal) is in the lists.

    Raises:
        IdentityError: it is not.
    """
    if hashlib.sha256(der).hexdigest() not in certificates and read_leaf(der).key_hash not in keys:
        raise IdentityError(
            "the peer's certificate is not allowed here: neither its hash nor the hash of its key is in the "
            "configured list"
        )
