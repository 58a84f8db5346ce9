"""The identity of a workload: its SPIFFE ID, certificate, key and trust bundle. Pure."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Protocol

import attrs


@attrs.frozen
class Identity:
    """One certificate with its key and the trusted roots. Times are seconds since the epoch (wall clock)."""

    spiffe_id: str
    """``spiffe://cluster.local/ns/default/sa/reviews``."""
    chain_pem: str
    """Leaf first, then intermediates."""
    key_pem: str = attrs.field(repr=False)
    bundle_pem: str
    """All trusted roots, concatenated."""
    not_before: float
    not_after: float
    serial: str
    """Hexadecimal, lower case."""
    crl_pem: str = attrs.field(default="", repr=False)
    """The revocation lists of the authorities below these roots."""
    lent_by: str = ""
    """The socket of the node agent that provided it, "" if this proxy has joined itself."""
    foreign_pem: str = attrs.field(default="", repr=False)
    """The roots of other trust domains. Each is valid only for its own domain (``certs/spiffe/federation.py``)."""
    banned: str = attrs.field(default="", repr=False)
    """The bans of the mesh, as text (``certs/spiffe/federation.py``)."""


def utc_text(seconds: float) -> str:
    """Return a time in the usual form for certificates: ``2026-01-31T12:00:00Z``."""
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")


class IdentitySource(Protocol):
    """Provides the present identity. The agent replaces it by one assignment."""

    @property
    def current(self) -> Identity | None:
        """The identity, None if there is none yet."""
        ...


class Secret(Protocol):
    """A secret in the agent's memory."""

    @property
    def certificate_pem(self) -> str:
        """The chain, leaf first; "" if the secret contains only roots."""
        ...

    @property
    def key_pem(self) -> str:
        """The private key."""
        ...

    @property
    def ca_pem(self) -> str:
        """The roots for verifying peers, "" if there are none."""
        ...

    @property
    def crl_pem(self) -> str:
        """The revocation lists for these roots, "" if there are none."""
        ...
