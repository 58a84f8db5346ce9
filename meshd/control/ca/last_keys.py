"""The latest key of each proxy and node agent that has joined with a token, so that it can return after a long time off.

Only a key with a record can return, and each new certificate removes the record of the key that has requested it.
So a missing or unreadable record refuses a machine, and never admits one. Change records only within a ``settle``.
"""

from __future__ import annotations

import hashlib
import json
import logging
import math
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

import attrs

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.state.files import UnreadableState, list_state, load_state
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.messages.returns import RETURN_PERIOD
from meshd.units import DAYS, HOURS

log = logging.getLogger(__name__)

DIRECTORY: Final = "last-keys"
MAX_KEYS: Final = 2000
"""For each identity, because a proxy chooses its own name."""
PRUNE_INTERVAL: Final = 1 * HOURS
MAX_REMOVALS: Final = 20
"""Files at a time. A transaction of the shared state has at most 100."""


@attrs.frozen
class LastKey:
    """The record of one proxy or node agent. Keys are given by their pins."""

    identity: str
    name: str
    key: str
    not_after: float
    """The end of the key's certificate, in seconds since the epoch."""
    previous_key: str = ""
    """It may repeat its request for ``key``, because the response can be lost."""
    service: str = ""
    is_registered: bool = False
    """False until a proxy has used the key. `meshd join` does not know the name of that proxy."""

    @property
    def namespace(self) -> str:
        """That of its identity; "" for a node agent."""
        return SpiffeId.parse(self.identity).namespace

    @property
    def service_account(self) -> str:
        """That of its identity; "" for a node agent."""
        return SpiffeId.parse(self.identity).service_account


class LastKeys:
    """The records of one state directory."""

    def __init__(self, state: Path, wall_clock: Callable[[], float]) -> None:
        self._directory = state / DIRECTORY
        self._wall_clock = wall_clock
        self._pruned_at = -math.inf

    def admit(self, identity: str, key: str, new_key: str) -> LastKey:
        """Return the record with which an expired certificate may get one for ``new_key``.

        Raises:
            IdentityError: it may not.
            UnreadableState: the directory cannot be listed.
        """
        for record in self._read_all(identity):
            if record.key != key and (record.previous_key, record.key) != (key, new_key):
                continue
            if self._is_too_old(record):
                break
            return record
        raise IdentityError(
            f"the certificate has expired and cannot be replaced: it is not the latest one of this machine, it expired "
            f"more than {RETURN_PERIOD / DAYS:.0f} days ago, or `meshd forget` has removed the machine"
        )

    def replace(self, identity: str, node: str, old_key: str, new: LastKey | None) -> None:
        """Record a new certificate of a node. ``new``: None if its key must not return.

        A full disk does not refuse the certificate. The node then cannot return until its next renewal.
        """
        try:
            old = self._find(identity, node, old_key) if old_key else None
            if old is not None:
                files.remove(self._path(identity, old.name))
            if new is not None:
                files.remove(self._path(identity, node))
                if old is not None and old.name == node:
                    new = attrs.evolve(new, service=old.service, is_registered=old.is_registered)
                self._write(new)
                self._prune()
        except (OSError, ConfigError) as error:
            log.warning(
                "the key of a joined machine cannot be recorded, so it cannot return after its certificate has expired",
                extra={"node": node, "error": str(error)},
            )

    def plan_registration(self, used: LastKey) -> Callable[[], None] | None:
        """The change of the records when a proxy registers with a key; None if there is none. Raises OSError."""
        record = self._find(used.identity, used.name, used.key)
        if record is None:
            # It has got a newer certificate from another proxy of its machine, or from a separate control plane.
            older = self._read(self._path(used.identity, used.name))
            if older is None or older.not_after >= used.not_after:
                return None
            return lambda: self.remove(older)
        if record.is_registered:
            return None

        def rename() -> None:
            self.remove(record)
            self._write(attrs.evolve(record, name=used.name, service=used.service, is_registered=True))

        return rename

    def all(self) -> list[LastKey]:
        """The records that can still return. Raises UnreadableState."""
        return [record for record in self._read_all() if not self._is_too_old(record)]

    def remove(self, record: LastKey) -> None:
        """Raises OSError."""
        files.remove(self._path(record.identity, record.name))

    def _is_too_old(self, record: LastKey) -> bool:
        return self._wall_clock() > record.not_after + RETURN_PERIOD

    def _find(self, identity: str, node: str, key: str) -> LastKey | None:
        record = self._read(self._path(identity, node))
        if record is not None and record.key == key:
            return record
        return next((each for each in self._read_all(identity) if each.key == key), None)

    def _write(self, record: LastKey) -> None:
        if len(self._paths(record.identity)) >= MAX_KEYS:
            raise OSError(f"{record.identity} already has {MAX_KEYS} keys")
        files.ensure_directory(self._directory)
        # The event loop must not wait for a flush. The system writes the file within seconds.
        files.write(self._path(record.identity, record.name), json.dumps(attrs.asdict(record)).encode(), flush=False)

    def _prune(self) -> None:
        if abs(self._wall_clock() - self._pruned_at) >= PRUNE_INTERVAL:
            self._pruned_at = self._wall_clock()
            for record in islice(filter(self._is_too_old, self._read_all()), MAX_REMOVALS):
                self.remove(record)

    def _read_all(self, identity: str = "") -> Iterator[LastKey]:
        return filter(None, map(self._read, self._paths(identity)))

    def _read(self, path: Path) -> LastKey | None:
        # `meshd check` reports the file.
        with suppress(UnreadableState):
            return load_state(path, LastKey)
        return None

    def _paths(self, identity: str) -> list[Path]:
        return list_state(self._directory, f"{_digest(identity)}-*.json" if identity else "*.json")

    def _path(self, identity: str, node: str) -> Path:
        return self._directory / f"{_digest(identity)}-{_digest(node)}.json"


def _digest(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()[:24]
