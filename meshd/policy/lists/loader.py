"""Loads a list from a URL or a file, and refreshes it in the background.

The configuration can only name files in the proxy's directory for lists. URLs are loaded with ``net/clients/``,
which never connects to the metadata service of a cloud.

Theory of operation. A background task of the proxy loads the list when a configuration first names it, and then after
every ``refresh``. So the list is ready before the first request, and errors appear without any request. A loaded list
remains active until a newer one is valid. Requests that arrive during the first attempt wait for its end, at most
``PATIENCE`` after its start.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, cast

import attrs
import trio

from meshd.errors import ConfigError, MeshdError
from meshd.net.backoff import Backoff
from meshd.net.clients import ClientContext, Limits, Service, ServiceClient, ServiceError
from meshd.policy.lists.parser import LARGEST, Reader, SearchableList
from meshd.policy.lists.urls import FILE

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable
    from random import Random

    from meshd.policy.context import FilterContext, Randomness, ServiceClientContext
    from meshd.telemetry.metrics.prometheus import Counter, Gauge, Registry


# Reads the bytes of a list from a URL, or from a file in the proxy's directory for lists.

SECONDS: Final = 1.0
LOOK_EVERY: Final = 1 * SECONDS
"""The interval for checking files. A changed file is read when it has not changed since the previous check."""
LIMITS: Final = Limits(answer=15 * SECONDS, total=15 * SECONDS, body=LARGEST, connections=1, tries=1)
"""There are no retries, because the caller repeats the request later."""


class Origin(Protocol):
    """The source of a list."""

    name: str
    """The name, such as ``blocked.txt``, or a URL without its query, which may be a credential."""

    async def read(self) -> bytes | None:
        """The whole content; None if it has not changed since the last call.

        Raises:
            MeshdError: the list cannot be loaded.
        """
        ...


class FromUrl:
    """Loads a list from a server, which does not send unchanged content again."""

    def __init__(self, url: str, given: ServiceClientContext) -> None:
        self.name = url.partition("?")[0]
        self._world = ClientContext(
            given.network, given.resolver, given.timers, cast("Random", given.rng), given.wall_clock
        )
        self._service = Service(f"the server of {self.name}", url, limits=LIMITS)
        # The whole mutable state: the headers that identify the last version for the server.
        self._version: tuple[tuple[str, str], ...] = ()

    async def read(self) -> bytes | None:
        """See ``Origin``."""
        # The connection is not kept, because the next request comes much later.
        client = ServiceClient(self._service, self._world)
        try:
            answer = await client.request("GET", headers=(("accept", "text/plain, */*;q=0.5"), *self._version))
        except ServiceError as error:
            if error.status < 400:
                raise
            # The text of the server's error is left out: a person who can write a URL must not be able to read its
            # content.
            raise ServiceError(self._service.name, f"responded with status {error.status}") from error
        finally:
            client.close()
        if answer.status == 304:
            return None
        if answer.status != 200:
            raise ServiceError(self._service.name, f"responded with status {answer.status} and no list")
        marks = ((b"etag", "if-none-match"), (b"last-modified", "if-modified-since"))
        found = ((name, answer.headers.get(mark)) for mark, name in marks)
        self._version = tuple((name, value.decode("ascii")) for name, value in found if value and value.isascii())
        return answer.body


class FromFile:
    """Reads a file when it has changed."""

    def __init__(self, file: str, folder: str) -> None:
        self.name = file
        self._path = Path(folder) / file if folder and FILE.fullmatch(file) else None
        # The whole mutable state: the time, size and inode of the file at the last read and at the last check.
        self._read: tuple[int, ...] = ()
        self._seen: tuple[int, ...] = ()

    async def read(self) -> bytes | None:
        """See ``Origin``."""
        if self._path is None:
            raise ConfigError("this proxy has no directory for lists; start it with --lists DIR", origin=self.name)
        try:
            found = self._path.stat()
            stamp = (found.st_mtime_ns, found.st_size, found.st_ino)
            before, self._seen = self._seen, stamp
            if stamp == self._read or (self._read and stamp != before):
                return None
            if not self._path.is_file():
                raise ConfigError("is not a regular file", origin=self.name)
            with self._path.open("rb") as file:
                data = file.read(LARGEST + 1)
        except OSError as error:
            raise ConfigError((error.strerror or str(error)).lower(), origin=str(self._path)) from error
        self._read = stamp
        return data


# Keeps a list up to date in the background.

PATIENCE: Final = 5 * SECONDS
AFTER_FAILURE: Final = Backoff(first=1 * SECONDS, most=60 * SECONDS)
SPREAD: Final = 0.1
"""The random part of ``refresh``. It prevents that proxies that started together load the list at the same time."""

_log = logging.getLogger(__name__)


@attrs.define(eq=False)
class Content:
    """The current state of a list.

    It continues to exist when the configuration changes; only its ``ListRefresher`` changes it.
    """

    name: str
    """The source of the list."""
    members: SearchableList | None = None
    """The searchable list; None if it was never loaded."""
    problem: str = "the first load is still in progress"
    """The reason why the last attempt failed; "" if it succeeded."""
    confirmed: float = 0.0
    """The last time at which the list was equal to its source."""
    began: float = -1.0
    tried: trio.Event = attrs.field(factory=trio.Event)

    async def settle(self) -> None:
        """Wait for the end of the first attempt, up to a limit."""
        began = self.began if self.began >= 0 else trio.current_time()
        with trio.move_on_at(began + PATIENCE):
            await self.tried.wait()


@attrs.frozen
class ListReader:
    """The way to read a list. ``key`` identifies it: only readers with the same key share a loaded list."""

    key: Hashable
    read: Reader = attrs.field(eq=False)


@attrs.frozen
class Counts:
    """The metrics of a list."""

    loaded: Counter
    unchanged: Counter
    failed: Counter
    entries: Gauge

    @classmethod
    def of(cls, registry: Registry, owner: str, name: str) -> Counts:
        """Create the metrics of one list."""
        loads = registry.counter(
            "meshd_list_loads_total", "Attempts to load lists of callers.", ("of", "list", "outcome")
        )
        entries = registry.gauge("meshd_list_entries", "Entries in the active lists of callers.", ("of", "list"))
        loaded, unchanged, failed = (loads.labels(owner, name, each) for each in ("loaded", "unchanged", "failed"))
        return cls(loaded, unchanged, failed, entries.labels(owner, name))


@attrs.define(eq=False)
class ListRefresher:
    """Keeps one list up to date."""

    owner: str
    """The resource that names the list."""
    read: Reader
    content: Content
    origin: Origin
    refresh: float
    rng: Randomness
    counts: Counts
    on_trouble: Callable[[str, str, str], None]
    refused: str = ""
    """The error in the content that was last read. This is the whole mutable state."""

    async def run(self) -> None:
        """Load the list again and again."""
        content = self.content
        if content.began < 0:
            content.began = trio.current_time()
        failures = 0
        while True:
            try:
                await self._load()
                failures = 0
            except MeshdError as error:
                failures += 1
                self._fail(str(error))
            content.tried.set()
            pause = self.refresh * (1 + SPREAD * (2 * self.rng.random() - 1))
            await trio.sleep(min(pause, AFTER_FAILURE.after(failures, self.rng.random())) if failures else pause)

    async def _load(self) -> None:
        data = await self.origin.read()
        if data is not None:
            await self._take(data)
        elif self.refused:
            raise ConfigError(self.refused)
        else:
            self.counts.unchanged.inc()
        if self.content.problem:
            self.content.problem = ""
            self.on_trouble(self.owner, self.content.name, "")
        self.content.confirmed = trio.current_time()

    async def _take(self, data: bytes) -> None:
        steps = self.read(data)
        while True:
            try:
                next(steps)
            except StopIteration as done:
                members: SearchableList = done.value
                break
            except ConfigError as error:
                self.refused = f"{self.content.name} {error}"
                raise ConfigError(self.refused) from error
            # Let other tasks run, such as requests.
            await trio.lowlevel.checkpoint()
        self.refused = ""
        self.content.members = members
        self.counts.loaded.inc()
        told = {"of": self.owner, "list": self.content.name, "entries": members.entries}
        _log.info("list loaded", extra=told)

    def _fail(self, problem: str) -> None:
        self.counts.failed.inc()
        content = self.content
        if problem != content.problem:
            kept = "; the previous list remains active" if content.members is not None else ""
            told = {"of": self.owner, "list": content.name, "error": problem}
            _log.error("cannot load a list%s", kept, extra=told)
            self.on_trouble(self.owner, content.name, f"cannot load a list{kept}: {problem}")
        content.problem = problem


def keep_list(owner: str, place: str, refresh: float, reading: ListReader, context: FilterContext) -> Content:
    """Keep a list from a URL or a file up to date while any configuration names it.

    ``context`` must have surroundings.
    """
    given = context.surroundings
    assert given is not None
    remote = "://" in place
    name = place.partition("?")[0]
    counts = Counts.of(context.registry, owner, name)

    def make() -> Content:
        made = Content(name)
        counts.entries.follow(lambda: made.members.entries if made.members is not None else 0)
        return made

    def forget(_: Content) -> None:
        counts.entries.follow(float)
        given.on_trouble(owner, name, "")

    content = context.kept.find(("list", owner, place, reading), make, forget)

    def begin() -> Callable[[], None]:
        origin: Origin = FromUrl(place, given) if remote else FromFile(place, given.lists)
        keeping = ListRefresher(
            owner,
            reading.read,
            content,
            origin,
            refresh if remote else LOOK_EVERY,
            context.rng,
            counts,
            given.on_trouble,
        )
        return given.errands.start(keeping.run)

    # Another ``refresh`` needs another task, but uses the same content.
    context.kept.find(("keeping a list", owner, place, reading, refresh), begin, lambda stop: stop())
    return content
