"""Shares the used amounts of quotas between control planes through etcd.

Each proxy counts at one control plane. If that one fails, the next one continues with the shared counters.
``state/used/END-WHO-NUMBER`` contains what the control plane WHO has counted since its previous key. The key is
deleted after END, when the last period in it is over.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

import attrs
import trio

from meshd.control.quotas.counters import lines, read_rows
from meshd.control.quotas.leases import Accounts, News, Row
from meshd.control.replicas.state import EtcdState
from meshd.errors import ConfigError
from meshd.net.clients import ServiceError
from meshd.net.clients.etcd import Event

log = logging.getLogger(__name__)

PAUSE: Final = 1.0
"""Seconds between two writes. A proxy requests its lease at the same interval."""
AT_ONCE: Final = 2000
"""Rows in one key: at most half a megabyte."""
USED: Final = "used/"


@attrs.define(eq=False)
class QuotaUsageSync:
    """Created by the control plane's mode."""

    accounts: Accounts
    ledger: EtcdState
    name: str
    """A name that is different after each start of a control plane."""
    # All mutable state: the rows that are not in etcd yet, by key; the number of written keys; the keys that were read,
    # None until all have been read.
    _waiting: dict[str, bytes] = attrs.field(factory=dict, init=False)
    _number: int = attrs.field(default=0, init=False)
    _heard: set[str] | None = attrs.field(default=None, init=False)

    async def run(self) -> None:
        """Write the counters to etcd, until cancelled."""
        news = self.accounts.news = News()
        try:
            while True:
                await trio.sleep(PAUSE)
                self._gather(news.take())
                await self._tell()
        finally:
            self._gather(news.take(every=True))
            with trio.move_on_after(PAUSE, shield=True):
                await self._tell()

    def _gather(self, rows: Iterable[Row]) -> None:
        by_end: defaultdict[int, list[Row]] = defaultdict(list)
        for row in rows:
            by_end[self.accounts.end_of(row)].append(row)
        for end, found in by_end.items():
            for at in range(0, len(found), AT_ONCE):
                self._number += 1
                self._waiting[f"{USED}{end:011d}-{self.name}-{self._number}"] = lines(found[at : at + AT_ONCE])

    async def _tell(self) -> None:
        try:
            for name, text in tuple(self._waiting.items()):
                # If a response was lost, the key already exists and must not be counted twice.
                await self.ledger.put_once(name, text)
                del self._waiting[name]
        except ServiceError as error:
            log.debug(
                "the counters of quotas cannot be written to etcd now; the control plane retries",
                extra={"error": str(error)},
            )

    def hear(self, events: Iterable[Event]) -> None:
        """Add the counters in these events of a watch."""
        for event in events:
            name = event.key.removeprefix(self.ledger.prefix)
            if self._heard is not None and name.startswith(USED):
                if event.value is None:
                    self._heard.discard(name)
                else:
                    self._take(name, event.value, self._heard)

    def _take(self, name: str, value: bytes, heard: set[str]) -> None:
        if name not in heard and name.split("-")[1] != self.name:
            for row in self._rows(name, value):
                self.accounts.hear(row)
        heard.add(name)

    def _rows(self, name: str, value: bytes) -> tuple[Row, ...]:
        try:
            return tuple(read_rows(self.ledger.seal.open(name, value)))
        except ConfigError as error:
            log.warning(
                "the quota counters of another control plane cannot be read and are ignored",
                extra={"error": str(error)},
            )
            return ()

    async def catch_up(self) -> None:
        """Read all missed keys.

        At the start these are all keys, including those of an earlier process on this machine.
        """
        found = await self.ledger.client.get_all(f"{self.ledger.prefix}{USED}")
        items = {f"{USED}{name}": item.value for name, item in found.items()}
        if self._heard is not None:
            for name, value in items.items():
                self._take(name, value, self._heard)
            return
        sums: defaultdict[tuple[str, str, int], int] = defaultdict(int)
        for name, value in items.items():
            for row in self._rows(name, value):
                sums[row.name, row.key, row.begun] += row.used
        for (name, key, begun), used in sums.items():
            self.accounts.hear(Row(name, key, begun, used), whole=True)
        self._heard = set(items)
