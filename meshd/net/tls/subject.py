"""Formats the subject of a certificate as text (RFC 2253): CN=reviews,O=Books. Pure."""

from __future__ import annotations

from collections.abc import Iterable

Attributes = Iterable[tuple[str, str]]

_SHORT_NAMES = {
    "commonName": "CN",
    "countryName": "C",
    "domainComponent": "DC",
    "givenName": "GN",
    "localityName": "L",
    "organizationName": "O",
    "organizationalUnitName": "OU",
    "stateOrProvinceName": "ST",
    "streetAddress": "street",
    "surname": "SN",
    "userId": "UID",
}
_SPECIAL = frozenset(b',+"\\<>;')


def render(names: Iterable[Attributes]) -> str:
    """A name as one line of printable ASCII.

    Args:
        names: The relative names in the certificate's order, as in ``ssl.SSLObject.getpeercert()["subject"]``.

    Returns:
        The relative names, last one first. Control characters, non-ASCII characters and those with a meaning in this
        syntax are escaped, so a name cannot look like several.
    """
    parts = ["+".join(f"{_SHORT_NAMES.get(kind, kind)}={_escape(value)}" for kind, value in name) for name in names]
    return ",".join(reversed(parts))


def _escape(value: str) -> str:
    data = value.encode("utf-8", "surrogateescape")
    last = len(data) - 1
    out: list[str] = []
    for index, byte in enumerate(data):
        edge = (index == 0 and byte in b" #") or (index == last and byte == 0x20)
        if byte in _SPECIAL or edge:
            out.append(f"\\{chr(byte)}")
        elif 0x20 <= byte < 0x7F:
            out.append(chr(byte))
        else:
            out.append(f"\\{byte:02X}")
    return "".join(out)
