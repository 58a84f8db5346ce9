"""The records of control planes that share a state directory: one file each, whose timestamp is the heartbeat."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from urllib.parse import quote

import attrs
import trio

from meshd.control.peers.table import Peer, Record, parse_peer
from meshd.disk import files
from meshd.net.writes import run_write
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, write


@attrs.define(eq=False)
class DirectoryRoster:
    """A ``Roster`` in a directory."""

    directory: Path
    wall_clock: Callable[[], float]
    _peers: frozenset[Peer] = attrs.field(default=frozenset(), init=False)
    """The result of the last read."""
    _limiter: trio.CapacityLimiter = attrs.field(factory=lambda: trio.CapacityLimiter(1), init=False)

    async def read(self) -> Sequence[Record]:
        records = []
        for path in self.directory.glob("*.json"):
            # NFS caches the timestamps of files, but not after they are opened.
            with suppress(FileNotFoundError), path.open("rb") as file:
                if (peer := parse_peer(file.read(MAX_MESSAGE_SIZE))) is not None and path == self._path(peer.name):
                    records.append(Record(peer, str(os.fstat(file.fileno()).st_mtime_ns)))
        self._peers = frozenset(each.peer for each in records)
        return records

    async def renew(self, peer: Peer) -> None:
        await run_write(partial(self._renew, peer, self.wall_clock()), self._limiter)

    def _renew(self, peer: Peer, now: float) -> None:
        path = self._path(peer.name)
        if peer not in self._peers:
            # A state directory that was removed must not be created again without its CA.
            files.make_directory(self.directory)
            files.write(path, write(peer))
        files.touch(path, now)

    async def remove(self, name: str) -> None:
        await run_write(partial(files.remove, self._path(name)), self._limiter)

    def close(self) -> None:
        """There are no connections."""

    def _path(self, name: str) -> Path:
        return self.directory / f"{quote(name, safe='')}.json"
