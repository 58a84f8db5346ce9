"""The filter that calls an adapter for each request, and the functions that the adapter can use: metrics, limits and HTTP requests."""

from __future__ import annotations

import json
import logging
import math
import zlib
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from time import perf_counter
from typing import Any

import attrs
import outcome
import trio

from meshd.caches import put_newest
from meshd.certs.tls.clients import client_context
from meshd.errors import ConfigError
from meshd.masking import mask_url
from meshd.net.address import Address
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Service, ServiceError, origin_of
from meshd.net.log_limit import LogLimit
from meshd.policy import adapter
from meshd.policy.adapter import Fetched, FetchedFields, Request
from meshd.policy.adapters.code import Code
from meshd.policy.adapters.loader import AdapterFile, ProblemTarget, Source
from meshd.policy.adapters.memory import MAX_MEMORY_GROWTH, MemoryUsage
from meshd.policy.adapters.results import Results
from meshd.policy.adapters.stalls import MIN_STALL, Stalls
from meshd.policy.adapters.verdicts import judge_request, judge_response
from meshd.policy.adapters.watchdog import AdapterTimeout, Watchdog, WatchedCoroutine
from meshd.policy.context import FilterContext, NotRunInExplanations, ServiceClientContext
from meshd.protocol.snapshot.filters import Adapter
from meshd.request.exchange import Exchange, Filter, HeadFilter, Next, ReadsResponse, Reply, Response
from meshd.telemetry.metrics.prometheus import Counter, Family
from meshd.units import MIB

MAX_KEYS = 10_000
"""The maximum number of keys for ``take``. Beyond it, the key with the oldest use is forgotten."""
MAX_SERVERS = 32


class AdapterServices:
    """Implements ``ProxyServices`` for one adapter. It continues to exist when the configuration changes."""

    def __init__(self, name: str, context: FilterContext) -> None:
        self.now: Callable[[], float] = context.wall_clock
        self._adapter = name
        self._deps: ServiceClientContext | None = context.surroundings
        self._counts: Family[Counter] = context.registry.counter(
            "meshd_adapter_counts_total", "Values that adapters counted.", ("adapter", "name")
        )
        self._levels: dict[str, tuple[float, float]] = {}
        self._clients: dict[tuple[str, str, int], ServiceClient] = {}

    def close(self) -> None:
        """No configuration uses the adapter any more."""
        for client in self._clients.values():
            client.close()

    def count(self, name: str, amount: float) -> None:
        self._counts.labels(self._adapter, name).inc(amount)

    def take(self, key: str, requests: int, seconds: float) -> bool:
        now = trio.current_time()
        level, since = self._levels.pop(key, (0.0, now))
        level = max(0.0, level - (now - since) * requests / seconds)
        fits = level + 1 <= requests
        put_newest(self._levels, key, (level + fits, now), MAX_KEYS)
        return fits

    async def fetch(self, method: str, url: str, headers: Mapping[str, str], body: bytes) -> Fetched:
        origin = origin_of(url)
        client = self._clients.get(origin)
        if client is None:
            client = self._clients[origin] = self._client(origin)
            if len(self._clients) > MAX_SERVERS:
                self._clients.pop(next(iter(self._clients))).close()
        path = url.partition("://")[2].partition("/")[2]
        try:
            response = await client.request(method.upper(), path, headers=tuple(headers.items()), body=body)
        except ServiceError as error:
            if not error.status:
                raise
            return Fetched(error.status, FetchedFields(), error.body)
        fields = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in response.headers.items()]
        return Fetched(response.status, FetchedFields(fields), response.body)

    def _client(self, origin: tuple[str, str, int]) -> ServiceClient:
        deps = self._deps
        if deps is None:
            raise ConfigError("requests to servers are not possible here")
        scheme, host, port = origin
        url = f"{scheme}://{Address(host, port)}"
        return ServiceClient(Service(f"the server at {mask_url(url)}", url, external=True), client_context(deps))


log = logging.getLogger(__name__)

MEMORY_EXCEEDED = f"it used more than {MAX_MEMORY_GROWTH // MIB} MiB of this proxy's memory"


@attrs.frozen(eq=False)
class InlineFilter:
    """Calls an adapter in the proxy's event loop. Its file may change between plain and ``async`` at any time."""

    source: Source
    results: Results
    services: AdapterServices
    watchdog: Watchdog
    memory: MemoryUsage
    stalls: Stalls

    def may_wait(self, exchange: Exchange) -> bool:
        """Whether this request needs a cancel scope, which costs more than a plain function."""
        code = self.source.current_code(exchange.started)
        return code is not None and (code.request_waits or code.response_waits)

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        code = self.source.current_code(exchange.started)
        if code is None:
            return self.results.fail(self.source.file.problem) or await next(exchange)
        request = Request(exchange, self.services)
        if code.request_waits:
            result = await self._call_async(code, code.request, request)
            adapter.release_fetched(request)
        else:
            result = self._call(code, code.request, request)
        reply = self.results.of_request(judge_request(result, self.results.origin, self.results.timeout))
        if reply is not None:
            if code.edits_answers and self.results.is_answer(reply):
                reply.edit = partial(self._edit, code, request)
            return reply
        if code.response is None:
            return await next(exchange)
        exchange.set_state(ReadsResponse())
        response = await next(exchange)
        return await self._edit(code, request, response) or response

    async def _edit(self, code: Code, request: Request, response: Response) -> Reply | None:
        assert code.response is not None
        argument = adapter.Response(response.head.status, response.head.headers, request, response)
        if code.response_waits:
            result = await self._call_async(code, code.response, argument)
            adapter.release_fetched(request)
        else:
            result = self._call(code, code.response, argument)
        return self.results.of_response(judge_response(result, self.results.origin, self.results.timeout))

    def _call(self, code: Code, function: Callable[[Any], object], argument: object) -> object:
        self.memory.begin(code)
        started, timeout = perf_counter(), self.results.timeout
        result = self.watchdog.call(function, argument, timeout, started)
        seconds = perf_counter() - started
        self.memory.end()
        self.results.seconds.inc(seconds)
        self.stalls.calls += 1
        if seconds > MIN_STALL:
            self.stalls.add(seconds, timed_out=seconds >= timeout)
        return result

    async def _call_async(self, code: Code, function: Callable[[Any], Any], argument: object) -> object:
        started, timeout, steps = perf_counter(), self.results.timeout, _Steps(self, code)
        self.stalls.calls += 1
        result: object = None
        with trio.move_on_after(timeout) as scope:
            result = await outcome.acapture(steps.watch, function, argument)
        self.results.seconds.inc(perf_counter() - started)
        if scope.cancel_called or steps.timed_out:
            result = outcome.Error(AdapterTimeout())
        if isinstance(result, outcome.Value):
            return result.value
        # The interruption may have hit the end of the last step.
        self.watchdog.end()
        # If the request itself is cancelled, the adapter has not failed.
        await trio.lowlevel.checkpoint_if_cancelled()
        return result


@attrs.define(eq=False)
class _Steps:
    """Measures and limits the steps of one ``async`` call (``StepWatcher``)."""

    filter: InlineFilter
    code: Code
    started: float = 0.0
    interruptions: int = 0
    timed_out: bool = False

    def watch(self, function: Callable[[Any], Any], argument: object) -> Awaitable[object]:
        return WatchedCoroutine(function(argument), self, self.filter.results.timeout)

    def begin(self, seconds: float, now: float) -> None:
        self.started, self.interruptions = now, self.filter.watchdog.interruptions
        self.filter.memory.begin(self.code)
        self.filter.watchdog.begin(seconds, now)

    def end(self) -> None:
        self.filter.watchdog.end()
        self.filter.memory.end()
        self.timed_out |= self.filter.watchdog.interruptions != self.interruptions
        if (seconds := perf_counter() - self.started) > MIN_STALL:
            self.filter.stalls.add(seconds, timed_out=self.timed_out)


def make_adapter(specification: Adapter, context: FilterContext) -> HeadFilter | Filter:
    """Create the filter of an adapter."""
    if context.surroundings is None:
        function = f"{specification.name} of {specification.file}"
        detail = f"{function} runs in the proxy; `meshd explain` does not run it"
        return NotRunInExplanations("adapter", specification.resource, detail)
    name = specification.resource.partition(" ")[2]
    registry = context.registry
    outcomes = registry.counter(
        "meshd_adapter_requests_total", "Requests by the decision of the adapter.", ("adapter", "outcome")
    )
    seconds = registry.counter("meshd_adapter_seconds_total", "Seconds that adapters needed.", ("adapter",))
    key = (Adapter, specification)
    services = context.kept.find((*key, "services"), lambda: AdapterServices(name, context), AdapterServices.close)
    file = AdapterFile(context.adapters, specification.file, specification.name, json.loads(specification.settings))
    timers = context.surroundings.timers
    log_limit = context.kept.find("adapter log", lambda: LogLimit(timers))

    def log_failure(reason: str) -> None:
        log_limit.log(log, logging.ERROR, "an adapter failed", kind={"adapter": name}, extra={"error": reason})

    counters = (*(outcomes.labels(name, each) for each in ("allowed", "answered", "failed")), seconds.labels(name))
    results = Results(name, file.origin, specification.timeout, specification.fail_open, log_failure, *counters)
    if specification.threads:
        # Only these adapters need child processes.
        from meshd.policy.adapters.threaded import ThreadedFilter, find_supervisor

        return ThreadedFilter(find_supervisor(file, specification, context), results, services)
    watchdog = Watchdog.of_process()
    stalls = context.kept.find(
        (*key, "stalls"), lambda: Stalls(specification.resource, specification.file), Stalls.clear, drains=False
    )
    source = context.kept.find((*key, "source"), lambda: Source(file, watchdog, stalls.report))
    memory = context.kept.find(
        (*key, "memory"), lambda: MemoryUsage(context.memory, partial(source.disable, MEMORY_EXCEEDED))
    )
    source.current_code(-math.inf)
    start_watching = partial(context.surroundings.tasks.start, source.watch)
    context.kept.find((*key, "watch"), start_watching, lambda stop: stop(), drains=False)
    _report_problems(source.file, specification, context)
    return InlineFilter(source, results, services, watchdog, memory, stalls)


def _report_problems(file: AdapterFile, specification: Adapter, context: FilterContext) -> None:
    """Send the problems of a file to `meshd check`, until no configuration has this adapter."""
    assert context.surroundings is not None
    # The previous version of a changed Adapter ends later, and must not clear the problem of the new one.
    part = f"{specification.file} {zlib.crc32(repr(specification).encode())}"
    target = ProblemTarget(context.surroundings.report_problem, specification.resource, part)
    key = (Adapter, specification, "problem")
    context.kept.find(key, lambda: file.report_to(target), lambda _: file.report_to(None), drains=False)
