"""Gets the on-demand services of a snapshot from the control plane or from the disk, without parsing them.

They come in compressed files, which the protocol calls packs (``protocol/snapshot/packs.py``). A snapshot is applied
only when all of them are here and match their digests. So a sidecar needs no control plane for the first call to a
service.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from meshd.agent.client import Channel
from meshd.agent.spool import Spool
from meshd.certs.storage import Keystore
from meshd.errors import ConfigError
from meshd.protocol.snapshot.packs import WRITTEN_FORMAT, digests_of, split_packs
from meshd.protocol.snapshot.root import Snapshot

if TYPE_CHECKING:
    from meshd.agent.shared_parts import SharedParts

BATCH_SIZE: Final = 32
"""The packs of one request. With 10,000 services, the response has about 400 KiB."""


class OnDemandStore:
    """The packs of a ``ConfigPoller``."""

    def __init__(self, keystore: Keystore | None, shared: SharedParts | None = None) -> None:
        self._keystore = keystore
        self._shared = shared
        directory = None if keystore is None else keystore.directory
        self._spool = Spool(directory) if shared is None else Spool(None, shared.codecs)
        self.applied: frozenset[str] = frozenset()

    def load(self, snapshot: Snapshot) -> Snapshot:
        """A stored snapshot with its stored packs.

        Raises:
            ConfigError: a pack is missing or damaged.
        """
        assert self._keystore is not None
        for digest in self._spool.missing(digests_of(snapshot)):
            with suppress(ConfigError):
                if self._spool.add(self._keystore.load_unchecked(digest) or b"") == digest:
                    continue
            # A file of the right size would not be written again.
            self._keystore.remove_parts((digest,))
            raise ConfigError("this pack is missing or damaged", path=f"pack {digest[:12]}")
        packed = self._spool.attach(snapshot)
        if packed.catalog.get(WRITTEN_FORMAT, ""):
            return packed
        # Packs of a format before 8 lack the listeners of services, and their migration needs the whole snapshot.
        return packed.unpacked()

    async def fetch(self, channel: Channel, snapshot: Snapshot, included: bytes) -> Snapshot:
        """A snapshot with its packs: the available ones, those in the response, and the fetched others.

        Raises:
            ConfigError: a response does not contain the right packs.
        """
        digests = digests_of(snapshot)
        # The packs of an interrupted attempt stay if they are still current, so the next attempt is shorter.
        self._spool.keep(self.applied.union(digests))
        if self._shared is None:
            await self._download(channel, digests, included)
            return self._spool.attach(snapshot)
        async with self._shared.turn():
            self._spool.borrow(digests, self._shared.packs)
            if self._spool.missing(digests):
                await self._download(channel, digests, included)
                self._shared.packs.update(self._spool.packs)
        return self._spool.attach(snapshot)

    async def repair(self, channel: Channel) -> None:
        """Fetch the packs again that could not be read. Raises as ``fetch``."""
        await self._download(channel, self.applied)

    async def _download(self, channel: Channel, digests: Iterable[str], included: bytes = b"") -> None:
        for pack in split_packs(included):
            self._spool.add(pack)
        missing = self._spool.missing(digests)
        for offset in range(0, len(missing), BATCH_SIZE):
            batch = tuple(missing[offset : offset + BATCH_SIZE])
            body = await channel.fetch_digests("/v1/packs", batch)
            for pack, digest in zip(split_packs(body), batch, strict=False):
                if self._spool.add(pack) != digest:
                    raise ConfigError(f"the content of the pack {digest[:12]} does not match its digest")
            if remaining := self._spool.missing(batch):
                raise ConfigError(f"the response lacks the pack {remaining[0][:12]}")

    def adopt(self, snapshot: Snapshot) -> None:
        """This snapshot is applied now. It may have no packs."""
        self.applied = frozenset(digests_of(snapshot) if snapshot.on_demand else ()) - {""}
        self._spool.keep(self.applied)

    def compressed(self, digest: str) -> bytes | None:
        """A pack for the disk; None if it is no longer available."""
        pack = self._spool.packs.get(digest)
        with suppress(ConfigError):
            return None if pack is None or pack.lost else pack.compressed()
        return None
