"""The API that proxies use: registration, polls for configuration, parts of snapshots and secrets.

A proxy can read only its own configuration. Its scope comes from its certificate and its registration. It can fetch
only the parts of its own last versions, and only the secrets that its present configuration names.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TypeVar

import attrs
import trio

from meshd.certs.spiffe.id import SpiffeId
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.api.requests import JSON, NO_STORE, Refusal, Request, Response
from meshd.control.audit import AuditWriteError
from meshd.control.graph.builder import report_interval
from meshd.control.publisher import PublishedConfig, Publisher
from meshd.control.registry.proxies import Nodes, TooManyNodes
from meshd.control.registry.status import Node, NodeKey
from meshd.control.registry.targets import locate_metrics
from meshd.control.sources.sidecars.workloads import THIS_MACHINE, Workload
from meshd.errors import ConfigError
from meshd.net.batches import split_by_size
from meshd.net.http.headers import Headers
from meshd.net.shares import is_share_used
from meshd.protocol.messages.certs import CERTIFICATES_HEADER, CertificateReport
from meshd.protocol.messages.graph import CALLS_HEADER, SIGNALS_HEADER
from meshd.protocol.messages.problems import LINK_PROBLEM_HEADER, OPEN_APPLICATION_HEADER, RECORDING_PROBLEM_HEADER
from meshd.protocol.messages.proxy import (
    BUNDLE_HEADER,
    FORMAT_HEADER,
    GENERATION_HEADER,
    MAX_BATCH_PARTS,
    MAX_SECRET_BATCH_SIZE,
    METRICS_HEADER,
    PRIVATE_METRICS_HEADER,
    PROCESS_HEADER,
    STATUS_HEADER,
    PartsRequest,
    PollStatus,
    Registration,
    RegistrationReply,
    SecretResponse,
    SecretsRequest,
    format_of,
    is_name,
    read,
    write,
)
from meshd.protocol.messages.reports import (
    DIFFERENCES_HEADER,
    EJECTED_HEADER,
    FAILED_CONNECTS_HEADER,
    NO_EJECTIONS,
    PROBLEMS_HEADER,
    REFUSED_CALLERS_HEADER,
    UNREACHABLE_HEADER,
    DifferenceReport,
    FailedLinks,
    ProblemReport,
    one_line,
)
from meshd.protocol.snapshot.decoder import MAX_INLINE_SIZE, NEWS_HEADER, ON_DEMAND_HEADER
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.packs import join_packs
from meshd.units import SECONDS

T = TypeVar("T")

_VERSION = re.compile(rb'(?:W/)?"([0-9a-f]{64})"')
_WAIT = re.compile(rb"(?:^|[,;]\s*)wait=(\d{1,6})\b")

LINES_CONTENT_TYPE = (b"content-type", b"application/jsonl")
BYTES_CONTENT_TYPE = (b"content-type", b"application/octet-stream")

SecretLookup = Callable[[ProxyAttributes, str], SecretResponse | None]
"""Returns a secret for a scope; None if there is none."""
SecretCheck = Callable[[ProxyAttributes, Sequence[str]], Awaitable[None]]
"""Raises Refusal unless Kubernetes RBAC lets a scope have these secrets."""


@attrs.frozen
class PollLimits:
    """How long polls wait, and how many may wait."""

    max_wait: float = 60 * SECONDS
    start_wait: float = 5 * SECONDS
    """How long a poll waits while the control plane has not read its store yet."""
    max_waiting: int = 20_000
    """Source: 24 to 29 KiB for each waiting connection, measured: half a gigabyte."""
    max_waiting_per_node: int = 4
    """A proxy sends one poll at a time. More polls come from failed connections."""


Header = tuple[bytes, bytes]


@attrs.define(eq=False)
class PendingRequest:
    """A request that some proxies have not received yet."""

    header: Callable[[], Header]
    """Makes the header that contains the request. It is made just before it is sent, because it may contain an age."""
    unsent: set[NodeKey]


class ProxyRequests:
    """Requests to many proxies. Each proxy receives them with the response to its poll."""

    def __init__(self) -> None:
        self._open: list[PendingRequest] = []

    @contextmanager
    def sending(self, header: Callable[[], Header], nodes: Iterable[NodeKey]) -> Iterator[None]:
        """Send a request to these proxies while the block runs. The caller must wake their polls."""
        request = PendingRequest(header, set(nodes))
        self._open.append(request)
        try:
            yield
        finally:
            self._open.remove(request)

    def pending(self, node: NodeKey) -> bool:
        """Return whether there is a request that this proxy has not received."""
        return any(node in request.unsent for request in self._open)

    def take(self, node: NodeKey) -> tuple[Header, ...]:
        """Return the headers with the requests for this proxy. Each request is sent to it once."""
        requests = [request for request in self._open if node in request.unsent]
        for request in requests:
            request.unsent.remove(node)
        return tuple(request.header() for request in requests)


@attrs.define(eq=False, repr=False)
class ProxyApi:
    """The handlers for proxies."""

    _publisher: Publisher[object, ProxyAttributes]
    _nodes: Nodes
    _epoch: str
    _bundle_version: Callable[[], str]
    _secrets: SecretLookup
    _limits: PollLimits
    _refusal: Callable[[Workload], str]
    _wait_ports_decided: Callable[[Workload], Awaitable[None]]
    _record: Callable[..., None]
    _check_secrets: SecretCheck | None
    _calls: Callable[[], bytes]
    """Returns the value of ``CALLS_HEADER``, b"" for none. ``ApiContext`` describes the fields above."""
    _may_send_bundle: Callable[[], bool]
    broadcasts: ProxyRequests = attrs.field(factory=ProxyRequests, init=False)
    _waiting: dict[NodeKey, int] = attrs.field(factory=dict, init=False)
    _waiting_by_identity: Counter[str] = attrs.field(factory=Counter, init=False)
    waiting: int = attrs.field(default=0, init=False)
    """The number of waiting polls."""
    _draining: bool = attrs.field(default=False, init=False)
    _interruptions: int = attrs.field(default=0, init=False)

    def end_polls(self) -> None:
        """Respond to every waiting poll now."""
        self._interruptions += 1
        self._publisher.wake()

    def drain(self) -> None:
        """Respond to every waiting poll now, and let no more polls wait."""
        self._draining = True
        self._publisher.wake()

    async def register(self, request: Request) -> Response:
        """``PUT /v1/registration``."""
        spiffe, key = self._identify(request)
        metrics = (request.headers.get(METRICS_HEADER) or b"").decode("latin-1")
        origin = request.caller.peer.host if request.caller.from_outside else ""
        is_private = request.headers.get(PRIVATE_METRICS_HEADER) is not None
        registration = locate_metrics(read(Registration, request.body), metrics, origin, is_private=is_private)
        workload = Workload(
            spiffe.namespace, spiffe.service_account, key.name, registration, machine=origin or THIS_MACHINE
        )
        workload = attrs.evolve(workload, refused=self._refusal(workload))
        before = self._nodes.get(key)
        if workload.refused and (before is None or before.workload.refused != workload.refused):
            log_fields = {"identity": str(spiffe), "node": key.name, "peer": str(request.caller.peer)}
            with suppress(AuditWriteError):
                # The event is also in the log. A full disk is no reason to withhold the configuration from the proxy.
                self._record("endpoint_refused", **log_fields, reason=workload.refused)
        scope = before.scope if before else None
        try:
            expiry, via = request.caller.certificate_expiry, request.caller.from_outside
            connection, process = str(request.caller.peer), (request.headers.get(PROCESS_HEADER) or b"")[:64]
            node = self._nodes.register(
                key, workload, spiffe.trust_domain, expiry, via=via, connection=connection, process=process
            )
        except TooManyNodes as error:
            raise Refusal(429, "too_many_nodes", str(error), retry_after=30 * SECONDS) from error
        node.serial = request.caller.serial
        if request.headers.get(STATUS_HEADER) is not None:
            # The proxy also knows other control planes, and polls one of them.
            self._nodes.distrust_restored()
            self._nodes.report(node, _read_poll_status(request.headers), format_of(request.headers))
            if node.sent_bundle and key not in self._waiting:
                # It has polled here before, and its polls may hang.
                node.compare_version(self.version_of(node), trio.current_time())
        self._store_reports(node, request.headers)
        node.failed_links = read_report(request.headers, UNREACHABLE_HEADER, FailedLinks())
        if scope is not None and scope != node.scope:
            self._publisher.wake()
        ttl = max(1, int(self._nodes.limits.ttl))
        calls = self._calls()
        return Response(
            200,
            write(RegistrationReply(ttl, str(spiffe), workload.refused)),
            (
                JSON,
                (FORMAT_HEADER, str(FORMAT).encode()),
                (SIGNALS_HEADER, str(report_interval(len(self._nodes))).encode()),
                *(((CALLS_HEADER, calls),) if calls else ()),
            ),
        )

    async def unregister(self, request: Request) -> Response:
        """``DELETE /v1/registration``."""
        _, key = self._identify(request)
        if self._nodes.remove(key):
            self._publisher.wake()
        elif key in self._nodes.remote:
            raise Refusal(409, "other_replica", f"the proxy {key.name} is registered at another control plane")
        return Response(204, headers=())

    async def config(self, request: Request) -> Response:
        """``GET /v1/config``: the manifest, immediately or when it changes.

        Cancellation: the client has disconnected. Its proxy must return within the grace period.
        """
        node = self.node_of(request)
        status = _read_poll_status(request.headers)
        self._nodes.report(node, status, format_of(request.headers))
        self._store_reports(node, request.headers)
        node.trusts = (request.headers.get(BUNDLE_HEADER) or b"").decode("ascii", "replace")
        versions = known_versions(request.headers)
        try:
            return await self._poll(request, node, status, versions)
        except Refusal as refusal:
            if refusal.status != 503 or status.applied not in versions or not self._needs_bundle(node):
                raise
        # A ban must not wait for a configuration, and proxies fetch the bundle only after a successful poll.
        return Response(304, headers=self._poll_headers(status.applied))

    def _needs_bundle(self, node: Node) -> bool:
        return node.trusts not in ("", self._bundle_version()) and self._may_send_bundle()

    def _poll_headers(self, version: str) -> tuple[Header, ...]:
        return (
            (b"etag", f'"{version}"'.encode()),
            (FORMAT_HEADER, str(FORMAT).encode()),
            (BUNDLE_HEADER, self._bundle_version().encode()),
            (GENERATION_HEADER, f"{self._epoch}.{self._publisher.generation}".encode()),
            NO_STORE,
        )

    async def _poll(self, request: Request, node: Node, status: PollStatus, versions: frozenset[str]) -> Response:
        reads = node.scope.reads
        try:
            if not self._publisher.generation and not (status.applied and self._needs_bundle(node)):
                # The control plane has just started. A short delay is better than an error and a retry.
                await self._wait_change(node, frozenset(), self._limits.start_wait)
            if not status.applied:
                await self._wait_ports_decided(node.workload)
            if status.applied and not node.sent_bundle:
                await self._wait_registrations(node, versions)
            scope = node.scope
            if scope.reads != reads:
                # A process of another release with the same name has polled meanwhile.
                scope = attrs.evolve(scope, reads=reads)
            published = await self._latest(scope, versions)
            # The proxy may have registered again meanwhile, or its next process may have begun to poll.
            while scope != node.scope and (scope.reads, scope.packs) == (node.scope.reads, node.scope.packs):
                published = await self._latest(scope := node.scope, versions)
            wait = self._poll_time(node, request.headers) if scope == node.scope else 0.0
            node.compare_version(published.version, trio.current_time())
            if published.version in versions and wait > 0:
                published = await self._wait_change(node, versions, wait) or published
                scope = node.scope
                node.compare_version(published.version, trio.current_time())
        except trio.Cancelled:
            # During a hot restart, another process of the same proxy may be polling.
            if node.key not in self._waiting:
                self._nodes.poll_interrupted(node)
            raise
        if node.key not in self._waiting:
            self._nodes.expect_poll(node)
        node.sent_bundle = self._bundle_version()
        headers = (*self._poll_headers(published.version), *self.broadcasts.take(node.key))
        if published.version in versions:
            return Response(304, headers=headers)
        return self._config_response(request, scope, published, versions, headers)

    def _poll_time(self, node: Node, headers: Headers) -> float:
        # Roots and bans may have changed between two polls, or while no control plane ran.
        has_old_bundle = (node.sent_bundle or node.trusts) not in ("", self._bundle_version())
        if self._draining or has_old_bundle or self.broadcasts.pending(node.key):
            return 0.0
        return min(preferred_wait(headers), self._limits.max_wait)

    async def _wait_registrations(self, node: Node, versions: frozenset[str]) -> None:
        """Let a running proxy keep its configuration while ours may lack the endpoints of proxies that have not returned."""
        while trio.current_time() < (end := self._nodes.incomplete_until(node)):
            changed = self._publisher.changed
            if (await self._latest(node.scope, ())).version in versions:
                return
            if self._draining or self._needs_bundle(node):
                raise Refusal(503, "not_ready", "the control plane does not know all proxies yet", retry_after=SECONDS)
            with trio.move_on_at(end):
                await changed.wait()

    def _config_response(
        self,
        request: Request,
        scope: ProxyAttributes,
        published: PublishedConfig,
        versions: frozenset[str],
        headers: tuple[Header, ...],
    ) -> Response:
        """The response with a manifest. It also has the new parts and packs, if the proxy accepts so many bytes."""
        accepted = request.headers.get(NEWS_HEADER) or b""
        max_size = min(int(accepted), MAX_INLINE_SIZE) if accepted.isdigit() and len(accepted) < 10 else 0
        parts = self._publisher.new_parts(scope, published, versions, max_size) if max_size else ()
        if not parts:
            return Response(200, published.manifest, (JSON, *headers))
        headers = ((NEWS_HEADER, str(len(parts)).encode()), *headers)
        body = b"\n".join((published.manifest, *parts))
        packs = join_packs(self._publisher.new_packs(scope, published, versions, max_size - len(body)))
        if not packs:
            return Response(200, body, (LINES_CONTENT_TYPE, *headers))
        return Response(200, body + packs, (BYTES_CONTENT_TYPE, (ON_DEMAND_HEADER, str(len(packs)).encode()), *headers))

    async def parts(self, request: Request) -> Response:
        """``POST /v1/parts``: several parts, each on its own line, in the order of the request."""
        node = self.node_of(request)
        digests = read(PartsRequest, request.body).digests[:MAX_BATCH_PARTS]
        lines = map(_require_part, digests, self._publisher.parts(node.scope, digests))
        # The last line also needs a line end.
        return Response(200, b"\n".join((*lines, b"")), (LINES_CONTENT_TYPE, NO_STORE))

    async def packs(self, request: Request) -> Response:
        """``POST /v1/packs``: several packs, each after its length, in the order of the request."""
        node = self.node_of(request)
        digests = dict.fromkeys(read(PartsRequest, request.body).digests)
        packs = [_require_part(digest, self._publisher.pack(node.scope, digest)) for digest in digests]
        return Response(200, join_packs(packs), (BYTES_CONTENT_TYPE, NO_STORE))

    async def secrets(self, request: Request) -> Response:
        """``POST /v1/secrets``: the first of the wanted secrets that fit into a response, each on its own line."""
        node = self.node_of(request)
        names = read(SecretsRequest, request.body).names
        if self._check_secrets is not None:
            await self._check_secrets(node.scope, names)
        lines = (self._written_secret(node, name) + b"\n" for name in names)
        batches = split_by_size(lines, len, MAX_SECRET_BATCH_SIZE)
        return Response(200, b"".join(next(batches, [])), (LINES_CONTENT_TYPE, NO_STORE))

    def _written_secret(self, node: Node, name: str) -> bytes:
        secret = self._secrets(node.scope, name) if name in self._current(node.scope).secrets else None
        if secret is None:
            raise Refusal(404, "no_secret", f"the configuration of {node.key.name} names no secret {name[:80]!r}")
        return write(secret)

    def version_of(self, node: Node) -> str:
        """Return the version that a proxy should run now, "" if there is none, or none that it can run."""
        published = self._publisher.usable(node.scope)
        is_old = self._publisher.is_pending(node.scope) or self._publisher.deviation(node.scope).held_back
        return published.version if published and not is_old else ""

    async def _wait_change(self, node: Node, versions: frozenset[str], wait: float) -> PublishedConfig | None:
        identity = node.key.spiffe_id
        if is_share_used(self._waiting_by_identity[identity], self._limits.max_waiting - self.waiting):
            raise Refusal(429, "too_many_polls", "too many polls are waiting", retry_after=5 * SECONDS)
        if self._waiting.get(node.key, 0) >= self._limits.max_waiting_per_node:
            raise Refusal(
                429,
                "too_many_polls",
                f"the proxy {node.key.name} already has several waiting polls",
                retry_after=SECONDS,
            )
        reads, packs = node.scope.reads, node.scope.packs
        bundle, interruptions = self._bundle_version(), self._interruptions

        def scope_of() -> ProxyAttributes | None:
            if self._draining or self._interruptions != interruptions:
                return None
            if self._bundle_version() != bundle or self.broadcasts.pending(node.key):
                return None
            present = self._nodes.get(node.key)
            # During a hot restart of a proxy two processes poll. The old process must not get the configuration of the
            # new one.
            return present.scope if present and (present.scope.reads, present.scope.packs) == (reads, packs) else None

        self._waiting[node.key] = self._waiting.get(node.key, 0) + 1
        self._waiting_by_identity[identity] += 1
        self.waiting += 1
        try:
            return await self._publisher.wait(scope_of, versions, wait)
        finally:
            self.waiting -= 1
            self._waiting_by_identity[identity] -= 1
            if not self._waiting_by_identity[identity]:
                del self._waiting_by_identity[identity]
            self._waiting[node.key] -= 1
            if not self._waiting[node.key]:
                del self._waiting[node.key]

    def _store_reports(self, node: Node, headers: Headers) -> None:
        """Store the additional reports of a proxy."""
        self._nodes.set_packs(node, packs=headers.get(ON_DEMAND_HEADER) is not None)
        node.counts_calls = headers.get(CALLS_HEADER) is not None
        node.certificates = read_report(headers, CERTIFICATES_HEADER, CertificateReport())
        ejections = read_report(headers, EJECTED_HEADER, NO_EJECTIONS)
        node.refused_callers = read_problems(headers, REFUSED_CALLERS_HEADER)
        node.problems = read_problems(headers, PROBLEMS_HEADER)
        node.differences = read_report(headers, DIFFERENCES_HEADER, DifferenceReport())
        node.ejections, node.reported_at = ejections, trio.current_time()
        self._nodes.set_failed_connects(node, read_report(headers, FAILED_CONNECTS_HEADER, FailedLinks()))
        node.has_open_application = headers.get(OPEN_APPLICATION_HEADER) == b"1"
        node.link_problem = _header_line(headers, LINK_PROBLEM_HEADER)
        node.recording_problem = _header_line(headers, RECORDING_PROBLEM_HEADER)

    def _current(self, scope: ProxyAttributes) -> PublishedConfig:
        try:
            return _require_published(self._publisher.current(scope))
        except ConfigError as error:
            raise _not_compiled(error) from error

    async def _latest(self, scope: ProxyAttributes, versions: Collection[str]) -> PublishedConfig:
        try:
            return _require_published(await self._publisher.latest(scope, versions))
        except ConfigError as error:
            raise _not_compiled(error) from error

    def _identify(self, request: Request) -> tuple[SpiffeId, NodeKey]:
        spiffe = request.caller.spiffe
        if spiffe is None:
            raise Refusal(
                401,
                "certificate_required",
                "this request needs a client certificate of the mesh",
                hint="get a certificate at POST /v1/certificates with a join token",
            )
        if not spiffe.namespace:
            raise Refusal(
                403, "no_workload", f"{spiffe} does not have the form spiffe://DOMAIN/ns/NAMESPACE/sa/ACCOUNT"
            )
        if not is_name(request.caller.node):
            raise Refusal(400, "node_required", "the header meshd-node with the name of the node is missing")
        return spiffe, NodeKey(str(spiffe), request.caller.node)

    def node_of(self, request: Request, *, left: bool = False) -> Node:
        """Return the registered proxy that sent the request. ``left``: also accept a recently unregistered one.

        Raises:
            Refusal: the request has no workload certificate, or the proxy is not registered.
        """
        _, key = self._identify(request)
        node = self._nodes.get_recent(key) if left else self._nodes.get(key)
        if node is None:
            raise Refusal(
                409, "unregistered", f"the proxy {key.name} is not registered", hint="register at PUT /v1/registration"
            )
        return node


def _read_poll_status(headers: Headers) -> PollStatus:
    value = headers.get(STATUS_HEADER)
    return read(PollStatus, value) if value is not None else PollStatus()


def read_report(headers: Headers, name: bytes, empty: T) -> T:
    """Return the report in a header, or ``empty`` without this header."""
    value = headers.get(name)
    return empty if value is None else read(type(empty), value, lenient=True)


def read_problems(headers: Headers, name: bytes) -> ProblemReport:
    """Return the problems in a header, each with a known kind."""
    report = read_report(headers, name, ProblemReport())
    return ProblemReport(tuple(row.with_kind() for row in report.rows)) if report.rows else report


def known_versions(headers: Headers) -> frozenset[str]:
    """Return the versions that the sender has, from ``If-None-Match``."""
    return frozenset(each.decode() for each in _VERSION.findall(headers.get(b"if-none-match") or b""))


def preferred_wait(headers: Headers) -> float:
    """Return the seconds of ``Prefer: wait=N`` (RFC 7240 section 4.3); 0 if it is missing."""
    match = _WAIT.search(headers.get(b"prefer") or b"")
    return float(match[1]) if match else 0.0


def _require_published(published: PublishedConfig | None) -> PublishedConfig:
    if published is None:
        raise Refusal(503, "not_ready", "the control plane has not read its store yet", retry_after=SECONDS)
    return published


def _not_compiled(error: ConfigError) -> Refusal:
    message = f"there is no configuration for this proxy: {error}"
    return Refusal(503, "no_configuration", message, retry_after=5 * SECONDS)


def _require_part(digest: str, part: bytes | None) -> bytes:
    if part is not None:
        return part
    hint = "a newer configuration was published in the meantime: poll again"
    raise Refusal(404, "no_part", f"the configuration of this proxy has no part {digest[:64]!r}", hint=hint)


def _header_line(headers: Headers, name: bytes) -> str:
    return one_line((headers.get(name) or b"").decode("ascii", "replace"))
