"""The records of control planes that share a state directory: one file each, whose timestamp is the heartbeat."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from urllib.parse import quote

import attrs

from meshd.certs import files
from meshd.control.peers.table import Peer, Record, parse_peer
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, write


@attrs.define(eq=False)
class DirectoryRoster:
    """A ``Roster`` in a directory."""

    directory: Path
    wall_clock: Callable[[], float]
    _peers: frozenset[Peer] = attrs.field(default=frozenset(), init=False)
    """The result of the last read."""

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
        path, now = self._path(peer.name), self.wall_clock()
        if peer not in self._peers:
            # A state directory that was removed must not be created again without its CA.
            self.directory.mkdir(mode=0o700, exist_ok=True)
            files.write(path, write(peer))
        os.utime(path, (now, now))

    async def remove(self, name: str) -> None:
        files.remove(self._path(name))

    def close(self) -> None:
        """There are no connections."""

    def _path(self, name: str) -> Path:
        return self.directory / f"{quote(name, safe='')}.json"
