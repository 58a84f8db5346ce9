"""Compiles a snapshot when a proxy requests it, caches it, and wakes waiting polls when the proxy's configuration changes.

A new mesh is published with one assignment. All waiting polls then compare the new version for their own scope, and
continue to wait if it is equal. Equal configurations have equal versions, even if other resources have changed. Each
scope is compiled at most once for each mesh, at the first request. ``run`` does this in a thread, so that the control
plane responds meanwhile. Only frozen values cross between that thread and the event loop.

If a mesh cannot be compiled for a scope, or the proxy's release could not run it safely, the scope keeps its previous
configuration. Its ``Deviation`` contains the reason.
"""

from __future__ import annotations

import math
import threading
from collections import OrderedDict
from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, Generic, TypeVar

import attrs
import trio

from meshd.control.registry.status import NO_DEVIATION, Deviation
from meshd.errors import BUG, ConfigError
from meshd.net.abc import Work
from meshd.net.owners import Owner, report_bug
from meshd.protocol.snapshot.encoder import Joined, OwnPlace, SnapshotHalf
from meshd.protocol.snapshot.limits import Allowance
from meshd.protocol.snapshot.packer import Packed, PackedHalf
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.servers import ServerCertificates, server_certificates

MAX_SCOPES = 20_000
"""The number of scopes in memory. Beyond the limit, the least recently used scope is removed and compiled again when
necessary."""
MAX_VERSIONS_PER_SCOPE = 3
"""Versions of a scope whose parts can still be fetched. A proxy may still fetch parts while the next version is
published."""
BUG_RETRY_DELAY = 5.0
"""Seconds for which a scope is not compiled again for the same mesh after a bug. The cause may be a lack of memory."""
MAX_BATCH_SCOPES = 32
"""The scopes for one call of the thread. For a usual change, a call takes longer than the compilation of a scope."""
STALE_TIMEOUT = 1.0
"""Seconds that a caller waits for a compilation if it can also use the previous result."""

_NOTHING: Final[Mapping[str, bytes]] = {}

M = TypeVar("M")
S = TypeVar("S", bound=Hashable)
T = TypeVar("T")

Halves = tuple[SnapshotHalf, SnapshotHalf | None]
"""A configuration in two halves: the proxy's own part, and the part that it shares with others."""


@attrs.frozen
class PublishedConfig:
    """The configuration of one scope, ready to send."""

    joined: Joined
    secrets: Mapping[str, str]
    """The names of the secrets that this configuration may use, with their versions."""
    allowances: Mapping[str, Allowance]
    """The shared limits that its proxy applies, by name."""
    servers: tuple[ServerCertificates, ...] = ()
    """The certificates that its proxy serves to clients outside the mesh."""
    packed: Packed | None = None
    """The packs that it lists."""
    halves: tuple[Snapshot, ...] = attrs.field(default=(), eq=False, repr=False)
    """Its content before the encoding, for ``meshd check``."""

    @property
    def version(self) -> str:
        """The version. Equal configurations have equal versions."""
        return self.joined.version

    @property
    def manifest(self) -> bytes:
        """The list of all parts."""
        return self.joined.manifest

    @property
    def parts(self) -> Mapping[str, bytes]:
        """The parts by their digests."""
        return self.joined.parts

    @classmethod
    def of(cls, proxy_half: SnapshotHalf, shared: SnapshotHalf | None, joined: Joined) -> PublishedConfig:
        """Create a configuration from two joined halves."""
        halves = (proxy_half,) if shared is None else (proxy_half, shared)
        # Most sidecars use no secrets, and may have thousands of listeners.
        may_serve = isinstance(proxy_half.place, OwnPlace) or any(half.secrets for half in halves)
        snapshots = tuple(half.snapshot for half in halves)
        servers = server_certificates(*snapshots) if may_serve else ()
        if shared is None:
            return cls(joined, proxy_half.secrets, proxy_half.allowances, servers, halves=snapshots)
        packed = shared.packed if isinstance(shared, PackedHalf) else None
        return cls(
            joined,
            _merge(proxy_half.secrets, shared.secrets),
            _merge(proxy_half.allowances, shared.allowances),
            servers,
            packed,
            # Old versions must not keep the services of a large mesh in memory.
            snapshots if may_serve else (proxy_half.snapshot,),
        )


def _merge(of_proxy: Mapping[str, T], shared: Mapping[str, T]) -> Mapping[str, T]:
    """Merge two mappings. Usually one of them is empty and no copy is necessary."""
    return {**of_proxy, **shared} if of_proxy and shared else of_proxy or shared


@attrs.define
class _Entry:
    generation: int = 0
    deviation: Deviation = NO_DEVIATION
    versions: list[PublishedConfig] = attrs.field(factory=list)
    """The newest version is last."""
    retry_at: float | None = None
    """Set if a bug has ended the last compilation."""


@attrs.frozen
class _Job:
    """What the compiler's thread knows of an entry."""

    generation: int
    """That of the last result; 0 if it must be compiled again."""
    previous: PublishedConfig | None

    @classmethod
    def of(cls, entry: _Entry) -> _Job:
        return cls(entry.generation if entry.retry_at is None else 0, next(reversed(entry.versions), None))


_NO_ENTRY: Final = _Entry()
_Result = tuple[int, PublishedConfig | Exception]
"""A generation, and the result of its compilation."""


class Publisher(Generic[M, S]):
    """The present mesh, and the compiled configuration of each scope."""

    def __init__(
        self, compile_halves: Callable[[M, S], Halves], write: Callable[[SnapshotHalf, SnapshotHalf | None, S], Joined]
    ) -> None:
        self._compile = compile_halves
        self._write = write
        self.mesh: M | None = None
        self.generation = 0
        """The number of published meshes; 0: none yet."""
        self.changed = trio.Event()
        """Set when all waiting polls must check their version again. To wait again, read this attribute again."""
        self._deviation_changed = trio.Event()
        self._entries: OrderedDict[S, _Entry] = OrderedDict()
        self._is_running = False
        self._wanted: dict[S, trio.Event] = {}
        """The scopes that wait for the thread. Their events are also set together with ``changed``."""
        self._has_work = trio.Event()
        self._compiler_lock = threading.Lock()
        self._compiled = 0
        self._failed = 0

    def publish(self, mesh: M) -> None:
        """Publish a mesh for all proxies, and wake the waiting polls.

        The caller knows whether anything has changed (``config/documents/version.py``): every call creates a new generation.
        """
        self.mesh = mesh
        self.generation += 1
        self.wake()

    def wake(self) -> None:
        """Let all waiting polls check their version again."""
        self.changed.set()
        self.changed = trio.Event()
        for scope, event in self._wanted.items():
            event.set()
            self._wanted[scope] = trio.Event()

    async def run(self, work: Work) -> None:
        """Compile for waiting callers, until cancelled. Without this task, they compile in the event loop."""
        self._is_running = True
        try:
            while True:
                if not self._wanted:
                    self._has_work = trio.Event()
                    await self._has_work.wait()
                scopes = [*islice(self._wanted, MAX_BATCH_SCOPES)]
                jobs = tuple((each, _Job.of(self._entries[each])) for each in scopes if each in self._entries)
                results = await work(partial(self._compile_batch, jobs))
                for scope in scopes:
                    self._wanted.pop(scope).set()
                    if scope in results and scope in self._entries:
                        self._store(self._entries[scope], *results[scope])
        finally:
            self._is_running = False
            while self._wanted:
                self._wanted.popitem()[1].set()

    def is_pending(self, scope: S) -> bool:
        """Whether a scope has not been compiled for the present mesh."""
        return self._entries.get(scope, _NO_ENTRY).generation != self.generation

    async def catch_up(self, scopes: Iterable[S]) -> None:
        """Wait until these scopes are compiled for the present mesh, or for a later one, or are forgotten."""
        generation = self.generation
        for scope in [each for each in scopes if self._request(each) is not None]:
            while (entry := self._entries.get(scope)) and entry.generation < generation:
                if (compiled := self._request(scope)) is not None:
                    await compiled.wait()

    async def latest(self, scope: S, versions: Collection[str]) -> PublishedConfig | None:
        """As ``current``, after ``catch_up``. A caller that has the previous version gets that after a short time."""
        previous = next(self._newest_first(scope), None)
        if self._request(scope) is not None:
            with trio.move_on_after(STALE_TIMEOUT if previous and previous.version in versions else math.inf):
                await self.catch_up((scope,))
                while scope not in self._entries:
                    await self.catch_up((scope,))
        return self._newest(scope)

    def current(self, scope: S) -> PublishedConfig | None:
        """Return the configuration that a scope should run now; None before the first mesh.

        While the thread is compiling, this is the previous configuration, or None: see ``is_pending``.
        Otherwise it compiles in the event loop, so call ``catch_up`` first.

        Raises:
            ConfigError: this mesh cannot be compiled for the scope, and there is no older version.
        """
        self._request(scope, at_once=True)
        return self._newest(scope)

    def _entry(self, scope: S) -> _Entry:
        entry = self._entries.get(scope)
        if entry is None:
            entry = self._entries[scope] = _Entry()
            if len(self._entries) > MAX_SCOPES:
                self._entries.popitem(last=False)
        else:
            self._entries.move_to_end(scope)
        return entry

    def _newest(self, scope: S) -> PublishedConfig | None:
        entry = self._entries.get(scope, _NO_ENTRY)
        if entry.deviation.held_back and not entry.versions:
            raise ConfigError(entry.deviation.held_back)
        return entry.versions[-1] if entry.versions else None

    def _request(self, scope: S, *, at_once: bool = False) -> trio.Event | None:
        """Compile a scope if necessary. Return an event if the thread will do this."""
        if self.mesh is None:
            return None
        entry = self._entry(scope)
        if entry.generation == self.generation and (entry.retry_at is None or entry.retry_at > trio.current_time()):
            return None
        if (at_once or not self._is_running) and self._compiler_lock.acquire(blocking=not self._is_running):
            try:
                self._store(entry, *self._compile_scope(scope, _Job.of(entry)))
            finally:
                self._compiler_lock.release()
            return None
        self._has_work.set()
        return self._wanted.setdefault(scope, trio.Event())

    def usable(self, scope: S) -> PublishedConfig | None:
        """The same, but None instead of the error."""
        with suppress(ConfigError):
            return self.current(scope)
        return None

    def deviation(self, scope: S) -> Deviation:
        """Return how the last configuration of a scope differs from the published mesh."""
        entry = self._entries.get(scope)
        return NO_DEVIATION if entry is None else entry.deviation

    async def wait_deviation(self) -> None:
        """Wait until the ``Deviation`` of any scope changes."""
        await self._deviation_changed.wait()

    def parts(self, scope: S, digests: Iterable[str]) -> Iterator[bytes | None]:
        """Return parts of the last versions of a scope. Parts of other scopes cannot be read."""
        latest, *earlier = [each.joined.parts for each in self._newest_first(scope)] or [_NOTHING]
        for digest in digests:
            part = latest.get(digest)
            for parts in earlier if part is None else ():
                part = part or parts.get(digest)
            yield part

    def new_parts(
        self, scope: S, published: PublishedConfig, versions: Collection[str], max_size: int
    ) -> tuple[bytes, ...]:
        """Return the parts that are new compared with one of ``versions``.

        The result is () if they have more bytes than ``max_size``.
        """
        before = self._known(scope, versions)
        found = () if before is None else published.joined.since(before.joined)
        return found if sum(map(len, found)) <= max_size else ()

    def new_packs(
        self, scope: S, published: PublishedConfig, versions: Collection[str], max_size: int
    ) -> tuple[bytes, ...]:
        """The same for packs, which are compressed."""
        before = self._known(scope, versions)
        if published.packed is None or before is None or before.packed is None:
            return ()
        packs = tuple(pack.compressed() for pack in published.packed.since(before.packed))
        return packs if sum(map(len, packs)) <= max_size else ()

    def _known(self, scope: S, versions: Collection[str]) -> PublishedConfig | None:
        return next((each for each in self._newest_first(scope) if each.version in versions), None)

    def _newest_first(self, scope: S) -> Iterator[PublishedConfig]:
        entry = self._entries.get(scope)
        return reversed(entry.versions if entry else ())

    def pack(self, scope: S, digest: str) -> bytes | None:
        """Return a compressed pack of one of the last versions of a scope."""
        for version in self._newest_first(scope):
            if version.packed is not None and digest in version.packed.by_digest:
                return version.packed.by_digest[digest].compressed()
        return None

    def allowance(self, scope: S, name: str) -> Allowance | None:
        """Return a shared limit of a scope from its last versions, in its latest definition."""
        for version in self._newest_first(scope):
            if name in version.allowances:
                return version.allowances[name]
        return None

    async def wait(
        self, scope_of: Callable[[], S | None], versions: Collection[str], seconds: float
    ) -> PublishedConfig | None:
        """Wait until a scope should run a version that is not one of the known versions.

        Args:
            scope_of: Returns the present scope, because a proxy may register again while it waits. None ends the
                wait.
            versions: The versions that the caller has.
            seconds: The longest wait.

        Returns:
            The new version, or None if the time is over or the scope was removed.

        Raises:
            ConfigError: as ``current``.
        """
        known, generation = None, 0
        with trio.move_on_after(seconds):
            while (scope := scope_of()) is not None:
                if scope != known:
                    known, generation = scope, self.generation
                compiled = self._request(scope)
                entry = self._entries.get(scope, _NO_ENTRY)
                # An older result may have policies that the caller has already replaced.
                published = self._newest(scope) if entry.generation >= generation else None
                if published is not None and published.version not in versions:
                    return published
                if compiled is not None or entry.retry_at is None:
                    await (self.changed if compiled is None else compiled).wait()
                else:
                    with trio.move_on_at(entry.retry_at):
                        await self.changed.wait()
        return None

    def forget(self, scope: S) -> None:
        """Remove a scope and its compiled configuration."""
        entry = self._entries.pop(scope, None)
        if entry is not None:
            self._set_deviation(entry, NO_DEVIATION)

    def statistics(self) -> dict[str, int]:
        """Return the numbers of published meshes, scopes in memory, and successful and failed compilations."""
        return {
            "generation": self.generation,
            "scopes": len(self._entries),
            "compiled": self._compiled,
            "failed": self._failed,
        }

    def _set_deviation(self, entry: _Entry, deviation: Deviation) -> None:
        if entry.deviation != deviation:
            entry.deviation = deviation
            self._deviation_changed.set()
            self._deviation_changed = trio.Event()

    def _compile_batch(self, jobs: tuple[tuple[S, _Job], ...]) -> dict[S, _Result]:
        with self._compiler_lock:
            return {scope: self._compile_scope(scope, job) for scope, job in jobs if job.generation != self.generation}

    def _compile_scope(self, scope: S, job: _Job) -> _Result:
        """This changes no state of the publisher, so it can run in a thread."""
        # ``publish`` sets them in the opposite order, so the mesh is never older than the generation.
        generation, mesh = self.generation, self.mesh
        assert mesh is not None
        try:
            proxy_half, shared = self._compile(mesh, scope)
            joined = self._write(proxy_half, shared, scope)
            previous = job.previous
            if previous is not None and previous.version == joined.version:
                return generation, attrs.evolve(previous, joined=joined)
            return generation, PublishedConfig.of(proxy_half, shared, joined)
        except Exception as error:  # noqa: BLE001 - callers that visit all proxies must still reach the others
            return generation, error

    def _store(self, entry: _Entry, generation: int, result: PublishedConfig | Exception) -> None:
        # The event loop may have compiled the scope while the thread waited for the compiler.
        if generation < entry.generation or (generation == entry.generation and entry.retry_at is None):
            return
        self._compiled += 1
        entry.generation, entry.retry_at = generation, None
        if isinstance(result, PublishedConfig):
            if not entry.versions or entry.versions[-1].version != result.version:
                entry.versions = [*entry.versions, result][-MAX_VERSIONS_PER_SCOPE:]
            deviation = Deviation(result.joined.left_out, oversized=result.joined.oversized)
            self._set_deviation(entry, NO_DEVIATION if deviation == NO_DEVIATION else deviation)
            return
        self._failed += 1
        reason = str(result)
        if not isinstance(result, ConfigError):
            report_bug(result, Owner.JOB, "compilation for a proxy")
            reason = f"{BUG} ({type(result).__name__}): undo the last change, and report the control plane's traceback"
            entry.retry_at = trio.current_time() + BUG_RETRY_DELAY
        self._set_deviation(entry, Deviation(held_back=reason))
