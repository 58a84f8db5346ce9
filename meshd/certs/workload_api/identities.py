"""The certificates, trust bundles and tokens that the node agent holds, as the Workload API and SDS read them.

The agent (``agent/node.py``) fills a keyring; the Workload API and SDS read it. All present data is one frozen
value, ``KeyringSnapshot``. A stream uses one value for its response, and waits for the next.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import attrs

from meshd.certs.spiffe.svid import Identity
from meshd.certs.x509.roots import TrustBundle
from meshd.errors import MeshdError
from meshd.protocol.messages.node import Entry


@attrs.frozen(eq=False)
class KeyringSnapshot:
    """The present data of a keyring.

    It is compared with ``is``: a different object means that something has changed.
    """

    trust_domain: str = ""
    """Our trust domain; "" before the machine has joined."""
    has_entries: bool = False
    """Whether the control plane has sent the entries. Before that no caller may be rejected, because a rejected program
    would discard its identity."""
    entries: tuple[Entry, ...] = ()
    """The entries ordered by name. Several may match one process."""
    identities: Mapping[str, Identity] = attrs.field(factory=dict)
    """Certificate, key and roots by the name of the entry. Entries without a valid certificate are missing."""
    bundles: Mapping[str, TrustBundle] = attrs.field(factory=dict)
    """Roots and revocation lists by trust domain: ours, and the other trusted ones."""
    jwks: Mapping[str, str] = attrs.field(factory=dict)
    """The keys for verifying tokens, by trust domain: a JSON Web Key Set (RFC 7517) each, as text."""


@attrs.frozen
class JwtIdentity:
    """A JWT-SVID. Times are seconds since the epoch."""

    spiffe_id: str
    token: str = attrs.field(repr=False)
    issued_at: float
    expires_at: float


class TokenUnavailable(MeshdError):
    """No token is available now, because the control plane does not respond. A retry may succeed later."""


class Keyring(Protocol):
    """Created and filled by the node agent."""

    @property
    def snapshot(self) -> KeyringSnapshot:
        """The present data. Never waits."""
        ...

    async def wait_change(self, seen: KeyringSnapshot) -> KeyringSnapshot:
        """Wait until the data differs from ``seen``. Return immediately if it already does.

        Cancellation: no change is lost; call again with the same value.
        """
        ...

    async def token(self, entry: Entry, audiences: tuple[str, ...]) -> JwtIdentity:
        """Return a token that proves a workload's identity to these audiences.

        Each token is cached for half of its lifetime.

        Args:
            entry: One of ``snapshot.entries`` that matches the caller's process.
            audiences: One or more.

        Raises:
            IdentityError: the entry was removed, or an audience is invalid.
            TokenUnavailable: no token can be signed now.
        """
        ...
