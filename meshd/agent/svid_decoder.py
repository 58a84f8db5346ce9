"""Decodes the X.509-SVID response of the Workload API without the protobuf library, which would cost a sidecar 3 MB. Pure.

Source: ``workloadapi.proto`` of SPIFFE.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.parser import items, read_certificate
from meshd.certs.x509.roots import to_pem
from meshd.errors import IdentityError
from meshd.net import protobuf

_SVIDS, _CRLS, _FEDERATED_BUNDLES = 1, 2, 3
_ID, _CHAIN, _KEY, _BUNDLE = 1, 2, 3, 4


def read_svids(message: bytes, agent: str = "") -> tuple[Identity, ...]:
    """Return the identities in an ``X509SVIDResponse`` in their order; the first is the default.

    Raises:
        IdentityError: the message is invalid, or contains no identity.
    """
    try:
        lists = "".join(to_pem(each, "X509 CRL") for each in _field_values(message, _CRLS))
        if lists:
            # Only few meshes have revocation lists.
            from meshd.certs.x509.crl import read_lists

            read_lists(lists)
        shared = {
            "crl_pem": lists,
            "foreign_pem": _federated_roots(_field_values(message, _FEDERATED_BUNDLES)),
            "lent_by": agent,
        }
        svids = tuple(_read_svid(each, shared) for each in _field_values(message, _SVIDS))
    except (LookupError, ValueError, protobuf.InvalidMessage) as error:
        raise IdentityError("the response of the Workload API cannot be read") from error
    if not svids:
        raise IdentityError("the response of the Workload API contains no identity")
    return svids


def _read_svid(message: bytes, shared: Mapping[str, str]) -> Identity:
    parts = dict(_fields(message))
    chain = _certificates(parts[_CHAIN])
    leaf = read_certificate(chain[0])
    return Identity(
        spiffe_id=str(SpiffeId.parse(parts[_ID].decode("ascii"))),
        chain_pem="".join(map(to_pem, chain)),
        key_pem=to_pem(parts[_KEY], "PRIVATE KEY"),
        bundle_pem="".join(map(to_pem, _certificates(parts[_BUNDLE]))),
        not_before=leaf.not_before,
        not_after=leaf.not_after,
        serial=f"{int.from_bytes(leaf.serial):x}",
        **shared,
    )


def _federated_roots(entries: list[bytes]) -> str:
    """Return the roots of other trust domains, in the form for an identity."""
    if not entries:
        return ""
    from meshd.certs.spiffe.federation import write_federated_roots

    # A map entry is a message with a key and a value (protocol buffers' language guide).
    pairs = [dict(_fields(each)) for each in entries]
    return write_federated_roots(
        {
            SpiffeId.parse(pair[1].decode("ascii")).trust_domain: "".join(map(to_pem, _certificates(pair[2])))
            for pair in pairs
        }
    )


def _certificates(data: bytes) -> list[bytes]:
    """Split concatenated certificates."""
    certificates, offset = [], 0
    for _, content in items(data):
        # A tag, and a length, which needs additional bytes if it is above 127.
        size = len(content)
        end = offset + 2 + size + (0 if size < 0x80 else (size.bit_length() + 7) // 8)
        certificates.append(data[offset:end])
        offset = end
    if not certificates:
        raise ValueError("no certificate")
    return certificates


def _field_values(message: bytes, number: int) -> list[bytes]:
    return [value for field, value in _fields(message) if field == number]


def _fields(message: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the fields with text, bytes or messages by number. Later versions may add other types."""
    for number, wire_type, value in protobuf.read(message):
        if wire_type == protobuf.BYTES and isinstance(value, bytes):
            yield number, value
