"""The interface of a proxy's snapshot sources, and the source with a fixed snapshot.

A feed starts when the engine exists, and runs until cancelled. It also provides the proxy's identity for TLS, and the
reason why it is not ready yet.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

import attrs

from meshd.certs.spiffe.svid import Identity, IdentitySource, SecretMaterial
from meshd.errors import ConfigError
from meshd.protocol.snapshot.root import Snapshot

if TYPE_CHECKING:
    from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport

Apply = Callable[[Snapshot], None]
"""Run a snapshot. Raises ConfigError when this fails; then nothing has changed."""


class Feed(Protocol):
    """A source of snapshots."""

    @property
    def identity(self) -> IdentitySource:
        """The identity of the proxy."""
        ...

    @property
    def secrets(self) -> Mapping[str, SecretMaterial]:
        """The secrets that the current snapshot names."""
        ...

    def begin(self) -> None:
        """Apply the configuration that is already available.

        Raises:
            StartError: it cannot run.
        """
        ...

    async def run(self) -> None:
        """Apply changes until cancelled."""
        ...

    def waiting_for(self) -> str:
        """Why there is no configuration yet, "" when there is one."""
        ...

    def reload(self) -> None:
        """Read the source again, soon."""
        ...

    async def leave(self) -> None:
        """Sign off from the control plane. The time is limited."""
        ...

    def close(self) -> None:
        """Release the resources of the feed. Idempotent."""
        ...

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:
        """Counts for all proxies with the same configuration (a ``LeaseStore``)."""
        ...


@attrs.define
class NoIdentity:
    """No identity (``IdentitySource``)."""

    current: Identity | None = None


@attrs.frozen(eq=False)
class CurrentSecrets(Mapping[str, SecretMaterial]):
    """A view of secrets whose mapping is replaced from time to time."""

    _current: Callable[[], Mapping[str, SecretMaterial]]

    def __getitem__(self, name: str) -> SecretMaterial:
        return self._current()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._current())

    def __len__(self) -> int:
        return len(self._current())


@attrs.define(eq=False)
class PlainFeed:
    """A fixed snapshot."""

    snapshot: Snapshot
    apply: Apply
    identity: IdentitySource = attrs.field(factory=NoIdentity)
    secrets: Mapping[str, SecretMaterial] = attrs.field(factory=dict)

    def begin(self) -> None:
        self.apply(self.snapshot)

    async def run(self) -> None:
        """There are no changes."""

    def waiting_for(self) -> str:
        return ""

    def reload(self) -> None:
        """There is nothing to read again."""

    async def leave(self) -> None:
        """No control plane knows this proxy."""

    def close(self) -> None:
        """There is nothing to close."""

    async def request_leases(self, allowance: Allowance, reports: Sequence[LeaseReport]) -> Sequence[Lease]:  # noqa: ARG002 - the interface has them
        raise ConfigError("this proxy has no configuration")
