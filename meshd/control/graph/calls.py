"""The record of all kinds of calls: proxies report them, operators read them, and a file keeps them across restarts."""

from __future__ import annotations

import json
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import parse_qsl

import attrs
import trio

from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.hosts import is_visible
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.requests import Request, Response, Routes, uncached_response
from meshd.control.graph.routes import RouteReports
from meshd.control.registry.status import Node
from meshd.control.state.files import UnreadableState, read_state, set_aside
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.masking import mask_header, mask_paths
from meshd.net.writes import run_write
from meshd.protocol.messages.calls import CallKind, CallReport, ComparedNames, RecordedCalls, RecordedCallsResponse
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.operator import MAX_UPLOAD_SIZE
from meshd.protocol.messages.proxy import read, write
from meshd.telemetry.calls.history import CallRecord, SavedCalls, dump_entries, restore
from meshd.telemetry.calls.paths import fold_path
from meshd.text import format_count
from meshd.unknown import Unknown

log = logging.getLogger(__name__)


SAVE_INTERVAL: Final = 60.0
"""Seconds between two writes of the file. After a crash, the calls of this time are missing."""
SAVE_PAUSE: Final = 0.02
"""Additional seconds for each kind, so that a large record takes less than one percent of a processor."""
MAX_FILE_SIZE: Final = 64 * 1024 * 1024
KINDS_PER_CHECKPOINT: Final = 200
"""The number of kinds after which other tasks run."""


T = TypeVar("T")
Evaluate = Callable[[Sequence[RecordedCalls], TrafficRequest], Awaitable[bytes]]


@attrs.define(eq=False, repr=False)
class RecordedCallsApi:
    """The record, its handlers and its file.

    Args:
        path: The file, in a private directory; None keeps the record only in memory.
        wall_clock: Seconds since the epoch.
        mesh: Returns the present mesh; None if there is none yet.
        names: The headers and claims that its rules compare.
    """

    _path: Path | None
    _wall_clock: Callable[[], float]
    _mesh: Callable[[], Mesh | None]
    _names: Callable[[], ComparedNames]
    evaluate: Evaluate
    """Evaluates calls for an operator."""
    _proposal_delay: Callable[[], float]
    """Returns the seconds that a proposal waits for the reports of the latest calls."""
    record: CallRecord = attrs.field(factory=CallRecord, init=False)
    route_reports: RouteReports = attrs.field(factory=RouteReports, init=False)
    """The latest of the same calls, by route."""
    _changed: bool = attrs.field(default=False, init=False)

    def add(self, calls: RecordedCalls) -> None:
        """Add calls whose reporter was checked."""
        self.record.add(calls)
        self._changed = True
        # An application may call any number of hosts that the mesh does not know.
        if calls.kind.gateway or self._services(calls.kind.service):
            self.route_reports.add(calls, self._wall_clock())

    def callers_report(self, host: str) -> bool:
        """Whether the calls to a host come from the sidecars of its callers, because it selects no workloads."""
        return not any(service.selector for service in self._services(host))

    def long_polls(self, host: str) -> list[str]:
        """The paths that the services of a host declare as long polls."""
        return [path for service in self._services(host) for path in service.long_polls]

    def _services(self, host: str) -> Sequence[Service]:
        mesh = self._mesh()
        return () if mesh is None else mesh.by_host.get(host, ())

    def secret_names(self) -> tuple[str, ...]:
        """The headers that only the rules of the mesh make secret."""
        return self._names().secrets

    def header(self) -> bytes:
        """The value of ``CALLS_HEADER``."""
        return write(self._names())

    def routes(self, polling: ProxyApi, relay: Callable[[RecordedCalls], None] | None = None) -> Routes:
        """The handler for the reports of proxies. ``relay`` sends their calls to the other control planes."""

        async def receive(request: Request) -> Response:
            node, mesh = polling.node_of(request, left=True), self._mesh()
            for calls in read(CallReport, request.body, lenient=True).calls:
                if mesh is not None and is_credible(calls.kind, node, mesh):
                    self.add(calls)
                    if relay is not None:
                        relay(calls)
            return Response(204, headers=())

        return {(b"POST", "/v1/calls"): receive}

    async def show(self, query: str) -> Response:
        """``GET /v1/calls?seconds=3600``: the calls of this time; without it, all calls.

        Raises:
            ConfigError: the query is not valid.
        """
        parameters = dict(parse_qsl(query, keep_blank_values=True))
        seconds = parameters.pop("seconds", "")
        if parameters or not (seconds.isascii() and (seconds.isdigit() or not seconds)) or len(seconds) > 9:
            raise ConfigError("invalid query: expected only seconds, as in ?seconds=3600")
        found = self.record.since(self._wall_clock() - int(seconds) if seconds else 0.0)
        secrets = self._names().secrets
        lines = await _collect_in_slices(json.dumps(write(_masked(each, secrets)).decode()).encode() for each in found)
        body = write(RecordedCallsResponse(left_out=self.record.left_out))[:-1]
        separator = b"," if len(body) > 1 else b""
        body += separator + b'"lines":[%b]}' % b",".join(lines)
        return uncached_response(body)

    async def answer(self, body: bytes) -> Response:
        """``POST /v1/traffic``: the effect of new resources on the calls, or policies for them.

        Raises:
            ConfigError: the request is not valid.
        """
        request = read(TrafficRequest, body, limit=MAX_UPLOAD_SIZE)
        since = self._wall_clock() - request.seconds if request.seconds else 0.0
        if request.proposal:
            await trio.sleep(self._proposal_delay())
        calls = await _collect_in_slices(self.record.since(since))
        if request.time_limit and not calls:
            return uncached_response(write(TrafficResponse()))
        result = await self.evaluate(tuple(calls), request)
        if not request.time_limit and self.record.left_out and self.record.left_out_until >= since:
            response = read(TrafficResponse, result, limit=len(result))
            dropped = f"the record was full, so it dropped {format_count(self.record.left_out, 'kind')} of old calls"
            unknown = (Unknown(dropped, "use a shorter time"), *response.unknown)
            left_out = response.left_out + self.record.left_out
            data = response.data and json.dumps(json.loads(response.data) | {"unknown": [*map(attrs.asdict, unknown)]})
            result = write(attrs.evolve(response, data=data, left_out=left_out, unknown=unknown))
        return uncached_response(result)

    def load(self) -> None:
        """Restore the record of the previous process."""
        if self._path is None:
            return
        try:
            read_state(self._path, self._restore, MAX_FILE_SIZE)
        except UnreadableState as error:
            log.warning("cannot read all recorded calls from disk; `meshd propose` and `--traffic` will miss some")
            set_aside(error)
            # The lines before the damage need a new file.
            self._changed = True

    def _restore(self, data: bytes) -> None:
        restore(self.record, (read(SavedCalls, line, lenient=True) for line in data.splitlines()))

    async def run(self) -> None:
        """Write the file regularly, until cancelled. The last calls are then written, too."""
        try:
            while True:
                await trio.sleep(SAVE_INTERVAL + SAVE_PAUSE * len(self.record))
                self.record.forget(self._wall_clock())
                if self._changed:
                    lines = await _collect_in_slices(self._lines())
                    # Calls that arrive during the write need another one.
                    self._changed = False
                    if not await run_write(partial(self._save, lines)):
                        self._changed = True
        finally:
            if self._changed:
                self._save(list(self._lines()))

    def _lines(self) -> Iterator[bytes]:
        return (write(each) for each in dump_entries(self.record))

    def _save(self, lines: list[bytes]) -> bool:
        if self._path is None:
            return True
        try:
            files.write(self._path, b"\n".join(lines))
        except OSError as error:
            log.warning(
                "cannot write the recorded calls to disk; retrying",
                extra={"file": str(self._path), "error": error.strerror or str(error)},
            )
            return False
        return True


def _masked(calls: RecordedCalls, secrets: Sequence[str]) -> RecordedCalls:
    """The record keeps the true values, because `meshd diff --traffic` evaluates policies with them."""
    # A record is kept for weeks, so it may have paths from before a rule for secrets.
    path = calls.kind.path if mask_paths(calls.kind.path) == calls.kind.path else fold_path(calls.kind.path)
    if not calls.kind.headers and path == calls.kind.path:
        return calls
    headers = tuple((name, mask_header(name, value, secrets)) for name, value in calls.kind.headers)
    return attrs.evolve(calls, kind=attrs.evolve(calls.kind, path=path, headers=headers))


async def _collect_in_slices(items: Iterator[T]) -> list[T]:
    """Collect items. Other tasks run in the meantime, so that a large record does not block the event loop."""
    collected = []
    for number, item in enumerate(items, 1):
        collected.append(item)
        if number % KINDS_PER_CHECKPOINT == 0:
            await trio.lowlevel.checkpoint()
    return collected


def is_sidecar_of(proxy: ProxyAttributes, service: Service) -> bool:
    """Whether a proxy is a sidecar of a service, and so reports the calls to it."""
    in_namespace = proxy.kind == "sidecar" and proxy.namespace == service.namespace
    return in_namespace and bool(service.selector) and selects(service.selector, dict(proxy.labels))


def is_credible(kind: CallKind, node: Node, mesh: Mesh) -> bool:
    """Whether a proxy can know about a call. Policies are proposed from the record, so no workload may invent calls.

    The sidecar of a service reports the calls to it. The sidecar of a caller reports only calls to other hosts.
    """
    services = mesh.by_host.get(kind.service, ())
    # A record has only the host, so a ServiceEntry of another namespace must not add calls to those of a Service.
    services = tuple(each for each in services if each.registry) or services
    if kind.gateway:
        return node.scope.kind == "gateway" and kind.gateway.startswith(f"{node.scope.namespace}/")
    if any(is_sidecar_of(node.scope, service) for service in services):
        return True
    node_identity = node.scope.identity.removeprefix("spiffe://")
    visible = (
        each for each in services if each.registry or is_visible(each.export_to, each.namespace, node.scope.namespace)
    )
    return kind.caller == node_identity and not any(service.selector for service in visible)
