"""The filter for adapters with ``threaded: true``: the proxy's side of the calls that ``threads.py`` runs.

A call can outlive its request. So it gets copies of the heads, and reaches everything else through a ``Bridge``, which
closes when the proxy stops waiting. A request uses one version of the file for both of its calls, and a replaced
version is stopped after its last request.
"""

from __future__ import annotations

import asyncio  # noqa: TID251 - for the libraries of adapters
from collections.abc import Awaitable, Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from time import perf_counter
from typing import Any, TypeVar
from weakref import WeakSet

import attrs
import outcome
import trio

from meshd.errors import MeshdError
from meshd.net.http.headers import Headers
from meshd.net.virtual_time import real_time
from meshd.policy import adapter
from meshd.policy.adapter import DEFAULT_MAX_BODY_SIZE, Fetched, ProxyServices, Request
from meshd.policy.adapters.loader import CHECK_INTERVAL, AdapterFile, Code
from meshd.policy.adapters.results import Results
from meshd.policy.adapters.threads import Job, Threads
from meshd.policy.adapters.watchdog import AdapterTimeout
from meshd.policy.context import BackgroundTasks
from meshd.request.exchange import Exchange, Next, Reply, Response
from meshd.units import SECONDS

T = TypeVar("T")

MAX_ASYNC_CALLS = 1024
"""The concurrent ``async`` calls of one adapter. This is Envoy's default for the requests to a cluster."""
MAX_PENDING_CALLS = 1024
"""The calls of one adapter that wait for their turn. This is Envoy's default for pending requests."""
EXIT_TIMEOUT = 0.5 * SECONDS
"""How long a proxy that exits waits for all teardowns: half of the engine's ``FLUSH_TIMEOUT``."""
CALL_ENDED = "the proxy no longer waits for this call"


def _notify(token: trio.lowlevel.TrioToken, callback: Callable[..., object], *arguments: object) -> None:
    with suppress(trio.RunFinishedError):
        token.run_sync_soon(callback, *arguments)


async def _wait_for(future: Future[T]) -> T:
    done, token = trio.Event(), trio.lowlevel.current_trio_token()
    future.add_done_callback(lambda _: _notify(token, done.set))
    with real_time():
        await done.wait()
    return future.result()


class Version:
    """One load of the file. Its source and each request that needs it are its users."""

    def __init__(self, file: AdapterFile, max_threads: int) -> None:
        self.threads = Threads(file, max_threads)
        self._free_threads = trio.Semaphore(max_threads)
        self._free_tasks = trio.Semaphore(MAX_ASYNC_CALLS)
        self.users = 1

    def release(self) -> None:
        self.users -= 1
        if not self.users:
            self.threads.stop()

    async def call(self, function: Callable[[], Any], seconds: float, *, waits: bool) -> outcome.Outcome[Any]:
        """Run a function. Its slot stays taken until it returns, also after a timeout."""
        slots = self._free_tasks if waits else self._free_threads
        done, token = trio.Event(), trio.lowlevel.current_trio_token()
        results: list[outcome.Outcome[Any]] = []

        def finish(result: outcome.Outcome[Any]) -> None:
            results.append(result)
            slots.release()
            done.set()

        job = Job(function, waits, seconds, partial(_notify, token, finish))
        # With one deadline for both waits, each call of an overloaded adapter would start too late to succeed.
        if not await _acquire(slots, seconds):
            problem = f"{MAX_ASYNC_CALLS} calls are running" if waits else "all of its threads are busy (maxThreads)"
            return outcome.Error(MeshdError(problem))
        try:
            self.threads.submit(job)
        except RuntimeError as error:
            # The system refuses another thread.
            finish(outcome.Error(error))
        try:
            with trio.move_on_after(seconds):
                await done.wait()
                return results[0]
            return outcome.Error(AdapterTimeout())
        finally:
            if not results:
                self.threads.abandon(job)


async def _acquire(slots: trio.Semaphore, seconds: float) -> bool:
    if slots.value:
        slots.acquire_nowait()
        return True
    if slots.statistics().tasks_waiting < MAX_PENDING_CALLS:
        with trio.move_on_after(seconds):
            await slots.acquire()
            return True
    return False


class ThreadedSource:
    """Loads the file of one adapter in the background, and again when it changes."""

    def __init__(self, file: AdapterFile, max_threads: int, tasks: BackgroundTasks) -> None:
        self.file = file
        self._max_threads = max_threads
        self._version: Version | None = None
        self._is_closed = False
        self._failed: Version | None = None
        self._tried = trio.Event()
        self._stop_watching = tasks.start(self._watch)

    async def _watch(self) -> None:
        while True:
            # A load that hangs is not repeated, because each attempt would take another thread.
            may_retry = self._failed is None or not self._failed.threads.is_busy
            try:
                if self.file.needs_load(trio.current_time(), may_retry=may_retry):
                    await self._load()
            except RuntimeError as error:
                # The system refuses another thread.
                self.file.note_failure(str(error))
            finally:
                self._tried.set()
            await trio.sleep(CHECK_INTERVAL)

    async def _load(self) -> None:
        version = Version(self.file, self._max_threads)
        unneeded: Version | None = version
        try:
            code = await _wait_for(version.threads.loaded)
            if isinstance(code, str):
                self._failed = version
                self.file.note_failure(code)
            elif not self._is_closed:
                unneeded, self._version = self._version, version
                self.file.note_success()
        finally:
            if unneeded is not None:
                unneeded.release()

    async def acquire(self) -> tuple[Version, Code] | None:
        """The current version, which the caller must release. With None, the file has the problem."""
        if not self._tried.is_set():
            await self._tried.wait()
        if self._is_closed and (self._version is None or not self._version.users):
            if not self.file.origin:
                return None
            # The request began with an earlier configuration, whose code has been stopped since.
            self._version = Version(self.file, self._max_threads)
        elif self._version is None:
            return None
        else:
            self._version.users += 1
        version, code = self._version, None
        try:
            loaded = version.threads.loaded
            code = loaded.result() if loaded.done() else await _wait_for(loaded)
        finally:
            if not isinstance(code, Code):
                version.release()
        if isinstance(code, str):
            self.file.note_failure(code)
            return None
        return version, code

    def close(self) -> None:
        """No configuration uses the adapter any more. Idempotent."""
        if not self._is_closed and self._version is not None:
            self._version.release()
        self._is_closed = True
        self._stop_watching()
        self._tried.set()

    async def wait_closed(self) -> None:
        """Wait for the end of the teardown."""
        if self._version is not None:
            await _wait_for(self._version.threads.closed)


class ThreadedSources(WeakSet[ThreadedSource]):
    """All threaded adapters of a process."""

    async def finish(self) -> None:
        """The proxy is about to exit. One that hangs must not take the time of the others, or of telemetry."""
        sources = tuple(self)
        for source in sources:
            source.close()
        # A collector that is down may have used up the engine's time.
        with trio.move_on_after(EXIT_TIMEOUT, shield=True):
            for source in sources:
                await source.wait_closed()


class Bridge:
    """Lets one call use the proxy from another thread (``ProxyServices``)."""

    def __init__(self, services: ProxyServices) -> None:
        self.now: Callable[[], float] = partial(self._run_sync, services.now)
        self.call_nursery: trio.Nursery | None = None
        self._services = services
        self._token = trio.lowlevel.current_trio_token()

    def count(self, name: str, amount: float) -> None:
        self._run_sync(partial(self._services.count, name, amount))

    def take(self, key: str, requests: int, seconds: float) -> bool:
        return self._run_sync(partial(self._services.take, key, requests, seconds))

    async def fetch(self, method: str, url: str, headers: Mapping[str, str], body: bytes) -> Fetched:
        return await self.run(partial(self._services.fetch, method, url, dict(headers), body))

    def _run_sync(self, function: Callable[[], T]) -> T:
        return trio.from_thread.run_sync(function, trio_token=self._token)

    def run_if_open(self, function: Callable[[trio.Nursery], object]) -> None:
        """Run a function in the proxy's thread, unless the call has ended."""

        def run() -> None:
            if self.call_nursery is None:
                raise MeshdError(CALL_ENDED)
            function(self.call_nursery)

        self._run_sync(run)

    async def run(self, function: Callable[[], Awaitable[T]]) -> T:
        """Wait in asyncio for a function that runs in Trio, at most until the call ends."""
        future: Future[T] = Future()
        future.set_running_or_notify_cancel()

        async def serve() -> None:
            try:
                future.set_result(await function())
            except Exception as error:  # noqa: BLE001 - the adapter gets it
                future.set_exception(error)
            finally:
                if not future.done():
                    future.set_exception(MeshdError(CALL_ENDED))

        self.run_if_open(lambda call_nursery: call_nursery.start_soon(serve))
        return await asyncio.wrap_future(future)


class _RequestCopy(Request):
    __slots__ = ("_bridge", "_headers", "_original")

    def __init__(self, exchange: Exchange, bridge: Bridge) -> None:
        copy = Exchange(exchange.connection, exchange.request.copy(), exchange.started)
        copy.remote_host, copy.request_id = exchange.remote_host, exchange.request_id
        super().__init__(copy, bridge)
        self._bridge = bridge
        self._headers = copy.request.headers
        self._original = exchange

    async def body(self, most: int = DEFAULT_MAX_BODY_SIZE) -> bytes | None:
        return await self._bridge.run(partial(self._original.hold_body, most))


class _ResponseCopy(adapter.Response):
    __slots__ = ("_bridge",)

    def __init__(self, response: Response, headers: Headers, request: _RequestCopy) -> None:
        super().__init__(response.head.status, headers, request, response)
        self._bridge = request._bridge

    async def body(self, most: int = DEFAULT_MAX_BODY_SIZE) -> bytes | None:
        return await self._bridge.run(partial(super().body, most))

    def set_body(self, data: bytes) -> None:
        self._bridge.run_if_open(lambda _: adapter.Response.set_body(self, data))


@contextmanager
def _applying_changes(copy: Headers, original: Headers) -> Iterator[None]:
    """Repeat the changes that happen to a copy during the block."""
    before = copy.copy()
    yield
    # After a timeout, the thread may be in the middle of a change. Copying one list is atomic.
    lines = copy.lines.copy()
    if lines != before.lines:
        after = Headers(b"".join(line + b"\r\n" for line in lines))
        for name in dict.fromkeys((*before.names, *after.names)):
            if (values := after.get_all(name)) != before.get_all(name):
                original.remove(name)
                for value in values:
                    original.add(name, value)


@attrs.frozen(eq=False)
class ThreadedFilter:
    """Calls an adapter outside the proxy's event loop."""

    source: ThreadedSource
    results: Results
    services: ProxyServices

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        acquired = await self.source.acquire()
        if acquired is None:
            return self.results.fail(self.source.file.problem) or await next(exchange)
        version, code = acquired
        try:
            request = _RequestCopy(exchange, Bridge(self.services))
            with _applying_changes(request._headers, exchange.request.headers):
                result = await self._call(version, partial(code.request, request), request, waits=code.request_waits)
            reply = self.results.of_request(result)
            if code.response is not None and reply is None:
                response = await next(exchange)
                return await self._edit(version, code, exchange, response) or response
        finally:
            version.release()
        if reply is None:
            return await next(exchange)
        if code.edits_answers and self.results.is_answer(reply):
            reply.edit = partial(self._edit_answer, exchange)
        return reply

    async def _edit_answer(self, exchange: Exchange, response: Response) -> Reply | None:
        acquired = await self.source.acquire()
        if acquired is None:
            return self.results.fail(self.source.file.problem)
        version, code = acquired
        try:
            return await self._edit(version, code, exchange, response)
        finally:
            version.release()

    async def _edit(self, version: Version, code: Code, exchange: Exchange, response: Response) -> Reply | None:
        if code.response is None:
            return None
        request, headers = _RequestCopy(exchange, Bridge(self.services)), response.head.headers.copy()
        function = partial(code.response, _ResponseCopy(response, headers, request))
        with _applying_changes(headers, response.head.headers):
            result = await self._call(version, function, request, waits=code.response_waits)
        return self.results.of_response(result)

    async def _call(
        self, version: Version, function: Callable[[], Any], request: _RequestCopy, *, waits: bool
    ) -> object:
        started = perf_counter()
        with real_time():
            # The tasks of the bridge pass their errors to the adapter.
            async with trio.open_nursery() as call_nursery:
                request._bridge.call_nursery = call_nursery
                try:
                    result = await version.call(function, self.results.timeout, waits=waits)
                finally:
                    request._bridge.call_nursery = None
                    call_nursery.cancel_scope.cancel()
                    self.results.seconds.inc(perf_counter() - started)
        return result if isinstance(result, outcome.Error) else result.unwrap()
