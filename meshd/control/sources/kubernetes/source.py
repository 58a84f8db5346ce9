"""A source that reads all mesh resources of a Kubernetes cluster, and saves a copy of them on disk.

The saved copy is used if the API server has not responded for some seconds at the start, until it responds. Without
the copy, all proxies would lose the cluster's endpoints, although these work.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from random import Random
from typing import Final, TypeVar

import attrs
import trio

from meshd.config.documents.directory import LastGoodStore
from meshd.config.documents.source import OPERATOR_RANK, SourceSet
from meshd.config.documents.version import VOLATILE_KINDS
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import CORE, Kind
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.config.yaml.document import Origin
from meshd.control.autosave import Write, save_json, save_on_change
from meshd.control.sources.files import FileSource, ManualWatcher, Store, inline, wait_until
from meshd.control.sources.kubernetes.cache import NAME, Objects
from meshd.control.sources.kubernetes.client import ApiServer, ResourceWatcher
from meshd.control.sources.kubernetes.collection import WatchedCollection
from meshd.control.sources.kubernetes.details import ClusterDetails
from meshd.control.sources.kubernetes.identity import ClusterIdentity
from meshd.control.sources.kubernetes.kinds import (
    WATCHED_KINDS,
    ApiResourceList,
    Family,
    GroupList,
    Resource,
    group_version_path,
    select_watchable_resources,
    versions_to_discover,
)
from meshd.control.sources.kubernetes.shortages import CONTROLLERS, Shortage, find_shortage
from meshd.control.state.files import load_or_set_aside
from meshd.disk import files
from meshd.net.abc import Work
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Service, ServiceError
from meshd.net.log_limit import ProblemLog
from meshd.units import SECONDS

log = logging.getLogger(__name__)

RESTORE_DELAY: Final = 15 * SECONDS
"""Time after the start. ``control/sources/merger.py`` waits twice as long for a source."""
SAVE_DELAY: Final = 5 * SECONDS
"""Time between a change and the write of the file."""
MAX_CACHE_AGE: Final = 24 * 3600.0
"""Seconds. Older data is not used, because pods have moved since then."""
MAX_CACHE_SIZE: Final = 256 * 1024 * 1024

DISCOVERY_INTERVAL = 10 * SECONDS
"""Time between two checks for new kinds. Definitions are rarely added, and several at once."""
KIND_REMOVAL_DELAY = 30 * SECONDS
"""A kind is removed when the server has not had it for this time. A shorter absence may be a change of its version."""
DEBOUNCE_DELAY = 0.05 * SECONDS
"""Changes within this time are published together, because a deployment changes a hundred endpoints at once."""
MAX_HOLD_TIME = 60 * SECONDS
"""How long an operator's change may delay other changes. Endpoints change continuously."""
CONTROLLER_WATCH_DURATION: Final = 300
"""Seconds. The probes of the server end the watches of a lost connection earlier."""
FORBIDDEN_INTERVAL: Final = 30 * SECONDS
"""A role may never allow the watch of controllers, and each refusal is a line in the audit log of the cluster."""

NOT_CONFIGURATION = VOLATILE_KINDS | {(CORE, "Node"), (CORE, "Secret")}
"""The types for which a list is too expensive to confirm a change."""

T = TypeVar("T")


@attrs.frozen
class _SavedObjects:
    at: float
    objects: tuple[tuple[str, str, str], ...]
    """The result of ``Objects.texts``."""


@attrs.define(eq=False)
class ClusterObjectCache:
    """The stored objects of one cluster."""

    file: Path
    wall_clock: Callable[[], float]
    work: Work
    _since: float | None = attrs.field(default=None, init=False)
    _is_read: bool = attrs.field(default=False, init=False)
    _responded: bool = attrs.field(default=False, init=False)
    _changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    @property
    def is_due(self) -> bool:
        """Whether ``recall`` does not wait any more."""
        return self._since is not None and trio.current_time() >= self._since + RESTORE_DELAY

    def mark_responded(self) -> None:
        """Record that the cluster has responded."""
        self._responded = True
        self._changed.set()

    async def keep(self, objects: Objects) -> None:
        """Write the objects after every change, until cancelled."""

        def prepare() -> Write:
            self._changed = trio.Event()
            return partial(self._write, _SavedObjects(self.wall_clock(), tuple(objects.texts())))

        await save_on_change(lambda: self._changed, prepare, "objects of a cluster", interval=SAVE_DELAY)

    async def recall(self, objects: Objects, publish: Callable[[SourceSet], None]) -> None:
        """Publish the stored objects if the cluster does not respond in time."""
        now = trio.current_time()
        self._since = now if self._since is None else self._since
        await trio.sleep(max(0.0, self._since + RESTORE_DELAY - now))
        stored = None if self._responded else await self.work(self._read)
        if stored is None or self._responded or not 0 <= self.wall_clock() - stored.at < MAX_CACHE_AGE:
            return
        # This happens only once, because published objects stay in force.
        self._responded = True
        objects.recall(stored.objects)
        sources = objects.read()
        then = datetime.fromtimestamp(stored.at, UTC).strftime("%Y-%m-%d %H:%M:%SZ")
        message = f"the API server has not responded since the control plane started: its objects from {then} are used"
        finding = Finding(CANNOT_BE_READ, Level.WARNING, message, origin=Origin(sources.name))
        publish(attrs.evolve(sources, findings=(finding, *sources.findings)))

    def _write(self, stored: _SavedObjects) -> None:
        if not self._is_read:
            # This sets an unreadable file aside.
            self._read()
        files.make_directory(self.file.parent)
        save_json(self.file, _SavedObjects, stored)

    def _read(self) -> _SavedObjects | None:
        self._is_read = True
        return load_or_set_aside(self.file, _SavedObjects, MAX_CACHE_SIZE)


class _Changes(ManualWatcher):
    async def wait_change(self) -> None:
        await super().wait_change()
        await trio.sleep(DEBOUNCE_DELAY)


class KubernetesSource:
    """A ``Source``. If the server does not respond, the source fails, and its last set stays in force.

    Args:
        service: Returns the API server with its present credential.
        context: The network, resolver and clocks for requests.
        with_settings: Adds resources from outside the store, such as a MeshConfig in a file.
        name: The name as a source.
        watched: The kinds to read.
        rank, mark, cluster: See ``Objects``.
        memory: Stores the cluster's objects; None: they are not stored.
        identity_file: See ``ClusterIdentity``.
        last_good: See ``Objects``. The source tells it when to save.
        work: Saves in a thread.
        details: Gets the events and the controllers of this cluster; None: they are not read.
    """

    def __init__(
        self,
        service: Callable[[], Service],
        context: ClientContext,
        with_settings: Callable[[Store], Store] = lambda store: store,
        *,
        name: str = NAME,
        watched: tuple[Kind, ...] = WATCHED_KINDS,
        rank: float = OPERATOR_RANK,
        mark: str = "",
        cluster: str = "",
        memory: ClusterObjectCache | None = None,
        identity_file: Path | None = None,
        last_good: LastGoodStore | None = None,
        work: Work = inline,
        details: ClusterDetails | None = None,
    ) -> None:
        self._service = service
        self._context = context
        self._watched = watched
        self._memory = memory
        self._details, self._cluster = details, cluster
        self._controllers = [_controller_collection(kind, cluster) for kind in CONTROLLERS]
        # The known objects are kept between runs, so that unchanged ones are not parsed again.
        self.objects = Objects(
            name, rank=rank, mark=mark, cluster=cluster, last_good=last_good, keeps_texts=memory is not None
        )
        self._identity = ClusterIdentity(self.objects, identity_file)
        self._changes = _Changes()
        self._save = None if last_good is None else last_good.save
        self._work = work
        self._files = FileSource(
            with_settings(self.objects), lambda: self._changes, run_sync=self._run_sync, after=self._save
        )
        self._frozen_until = 0.0
        self._watchers: _Watchers | None = None
        self.name = self.objects.name

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        """Nothing is published before every resource type was listed."""
        memory = self._memory

        def take(sources: SourceSet) -> None:
            self._identity.note_published()
            if memory is not None:
                memory.mark_responded()
            publish(sources)

        if memory is not None and memory.is_due:
            # A refused connection may end this run before its tasks begin.
            await memory.recall(self.objects, publish)
        # An error of the server ends all tasks, and the next run starts them again.
        async with trio.open_nursery() as memory_nursery:
            memory_nursery.start_soon(self._identity.keep)
            if memory is not None:
                memory_nursery.start_soon(memory.keep, self.objects)
                memory_nursery.start_soon(memory.recall, self.objects, publish)
            await self._follow(take)

    async def accept_loss(self) -> bool:
        """See ``LosableSource``."""
        return self._identity.accept_loss()

    @property
    def refreshing(self) -> bool:
        return self._files.refreshing

    def refresh(self) -> None:
        self._files.refresh()

    async def catch_up(self) -> None:
        """List and publish the configuration that the server holds now."""
        while True:
            await wait_until(lambda: self._watchers is not None)
            if self._watchers is not None and await self._watchers.list_configuration():
                break
            await trio.sleep(SECONDS)
        await self._files.catch_up()

    @contextmanager
    def gathering(self) -> Iterator[None]:
        """Publish all configuration changes within this block together, unless it takes too long."""
        self._frozen_until = trio.current_time() + MAX_HOLD_TIME
        self.objects.freeze()
        try:
            yield
        finally:
            self.objects.thaw()
            self._changes.changed()

    async def _run_sync(self, function: Callable[[], T], /) -> T:
        """Read the objects directly, because other tasks change them. Only saving uses a thread."""
        if function is self._save:
            return await self._work(function)
        if trio.current_time() >= self._frozen_until:
            self.objects.thaw()
        return await inline(function)

    async def _follow(self, publish: Callable[[SourceSet], None]) -> None:
        server = ApiServer(self._service, self._context)
        try:
            async with trio.open_nursery() as resources_nursery:
                await resources_nursery.start(server.monitor)
                await server.wait_ready()
                watchers = _Watchers(
                    server,
                    self._watched,
                    self.objects,
                    self._changes.changed,
                    self._context.rng,
                    resources_nursery,
                    self._identity,
                )
                resources = await discover_resources(server, self._watched)
                await self._identity.admit(server, resources)
                await watchers.follow_types(resources)
                await watchers.wait_known()
                resources_nursery.start_soon(watchers.keep_discovering)
                if self._details is not None:
                    self._follow_details(self._details, server, resources_nursery)
                self._watchers = watchers
                await self._files.run(publish)
        finally:
            self._watchers = None
            server.close()

    def _follow_details(self, details: ClusterDetails, server: ApiServer, nursery: trio.Nursery) -> None:
        details.add(self._cluster, self._controllers)
        nursery.start_soon(details.events.follow, self._cluster, partial(server.exchange, "GET"))
        for collection in self._controllers:
            nursery.start_soon(collection.run, server, CONTROLLER_WATCH_DURATION)


def _controller_collection(kind: str, cluster: str) -> WatchedCollection[Shortage]:
    resource = Resource("apps", "v1", f"{kind.lower()}s", kind)
    problems = ProblemLog(log, f"{kind}s cannot be read, so their missing pods are not reported")
    return WatchedCollection(resource, partial(find_shortage, kind, cluster), problems, FORBIDDEN_INTERVAL)


@attrs.define(eq=False)
class _Watchers:
    """The tasks that follow the resource types."""

    server: ApiServer
    watched: tuple[Kind, ...]
    objects: Objects
    on_change: Callable[[], None]
    rng: Random
    nursery: trio.Nursery
    identity: ClusterIdentity
    _followed: dict[Family, ResourceWatcher] = attrs.field(factory=dict, init=False)
    _missing: dict[Family, float] = attrs.field(factory=dict, init=False)

    async def follow_types(self, resources: tuple[Resource, ...]) -> None:
        """Follow new types, and remove deleted ones."""
        served = {resource.family: resource for resource in resources}
        for family, resource in served.items():
            if family not in self._followed:
                watcher = self._followed[family] = ResourceWatcher(
                    resource,
                    self.server,
                    self.objects,
                    self.on_change,
                    self.rng,
                    partial(self.identity.confirm, self.server),
                )
                self.nursery.start_soon(self._follow, watcher)
        now = trio.current_time()
        self._missing = {
            family: self._missing.get(family, now) for family in self.objects.families if family not in served
        }
        gone = [family for family, since in self._missing.items() if now - since >= KIND_REMOVAL_DELAY]
        if gone:
            # A server without all of its definitions does not know all types.
            await self.server.wait_ready()
            await self.identity.confirm(self.server)
        for family in gone:
            self.objects.forget(family)
            self.on_change()

    async def keep_discovering(self) -> None:
        """Check regularly."""
        while True:
            await trio.sleep(DISCOVERY_INTERVAL)
            if self.objects.expire(trio.current_time()):
                self.on_change()
            # If the server does not respond, the tasks that follow the types report this after some time.
            with suppress(ServiceError):
                # A watch may continue at a new cluster without an error.
                await self.identity.confirm(self.server, before_removal=False)
                await self.follow_types(await discover_resources(self.server, self.watched))

    async def wait_known(self) -> None:
        """Wait until all readable types have been listed."""
        for each in tuple(self._followed.values()):
            await each.known.wait()

    async def list_configuration(self) -> bool:
        """List the types of the configuration again. False if the server has failed before the end."""
        followed = self._followed
        tests = {family: each.list_again() for family, each in followed.items() if family not in NOT_CONFIGURATION}

        def is_listed() -> bool:
            return all(family not in followed or is_done() for family, is_done in tests.items())

        await wait_until(lambda: is_listed() or self.nursery.cancel_scope.cancel_called)
        return is_listed()

    async def _follow(self, watcher: ResourceWatcher) -> None:
        await watcher.run()
        del self._followed[watcher.resource.family]


async def discover_resources(server: ApiServer, watched: tuple[Kind, ...]) -> tuple[Resource, ...]:
    """Return the types of these kinds that the server has."""
    groups = await server.fetch_json(GroupList, "apis")
    if not groups.groups:
        # Every server has groups of its own.
        raise server.invalid_response("no groups of types")
    return select_watchable_resources(
        [
            (group, version, await server.fetch_json(ApiResourceList, group_version_path(group, version)))
            for group, version in versions_to_discover(groups, watched)
        ],
        watched,
    )
