"""The control plane's HTTPS API (port 15012): the table of routes, the authentication of clients, and the form of errors.

One table maps paths to functions. All input is limited in size before it is parsed. The sender's identity comes from
its certificate, its token, or the local credential, and never from other content of the request. Every error has the
same form: ``{"code", "message", "mend"}``.

For the protocol see ``docs/reference/control-api.md`` and ``docs/develop/private-api.md``.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache, partial
from typing import TYPE_CHECKING, NamedTuple, NoReturn

import attrs
import trio
from cryptography import x509

from meshd.certs.spiffe.id import SpiffeId
from meshd.control.api.context import ApiContext, ApiLimits
from meshd.control.api.operator.handlers import OperatorApiHandlers
from meshd.control.api.operator.pages import RESULTS_PATH, ProxyPages
from meshd.control.api.operator.recorder import RecordedRequestSearch, RecordedRequestWatch
from meshd.control.api.operator.roles import Role
from meshd.control.api.proxy.handlers import ProxyApi
from meshd.control.api.requests import (
    JSON,
    NO_STORE,
    Caller,
    Handler,
    Refusal,
    Request,
    Response,
    Routes,
    uncached_response,
)
from meshd.control.audit import AuditWriteError
from meshd.control.ca.acceptance import certificate_refusal
from meshd.control.graph.api import ServiceGraphApi
from meshd.control.health.api import HealthApi
from meshd.control.peers.messages import EXCHANGE_PATH
from meshd.control.quotas.api import QuotaLeaseApi
from meshd.control.registry.status import NodeKey
from meshd.control.replicas.agreement import SharedStateUnavailable
from meshd.control.staleness.gate import UNCONFIRMED, StaleGate
from meshd.disk.deadlines import DiskStalled
from meshd.errors import (
    ConfigError,
    ConnectionLost,
    DeadlineExceeded,
    IdentityError,
    LinkFault,
    ProtocolError,
    link_fault_of,
)
from meshd.net.clients.liveness import run_first
from meshd.net.http.abc import ServerStream, read_all
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.timers import next_tick
from meshd.net.token_bucket import Buckets
from meshd.protocol.messages.admin import MAX_SCRAPE_MESSAGE_SIZE
from meshd.protocol.messages.docker import MAX_REPORT_SIZE, REPORT_PATH
from meshd.protocol.messages.heartbeat import HEARTBEAT_HEADER, HEARTBEAT_INTERVAL, HEARTBEAT_STATUS
from meshd.protocol.messages.operator import MAX_UPLOAD_SIZE, SEND_TIMEOUT
from meshd.protocol.messages.proxy import (
    NODE_HEADER,
    STALE_HEADER,
    BundleResponse,
    CertificateRequest,
    CertificateResponse,
    ErrorBody,
    NodesResponse,
    read,
    write,
)
from meshd.protocol.messages.returns import MAY_RETURN_HEADER, PROOF_HEADER
from meshd.protocol.snapshot.formats import FORMAT, FORMAT_HEADER, is_too_old, unsupported_release

if TYPE_CHECKING:
    from meshd.control.api.operator.whole_mesh import WholeMesh

log = logging.getLogger(__name__)


FULL_DISK_RETRY = 10.0
"""Seconds after which clients should retry when a file could not be written."""
REGISTRATION_COST = 0.1
"""The part of a request that a first registration counts as. All proxies of an identity register at once at a new
control plane."""

POLL_PATHS = frozenset({"/v1/config", "/v1/node/entries"})
RESOURCE_PATHS = frozenset({"/v1/apply", "/v1/delete", "/v1/wait", "/v1/traffic", EXCHANGE_PATH})


def resource_request_limits(limits: ApiLimits) -> ApiLimits:
    """The limits for a request that contains resources."""
    return attrs.evolve(limits, max_body=MAX_UPLOAD_SIZE, body_timeout=SEND_TIMEOUT)


class ControlApi:
    """Responds to API requests. ``handle`` is the handler for the HTTP server."""

    def __init__(self, context: ApiContext, gate: StaleGate, mesh: WholeMesh | None) -> None:
        """With ``mesh``, the API also answers for the proxies of the other control planes."""
        self.context, self.gate, self.mesh = context, gate, mesh
        self.polling = ProxyApi(
            context.publisher,
            context.nodes,
            epoch=context.epoch,
            bundle_version=lambda: context.authority.bundle_version,
            secrets=context.secrets,
            check_secrets=context.check_secrets,
            limits=context.limits.polls,
            refusal=context.refusal,
            wait_ports_decided=context.wait_ports_decided,
            record=context.audit.write,
            calls=context.calls.header,
            may_send_bundle=context.authority.may_send_bundle,
        )
        gate.end_polls.add(self.polling.end_polls)
        relay = mesh.exchange.relay_graph if mesh else None
        self.graph = ServiceGraphApi(
            context.graph,
            context.nodes,
            self.polling,
            context.wall_clock,
            relay,
            context.calls,
            context.activity,
            lambda: [link.peer.name for link in mesh.exchange.links if link.problem] if mesh else (),
        )
        self.operator_handlers = OperatorApiHandlers(context, self.polling.version_of, self.graph.show, self.list_nodes)
        self.health = HealthApi(context, self.operator_handlers.current_nodes, mesh)
        self.request_watch = RecordedRequestWatch(context, self.polling)
        self.pages = ProxyPages(context, self.polling)
        self._rates = Buckets(context.limits.per_caller)
        polling = self.polling
        self._by_path: dict[tuple[bytes, str], Handler] = {
            (b"GET", "/v1/bundle"): self._bundle,
            (b"POST", "/v1/certificates"): self._certificates,
            (b"PUT", "/v1/registration"): context.intercepts.guard(self._register),
            (b"DELETE", "/v1/registration"): polling.unregister,
            (b"GET", "/v1/config"): context.intercepts.guard(polling.config),
            (b"POST", "/v1/intercept"): context.intercepts.plan,
            (b"POST", "/v1/parts"): polling.parts,
            (b"POST", "/v1/packs"): polling.packs,
            (b"POST", "/v1/secrets"): polling.secrets,
            **QuotaLeaseApi(context.counters, polling, context.publisher, mesh.lend if mesh else None).routes,
            **self.operator_handlers.handlers,
            **self.health.routes,
            **RecordedRequestSearch(context, polling).routes,
            **self.request_watch.routes,
            **self.pages.routes,
            **context.intercepts.guard_reports(self.graph.routes),
            **self._routes_of_calls(),
            **context.routes,
            **context.agents.routes,
            **{route: handler for feature in context.features for route, handler in feature.routes.items()},
            **(mesh.routes if mesh else {}),
        }

    def _routes_of_calls(self) -> Routes:
        """The handlers for the record of the kinds of calls."""
        calls = self.context.calls

        async def show(request: Request) -> Response:
            self.context.access.require(request.caller, Role.VIEWER, "see the recorded calls")
            return await calls.show(request.query)

        async def evaluate(request: Request) -> Response:
            self.context.access.require(request.caller, Role.VIEWER, "evaluate the recorded calls")
            return await calls.answer(request.body)

        relay = self.mesh.exchange.relay_calls if self.mesh else None
        reports = self.context.intercepts.guard_reports(calls.routes(self.polling, relay))
        return {**reports, (b"GET", "/v1/calls"): show, (b"POST", "/v1/traffic"): evaluate}

    async def for_mesh(self, request: Request, local_handler: Handler) -> Response:
        """Respond with a handler, and add what the other control planes know."""
        return await (local_handler(request) if self.mesh is None else self.mesh.answer(request, local_handler))

    async def list_nodes(self) -> NodesResponse:
        """Return the proxies of the whole mesh."""
        local_response = await self.operator_handlers.current_nodes()
        return local_response if self.mesh is None else await self.mesh.with_remote_nodes(local_response)

    def unready_reason(self) -> str:
        """Return why clients must use another control plane behind the same address; "" if they need not."""
        return self.gate.unready_reason() or (self.mesh.exchange.unready_reason() if self.mesh else "")

    def drain(self) -> None:
        """Respond to every waiting poll now, because the control plane is about to stop."""
        self.polling.drain()

    async def handle(self, stream: ServerStream) -> None:
        """Respond to one request on port 15012."""
        method, path = stream.request.method, path_of(stream)
        handler = self._by_path.get((method, path))
        name = "unknown" if handler is None else path
        try:
            with _cancel_on_disconnect(stream):
                if stream.request.headers.get(HEARTBEAT_HEADER) is None or not stream.body.ended:
                    answer = await self._answer(stream, path, handler)
                else:
                    await _send_heartbeat(stream)
                    answer = await run_first(
                        partial(self._answer, stream, path, handler), partial(_heartbeat_loop, stream)
                    )
                if stale := self.gate.stale_source():
                    answer = attrs.evolve(answer, headers=(*answer.headers, (STALE_HEADER, stale)))
                await respond(stream, answer)
                self.context.count(name, answer.status)
        except (ConnectionLost, DeadlineExceeded, ProtocolError) as error:
            # The client closed its own connection, so there is nothing to report.
            log.debug("an API request ended early", extra={"endpoint": name, "error": str(error)})
            stream.abort(error)

    async def _answer(self, stream: ServerStream, path: str, handler: Handler | None) -> Response:
        try:
            _check_release(stream)
            caller = self._admit(stream)
            if handler is None:
                return refusal_response(self._no_route_error(stream.request.method, path))
            body = await read_body(stream, self._limits_for(path, caller))
            if body:
                # A client can delay its body.
                self._check_certificate(caller)
            query = stream.request.query.decode("ascii", "replace")
            request = Request(stream.request.method, path, stream.request.headers, body, caller, query)
            if request.method == b"GET" and path in POLL_PATHS:
                return await self.gate.poll(handler, request)
            return await self.for_mesh(request, handler)
        except Refusal as refusal:
            # A new connection has a new certificate, or may reach another control plane behind the same address.
            if refusal.code in ("certificate_expired", UNCONFIRMED):
                stream.close_after()
            return refusal_response(refusal)
        except ConfigError as error:
            return refusal_response(Refusal(400, "bad_request", str(error)))
        except IdentityError as error:
            return refusal_response(Refusal(403, "identity_refused", str(error)).with_link_fault(link_fault_of(error)))
        except SharedStateUnavailable as error:
            # Another control plane may be able to decide immediately, so the response has no retry time.
            return refusal_response(Refusal(503, "not_agreed", str(error)).with_link_fault(LinkFault.CONTROL_STATE))
        except (AuditWriteError, DiskStalled) as error:
            unwritten = Refusal(503, "not_written", str(error), retry_after=FULL_DISK_RETRY)
            return refusal_response(unwritten.with_link_fault(LinkFault.CONTROL_STATE))

    def _limits_for(self, path: str, caller: Caller) -> ApiLimits:
        """Return the limits for a request. Requests with resources may be larger, but only for operators.

        Raises:
            Refusal: the sender is not an operator.
        """
        limits = self.context.limits
        if path == RESULTS_PATH and self.pages.awaits(caller):
            return attrs.evolve(limits, max_body=MAX_SCRAPE_MESSAGE_SIZE)
        if path == REPORT_PATH and caller.spiffe is not None and caller.spiffe.node:
            return attrs.evolve(limits, max_body=MAX_REPORT_SIZE)
        if path not in RESOURCE_PATHS:
            return limits
        self.context.access.require(caller, Role.VIEWER, "see the configuration")
        return resource_request_limits(limits)

    def _no_route_error(self, method: bytes, path: str) -> Refusal:
        if any(path == known for _, known in self._by_path):
            return Refusal(
                405, "method_not_allowed", f"the method {method.decode('latin-1')[:16]} is not allowed for {path[:80]}"
            )
        return Refusal(
            404, "not_found", f"the path {path[:80]!r} does not exist", hint="see docs/reference/control-api.md"
        )

    def _admit(self, stream: ServerStream) -> Caller:
        caller = self._caller(stream)
        self._check_certificate(caller)
        if caller.is_control_plane:
            # It has already limited the requests that it passes on.
            return caller
        wait = self._rates.take(caller.key, trio.current_time(), _cost_of(caller, path_of(stream)))
        if wait:
            raise Refusal(429, "too_many_requests", "too many requests", retry_after=wait)
        return caller

    def _caller(self, stream: ServerStream) -> Caller:
        tls = stream.connection.tls
        headers = stream.request.headers
        spiffe, expiry, serial = None, 0.0, ""
        if tls is not None and tls.peer_uri:
            spiffe, expiry, serial = _read_identity(tls.peer_uri, tls.peer_certificate)
        connection, node = stream.connection, _decode_header(headers.get(NODE_HEADER))
        return Caller(
            connection.peer,
            spiffe,
            expiry,
            bearer_credential(headers),
            node,
            connection.local.host,
            serial=serial,
            chain=(tls.peer_certificate, *tls.peer_authorities) if tls and spiffe else (),
            registered=spiffe is not None and self.context.nodes.get(NodeKey(str(spiffe), node)) is not None,
        )

    def _check_certificate(self, caller: Caller) -> None:
        if refusal := certificate_refusal(self.context.authority, caller):
            raise refusal

    async def _register(self, request: Request) -> Response:
        response = await self.polling.register(request)
        # The proxy of a pod requests its certificates itself, and thousands of them may move to this control plane.
        node = self.polling.node_of(request)
        if node.pod is None:
            self.context.issuer.record_use(request.caller)
            await self.context.issuer.record_key_use(request.caller, node.workload.registration.service)
        return response

    async def _bundle(self, request: Request) -> Response:
        bundle = self.context.authority.bundle
        etag = f'"{bundle.version}"'.encode()
        if (request.headers.get(b"if-none-match") or b"") == etag:
            return Response(304, headers=((b"etag", etag),))
        if not self.gate.confirms_roots(request.caller):
            bundle = attrs.evolve(bundle, is_confirmed=False)
        response = BundleResponse(
            bundle.trust_domain,
            bundle.pem,
            bundle.revocations,
            bundle.foreign,
            bundle.banned,
            bundle.unconfirmed,
            bundle.extra,
        )
        return Response(200, write(response), (JSON, (b"etag", etag)))

    async def _certificates(self, request: Request) -> Response:
        message = read(CertificateRequest, request.body)
        caller, issuer = self.context.intercepts.confirm(request.caller, message), self.context.issuer
        caller = attrs.evolve(
            caller,
            may_return=request.headers.get(MAY_RETURN_HEADER) is not None,
            return_proof=request.headers.get(PROOF_HEADER) or b"",
        )
        if self.context.review is not None and caller.may_be_of_cluster:
            caller = await issuer.confirm_account(caller, self.context.review, trio.current_time())
        await issuer.redeem_early(caller, message, trio.current_time())

        def issue() -> CertificateResponse:
            # The agreement may bring a ban from another control plane.
            self._check_certificate(caller)
            return issuer.issue(caller, message, trio.current_time())

        return uncached_response(write(await self.context.authority.agreement.settle(issue)))


def _check_release(stream: ServerStream) -> None:
    """Raise Refusal for a command or a control plane that could misread the response. Other clients name no release."""
    program, _, release = _decode_header(stream.request.headers.get(b"user-agent")).partition("/")
    if program == "meshd" and is_too_old(release):
        raise Refusal(400, "unsupported_release", unsupported_release("this client"))


def _cost_of(caller: Caller, path: str) -> float:
    """Return how much of the caller's rate a request uses."""
    is_first_registration = path == "/v1/registration" and caller.spiffe is not None and not caller.registered
    return REGISTRATION_COST if is_first_registration else 1.0


@contextmanager
def _cancel_on_disconnect(stream: ServerStream) -> Iterator[None]:
    """Cancel the block when the client disconnects, so that no poll waits for a closed connection."""
    with trio.CancelScope() as scope:
        stream.on_abort = lambda _: scope.cancel()
        try:
            yield
        finally:
            stream.on_abort = None
    if scope.cancelled_caught:
        # Otherwise the metrics would show a request without a response.
        stream.abort(ConnectionLost("the client disconnected while it waited"))


async def _heartbeat_loop(stream: ServerStream) -> NoReturn:
    while True:
        # All polls get their heartbeats in one wake-up, which costs much less than one for each.
        await trio.sleep_until(next_tick(HEARTBEAT_INTERVAL))
        await _send_heartbeat(stream)


async def _send_heartbeat(stream: ServerStream) -> None:
    # The response must not follow a half-sent heartbeat.
    with trio.CancelScope(deadline=trio.current_time() + HEARTBEAT_INTERVAL, shield=True):
        await stream.send_informational(ResponseHead(HEARTBEAT_STATUS))
        return
    raise DeadlineExceeded("the client does not read its heartbeats")


async def read_body(stream: ServerStream, limits: ApiLimits) -> bytes:
    """Read the body of a request.

    Raises:
        Refusal: it is too large, or too slow.
    """
    if stream.body.ended:
        return b""
    declared = stream.request.length
    if declared is not None and declared > limits.max_body:
        raise _too_large_error(limits.max_body)
    with trio.move_on_after(limits.body_timeout):
        body = await read_all(stream.body, limits.max_body)
        if body is None:
            raise _too_large_error(limits.max_body)
        return body
    raise Refusal(408, "timeout", f"the request body did not arrive within {limits.body_timeout:.0f} s")


def _too_large_error(limit: int) -> Refusal:
    return Refusal(413, "too_large", f"the request body is larger than the limit of {limit} bytes")


def refusal_response(refusal: Refusal) -> Response:
    """Make the error response of a refusal."""
    headers: tuple[tuple[bytes, bytes], ...] = (JSON, NO_STORE)
    if refusal.retry_after > 0:
        headers = (*headers, (b"retry-after", str(math.ceil(refusal.retry_after)).encode()))
    fault = link_fault_of(refusal)
    body = ErrorBody(refusal.code, refusal.message[:2048], refusal.hint, fault.value if fault else "")
    return Response(refusal.status, write(body), headers)


async def serve_request(stream: ServerStream, answer: Callable[[ServerStream], Awaitable[Response]]) -> None:
    """Send the response that ``answer`` returns, or the one for its error."""
    try:
        _check_release(stream)
        await respond(stream, await answer(stream))
    except Refusal as refusal:
        await respond(stream, refusal_response(refusal))
    except ConfigError as error:
        await respond(stream, refusal_response(Refusal(400, "bad_request", str(error))))
    except (AuditWriteError, DiskStalled) as error:
        await respond(stream, refusal_response(Refusal(503, "not_written", str(error))))
    except (ConnectionLost, DeadlineExceeded, ProtocolError) as error:
        stream.abort(error)


async def respond(stream: ServerStream, answer: Response) -> None:
    """Send a response. If the request's body was not read, the connection is closed afterwards."""
    if not stream.body.ended:
        # The request was rejected before its body was read. The rest of the body is not needed.
        stream.close_after()
    head = ResponseHead(answer.status, Headers.of(answer.headers), length=len(answer.body))
    if (stream.request.headers.get(b"user-agent") or b"").startswith(b"meshd/"):
        head.headers.add(FORMAT_HEADER, b"%d" % FORMAT)
    if answer.status == 304:
        head.length = None
    body = b"" if stream.request.method == b"HEAD" else answer.body
    await stream.respond(head, body, end=True)


def path_of(stream: ServerStream) -> str:
    """Return the path of the request."""
    return stream.request.path.decode("ascii", "replace")


def _decode_header(value: bytes | None) -> str:
    return "" if value is None else value.decode("ascii", "replace")


def bearer_credential(headers: Headers) -> str:
    """Return the bearer credential of a request, "" if there is none."""
    scheme, _, credential = _decode_header(headers.get(b"authorization")).partition(" ")
    return credential.strip() if scheme.lower() == "bearer" else ""


class _ClientCertificate(NamedTuple):
    identity: SpiffeId
    expiry: float
    serial: str


@lru_cache(maxsize=1 << 14)
def _read_identity(uri: str, certificate: bytes) -> _ClientCertificate:
    """The result is cached, because every request of a connection needs it."""
    try:
        parsed = x509.load_der_x509_certificate(certificate)
        return _ClientCertificate(
            SpiffeId.parse(uri), parsed.not_valid_after_utc.timestamp(), f"{parsed.serial_number:x}"
        )
    except ValueError as error:
        raise Refusal(403, "identity_refused", "the client certificate cannot be read") from error
