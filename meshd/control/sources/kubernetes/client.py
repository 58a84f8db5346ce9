"""A client of a Kubernetes API server: requests with a renewed token, and list and watch of one kind of object.

A token in a pod is valid for an hour, and Kubernetes renews its file.

The rules for lists and watches come from Kubernetes ("API Concepts"). A list contains its version, and a watch begins
at this version. Every event and bookmark contains the next version. The status 410 means that a version, or the rest
of a list, is not stored any more; the client then lists the kind again. Only the server can interpret a version. The
status 429 means that the server is busy: the client keeps its version, and waits as long as the server demands
(``Retry-After``), as the official client does.

Watches are silent for minutes, so ``ApiServer.monitor`` probes the server on their connection. After a failed probe
they continue on a new connection, which a load balancer may lead to another server.

One kind may be unreadable while the server works, for example Secrets that it cannot decrypt, or a kind whose
conversion webhook fails. Then the known objects of this kind stay, and the other kinds are not affected.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from random import Random
from typing import Any, NamedTuple, TypeGuard, TypeVar

import attrs
import trio

from meshd.control.sources.kubernetes.cache import MAX_OBJECTS_PER_TYPE, Objects, ObjectVersion
from meshd.control.sources.kubernetes.kinds import PAGE_SIZE, Resource
from meshd.errors import ConfigError
from meshd.net.backoff import Backoff
from meshd.net.clients.http import ClientContext, StreamingServiceClient
from meshd.net.clients.liveness import MAX_SILENCE, PROBE_INTERVAL, ProbeTimeout, run_probe
from meshd.net.clients.multiplex import MultiplexedClient
from meshd.net.clients.service import ResponseTooLargeError, Service, ServiceError, suppress_status
from meshd.units import SECONDS

T = TypeVar("T")
WATCH_GRACE_PERIOD = 10 * SECONDS
"""The allowed delay after the requested end of a watch."""
REFUSED, FORBIDDEN, MISSING, CONFLICT, GONE, BUSY = 401, 403, 404, 409, 410, 429
READY = "readyz"
STORAGE_CHECKS = frozenset(("informer-sync", "poststarthook/storage-readiness"))
"""Checks of a server that fail during its start, and as long as it cannot decrypt some objects."""
ETCD_CHECKS = frozenset(("etcd", "etcd-readiness"))
"""Checks of a server that fail while it is cut off from its etcd, and therefore gets no changes."""
PROBE_PAUSE = 2 * SECONDS
"""The shortest time between two probes after a failure."""
STARTUP_GRACE_PERIOD = 10 * SECONDS
"""How long ``STORAGE_CHECKS`` may fail while a server starts."""
_FAILED_CHECK = re.compile(rb"^\[-\](\S+)", re.MULTILINE)
JSON = "application/json"
_WARNING = re.compile(r'\d{3} \S+ "((?:[^"\\]|\\.)*)"')
"""RFC 7234, section 5.5, as Kubernetes writes it."""

MIN_WATCH_DURATION, MAX_WATCH_DURATION = 120, 240
"""The duration of a watch in seconds, random between these values, so that not all are renewed together. A stream
without data is closed after 300 s."""
OUTAGE_GRACE_PERIOD = 10 * SECONDS
"""How long a server that has responded before may be silent. It may be restarting, or being replaced."""
RETRY_BACKOFF = Backoff(first=0.2 * SECONDS, maximum=2 * SECONDS)
"""The pauses while the server does not respond."""
BUSY_BACKOFF = Backoff(first=0.8 * SECONDS, maximum=30 * SECONDS)
"""The pauses while it responds with errors (the values of the official client)."""
FIRST_LIST_TIMEOUT = 5 * SECONDS
"""How long the start waits for a type that the server cannot send."""
BUSY_LIST_TIMEOUT = 60 * SECONDS
"""The same while the server is busy, because it can send the type later."""
FORBIDDEN_RETRY_INTERVAL = 30 * SECONDS
"""Time between two attempts after a missing right, because the right may be granted at any time."""


class ListPage(NamedTuple):
    """A part of a list of objects."""

    items: list[dict[str, Any]]
    version: str
    next_token: str
    """The value of ``after`` for the next page; "" on the last one."""


class ApiServer:
    """An API server. The creator must close it.

    Args:
        service: Returns the address and the present credential.
        context: The network, resolver and clocks for requests.
    """

    def __init__(self, service: Callable[[], Service], context: ClientContext) -> None:
        self._service = service
        self._context = context
        self._current: Service | None = None
        self._client: StreamingServiceClient | None = None
        self._watches = 0
        self._connection_nursery: trio.Nursery | None = None
        self._watch_scopes: set[trio.CancelScope] = set()
        self._served_at = -math.inf
        self._has_started = False

    def close(self) -> None:
        """Close idle connections."""
        if self._client is not None:
            self._client.close()

    @property
    def name(self) -> str:
        """The server's name in messages."""
        return "the API server" if self._current is None else self._current.name

    async def fetch_json(self, kind: type[T], path: str) -> T:
        return await self._current_client().fetch_json(kind, path)

    async def exchange(
        self, method: str, path: str, value: object = None, kind: str = JSON, warn: Callable[[str], None] | None = None
    ) -> dict[str, Any]:
        """Read or write an object. Return the resulting object.

        Args:
            method: The HTTP method.
            path: The path after the server's URL.
            value: The request's content.
            kind: Its media type.
            warn: Called with each warning of the server.

        Raises:
            ServiceError: the server does not respond or rejects the request, or our credential cannot be read now.
        """
        headers, body = [("accept", "application/json")], b""
        if value is not None:
            headers.append(("content-type", kind))
            body = json.dumps(value).encode()
        response = await self._current_client().request(method, path, headers=headers, body=body)
        if warn is not None:
            for each in response.headers.get_all(b"warning"):
                if match := _WARNING.match(each.decode("utf-8", "replace")):
                    warn(re.sub(r"\\(.)", r"\1", match[1]))
        return self._read(response.body)

    async def wait_ready(self) -> None:
        """Check that the server has loaded all of its resources. A server that has just started leaves some out.

        A server that cannot decrypt its Secrets never becomes ready, but sends all other objects.

        Raises:
            ServiceError: it is not ready yet.
        """
        started = trio.current_time()
        while True:
            try:
                await self._current_client().request("GET", READY)
            except ServiceError as error:
                # Older servers do not have this check, and some allow it only for certain users.
                if error.status in {FORBIDDEN, MISSING}:
                    return
                failed = _failed_checks(error)
                if not failed or not failed <= STORAGE_CHECKS:
                    raise
            else:
                self._has_started = True
                return
            if self._has_started or trio.current_time() - started >= STARTUP_GRACE_PERIOD:
                self._has_started = True
                return
            await trio.sleep(SECONDS)

    async def monitor(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Probe the server until cancelled. Start this before the first request.

        Raises:
            ServiceError: no probe has succeeded for ``MAX_SILENCE``.
        """
        # The tasks of connections never fail.
        async with trio.open_nursery() as self._connection_nursery:
            task_status.started()
            while True:
                deadline = trio.current_time() + MAX_SILENCE
                await trio.sleep(PROBE_INTERVAL)
                await self._wait_responding(deadline)

    async def _wait_responding(self, deadline: float) -> None:
        while True:
            started = trio.current_time()
            try:
                await self._probe()
            except ServiceError:
                for scope in self._watch_scopes:
                    scope.cancel()
                self.close()
                if trio.current_time() + PROBE_PAUSE > deadline:
                    raise
            else:
                return
            await trio.sleep_until(started + PROBE_PAUSE)

    async def _probe(self) -> None:
        """Raise ``ServiceError`` if the server cannot report changes."""
        client, started = self._current_client(), trio.current_time()
        try:
            await run_probe(partial(client.follow, READY, lambda _line: None, duration=MAX_SILENCE))
        except ProbeTimeout as timeout:
            raise client.report_silence(timeout, started) from timeout
        except ServiceError as error:
            if ETCD_CHECKS & _failed_checks(error):
                raise ServiceError(self.name, "cannot reach its etcd", temporary=True) from error
            # A server that is busy, is stopping, or rejects the probe still serves its watches.
            if not error.status:
                raise

    @property
    def serves(self) -> bool:
        """Whether the server sends the objects of any type."""
        return self._watches > 0 or trio.current_time() - self._served_at < OUTAGE_GRACE_PERIOD

    async def page(self, resource: Resource, after: str, page_size: int = PAGE_SIZE) -> ListPage:
        """Return at most ``page_size`` objects.

        Raises:
            ServiceError: the request failed.
        """
        page = await self.exchange("GET", resource.list_path(after, page_size))
        metadata = page.get("metadata")
        # An empty list may be null, but it is never left out.
        items = page.get("items", ...) or []
        if not isinstance(metadata, dict) or not isinstance(items, list) or not all(map(_is_object, items)):
            raise self.invalid_response("a list without metadata or items")
        if not metadata.get("resourceVersion"):
            raise self.invalid_response("a list without a version")
        self._served_at = trio.current_time()
        return ListPage(items, str(metadata["resourceVersion"]), str(metadata.get("continue") or ""))

    async def watch(
        self,
        resource: Resource,
        version: str,
        on_event: Callable[[str, dict[str, Any]], None],
        *,
        seconds: int,
        on_response: Callable[[], None],
    ) -> None:
        """Pass on every event since a version, for this number of seconds or until a probe fails.

        ``on_response``: called when the server accepts the request.

        Raises:
            ServiceError: the response is incomplete, or an event is an error. Its status is that of the error.
        """

        def read(line: bytes) -> None:
            event = self._read(line)
            kind, value = event.get("type"), event.get("object")
            if kind == "ERROR" and isinstance(value, dict):
                raise self._watch_error(value)
            if not isinstance(kind, str) or not _is_object(value):
                raise self.invalid_response("an event without an object")
            on_event(kind, value)

        accepted = False

        def accept() -> None:
            nonlocal accepted
            accepted = True
            self._watches += 1
            on_response()

        scope = trio.CancelScope()
        self._watch_scopes.add(scope)
        try:
            with scope:
                await self._current_client().follow(
                    resource.watch_path(version, seconds),
                    read,
                    duration=seconds + WATCH_GRACE_PERIOD,
                    on_response=accept,
                )
        finally:
            self._watch_scopes.discard(scope)
            self._watches -= accepted

    def _watch_error(self, status: dict[str, Any]) -> ServiceError:
        """Return the error for a ``Status`` object in a watch."""
        code, details = status.get("code"), status.get("details")
        after = details.get("retryAfterSeconds") if isinstance(details, dict) else None
        return ServiceError(
            self.name,
            f"ends a watch: {status.get('message')}"[:300],
            status=code if isinstance(code, int) else 0,
            temporary=True,
            retry_after=float(after) if isinstance(after, int) else 0.0,
        )

    def invalid_response(self, content: str) -> ServiceError:
        """Return the error for a response that does not come from an API server."""
        return ServiceError(
            self.name, f"sends {content}", hint="check that the URL is the address of a Kubernetes API server"
        )

    def _read(self, text: bytes) -> dict[str, Any]:
        try:
            value = json.loads(text)
        except (ValueError, RecursionError) as error:
            raise self.invalid_response("something that is not JSON") from error
        if not isinstance(value, dict):
            raise self.invalid_response("JSON that is not an object")
        return value

    def _current_client(self) -> StreamingServiceClient:
        try:
            service = self._service()
        except (ConfigError, OSError) as error:
            # Another program may be writing the file with the credential at this moment.
            raise ServiceError(
                self.name, f"cannot be queried, because the credentials cannot be loaded: {error}", temporary=True
            ) from error
        if self._client is None or service != self._current:
            # Running requests continue: the server checked their credential when they began. Watches with HTTP/2 begin
            # again.
            self.close()
            self._current, nursery = service, self._connection_nursery
            self._client = (
                StreamingServiceClient(service, self._context)
                if nursery is None
                else MultiplexedClient(service, self._context, nursery)
            )
        return self._client


async def fetch_optional(server: ApiServer, path: str) -> dict[str, Any] | None:
    """Return an object; None if it does not exist. Raises ServiceError."""
    with suppress_status(MISSING):
        return await server.exchange("GET", path)
    return None  # type: ignore[unreachable]  # mypy does not see that a contextmanager can suppress


async def list_objects(
    server: ApiServer, resource: Resource, page_size: int = PAGE_SIZE
) -> AsyncIterator[dict[str, Any]]:
    """Yield the objects of all pages, each with its type, which lists leave out. Raises ServiceError."""
    after = ""
    while True:
        items, _, after = await server.page(resource, after, page_size)
        for item in items:
            yield {"apiVersion": resource.api_version, "kind": resource.kind, **item}
        if not after:
            return


def _failed_checks(error: ServiceError) -> set[str]:
    return {each.decode("latin-1") for each in _FAILED_CHECK.findall(error.body)}


def _is_object(value: Any) -> TypeGuard[dict[str, Any]]:
    return isinstance(value, dict) and isinstance(value.get("metadata"), dict)


class TooManyObjectsError(ServiceError):
    """There are more objects than a mesh can have."""


@attrs.define(eq=False)
class ResourceWatcher:
    """Keeps ``objects`` equal to the server's objects. ``on_change`` is called after every change."""

    resource: Resource
    server: ApiServer
    objects: Objects
    on_change: Callable[[], None]
    rng: Random
    confirm_cluster: Callable[[], Awaitable[None]]
    """Raises an error if the known objects come from another cluster."""
    _version: str = attrs.field(default="", init=False)
    _verb: str = attrs.field(default="list", init=False)
    _silent_since: float | None = attrs.field(default=None, init=False)
    _refused_since: float | None = attrs.field(default=None, init=False)
    _failures: int = attrs.field(default=0, init=False)
    _page_size: int = attrs.field(default=PAGE_SIZE, init=False)
    _lists_wanted: int = attrs.field(default=0, init=False)
    _lists_done: int = attrs.field(default=0, init=False)
    _watch_scope: trio.CancelScope = attrs.field(factory=trio.CancelScope, init=False)
    known: trio.Event = attrs.field(factory=trio.Event, init=False)
    """Set when the objects were listed, or cannot be."""

    async def run(self) -> None:
        """Follow the resource type until cancelled, or until the server does not have it any more.

        Raises:
            ServiceError: the server does not respond.
            ConfigError: a required resource type cannot be read.
        """
        while True:
            started = trio.current_time()
            try:
                while not self._version or self._lists_done < self._lists_wanted:
                    wanted = self._lists_wanted
                    await self._list()
                    self._lists_done = wanted
                with trio.CancelScope() as self._watch_scope:
                    await self._watch()
            except ServiceError as error:
                if error.status == MISSING:
                    # Its definition, or this version of it, was deleted. The discovery handles this.
                    self.known.set()
                    return
                await self._handle_error(error)
            else:
                self._failures = 0
                # Pause before the next request to a server that ends every watch immediately.
                if trio.current_time() - started < SECONDS and not self._watch_scope.cancel_called:
                    await trio.sleep(RETRY_BACKOFF.after(1, self.rng.random()))

    def list_again(self) -> Callable[[], bool]:
        """Start a new list, because a watch does not tell whether it is complete. Returns a test for its end.

        A type that meshd may not read has a finding, and counts as listed. So does one that the server cannot send,
        if the mesh can start without it.
        """
        wanted = self._lists_wanted = self._lists_wanted + 1
        self._watch_scope.cancel()
        return lambda: self._lists_done >= wanted or self._refused_since is not None or self._is_left_out

    @property
    def _is_left_out(self) -> bool:
        if self._silent_since is None or self.resource.is_needed:
            return False
        return trio.current_time() - self._silent_since >= OUTAGE_GRACE_PERIOD

    async def _list(self) -> None:
        self._verb = "list"
        while True:
            try:
                version, objects = await self._list_pages()
                break
            except ResponseTooLargeError:
                if self._page_size == 1:
                    raise
                # Objects may have 1.5 MB each. A server accepts a ``continue`` token only with the same parameters, so
                # the list begins again.
                self._page_size = max(1, self._page_size // 10)
        if self.objects.would_remove(self.resource.family, objects):
            await self.confirm_cluster()
        self._version = version
        self.objects.replace(self.resource, objects)
        self.known.set()
        self.on_change()

    async def _list_pages(self) -> tuple[str, dict[str, ObjectVersion]]:
        """Return the version of a complete list, and its objects."""
        objects: dict[str, ObjectVersion] = {}
        after = ""
        while True:
            items, version, after = await self.server.page(self.resource, after, self._page_size)
            for item in items:
                where, object_version = self.objects.make(self.resource, item)
                objects[where] = object_version
                # Handling a page takes a tenth of a second. Requests of proxies must not wait for all pages.
                await trio.lowlevel.checkpoint()
            if len(objects) > MAX_OBJECTS_PER_TYPE:
                raise self._too_many_error()
            if not after:
                return version, objects

    async def _watch(self) -> None:
        self._verb = "watch"
        await self.server.watch(
            self.resource,
            self._version,
            self._apply_event,
            seconds=self.rng.randint(MIN_WATCH_DURATION, MAX_WATCH_DURATION),
            on_response=self._clear_problem,
        )

    def _apply_event(self, event: str, value: dict[str, Any]) -> None:
        if event == "DELETED":
            self.objects.remove(self.resource, value)
        elif event in {"ADDED", "MODIFIED"} and not self.objects.put(self.resource, value):
            raise self._too_many_error()
        self._version = str(value["metadata"].get("resourceVersion", ""))
        self._failures = 0
        if event != "BOOKMARK":
            self.on_change()

    def _clear_problem(self) -> None:
        self._silent_since = self._refused_since = None
        if self.objects.set_problem(self.resource, ""):
            self.on_change()

    async def _handle_error(self, error: ServiceError) -> None:
        if isinstance(error, TooManyObjectsError) or (error.status == FORBIDDEN and not self._may_be_starting()):
            await self._handle_refusal(error)
            return
        if error.status == REFUSED and not self.known.is_set():
            raise error
        if error.status in {GONE, FORBIDDEN}:
            self._version = ""
        else:
            await self._handle_unreadable(error)
        self._failures += 1
        pauses = BUSY_BACKOFF if error.status == BUSY or error.status >= 500 else RETRY_BACKOFF
        await trio.sleep(pauses.after(self._failures, self.rng.random(), at_least=error.retry_after))

    def _may_be_starting(self) -> bool:
        """Whether the server may have just started.

        For some seconds such a server does not know the rights of any user.
        """
        if self._refused_since is None:
            self._refused_since = trio.current_time()
        return self.known.is_set() and trio.current_time() - self._refused_since < OUTAGE_GRACE_PERIOD

    async def _handle_unreadable(self, error: ServiceError) -> None:
        """Detect whether the server has failed, or cannot send only this type.

        Raises:
            ServiceError: the server has failed, or the mesh cannot start without this type.
        """
        now = trio.current_time()
        since = self._silent_since = now if self._silent_since is None else self._silent_since
        if now > since and error.status != BUSY:
            # A server that was restored to an older state does not know our version, and does not report this with a
            # 410.
            self._version = ""
        if self.known.is_set() and now - since < OUTAGE_GRACE_PERIOD:
            return
        await self.server.wait_ready()
        if now - since < (BUSY_LIST_TIMEOUT if error.status == BUSY else FIRST_LIST_TIMEOUT):
            return
        if not self.server.serves or (self._never_listed and self.resource.is_needed):
            raise error
        if self.objects.set_problem(self.resource, f"{error}. The last known {self.resource} stay in use"):
            self.on_change()
        self.known.set()

    @property
    def _never_listed(self) -> bool:
        return self.resource.family not in self.objects.resources

    async def _handle_refusal(self, error: ServiceError) -> None:
        """Keep the known objects of this type. The other types are not affected."""
        problem = str(error)
        if error.status == FORBIDDEN:
            group = self.resource.group or "the core group"
            problem = (
                f'meshd has no permission to {self._verb} {self.resource.name} of {group}: grant "list" and "watch" on them '
                "to its service account (with a ClusterRole)"
            )
        if self.resource.denies_callers and self._never_listed:
            raise ConfigError(
                f"{problem}. They contain authorization policies, and without them the mesh would allow callers that they deny"
            )
        if self.objects.set_problem(self.resource, problem):
            self.on_change()
        self.known.set()
        self._version = ""
        await trio.sleep(FORBIDDEN_RETRY_INTERVAL)

    def _too_many_error(self) -> TooManyObjectsError:
        return TooManyObjectsError(
            str(self.resource),
            f"has more than {MAX_OBJECTS_PER_TYPE} objects, which is the limit; the last known objects stay in use",
        )
