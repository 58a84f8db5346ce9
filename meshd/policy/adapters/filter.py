"""The filter that calls an adapter for each request, and the functions that the adapter can use: metrics, limits and HTTP requests."""

from __future__ import annotations

import json
import logging
from collections.abc import Callable, Mapping
from functools import partial
from time import perf_counter
from typing import Any

import attrs
import trio

from meshd.caches import put_newest
from meshd.certs.tls.clients import client_context
from meshd.errors import ConfigError, MeshdError
from meshd.net.address import Address
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Service, ServiceError, origin_of
from meshd.net.http.headers import ResponseHead
from meshd.net.log_limit import LogLimit
from meshd.policy import adapter
from meshd.policy.adapter import Answer, Fetched, Request
from meshd.policy.adapters.loader import Code, Source, describe_adapter_error
from meshd.policy.adapters.memory import MAX_MEMORY_GROWTH, MemoryUsage
from meshd.policy.adapters.watchdog import AdapterTimeout, Watchdog, WatchedCoroutine
from meshd.policy.context import FilterContext, NotRunInExplanations, ServiceClientContext
from meshd.protocol.snapshot.filters import Adapter
from meshd.request.exchange import Exchange, Filter, HeadFilter, Next, Reply, Response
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
            return Fetched(error.status, {}, error.body)
        fields = {name.decode("latin-1"): value.decode("latin-1") for name, value in response.headers.items()}
        return Fetched(response.status, fields, response.body)

    def _client(self, origin: tuple[str, str, int]) -> ServiceClient:
        deps = self._deps
        if deps is None:
            raise ConfigError("requests to servers are not possible here")
        scheme, host, port = origin
        url = f"{scheme}://{Address(host, port)}"
        return ServiceClient(Service(f"the server at {url}", url, external=True), client_context(deps))


# The filters that call adapters: one for plain functions, and one for ``async`` functions, which may wait.

log = logging.getLogger(__name__)

MEMORY_EXCEEDED = f"it used more than {MAX_MEMORY_GROWTH // MIB} MiB of this proxy's memory"
MAX_TEXT_SIZE = 64 * 1024
"""The maximum size of a response's text in bytes."""


@attrs.define(eq=False)
class AdapterCall:
    """The code, limits and counters of an adapter, for the plain filter and the async filter."""

    name: str
    """The name of the adapter, such as ``shop/hours``."""
    timeout: float
    fail_open: bool
    source: Source
    watchdog: Watchdog
    memory: MemoryUsage
    services: AdapterServices
    log_failure: Callable[[str], None]
    allowed: Counter
    answered: Counter
    failures: Counter
    seconds: Counter

    def handle_failure(self, reason: str) -> Reply | None:
        """The result for a request if the adapter failed."""
        self.failures.inc()
        self.log_failure(reason)
        if self.fail_open:
            return None
        return Reply(
            500, b"policy error", detail=f"adapter_failed[{self.name}]", reason=f"adapter {self.name}: {reason}"
        )

    def to_reply(self, answer: object) -> Reply | None:
        """Convert the return value of the adapter."""
        if answer is None:
            self.allowed.inc()
            return None
        if not isinstance(answer, Answer) or not 200 <= answer.status <= 599:
            return self.handle_failure(
                f"it returned {answer!r:.80}; expected None or an Answer with a status from 200 to 599"
            )
        try:
            headers = tuple((name.lower().encode("ascii"), value.encode()) for name, value in answer.headers.items())
            text = answer.text.encode("utf-8", "replace")[:MAX_TEXT_SIZE]
        except (AttributeError, UnicodeError):
            return self.handle_failure("the text and the headers of its response must be strings")
        if any(b"\n" in value or b"\r" in value or not name for name, value in headers):
            return self.handle_failure("a header of its response has a line break")
        self.answered.inc()
        reason = f"adapter {self.name} responded with {answer.status}"
        return Reply(answer.status, text, headers, detail=f"adapter_answered[{self.name}]", reason=reason)

    def edit_response(self, exchange: Exchange, response: ResponseHead) -> None:
        """Let the adapter change a response."""
        code = self.source.code
        if code is None or code.response is None:
            return
        self.watchdog.begin(self.timeout, perf_counter())
        try:
            code.response(adapter.Response(response.status, response.headers, Request(exchange, self.services)))
        except (AdapterTimeout, Exception) as error:  # noqa: BLE001 - whatever a user's code raises
            self.log_failure(self.describe(error))
        finally:
            self.watchdog.end()

    def describe(self, error: BaseException) -> str:
        """The reason for an exception of the adapter, or for its timeout."""
        if isinstance(error, AdapterTimeout):
            return f"it did not return within {self.timeout:g} s"
        return f"it raised {describe_adapter_error(error, self.source.origin)}"


class PlainAdapterFilter:
    """The head filter for a plain function."""

    __slots__ = ("_call",)

    def __init__(self, call: AdapterCall) -> None:
        self._call = call

    def request(self, exchange: Exchange) -> Reply | None:
        call = self._call
        started = perf_counter()
        code = call.source.current_code(started)
        if code is None:
            return call.handle_failure(call.source.problem)
        call.memory.begin(code)
        call.watchdog.begin(call.timeout, started)
        try:
            answer = code.request(Request(exchange, call.services))
        except (AdapterTimeout, Exception) as error:  # noqa: BLE001 - whatever a user's code raises
            return call.handle_failure(call.describe(error))
        finally:
            call.watchdog.end()
            call.memory.end()
            call.seconds.inc(perf_counter() - started)
        if answer is None:
            call.allowed.inc()
            return None
        return call.to_reply(answer)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        self._call.edit_response(exchange, response)


class AsyncAdapterFilter:
    """The filter for an ``async`` function."""

    __slots__ = ("_call",)

    def __init__(self, call: AdapterCall) -> None:
        self._call = call

    async def __call__(self, exchange: Exchange, next: Next) -> Response | Reply:
        call = self._call
        request = Request(exchange, call.services)
        reply = await self._run(lambda code: code.request(request), call.to_reply)
        if reply is not None:
            return reply
        response = await next(exchange)
        code = call.source.code
        if code is None or code.response is None or not code.response_waits:
            call.edit_response(exchange, response.head)
            return response
        method, head = code.response, response.head
        adapter_response = adapter.Response(head.status, head.headers, request, response)
        # The method may have to remove secrets from the body, so its failure is that of the request.
        return await self._run(lambda _: method(adapter_response), lambda _: None) or response

    async def _run(self, start: Callable[[Code], Any], finish: Callable[[object], Reply | None]) -> Reply | None:
        call = self._call
        started = perf_counter()
        code = call.source.current_code(started)
        if code is None:
            return call.handle_failure(call.source.problem)
        answer: Any = None
        try:
            with trio.fail_after(call.timeout):
                answer = await WatchedCoroutine(
                    start(code), call.watchdog, call.timeout, partial(call.memory.begin, code), call.memory.end
                )
        except (trio.TooSlowError, AdapterTimeout):
            return call.handle_failure(call.describe(AdapterTimeout()))
        except MeshdError as error:
            return call.handle_failure(str(error))
        except Exception as error:  # noqa: BLE001 - whatever a user's code raises
            return call.handle_failure(call.describe(error))
        finally:
            call.seconds.inc(perf_counter() - started)
        return finish(answer)


def make_adapter(specification: Adapter, context: FilterContext) -> HeadFilter | Filter:
    """Create the filter of an adapter."""
    if context.surroundings is None:
        function = f"{specification.name} of {specification.file}"
        detail = f"{function} decides on the proxy's machine; explanations do not run it"
        return NotRunInExplanations("adapter", specification.resource, detail)
    name = specification.resource.partition(" ")[2]
    registry = context.registry
    outcomes = registry.counter(
        "meshd_adapter_requests_total", "Requests by the decision of the adapter.", ("adapter", "outcome")
    )
    seconds = registry.counter("meshd_adapter_seconds_total", "Seconds that adapters needed.", ("adapter",))
    watchdog = context.kept.find("adapter watchdog", Watchdog)
    key = (Adapter, specification)
    services = context.kept.find((*key, "services"), lambda: AdapterServices(name, context), AdapterServices.close)
    source: Source = context.kept.find(
        (*key, "source"),
        lambda: Source(
            context.adapters, specification.file, specification.name, json.loads(specification.settings), watchdog
        ),
    )
    memory = context.kept.find(
        (*key, "memory"), lambda: MemoryUsage(context.memory, partial(source.disable, MEMORY_EXCEEDED))
    )
    timers = context.surroundings.timers
    log_limit = context.kept.find("adapter log", lambda: LogLimit(timers))

    def log_failure(reason: str) -> None:
        log_limit.log(log, logging.ERROR, "an adapter failed", kind={"adapter": name}, extra={"error": reason})

    counters = (*(outcomes.labels(name, each) for each in ("allowed", "answered", "failed")), seconds.labels(name))
    call = AdapterCall(
        name, specification.timeout, specification.fail_open, source, watchdog, memory, services, log_failure, *counters
    )
    code = source.current_code(perf_counter())
    return AsyncAdapterFilter(call) if code is not None and code.waits else PlainAdapterFilter(call)
