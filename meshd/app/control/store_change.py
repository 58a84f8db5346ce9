"""Keeps a new store out of force while it would drop a policy that a registered proxy runs.

The control plane publishes nothing meanwhile, so each proxy keeps its configuration. The record of the previous store
stays as it is, too: for the next start, for a return to that store, and for a backup.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

import attrs
import trio

from meshd.config.documents.source import Entry, LosableSource, Source, SourceLost, SourceSet
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.registry.proxies import RETURN_PERIOD, Nodes
from meshd.control.registry.status import NodeKey
from meshd.control.sources.last_valid import LastValidResourceStore
from meshd.control.sources.previous_store import DroppedPolicy, PreviousStore
from meshd.disk import files
from meshd.text import first_names
from meshd.units import SECONDS

log = logging.getLogger(__name__)

CHECK_INTERVAL: Final = 0.2 * SECONDS


@attrs.frozen
class StoreChange:
    """What a state directory has from its previous store."""

    previous: PreviousStore
    memory: LastValidResourceStore
    etcd_mark: Path

    def finish(self) -> None:
        """Let the present store replace the record."""
        # If the mark stays, the next start takes etcd for the previous store.
        with suppress(OSError):
            files.remove(self.etcd_mark)
        self.memory.unfreeze()


class _Proxy(NamedTuple):
    name: str
    scope: ProxyAttributes | None
    is_certain: bool = True
    """False if it may have stopped while the control plane was down."""


@attrs.define(eq=False)
class ChangedStore:
    """A ``Source`` that passes on the sets of a new store once it may replace the previous one."""

    _store: Source
    _change: StoreChange
    _nodes: Nodes
    name: str = attrs.field(init=False)
    _returns_end: float = attrs.field(factory=lambda: trio.current_time() + RETURN_PERIOD, init=False)
    _remembered: tuple[Entry, ...] = attrs.field(default=(), init=False)
    """A store sends them only with its first set."""
    _dropped: list[DroppedPolicy] = attrs.field(factory=list, init=False)
    _started_later: set[NodeKey] = attrs.field(factory=set, init=False)
    _is_accepted: bool = attrs.field(default=False, init=False)
    _is_in_force: bool = attrs.field(default=False, init=False)

    def __attrs_post_init__(self) -> None:
        self.name = self._store.name

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        """See ``Source``. Raises SourceLost if a proxy would lose a policy."""
        if not self._is_in_force:
            await self._compare()
            self._log_change()
            self._change.finish()
            self._is_in_force, self._dropped = True, []

        def pass_on(sources: SourceSet) -> None:
            publish(self._with_remembered(sources))
            self._remembered = ()

        # In a new run, the store saves its first set before it publishes it.
        await self._store.run(pass_on)

    async def _compare(self) -> None:
        """Read the store until it may replace the previous one."""
        has_read = trio.Event()

        def take(sources: SourceSet) -> None:
            self._dropped = self._change.previous.find_dropped(self._with_remembered(sources))
            has_read.set()

        # An error of the store, or a refusal, ends this run. The supervisor starts another one.
        async with trio.open_nursery() as store_nursery:
            store_nursery.start_soon(self._store.run, take)
            await has_read.wait()
            await self._wait_replaceable()
            store_nursery.cancel_scope.cancel()

    def _with_remembered(self, sources: SourceSet) -> SourceSet:
        self._remembered = sources.remembered or self._remembered
        return attrs.evolve(sources, remembered=self._remembered)

    async def accept_loss(self) -> bool:
        """See ``LosableSource``. One command also accepts what the store itself has lost."""
        has_lost = isinstance(self._store, LosableSource) and await self._store.accept_loss()
        self._is_accepted = self._is_accepted or has_lost or bool(self._dropped)
        return has_lost or bool(self._dropped)

    async def _wait_replaceable(self) -> None:
        while self._dropped and not self._is_accepted:
            proxies = [proxy for proxy in self._find_proxies() if self._dropped_by(proxy)]
            if certain := [proxy for proxy in proxies if proxy.is_certain]:
                raise SourceLost(
                    self.name, self._describe(certain), repair="correct --store, copy them into this store"
                )
            if trio.current_time() >= self._returns_end or not (proxies or self._nodes.may_lack_proxies):
                return
            await trio.sleep(CHECK_INTERVAL)

    def _find_proxies(self) -> Iterator[_Proxy]:
        """This process has published nothing, so each proxy with a configuration has it from an earlier store.

        A proxy of this machine that does not return has stopped. One of another machine may only be cut off.
        One that has begun without a configuration belongs to the new store, and uses its saved one only for this wait.
        """
        for node in self._nodes:
            if node.status is not None and not node.status.applied:
                self._started_later.add(node.key)
            if node.key in self._started_later:
                continue
            if node.status is None:
                yield _Proxy(node.full_name, node.scope, is_certain=not (node.is_local or node.last_seen))
            else:
                yield _Proxy(node.full_name, node.scope)
        for silent in self._nodes.silent:
            if silent.is_remote:
                yield _Proxy(f"{silent.node.name}.{silent.node.namespace}", silent.scope)

    def _dropped_by(self, proxy: _Proxy) -> list[DroppedPolicy]:
        return [policy for policy in self._dropped if policy.applies_to(proxy.scope)]

    def _describe(self, proxies: list[_Proxy]) -> str:
        policies = sorted({policy.name for proxy in proxies for policy in self._dropped_by(proxy)})
        names = sorted(proxy.name for proxy in proxies)
        return (
            f"the previous store was {self._change.previous.roots[0]}, and this one lacks policies that proxies still run "
            f"({first_names(policies)}, at {first_names(names)})"
        )

    def _log_change(self) -> None:
        details = {"previous": self._change.previous.roots[0]}
        if self._dropped:
            details["dropped"] = first_names(policy.name for policy in self._dropped)
        log.info("another store is now active", extra=details)
