"""Probes each member of the store's etcd. The store works without one member, so nothing else shows its loss."""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from typing import Final

import attrs
import trio

from meshd.errors import MeshdError
from meshd.net.clients.etcd import EtcdClient
from meshd.net.owners import run_job
from meshd.protocol.messages.health import RESTART_PERIOD

log = logging.getLogger(__name__)

PROBE_INTERVAL: Final = 3.0
LIST_INTERVAL: Final = 10.0
"""Seconds between two requests for the list of members. A member that is removed on purpose causes no problem."""


@attrs.define(eq=False)
class EtcdMembers:
    """The state of the members, while ``run`` runs."""

    client: EtcdClient
    """For the members that ``--store`` names."""
    named: int
    """Their number."""
    open_client: Callable[[Sequence[str]], EtcdClient]
    """Creates a client without a login for the members with these URLs."""
    problems: Mapping[str, str] = attrs.field(factory=dict, init=False)
    """Each known member with its problem; "" if it works, or may still be restarting."""
    _failing_since: dict[str, float] = attrs.field(factory=dict, init=False)
    _other_urls: tuple[str, ...] = attrs.field(default=(), init=False)
    """The URLs of all members, if the cluster has more than ``--store`` names."""
    _reached: set[str] = attrs.field(factory=set, init=False)

    async def run(self) -> None:
        """Probe until cancelled."""
        with closing(self.client):
            # Both tasks handle the errors of etcd.
            async with trio.open_nursery() as members_nursery:
                members_nursery.start_soon(run_job, self._follow_list)
                while True:
                    started = trio.current_time()
                    self._note(await self._probe(), started)
                    await trio.sleep_until(started + PROBE_INTERVAL)

    async def _follow_list(self) -> None:
        while True:
            with suppress(MeshdError):
                urls = await self.client.list_members()
                self._other_urls = urls if len(urls) > self.named else ()
            await trio.sleep(LIST_INTERVAL)

    async def _probe(self) -> dict[str, str]:
        named: dict[str, str] = {}

        async def probe_named() -> None:
            named.update(await self.client.probe_members())

        others: dict[str, str] = {}
        async with trio.open_nursery() as probe_nursery:
            probe_nursery.start_soon(probe_named)
            if self._other_urls:
                with suppress(MeshdError), closing(self.open_client(self._other_urls)) as client:
                    others = await client.probe_members()
        # A firewall may allow only the addresses in --store, so another member counts only after it has responded.
        self._reached = {name for name, problem in others.items() if not problem or name in self._reached}
        return {name: others[name] for name in self._reached} | named

    def _note(self, found: Mapping[str, str], started: float) -> None:
        self._failing_since = {name: self._failing_since.get(name, started) for name, reason in found.items() if reason}
        due = trio.current_time() - RESTART_PERIOD
        problems = {
            name: found[name] if self._failing_since.get(name, math.inf) <= due else "" for name in sorted(found)
        }
        for name, problem in problems.items():
            if problem and not self.problems.get(name):
                log.warning("an etcd member has failed", extra={"error": problem})
            elif not problem and self.problems.get(name):
                log.info("an etcd member has recovered", extra={"member": name})
        self.problems = problems
