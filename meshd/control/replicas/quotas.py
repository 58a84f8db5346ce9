"""Shares the used amounts of quotas between control planes through etcd.

Each proxy counts at one control plane. If that one fails, the next one continues with the shared counters.
``state/used/END-WHO-NUMBER`` contains what the control plane WHO has counted since its previous key. The key is
deleted after END, when the last period in it is over.

Small amounts wait, because a key for each of them would fill the store. A control plane that begins to count writes a
key without rows. The one that counted before then writes all amounts, as soon as it gets no more reports.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

import attrs
import trio

from meshd.control.quotas.counters import encode_rows, read_rows
from meshd.control.quotas.leases import Accounts, Row, UsageDelta
from meshd.control.replicas.state import StateStore
from meshd.errors import ConfigError
from meshd.grouping import grouped
from meshd.net.clients.etcd import Event
from meshd.net.clients.service import ServiceError
from meshd.units import HOURS, SECONDS

log = logging.getLogger(__name__)


WRITE_INTERVAL: Final = 1.0
"""Seconds between two writes. A proxy requests its lease at the same interval."""
MAX_ROWS_PER_KEY: Final = 2000
"""Rows in one key: at most half a megabyte."""
USAGE_PREFIX: Final = "used/"
MIN_TAKEOVER_INTERVAL: Final = 10 * SECONDS
MAX_TAKEOVERS_PER_DAY: Final = 50
"""The limits for announcements, because proxies that count at different control planes cause them all the time."""


@attrs.define(eq=False)
class QuotaUsageSync:
    """Writes the counters of this control plane to etcd, and adds those of the others."""

    accounts: Accounts
    store: StateStore
    name: str
    """A name that is different after each start of a control plane."""
    _waiting: dict[str, bytes] = attrs.field(factory=dict, init=False)
    _early: dict[str, bytes] = attrs.field(factory=dict, init=False)
    """The own keys from before the first ``catch_up``, whose response may lack them."""
    _number: int = attrs.field(default=0, init=False)
    _read_keys: set[str] | None = attrs.field(default=None, init=False)
    """None before the first ``catch_up``."""
    _is_counting: bool = attrs.field(default=False, init=False)
    _has_successor: bool = attrs.field(default=False, init=False)
    _takeover_times: list[float] = attrs.field(factory=list, init=False)

    async def run(self) -> None:
        """Write the counters to etcd, until cancelled."""
        delta = self.accounts.delta = UsageDelta()
        try:
            while True:
                await trio.sleep(WRITE_INTERVAL)
                self._collect(delta, trio.current_time())
                await self._write()
        finally:
            self._enqueue(delta.take(every=True))
            with trio.move_on_after(WRITE_INTERVAL, shield=True):
                await self._write()

    def _collect(self, delta: UsageDelta, now: float) -> None:
        hands_over = delta.latest is None and self._has_successor
        if hands_over:
            self._is_counting = self._has_successor = False
        elif delta.latest is not None and not self._is_counting:
            self._announce_takeover(delta.latest, now)
        self._enqueue(delta.take(every=hands_over))

    def _announce_takeover(self, row: Row, now: float) -> None:
        times = [time for time in self._takeover_times if time > now - 24 * HOURS]
        if len(times) < MAX_TAKEOVERS_PER_DAY and all(time < now - MIN_TAKEOVER_INTERVAL for time in times):
            self._is_counting, self._takeover_times = True, [*times, now]
            self._enqueue_text(self.accounts.end_of(row), b"\n")

    def _enqueue(self, rows: Iterable[Row]) -> None:
        for end, group in grouped((self.accounts.end_of(row), row) for row in rows).items():
            for start in range(0, len(group), MAX_ROWS_PER_KEY):
                self._enqueue_text(end, encode_rows(group[start : start + MAX_ROWS_PER_KEY]))

    def _enqueue_text(self, end: int, text: bytes) -> None:
        self._number += 1
        name = f"{USAGE_PREFIX}{end:011d}-{self.name}-{self._number}"
        self._waiting[name] = text
        if self._read_keys is None:
            self._early[name] = text

    async def _write(self) -> None:
        try:
            for name, text in tuple(self._waiting.items()):
                # If a response was lost, the key already exists and must not be counted twice.
                await self.store.put_once(name, text)
                del self._waiting[name]
        except ServiceError as error:
            log.debug(
                "the counters of quotas cannot be shared now; the control plane retries",
                extra={"error": str(error)},
            )

    def receive(self, events: Iterable[Event]) -> None:
        """Add the counters in these events of a watch."""
        for event in events:
            name = event.key.removeprefix(self.store.prefix)
            if self._read_keys is not None and name.startswith(USAGE_PREFIX):
                if event.value is None:
                    self._read_keys.discard(name)
                else:
                    self._add(name, event.value, self._read_keys)

    def _add(self, name: str, value: bytes, read_keys: set[str]) -> None:
        if name not in read_keys and name.split("-")[1] != self.name:
            if not (rows := self._rows(name, value)):
                self._is_counting, self._has_successor = False, True
            for row in rows:
                self.accounts.merge(row)
        read_keys.add(name)

    def _rows(self, name: str, value: bytes) -> tuple[Row, ...]:
        try:
            return tuple(read_rows(self.store.encryption.decrypt(name, value)))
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
        found = await self.store.client.get_all(f"{self.store.prefix}{USAGE_PREFIX}")
        items = {f"{USAGE_PREFIX}{name}": item.value for name, item in found.items()}
        if self._read_keys is not None:
            for name, value in items.items():
                self._add(name, value, self._read_keys)
            return
        sums: defaultdict[tuple[str, str, int], int] = defaultdict(int)
        lowered = sums.copy()
        if self.accounts.delta is not None:
            self._enqueue(self.accounts.delta.take(every=True))
        early, self._early = self._early, {}
        for name in items | early:
            for row in read_rows(early[name]) if name in early else self._rows(name, items[name]):
                sums[row.name, row.key, row.begun] += row.used
                lowered[row.name, row.key, row.begun] += max(0, -row.used)
        for (name, key, begun), used in sums.items():
            self.accounts.merge(Row(name, key, begun, used), whole=True, lowered=lowered[name, key, begun])
        self._read_keys = set(items)
