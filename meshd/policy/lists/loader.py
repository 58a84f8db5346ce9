"""Loads a list from a URL or a file, and refreshes it in the background.

The configuration can only name files in the proxy's directory for lists. URLs are loaded with ``net/clients/``,
which never connects to the metadata service of a cloud.

Theory of operation. A background task of the proxy loads the list when a configuration first names it, and then after
every ``refresh``. So the list is ready before the first request, and errors appear without any request. A loaded list
remains active until a newer one is valid. Requests that arrive during the first attempt wait for its end, at most
``MAX_LOAD_WAIT`` after its start. If that attempt has not succeeded by then, they get the saved list of the previous
process.
"""

from __future__ import annotations

import errno
import hashlib
import logging
import math
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs
import trio

from meshd.certs.tls.clients import client_context
from meshd.errors import ConfigError, MeshdError, ProblemKind, RuntimeProblem, describe_os_error
from meshd.net import clock_jumps
from meshd.net.backoff import Backoff
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Limits, Service, ServiceError
from meshd.policy.copies import SavedCopy
from meshd.policy.lists.parser import MAX_LIST_SIZE, Reader, SearchableList
from meshd.policy.lists.urls import FILE, HTPASSWD_FILE
from meshd.reloader import COMPLETE, DOWNLOAD, EDIT, REMOVAL, Change, Reloader, last_line
from meshd.units import SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Hashable, Mapping

    from meshd.policy.context import FilterContext, Randomness, ServiceClientContext
    from meshd.telemetry.metrics.prometheus import Counter


CHECK_INTERVAL: Final = 1 * SECONDS
"""The interval for checking files."""
LIMITS: Final = Limits(answer=15 * SECONDS, total=15 * SECONDS, body=MAX_LIST_SIZE, connections=1, tries=1)
"""There are no retries, because the caller repeats the request later."""


class UrlOrigin:
    """Loads a list from a server, which does not send unchanged content again."""

    def __init__(self, url: str, deps: ServiceClientContext) -> None:
        self._deps = client_context(deps)
        # The query may be a credential.
        self._service = Service(f"the server of {url.partition('?')[0]}", url, limits=LIMITS, external=True)
        self._conditions: tuple[tuple[str, str], ...] = ()

    async def read(self) -> bytes | None:
        """The whole content; None if it has not changed since the last call. Raises ``MeshdError``."""
        # The connection is not kept, because the next request comes much later.
        client = ServiceClient(self._service, self._deps)
        try:
            response = await client.request("GET", headers=(("accept", "text/plain, */*;q=0.5"), *self._conditions))
        except ServiceError as error:
            if error.status < 400:
                raise
            # The text of the server's error is left out: a person who can write a URL must not be able to read its
            # content.
            raise ServiceError(self._service.name, f"responded with status {error.status}") from error
        finally:
            client.close()
        if response.status == 304:
            return None
        if response.status != 200:
            raise ServiceError(self._service.name, f"responded with status {response.status} and no list")
        validators = ((b"etag", "if-none-match"), (b"last-modified", "if-modified-since"))
        pairs = ((name, response.headers.get(header)) for header, name in validators)
        self._conditions = tuple((name, value.decode("ascii")) for name, value in pairs if value and value.isascii())
        return response.body


@attrs.frozen
class _ListText:
    size: int
    text: bytes
    """Of the active list, only the last entry is kept."""


class FileOrigin:
    """Reads a file when its writer has finished.

    A file can change for ever, such as a block list during an attack. Then its complete lines are read. It counts as a
    removal if it is shorter than the active list, or lacks its last entry, because it may be an unfinished download.
    """

    def __init__(self, file: str, folder: str) -> None:
        self.name = file
        self._path = Path(folder) / file if folder and (FILE.fullmatch(file) or HTPASSWD_FILE.fullmatch(file)) else None
        self._reloader = Reloader((str(self._path),), self._classify)
        self.note_active(b"")
        self._previous_size = self._size = -1
        self._is_growing = False

    def note_active(self, data: bytes) -> None:
        """Compare the next readings with this valid list."""
        end = last_line(data)
        self._reloader.active = _ListText(len(data), b"" if end.startswith(b"#") else end)

    async def read(self) -> bytes | None:
        """The same as ``UrlOrigin.read``."""
        if self._path is None:
            raise ConfigError("this proxy has no directory for lists; start it with --lists DIR", origin=self.name)
        try:
            content = self._reloader.poll(trio.current_time(), partial(self._read_file, self._path))
        except OSError as error:
            raise ConfigError(describe_os_error(error), origin=str(self._path)) from error
        if content is None:
            return None
        if self._previous_size in (-1, content.size) or content.size > MAX_LIST_SIZE:
            return content.text
        # The last line is read once the size stays the same.
        self._reloader.invalidate()
        return _complete_lines(content.text)

    def _read_file(self, path: Path) -> _ListText:
        size = path.stat().st_size
        if not path.is_file():
            raise OSError(errno.EINVAL, "is not a regular file")
        with path.open("rb") as file:
            text = file.read(min(size, MAX_LIST_SIZE + 1))
        self._previous_size, self._size = self._size, len(text)
        if self._size != self._previous_size:
            self._is_growing = self._size > self._previous_size
        return _ListText(len(text), text)

    def _classify(self, active: _ListText, new: _ListText) -> Change:
        is_shorter = new.size < active.size
        has_last_entry = active.text in new.text
        if is_shorter and not has_last_entry and self._is_growing:
            return DOWNLOAD
        if is_shorter or not has_last_entry:
            return REMOVAL
        # Requests wait for the first reading.
        return COMPLETE if self._previous_size < 0 else EDIT


def _complete_lines(data: bytes) -> bytes:
    """Remove an unfinished last line: ``10.0.0.0/2`` may be the beginning of ``10.0.0.0/24``."""
    end = max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
    is_utf16_le = end % 2 == 1 and data[end : end + 1] == b"\0"
    return data[: end + is_utf16_le]


# Keeps a list up to date in the background.

MAX_LOAD_WAIT: Final = 5 * SECONDS
RETRY_BACKOFF: Final = Backoff(first=1 * SECONDS, maximum=60 * SECONDS)
REFRESH_JITTER: Final = 0.1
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
    started: float = -1.0
    attempted: trio.Event = attrs.field(factory=trio.Event)
    is_problem_shown: bool = False
    """Whether a current configuration names the list."""
    reported: RuntimeProblem | None = None

    @property
    def failure(self) -> str:
        """The beginning of the message about a failed load."""
        return "cannot load a list" + ("" if self.members is None else "; the previous list remains active")

    def pending_load(self) -> str:
        """See ``FilterStateStore.pending_load``."""
        return "" if self.attempted.is_set() or self.members is not None else f"the list {self.name} is loading"

    async def wait_loaded(self) -> None:
        """Wait for the end of the first attempt, up to a limit."""
        started = self.started if self.started >= 0 else trio.current_time()
        with trio.move_on_at(started + MAX_LOAD_WAIT):
            await self.attempted.wait()


@attrs.frozen
class ListReader:
    """The way to read a list. ``key`` identifies it: only readers with the same key share a loaded list."""

    key: Hashable
    read: Reader = attrs.field(eq=False)


@attrs.define(eq=False)
class ListRefresher:
    """Keeps one list up to date."""

    owner: str
    """The resource that names the list."""
    read: Reader
    content: Content
    origin: UrlOrigin | FileOrigin
    refresh: float
    rng: Randomness
    outcomes: Mapping[str, Counter]
    on_problem: Callable[[], None]
    """Called when ``content.problem`` or the skipped entries may have changed."""
    copy: SavedCopy
    wall_clock: Callable[[], float]
    content_problem: str = ""
    """The error in the content that was last read."""
    on_change: Callable[[], None] = lambda: None
    _digest: bytes = b""

    async def run(self) -> None:
        """Load the list again and again."""
        content = self.content
        if content.started < 0:
            content.started = trio.current_time()
        if content.members is None and (saved := self.copy.read(MAX_LIST_SIZE)) is not None:
            # Mixer's listchecker must not use a list that may be older than its ``ttl``.
            content.confirmed = -math.inf
            with suppress(ConfigError):
                content.members = await self._parse(saved[0])
        failures = 0
        while True:
            self.copy.touch(self.wall_clock())
            try:
                await self._load()
                failures = 0
            except MeshdError as error:
                failures += 1
                self._fail(str(error))
            content.attempted.set()
            pause = self.refresh * (1 + REFRESH_JITTER * (2 * self.rng.random() - 1))
            await clock_jumps.sleep(min(pause, RETRY_BACKOFF.after(failures, self.rng.random())) if failures else pause)

    async def _load(self) -> None:
        data = await self.origin.read()
        if data is not None:
            await self._adopt(data)
        elif self.content_problem:
            raise ConfigError(self.content_problem)
        else:
            self.outcomes["unchanged"].inc()
        if self.content.problem or data is not None:
            self.content.problem = ""
            self.on_problem()
        self.content.confirmed = trio.current_time()

    async def _parse(self, data: bytes) -> SearchableList:
        steps = self.read(data)
        while True:
            try:
                next(steps)
            except StopIteration as done:
                members: SearchableList = done.value
                if isinstance(self.origin, FileOrigin):
                    self.origin.note_active(data)
                return members
            # Let other tasks run, such as requests.
            await trio.lowlevel.checkpoint()

    async def _adopt(self, data: bytes) -> None:
        try:
            members = await self._parse(data)
        except ConfigError as error:
            self.content_problem = f"{self.content.name} {error}"
            raise ConfigError(self.content_problem) from error
        self.content_problem = ""
        self.content.members = members
        # A server without validators sends the same list again.
        before, self._digest = self._digest, hashlib.sha256(data).digest()
        if before != self._digest:
            self.on_change()
        self.copy.write(data, self.wall_clock())
        self.outcomes["loaded"].inc()
        fields = {"of": self.owner, "list": self.content.name, "entries": members.entries}
        _log.info("list loaded", extra=fields)

    def _fail(self, problem: str) -> None:
        self.outcomes["failed"].inc()
        content = self.content
        if problem != content.problem:
            content.problem = problem
            _log.error(content.failure, extra={"of": self.owner, "list": content.name, "error": problem})
            self.on_problem()


def _report_problem(deps: ServiceClientContext, owner: str, content: Content) -> None:
    kind = ProblemKind.RESOURCE if content.members is None else ProblemKind.PREVIOUS_LIST
    text = f"{content.failure}: {content.problem}" if content.problem and content.is_problem_shown else ""
    problem = RuntimeProblem(kind, owner, text, content.name) if text else None
    if problem is None and content.is_problem_shown and content.members is not None and content.members.skipped:
        text = f"{content.name} of {owner}: {content.members.skipped}"
        problem = RuntimeProblem(ProblemKind.SKIPPED_ENTRIES, owner, text, content.name)
    before, content.reported = content.reported, problem
    if before is not None and (problem is None or problem.key != before.key):
        deps.report_problem(before._replace(text=""))
    if problem is not None:
        deps.report_problem(problem)


def keep_list(owner: str, source: str, refresh: float, reader: ListReader, context: FilterContext) -> Content:
    """Keep a list from a URL or a file up to date while any configuration names it.

    ``context.surroundings`` must be set.
    """
    deps = context.surroundings
    assert deps is not None
    remote = "://" in source
    name = source.partition("?")[0]
    registry, labels = context.registry, ("of", "list")
    loads = registry.counter("meshd_list_loads_total", "Attempts to load lists of callers.", (*labels, "outcome"))
    outcomes = {each: loads.labels(owner, name, each) for each in ("loaded", "unchanged", "failed")}
    entries = registry.gauge("meshd_list_entries", "Entries in the active lists of callers.", labels).labels(
        owner, name
    )

    def make() -> Content:
        created = Content(name)
        entries.follow(lambda: created.members.entries if created.members is not None else 0)
        return created

    def forget(_: Content) -> None:
        entries.follow(lambda: 0.0)

    content = context.kept.find(("list", owner, source, reader), make, forget)

    report = partial(_report_problem, deps, owner, content)

    def show_problem(*, is_shown: bool) -> None:
        content.is_problem_shown = is_shown
        if content.attempted.is_set():
            report()

    # A corrected resource must not keep the problem of its earlier list while requests drain.
    key = ("problem of a list", owner, source, reader)
    context.kept.find(key, lambda: show_problem(is_shown=True), lambda _: show_problem(is_shown=False), drains=False)

    # The task outlasts this context, and must not keep its filters in memory.
    watchers = context.list_watchers

    def announce() -> None:
        for watcher in watchers:
            watcher(source)

    def begin() -> Callable[[], None]:
        origin = UrlOrigin(source, deps) if remote else FileOrigin(source, deps.lists)
        copy = SavedCopy(deps.copies, "list", owner, source, str(reader.key))
        interval = refresh if remote else CHECK_INTERVAL
        refresher = ListRefresher(
            owner, reader.read, content, origin, interval, context.rng, outcomes, report, copy, deps.wall_clock
        )
        refresher.on_change = announce
        return deps.tasks.start(refresher.run)

    # Another ``refresh`` needs another task, but uses the same content.
    context.kept.find(("keeping a list", owner, source, reader, refresh), begin, lambda stop: stop())
    return content
