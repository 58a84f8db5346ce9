"""Parses SPIFFE IDs strictly. Pure.

The rules are those of the SPIFFE-ID standard, section 2, and X509-SVID, sections 2 and 4.1. Every deviation is
rejected. Otherwise two forms of one ID could be two identities for one program, and one identity for another.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import attrs

from meshd.errors import IdentityError

SCHEME = "spiffe://"
MAX_ID_SIZE = 2048
"""Bytes of a whole ID (SPIFFE-ID, section 2.3)."""
MAX_TRUST_DOMAIN_SIZE = 255
"""Bytes of a trust domain (SPIFFE-ID, section 2.1)."""

NODE_PATH = "/meshd/node/"
"""The beginning of the path in a machine's ID. No service account can have this path."""

_TRUST_DOMAIN = re.compile(r"[a-z0-9._-]+")
_SEGMENT = re.compile(r"[a-zA-Z0-9._-]+")
_SEGMENTS_OF_A_SERVICE_ACCOUNT = 4


@attrs.frozen
class SpiffeId:
    """The name of a workload: ``spiffe://cluster.local/ns/default/sa/reviews``.

    ``path`` begins with a slash; "" is the trust domain itself (an authority).
    """

    trust_domain: str
    path: str

    @classmethod
    def parse(cls, text: str) -> SpiffeId:
        """Parse an ID.

        Raises:
            IdentityError: it is invalid. The message names the violated rule.
        """
        problem = _find_problem(text)
        if problem:
            raise IdentityError(f"{_printable_excerpt(text)} is not a valid SPIFFE ID: {problem}")
        trust_domain, slash, path = text[len(SCHEME) :].partition("/")
        return cls(trust_domain, slash + path)

    @classmethod
    def of_service_account(cls, trust_domain: str, namespace: str, service_account: str) -> SpiffeId:
        """Return the ID of a workload in Istio's form.

        Raises:
            IdentityError: one of the three parts has characters that are not allowed in an ID.
        """
        return cls.parse(f"{SCHEME}{trust_domain}/ns/{namespace}/sa/{service_account}")

    @property
    def node(self) -> str:
        """The name of the machine, "" if the ID belongs to something else."""
        name = self.path.removeprefix(NODE_PATH)
        return name if name != self.path and "/" not in name else ""

    @property
    def namespace(self) -> str:
        """``default`` of ``/ns/default/sa/reviews``, "" if the path has another form."""
        return self._service_account()[0]

    @property
    def service_account(self) -> str:
        """``reviews`` of ``/ns/default/sa/reviews``, "" if the path has another form."""
        return self._service_account()[1]

    def _service_account(self) -> tuple[str, str]:
        segments = self.path.split("/")[1:]
        if len(segments) == _SEGMENTS_OF_A_SERVICE_ACCOUNT and segments[0] == "ns" and segments[2] == "sa":
            return segments[1], segments[3]
        return "", ""

    def __str__(self) -> str:
        return f"{SCHEME}{self.trust_domain}{self.path}"


_parse_cached = lru_cache(maxsize=256)(SpiffeId.parse)


def peer_spiffe_id(certificate: Mapping[str, Any] | None) -> SpiffeId:
    """Return the identity in a verified certificate.

    Args:
        certificate: The result of ``ssl.SSLObject.getpeercert()``; empty if the peer sent no certificate, or it was not
            verified.

    Raises:
        IdentityError: there is no certificate, it has no URI name or several (X509-SVID, section 2), or the name is not
            the SPIFFE ID of a workload.
    """
    if not certificate:
        raise IdentityError("the peer sent no verified certificate")
    uris = [value for kind, value in certificate.get("subjectAltName", ()) if kind == "URI"]
    if len(uris) != 1:
        raise IdentityError(f"the peer's certificate has {len(uris)} URI names, but an identity has exactly one")
    identity = _parse_cached(uris[0])
    if not identity.path:
        raise IdentityError(f"the peer's certificate names the trust domain {identity.trust_domain!r}, not a workload")
    return identity


def _find_problem(text: str) -> str:
    """Return the violated rule, "" if the ID is valid."""
    if not text.startswith(SCHEME):
        return "it does not begin with spiffe:// in lower case"
    if len(text.encode(errors="surrogatepass")) > MAX_ID_SIZE:
        return f"it is longer than {MAX_ID_SIZE} bytes"
    trust_domain, slash, path = text[len(SCHEME) :].partition("/")
    if not trust_domain:
        return "it has no trust domain"
    if len(trust_domain) > MAX_TRUST_DOMAIN_SIZE:
        return f"its trust domain is longer than {MAX_TRUST_DOMAIN_SIZE} bytes"
    if not _TRUST_DOMAIN.fullmatch(trust_domain):
        return "its trust domain contains characters other than lower-case letters, digits, dot, dash and underscore"
    for segment in path.split("/") if slash else ():
        if not segment:
            return "its path has an empty segment"
        if segment in (".", ".."):
            return "its path has a dot segment"
        if not _SEGMENT.fullmatch(segment):
            return "its path contains characters other than letters, digits, dot, dash and underscore"
    return ""


def _printable_excerpt(text: str) -> str:
    """Return a short, printable form for error messages."""
    return repr(text if len(text) <= 100 else text[:100] + "...")
