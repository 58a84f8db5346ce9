"""Checks peers from other trust domains against the roots of their own domain, and rejects banned identities and certificates.

The control plane sends two texts together with the mesh's roots. ``foreign`` is PEM: the roots of each domain after a
line ``# spiffe://DOMAIN``. ``banned`` has a line for each ban, with a SPIFFE ID, or with ``serial`` and the serial
number of a certificate.

If one context has the roots of several domains, OpenSSL would let each of them sign for every domain. Therefore this
module checks that the root of the chain belongs to the peer's own domain.
"""

from __future__ import annotations

import re
import ssl
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from typing import Final

import attrs

from meshd.certs.spiffe.id import SCHEME
from meshd.certs.tls.peers import verified_chain
from meshd.certs.x509.parser import read_certificate
from meshd.certs.x509.roots import der, split_pem
from meshd.errors import IdentityError

SERIAL: Final = "serial "
_DOMAIN = re.compile(rf"^# {SCHEME}([a-z0-9._-]{{1,255}})$", re.MULTILINE)

PeerCheck = Callable[[ssl.SSLObject], None]


@attrs.frozen
class FederatedTrust:
    """The resulting trust of the mesh in other domains."""

    roots: tuple[str, ...] = ()
    """Additional roots of the mesh's own trust domain, PEM."""
    foreign: str = ""
    """The roots of other domains, as the text that is sent to proxies."""
    tokens: tuple[tuple[str, str], ...] = ()
    """Other domains, each with the JSON Web Key Set that verifies its tokens."""


@attrs.frozen
class BanList:
    """The banned identities and certificates."""

    identities: frozenset[str] = frozenset()
    serials: frozenset[int] = frozenset()

    def check(self, identities: Iterable[str], certificate: bytes) -> None:
        """Check a peer by its names and its certificate (DER).

        Raises:
            IdentityError: it is banned.
        """
        if not self.identities.isdisjoint(identities):
            raise IdentityError("the peer's certificate is refused: its identity is banned from this mesh")
        if self.serials and int.from_bytes(read_certificate(certificate).serial) in self.serials:
            raise IdentityError("the peer's certificate is refused: it is banned from this mesh")


@lru_cache(maxsize=16)
def read_banned(text: str) -> BanList:
    """Parse the list of bans. Cached, because every new context uses the same text.

    Raises:
        IdentityError: the text is invalid.
    """
    lines = text.split("\n") if text else []
    try:
        serials = frozenset(int(line.removeprefix(SERIAL), 16) for line in lines if line.startswith(SERIAL))
    except ValueError as error:
        raise IdentityError("the list of bans cannot be read") from error
    identities = frozenset(line for line in lines if line and not line.startswith(SERIAL))
    if any(not each.startswith(SCHEME) for each in identities):
        raise IdentityError("the list of bans cannot be read")
    return BanList(identities, serials)


def write_banned(identities: Iterable[str], serials: Iterable[int]) -> str:
    """Return the list of bans as text, independent of their order; "" if there are none."""
    return "\n".join([*sorted(set(identities)), *(f"{SERIAL}{each:x}" for each in sorted(set(serials)))])


@lru_cache(maxsize=16)
def read_federated_roots(text: str) -> Mapping[str, str]:
    """Return the roots of other trust domains, PEM by domain. Cached as in ``read_banned``.

    Raises:
        IdentityError: the text is invalid.
    """
    before, *rest = _DOMAIN.split(text)
    if before.strip() or (text and not rest):
        raise IdentityError("the roots of other trust domains cannot be read")
    return {domain: "".join(split_pem(pem)) for domain, pem in zip(rest[::2], rest[1::2], strict=True)}


def write_federated_roots(roots: Mapping[str, str]) -> str:
    """Return the roots of other trust domains as text."""
    return "".join(f"# {SCHEME}{domain}\n{roots[domain]}" for domain in sorted(roots) if roots[domain])


def verify_federation(own_roots: str, foreign: str, banned: str, first_check: PeerCheck | None) -> PeerCheck:
    """Return a check that includes the bans, and allows each root only for its own domain.

    Args:
        own_roots: The roots of this mesh, PEM: for its trust domain, and for all of its former names.
        foreign: The text of ``write_federated_roots``.
        banned: The text of ``write_banned``.
        first_check: The check to run first.

    Raises:
        IdentityError: a text cannot be read.
    """
    ban_list = read_banned(banned)
    foreign_roots = {
        domain: frozenset(map(der, split_pem(pem))) for domain, pem in read_federated_roots(foreign).items()
    }
    local_roots = frozenset(map(der, split_pem(own_roots))) if foreign_roots else frozenset()

    def check(tls: ssl.SSLObject) -> None:
        if first_check is not None:
            first_check(tls)
        certificate = tls.getpeercert(binary_form=True)
        if certificate is None:
            return
        identities = identities_of(tls)
        ban_list.check(identities, certificate)
        if foreign_roots:
            domain = identities[0].removeprefix(SCHEME).partition("/")[0] if identities else ""
            if foreign_roots.get(domain, local_roots).isdisjoint(verified_chain(tls)):
                raise IdentityError(
                    f"the peer's certificate is refused: it is for {domain or 'no trust domain'}, but the root of "
                    "another trust domain has signed it"
                )

    return check


def identities_of(tls: ssl.SSLObject) -> list[str]:
    """Return the URI names of a peer's verified certificate."""
    alt_names: tuple[tuple[str, str], ...] = (tls.getpeercert() or {}).get("subjectAltName", ())  # type: ignore[assignment]
    return [value for kind, value in alt_names if kind == "URI"]
