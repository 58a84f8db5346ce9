"""Runs the filters of meshd's own proxy for the requests and connections that Envoy asks about.

``filters/delegation.py`` decides which these are. The filters get an ordinary exchange, whose last step tells Envoy to
continue. They find their counts in the state of the supervisor's engine, so these outlast each Envoy.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Final, cast

import attrs
import trio

from meshd.envoy.filters.delegation import POLICIES_HEADER, ROUTE_HEADER, Delegated, reads_source_workload
from meshd.envoy.runtime import messages
from meshd.envoy.runtime.binary import DRAIN_TIME
from meshd.envoy.runtime.body_readers import NO_BODIES, BodyReaders, with_adapter_marks
from meshd.envoy.runtime.clients import Clients
from meshd.envoy.values import REPLY_NAMESPACE
from meshd.errors import MeshdError, strip_traceback
from meshd.net.grpc.calls import ServerCall
from meshd.net.grpc.wire import MAX_MESSAGE_SIZE, CallFailed, Code
from meshd.net.http.abc import ServerStream
from meshd.net.http.body import EMPTY_BODY
from meshd.net.http.headers import Headers, RequestHead, ResponseHead, is_grpc
from meshd.policy.chain import build_connection_filters, build_filters
from meshd.policy.limits.filter import ENVOY_NAME as LIMITS_NAMESPACE
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.filters import Password
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Route
from meshd.proxy.compiler import filter_context
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.engine import Engine
from meshd.proxy.http.chain import compile_chain
from meshd.proxy.http.replies import local_response
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.http.subrequests import SubrequestStream
from meshd.proxy.upstream.clusters import Upstreams, endpoints_of
from meshd.request.exchange import (
    ConnectionInfo,
    Exchange,
    Next,
    ReadsResponse,
    Reply,
    Response,
    Subrequest,
    SubrequestResult,
    WaitingConnectionFilter,
)
from meshd.request.filter_state import FilterStateClaim
from meshd.telemetry import peers
from meshd.telemetry.metrics.labels import Callers
from meshd.telemetry.metrics.replies import reply_reason

_PROCESS: Final = messages.PROCESS_METHOD.encode()
METHODS: Final = frozenset((_PROCESS, messages.CHECK_METHOD.encode()))
_POLICIES_HEADER: Final = POLICIES_HEADER.encode()
_ROUTE_HEADER: Final = ROUTE_HEADER.encode()
_UNKNOWN_CALLER: Final = Reply(
    503,
    b"UNAVAILABLE",
    detail="mixer_unavailable",
    reason="a Mixer rule needs the caller's workload, which is unknown with Envoy: use source.principal in the rule",
)


class _BodyUnavailable(MeshdError):
    """A filter wants to read a body, which stays in Envoy."""


@attrs.frozen(eq=False)
class _Version:
    """The compiled filters of one ``Delegated``."""

    delegated: Delegated
    claim: FilterStateClaim
    run: Next
    connection_filters: tuple[WaitingConnectionFilter, ...]
    needs_workload: bool
    hashes: dict[str, str]
    """The secrets of its Passwords. The proxy forgets that of a removed Password while Envoy still asks about it."""


@attrs.define(eq=False)
class _Call:
    """The state of an exchange: its call, and the heads as Envoy has sent them. It is also the response's ``Body``."""

    call: ServerCall
    request: RequestHead
    on_body: Callable[[], None]
    has_passed: bool = False
    response_headers: Headers | None = None
    ended: bool = False
    trailers: Headers | None = None

    async def receive(self) -> bytes:
        raise self.refuse_body()

    def receive_nowait(self) -> bytes:
        return b""

    def refuse_body(self) -> _BodyUnavailable:
        self.on_body()
        return _BodyUnavailable(NO_BODIES)


class PolicyServer:
    """Created by ``EnvoyDataPlane``. ``handle`` responds to the calls of Envoy."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._versions: dict[str, _Version] = {}
        self._wanted: Mapping[str, Delegated] = {}
        self._retired: set[_Version] = set()
        self._adopted: CompiledSnapshot | None = None
        self._config: CompiledSnapshot | None = None
        """Its copy for the filters."""
        self._wanted_routes: Mapping[str, Route] = {}
        self._routes: dict[str, Route] = {}
        """By their digests. It also has those that Envoy may still use."""
        self._retired_routes: dict[str, float] = {}
        """When each of these can be removed."""
        # The engine has all clusters, and would also resolve their names.
        self._upstreams = Upstreams(engine.deps)
        self._runtime = attrs.evolve(engine.runtime, hold_body=_hold_body, start_task=self._upstreams.start_task)
        self._background_clusters: set[str] = set()
        engine.deps.background_client.send = self._send_in_background
        self._ending = trio.Event()
        self._ended = trio.Event()
        self._callers = Callers(())
        self._clients = Clients()
        self._body_readers = BodyReaders(engine.deps.adapters)

    def adopt(self, config: CompiledSnapshot, wanted: Mapping[str, Delegated], routes: Mapping[str, Route]) -> None:
        """Envoy is about to get these policies and routes, by their digests. Its present ones remain."""
        self._callers = Callers(config.snapshot.endpoints)
        self._wanted = wanted
        self._wanted_routes = routes
        self._routes |= routes
        self._retired_routes = {digest: end for digest, end in self._retired_routes.items() if digest not in routes}
        self._body_readers.keep_only(spec for delegated in wanted.values() for spec in delegated.filters)
        for digest, delegated in wanted.items():
            if digest not in self._versions or self._versions[digest] in self._retired:
                self._versions[digest] = self._compile(delegated)
            for password in delegated.of_type(Password):
                self._read_secret(delegated, self._versions[digest].hashes, password.secret)
        self._adopted = config
        self._adopt_clusters(config.snapshot)

    def _adopt_clusters(self, snapshot: Snapshot) -> None:
        all_delegated = (version.delegated for version in self._versions.values())
        called = _with_called_clusters(snapshot, all_delegated, self._background_clusters)
        self._upstreams.adopt(called, endpoints_of(called))
        if self._adopted is not None:
            self._config = self._adopted.with_upstreams(self._upstreams.by_name, self._engine.upstream)

    async def _send_in_background(self, connection: ConnectionInfo, subrequest: Subrequest) -> SubrequestResult:
        """Envoy does not say whether it has the keys of an issuer, so the engine's filters load them too.

        They begin before the snapshot is translated and adopted.
        """
        config = self._engine.config
        if config is None:
            return SubrequestResult(failure="the proxy has no configuration yet")
        self._background_clusters.add(subrequest.cluster)
        self._adopt_clusters(config.snapshot)
        config = config.with_upstreams(self._upstreams.by_name, self._upstreams.by_name.get)
        return await self._runtime.send_subrequest(config, connection, subrequest)

    async def run(self) -> None:
        """Run the background work of the filters until ``end``."""
        # Connections and jobs handle their own errors.
        async with trio.open_nursery() as upstream_nursery:
            self._upstreams.start(upstream_nursery)
            try:
                await self._engine.run_filters(self._ending)
            finally:
                self._upstreams.stop()
                upstream_nursery.cancel_scope.cancel()
                self._ended.set()

    async def end(self) -> None:
        """Envoy has ended. Let the filters report what they have counted."""
        self._ending.set()
        await self._ended.wait()

    def _compile(self, delegated: Delegated) -> _Version:
        """The engine has compiled the same specifications, so they are valid."""
        claim = self._engine.claim_filter_state()
        hashes: dict[str, str] = {}
        context = attrs.evolve(
            filter_context(self._engine.deps, claim),
            secret=partial(self._read_secret, delegated, hashes),
        )
        for_requests = with_adapter_marks(build_filters(delegated.filters, context)) if delegated.http else ()
        for_connections = () if delegated.http else build_connection_filters(delegated.filters, context)
        return _Version(
            delegated,
            claim,
            compile_chain(for_requests, _continue),
            cast("tuple[WaitingConnectionFilter, ...]", for_connections),
            reads_source_workload(delegated.filters),
            hashes,
        )

    def _read_secret(self, delegated: Delegated, hashes: dict[str, str], name: str) -> str:
        """A secret can arrive after its snapshot. A missing one keeps its last value only while its policy is replaced."""
        value = self._engine.deps.secret(name)
        if value or (self._engine.config is self._adopted and delegated.digest in self._wanted):
            hashes[name] = value
        return hashes.get(name, "")

    def retire_unused(self) -> None:
        """Envoy runs the last adopted policies. The others end as the filters of a replaced snapshot do."""
        delay = self._engine.drain_timeout(stopping=False)
        self._retire_routes()
        for digest, version in self._versions.items():
            if digest not in self._wanted and version not in self._retired:
                self._retired.add(version)
                version.claim.release(draining=True)
                self._engine.deps.timers.after(delay, partial(self._remove, version))

    def _retire_routes(self) -> None:
        """A draining connection keeps its table, for as long as Envoy lets it drain."""
        now = trio.current_time()
        for digest in self._routes.keys() - self._wanted_routes.keys():
            if self._retired_routes.setdefault(digest, now + DRAIN_TIME) < now:
                del self._routes[digest]
                del self._retired_routes[digest]

    def _remove(self, version: _Version) -> None:
        version.claim.release()
        self._retired.discard(version)
        if self._versions.get(version.delegated.digest) is version:
            del self._versions[version.delegated.digest]

    def differences(self) -> Iterator[Difference]:
        """The filters that have asked for a body."""
        return self._body_readers.differences()

    async def handle(self, stream: ServerStream) -> None:
        """Respond to a call of one of the ``METHODS``. A ``GrpcServer`` would add a second cancel scope to each request."""
        call = ServerCall(stream, MAX_MESSAGE_SIZE)
        try:
            try:
                await (self._process(call, stream) if stream.request.target == _PROCESS else self._check(call))
                code = Code.OK
                message = ""
            except CallFailed as error:
                code = error.code
                message = error.message
            await call.end(code, message)
        except MeshdError as error:
            # The client has left.
            stream.abort(error)
            strip_traceback(error)
        finally:
            stream.on_abort = None

    def _find_version(self, call: ServerCall) -> _Version:
        version = self._versions.get((call.request.headers.get(_POLICIES_HEADER) or b"").decode())
        if version is None:
            raise CallFailed(Code.UNAVAILABLE, "the policies of this connection have been replaced")
        return version

    async def _check(self, call: ServerCall) -> None:
        """Decide about a TCP connection. The metadata of the call describes it."""
        await call.receive()
        version = self._find_version(call)
        config = self._config
        assert config is not None
        connection = self._clients.find(call.request.headers, config).connection
        for connection_filter in version.connection_filters:
            if (
                await connection_filter(connection, partial(self._runtime.send_subrequest, config, connection))
                is not None
            ):
                await call.send(messages.write_check_result(is_allowed=False))
                return
        await call.send(messages.write_check_result(is_allowed=True))

    async def _process(self, call: ServerCall, stream: ServerStream) -> None:
        """Decide about a request."""
        message = await call.receive()
        if message is None:
            return
        version = self._find_version(call)
        exchange = self._begin_exchange(call, message)
        state = _Call(call, exchange.request.copy(), partial(self._body_readers.add, version.delegated, exchange))
        exchange.set_state(state)
        stream.on_abort = exchange.client_gone
        try:
            response = self._identify_caller(exchange) if version.needs_workload else None
            response = response or await version.run(exchange)
        except _BodyUnavailable as error:
            response = local_response(exchange, Reply(500, detail="adapter_failed", reason=str(error)))
        if state.has_passed and state.response_headers is None:
            return
        if response.local:
            await call.send(_write_reply(exchange, response))
        else:
            assert state.response_headers is not None
            await call.send(messages.write_response_changes(state.response_headers, response.head.headers))

    def _begin_exchange(self, call: ServerCall, message: bytes) -> ProxyExchange:
        config = self._config
        assert config is not None
        client = self._clients.find(call.request.headers, config)
        connection = client.connection
        head = messages.read_request(message, client.version)
        listener = config.listeners.get(connection.listener)
        chain = None if listener is None else listener.chains.get(connection.chain)
        if chain is None or chain.manager is None:
            raise CallFailed(Code.UNAVAILABLE, "the filter chain of this connection has been removed")
        stream = cast("ServerStream", SubrequestStream(head, EMPTY_BODY))
        exchange = ProxyExchange(connection, stream, self._runtime, config, chain.manager)
        exchange.remote_host = client.remote_host
        exchange.request_id = head.headers.get(b"x-request-id") or b""
        exchange.grpc = head.method == b"POST" and is_grpc(head.headers.get(b"content-type"))
        # The exchange has no entry, because Envoy itself adds the headers of the route to a reply.
        exchange.route = self._find_route(call)
        return exchange

    def _find_route(self, call: ServerCall) -> Route | None:
        """None if the request has no route, or one that a patch has added."""
        digest = (call.request.headers.get(_ROUTE_HEADER) or b"-").decode()
        if digest == "-":
            return None
        if digest not in self._routes:
            raise CallFailed(Code.UNAVAILABLE, "the routes of this connection have been replaced")
        return self._routes[digest]

    def _identify_caller(self, exchange: Exchange) -> Response | None:
        """Refuse a caller whose workload is unknown, because a rule for its labels would not match."""
        connection = exchange.connection
        headers = exchange.request.headers
        if connection.principal and connection.direction is Direction.INBOUND:
            exchange.downstream_peer = self._clients.find_workload(connection, headers, self._callers)
            if exchange.downstream_peer is None:
                return local_response(exchange, _UNKNOWN_CALLER)
        headers.remove(peers.HEADER)
        return None


def _with_called_clusters(snapshot: Snapshot, all_delegated: Iterable[Delegated], others: Iterable[str]) -> Snapshot:
    """A snapshot with only the clusters of Mixer's external adapters, and these others."""
    names = set(others)
    for spec in (spec for delegated in all_delegated for spec in delegated.of_type(MixerRules)):
        for rule in spec.rules:
            names.update(action.remote.cluster for action in rule.actions if action.remote is not None)
    return Snapshot(
        clusters=tuple(cluster for cluster in snapshot.clusters if cluster.name in names),
        endpoints=tuple(group for group in snapshot.endpoints if group.cluster in names),
    )


async def _continue(exchange: Exchange) -> Response:
    """The step after the filters. If none of them reads the response, they get an empty one at once."""
    state = exchange.get_state(_Call)
    assert state is not None
    wants_response = exchange.get_state(ReadsResponse) is not None
    message = messages.write_continue(
        state.request,
        exchange.request,
        _logged_metadata(exchange),
        reroute=exchange.reroute,
        wants_response=wants_response,
    )
    state.has_passed = True
    await state.call.send(message)
    if not wants_response:
        return Response(ResponseHead(200), EMPTY_BODY)
    answer = await state.call.receive()
    if answer is None:
        # Envoy has sent a response of its own, or the client has left.
        raise CallFailed(Code.OK, "")
    head = messages.read_response(answer)
    state.response_headers = head.headers.copy()
    return Response(head, EMPTY_BODY if head.length == 0 else state)


async def _hold_body(exchange: Exchange, max_size: int, part: bool) -> bytes | None:  # noqa: FBT001 - the interface has it
    """Implements ``Exchange.hold_body`` as far as the head gives the answer."""
    length = exchange.request.length
    if length == 0:
        return b""
    if length is not None and length > max_size and not part:
        return None
    state = exchange.get_state(_Call)
    assert state is not None
    raise state.refuse_body()


def _logged_metadata(exchange: Exchange) -> messages.Metadata:
    values = exchange.metadata.get(LIMITS_NAMESPACE)
    return {LIMITS_NAMESPACE: values} if values else {}


def _write_reply(exchange: Exchange, response: Response) -> bytes:
    """The metadata has the values for the access log and the metrics that Envoy cannot set itself."""
    flags = ",".join(exchange.flags)
    values = {
        "flags": flags or "-",
        "counted": flags or f"/{reply_reason(exchange.detail)}",
        "reason": exchange.reason or "-",
        "filter": exchange.answered_by or "-",
    }
    metadata = {REPLY_NAMESPACE: values, **_logged_metadata(exchange)}
    return messages.write_reply(response.head, response.body.receive_nowait(), exchange.detail, metadata)
