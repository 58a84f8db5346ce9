"""Keeps the instances of Consul or Nomad over restarts, and publishes them while the registry does not have them."""

from __future__ import annotations

import shlex
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio

from meshd.config.documents.source import GeneratedEntries, SourceSet, loss_finding
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.yaml.document import Origin
from meshd.control.autosave import Write, save_json, save_on_change
from meshd.control.sources.instances import Instance
from meshd.control.sources.known_instances import KnownInstances, RegistryVersion, Services
from meshd.control.state.files import load_or_set_aside
from meshd.disk import files
from meshd.text import first_names
from meshd.units import MIB, SECONDS

RESTORE_DELAY: Final = 10 * SECONDS
"""How long a start waits for the present instances. ``merger.py`` waits longer for a source."""
MAX_FILE_SIZE: Final = 256 * MIB
"""An instance needs about 250 bytes, and Consul's own largest test has 172,000."""
MAX_LISTED_SERVICES: Final = 5

Publish = Callable[[SourceSet], None]


@attrs.define(eq=False)
class RegistryMemory:
    """The known instances of one source."""

    name: str
    file: Path | None
    """None: they are only in memory."""
    entries: GeneratedEntries[tuple[Instance, ...]]
    grace_period: float
    """See ``KnownInstances.with_services``."""
    index_may_fall: bool = attrs.field(default=False, kw_only=True)
    known: KnownInstances = attrs.field(factory=lambda: KnownInstances(RegistryVersion(), {}, {}), init=False)
    _restore_at: float | None = attrs.field(default=None, init=False)
    _has_published: bool = attrs.field(default=False, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)
    _reading: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)

    async def run(self, follow: Callable[[Publish], Awaitable[None]], publish: Publish) -> None:
        """Run the function that follows the registry, until it fails."""
        if self._restore_at is None:
            self._restore_at = trio.current_time() + RESTORE_DELAY
            if self.file is not None and (saved := load_or_set_aside(self.file, KnownInstances, MAX_FILE_SIZE)):
                self.known = saved.after_restart()
        elif trio.current_time() >= self._restore_at:
            # A refused connection may end this run before its tasks begin.
            self._publish_saved(publish)
        # An error of the registry ends all tasks, and the next run starts them again.
        async with trio.open_nursery() as memory_nursery:
            memory_nursery.start_soon(self._restore_later, self._restore_at, publish)
            memory_nursery.start_soon(save_on_change, lambda: self._changed, self._prepare_save, "registered instances")
            while True:
                with trio.CancelScope() as self._reading:
                    await follow(publish)

    def known_at(self, version: RegistryVersion, names: Collection[str]) -> KnownInstances:
        """Return what is known before the instances of these services are read."""
        known = self.known
        if self.index_may_fall:
            known = known.after_index_fall(version, names)
        return known.at_version(version)

    def update(self, services: Services, version: RegistryVersion, hidden_problem: str) -> SourceSet:
        """Return the set for a reading. ``hidden_problem``: why it has instances that the token cannot see."""
        known = self.known_at(version, services)
        self._set_known(known.with_services(services, trio.current_time(), self.grace_period))
        if not hidden_problem:
            return self._source_set()
        command = f"`meshd accept-loss {shlex.quote(self.name)}`"
        return self._source_set(f"{hidden_problem}. The last instances stay in use, unless you run {command}")

    def accept_loss(self, hidden: Iterable[str]) -> bool:
        """Forget the lost and the hidden instances, and read everything again. Return False if there are none."""
        names = set(hidden)
        if not (names or self.known.lost):
            return False
        visible = {name: instances for name, instances in self.known.registered.items() if name not in names}
        # The token may not see the servers any more either.
        self._set_known(KnownInstances(RegistryVersion(self.known.version.index), visible, {}))
        self._reading.cancel()
        return True

    def _set_known(self, known: KnownInstances) -> None:
        if known != self.known:
            self._changed.set()
        self.known = known

    async def _restore_later(self, deadline: float, publish: Publish) -> None:
        await trio.sleep_until(deadline)
        self._publish_saved(publish)

    def _publish_saved(self, publish: Publish) -> None:
        if not self._has_published and self.known.in_force:
            publish(
                self._source_set(
                    "it has not responded since the control plane started, so its saved instances are used"
                )
            )

    def _source_set(self, *problems: str) -> SourceSet:
        self._has_published = True
        findings = (*self._loss_findings(), *map(self._warning, problems))
        return SourceSet(self.name, self.entries.of(self.known.in_force), findings)

    def _loss_findings(self) -> Iterator[Finding]:
        lost = self.known.lost.values()
        missing = sorted(each.instances[0].service for each in lost if each.returned_at is None)
        if missing:
            names = first_names(missing, MAX_LISTED_SERVICES)
            yield loss_finding(self.name, f"the registry's servers have lost data ({names})")
        elif lost:
            problem = "the registry's servers have lost data"
            if all(service.is_uncertain for service in lost):
                problem = "the registry's index has fallen, so its servers may have lost data"
            yield self._warning(
                f"{problem}. The missing instances stay in use for {self.grace_period:.0f} s, "
                "until their agents have registered them again"
            )

    def _warning(self, problem: str) -> Finding:
        return Finding(CANNOT_BE_READ, Level.WARNING, problem, origin=Origin(self.name))

    def _prepare_save(self) -> Write:
        self._changed = trio.Event()
        return partial(self._write, self.known)

    def _write(self, known: KnownInstances) -> None:
        if self.file is not None:
            files.make_directory(self.file.parent)
            save_json(self.file, KnownInstances, known)
