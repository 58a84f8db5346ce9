"""The control plane's plain HTTP server for operators (port 15014): the console's pages and the requests of the console and of commands.

The console's pages contain no data of the mesh, so every client can read them, under any host name. The console reads
its data through the API, with the rights of its user.

For the protocol see ``docs/reference/control-api.md``.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import cache, partial
from importlib import resources
from typing import NamedTuple
from urllib.parse import parse_qsl

import attrs
import trio

from meshd.control.api.context import ApiContext
from meshd.control.api.operator.handlers import (
    handle_explain_request,
    list_findings,
    ordered_certificates,
    show_configuration,
)
from meshd.control.api.operator.request_views import recent_requests, request_list, request_path
from meshd.control.api.operator.roles import ANONYMOUS, Operator, Role
from meshd.control.api.operator.scrapes import RELAY_PREFIX, MetricsRelay
from meshd.control.api.requests import Caller, Handler, Refusal, Request, Response, uncached_response
from meshd.control.api.server import (
    ControlApi,
    bearer_credential,
    path_of,
    read_body,
    refusal_response,
    resource_request_limits,
    serve_request,
)
from meshd.control.features import ConsolePage
from meshd.control.health.checker import DISCOVERY_HINT
from meshd.control.registry.targets import Relay, control_targets, encode_targets, proxy_targets
from meshd.control.sources.supervisor import SourceStatus
from meshd.net.abc import Connection
from meshd.net.access import Client, PortAccess
from meshd.net.address import is_ip_literal
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers
from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.recorder import TapRequest, TapResponse, write_for_any_release

INDEX_PAGE = "index.html"
PREFIX = "/console/"
CONTENT_TYPES = {
    "html": b"text/html; charset=utf-8",
    "css": b"text/css; charset=utf-8",
    "js": b"text/javascript; charset=utf-8",
    "svg": b"image/svg+xml",
}
CONTENT_SECURITY_POLICY = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
    b"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
"""The browser runs only scripts from the control plane and sends nothing elsewhere, even if a name in the mesh contains
HTML."""
SECURITY_HEADERS = (
    (b"content-security-policy", CONTENT_SECURITY_POLICY),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    # Another release may have other files. A revalidation is cheap here.
    (b"cache-control", b"no-cache"),
)

PUBLIC_PATHS = frozenset({"/ready", "/metrics"})
"""Paths for probes and Prometheus, which send no credential."""
ONLY_GET = Refusal(405, "method_not_allowed", "only GET")
READ_METHODS = frozenset({b"GET", b"HEAD"})
MAX_QUERY_FIELDS = 20
"""The highest number of fields in a query."""
NO_EXTRA_HANDLERS: Mapping[str, Callable[[Mapping[str, str]], Awaitable[bytes]]] = {}
LOCAL_NAMES = frozenset({"localhost", "127.0.0.1", "::1"})


class _StaticFile(NamedTuple):
    content_type: bytes
    etag: bytes
    content: bytes


@cache
def _load_files() -> dict[str, _StaticFile]:
    """Return every file of the console by its path."""
    files = {}
    for file in resources.files("meshd.control").joinpath("console").iterdir():
        kind = CONTENT_TYPES.get(file.name.rpartition(".")[2])
        if kind is not None:
            content = file.read_bytes()
            path = "/" if file.name == INDEX_PAGE else PREFIX + file.name
            files[path] = _StaticFile(kind, f'"{hashlib.sha256(content).hexdigest()[:16]}"'.encode(), content)
    return files


def static_response(path: str, headers: Headers) -> Response | None:
    """Return the response with a file of the console, None if there is none at this path."""
    file = _load_files().get(path)
    if file is None:
        return None
    kind, tag, content = file
    if headers.get(b"if-none-match") == tag:
        return Response(304, headers=((b"etag", tag), *SECURITY_HEADERS))
    return Response(200, content, ((b"content-type", kind), (b"etag", tag), *SECURITY_HEADERS))


@attrs.frozen(eq=False, repr=False)
class OperatorApi:
    """The plain HTTP of port 15014: the console, ``/ready``, ``/metrics`` and ``/debug/...``.

    It is meant for loopback.

    Trusted users (``net/access.py``) have the rights of a viewer, unless the port is ``private``. The Host header must
    be one of the configured names, or the request must have an operator's credential. This protects against web
    pages that reach the port through their own DNS name (DNS rebinding), because they have no credential.
    """

    _context: ApiContext
    _api: ControlApi
    _ready: Callable[[], str]
    """Returns why the control plane is not ready, "" if it is ready."""
    _metrics: Callable[[], Awaitable[Iterator[bytes]]]
    """The metrics page, in slices."""
    _sources: Callable[[], Iterable[SourceStatus]]
    """The status of every source of resources."""
    _others: Mapping[str, Callable[[Mapping[str, str]], Awaitable[bytes]]] = NO_EXTRA_HANDLERS
    """More paths for viewers. Each function gets the query and returns JSON. It may raise Refusal."""
    _names: frozenset[str] = LOCAL_NAMES
    """The accepted names in the Host header."""
    _private: bool = False
    """Whether only operators can use the port."""
    _access: PortAccess = PortAccess()
    _relay: MetricsRelay = attrs.field(init=False)

    @_relay.default
    def _create_relay(self) -> MetricsRelay:
        return MetricsRelay(self._context, self._api)

    async def handle(self, stream: ServerStream) -> None:
        """Respond to one request on port 15014."""
        await self.handler_for(stream.connection)(stream)

    def handler_for(self, connection: Connection) -> Callable[[ServerStream], Awaitable[None]]:
        """Return ``handle`` for all requests of a connection. It checks the client only once."""
        return partial(serve_request, answer=partial(self._answer, Client(self._access, connection)))

    async def _answer(self, client: Client, stream: ServerStream) -> Response:
        method, path, query = stream.request.method, path_of(stream), stream.request.query.decode("ascii", "replace")
        # The files of the console contain no data of the mesh. The console needs a right for every request that
        # it sends.
        if method in READ_METHODS and (file := static_response(path, stream.request.headers)):
            return file
        if method in READ_METHODS and path.startswith(RELAY_PREFIX):
            # The path contains its own credential.
            return await self._relay.scrape(stream)
        await self._admit(client, stream)
        if method == b"POST":
            return await self._handle_post(stream, path.removeprefix("/debug/"))
        if method not in READ_METHODS:
            return refusal_response(ONLY_GET)
        if path == "/debug/graph":
            return await self._api.graph.show(query)
        if path == "/debug/verdict":
            return await self._api.health.show_verdict(query, self._operator_of(stream))
        if path == "/debug/findings":
            return await self._for_mesh(stream, partial(list_findings, self._context))
        if path == "/debug/calls":
            return await self._context.calls.show(query)
        if (other := self._others.get(path)) is not None:
            return uncached_response(await other(_parse_query(query)))
        return await self._handle_get(stream)

    async def _admit(self, client: Client, stream: ServerStream) -> None:
        operator = self._operator_of(stream) is not ANONYMOUS
        if not operator and not self._has_allowed_host(stream):
            raise Refusal(
                421,
                "misdirected",
                "the host in this request is not a name of the control plane",
                hint="open the console at the address in the control plane's log, or send a credential "
                "from `meshd operator add`",
            )
        if not self._has_allowed_origin(stream, operator=operator):
            raise Refusal(403, "from_a_page", "web pages of other origins cannot use the control plane")
        if not operator:
            await self._admit_anonymous(client, path_of(stream), stream.request.headers)

    async def _admit_anonymous(self, client: Client, path: str, headers: Headers) -> None:
        hint = "send the credential from `meshd operator add` in the header authorization: Bearer ..."
        if path == "/metrics" and not client.is_private(headers):
            reason = "clients with public addresses need a credential for metrics"
            client.log_refusal(f"{reason}: {hint}")
            raise Refusal(401, "no_credential", reason, hint=hint)
        if path in PUBLIC_PATHS:
            return
        if self._private:
            raise Refusal(401, "no_credential", "only operators can use the console", hint=hint)
        if distrust := await client.check_user(headers):
            hint = f"{distrust.hint}, open the link that meshd has printed, or log in with a credential from `meshd operator add`"
            if path == "/debug/prometheus" and client.is_local(headers):
                hint = DISCOVERY_HINT
                host = client.connection.peer.host
                self._context.health.refused_discovery.count(host, distrust.reason, trio.current_time())
            client.log_refusal(f"{distrust.reason}: {hint}")
            raise Refusal(401, "untrusted_user", distrust.reason, hint=hint)

    def _has_allowed_host(self, stream: ServerStream) -> bool:
        """Whether the Host header is allowed.

        Probes and Prometheus may use an IP address, which DNS rebinding cannot do.
        """
        host = _host_of(stream.request.authority)
        return host in self._names or (path_of(stream) in PUBLIC_PATHS and is_ip_literal(host))

    def _operator_of(self, stream: ServerStream) -> Operator:
        """Return who sent the request: ``ANONYMOUS`` if it has no credential.

        Raises:
            Refusal: the credential is not valid.
        """
        credential = bearer_credential(stream.request.headers)
        if not credential:
            return ANONYMOUS
        caller = Caller(stream.connection.peer, bearer=credential)
        return self._context.access.require(caller, Role.VIEWER, "see the console")

    async def _for_mesh(self, stream: ServerStream, local_handler: Handler) -> Response:
        """Respond to ``/debug/NAME`` with a handler, and add what other control planes answer at ``/v1/NAME``."""
        head, caller = stream.request, Caller(stream.connection.peer, bearer=bearer_credential(stream.request.headers))
        method, path = b"GET" if head.method == b"HEAD" else head.method, path_of(stream).removeprefix("/debug/")
        limits = resource_request_limits(self._context.limits) if path == "wait" else self._context.limits
        body, query = await read_body(stream, limits), head.query.decode("ascii", "replace")
        return await self._api.for_mesh(
            Request(method, f"/v1/{path}", head.headers, body, caller, query), local_handler
        )

    def _has_allowed_origin(self, stream: ServerStream, *, operator: bool) -> bool:
        """Whether the request comes from a page of the control plane, or from no web page.

        An operator may use the control plane under another name.
        """
        origin = stream.request.headers.get(b"origin")
        if origin is None:
            return True
        host = origin.partition(b"://")[2]
        return _host_of(host) in self._names or (operator and host == stream.request.authority)

    async def _handle_post(self, stream: ServerStream, name: str) -> Response:
        """Respond to a request with a body. Names and responses are the same as in the API."""
        limits, handlers = self._context.limits, self._api.operator_handlers
        changes = handlers.changes
        match name:
            case "requests":
                # Only editors can see them: other clients prove only that they are on this machine.
                return await self._show_requests(stream)
            case "configuration":
                return await self._for_mesh(stream, partial(show_configuration, self._context))
            case "explain" | "describe":
                return await handle_explain_request(
                    self._context, self._api.list_nodes, await read_body(stream, limits)
                )
            case "quotas":
                return await self._for_mesh(stream, handlers.quotas.show)
            case "wait":
                wait = changes.by_name[name]
                return await self._for_mesh(stream, lambda request: changes.answer(wait, request.body, ANONYMOUS))
            case "traffic":
                return await self._context.calls.answer(await read_body(stream, resource_request_limits(limits)))
        if page := self._feature_pages().get(f"/debug/{name}"):
            return await page.post()
        if change_handler := changes.by_name.get(name):
            body = await read_body(stream, resource_request_limits(limits))
            return await changes.answer(
                change_handler, body, ANONYMOUS, stream.request.query.decode("ascii", "replace")
            )
        return refusal_response(ONLY_GET)

    async def _show_requests(self, stream: ServerStream) -> Response:
        """Respond as ``POST /v1/requests`` does, or with the list or the hops for a page of the console."""
        parameters = _parse_query(stream.request.query.decode("ascii", "replace"))
        view = parameters.get("view")
        if view is None:
            return await self._for_mesh(stream, self._api.request_watch.tap)
        caller = Caller(stream.connection.peer, bearer=bearer_credential(stream.request.headers))
        message = read(TapRequest, await read_body(stream, self._context.limits))

        async def tap(query: TapRequest) -> TapResponse:
            request = Request(b"POST", "/v1/requests", stream.request.headers, write_for_any_release(query), caller)
            body = (await self._api.for_mesh(request, self._api.request_watch.tap)).body
            return read(TapResponse, body, limit=len(body))

        if view == "hops":
            page = request_path(await tap(message), message.id, parameters.get("hop", ""))
        else:
            page = request_list(await recent_requests(self._context, tap, message))
        return uncached_response(json.dumps(page).encode())

    async def _handle_get(self, stream: ServerStream) -> Response:
        content_type = (b"content-type", b"text/plain; charset=utf-8")
        match path_of(stream):
            case "/ready":
                reason = self._ready()
                return Response(503 if reason else 200, (reason or "ready").encode() + b"\n", (content_type,))
            case "/metrics":
                slices = []
                for piece in await self._metrics():
                    slices.append(piece)
                    # A page with many series must not block the event loop.
                    await trio.lowlevel.checkpoint()
                return Response(
                    200, b"".join(slices), ((b"content-type", b"text/plain; version=0.0.4; charset=utf-8"),)
                )
            case "/debug/nodes":
                return Response(200, write(await self._api.list_nodes()))
            case "/debug/prometheus":
                return self._list_targets(stream)
            case "/debug/health":
                return await self._api.health.show_health(self._operator_of(stream))
            case "/debug/history":
                changes = self._api.operator_handlers.changes
                return await changes.answer(changes.by_name["history"], b"", ANONYMOUS)
            case "/debug/certificates":
                return await ordered_certificates(self._context)
            case "/debug/quotas":
                return await self._for_mesh(stream, self._api.operator_handlers.quotas.show)
            case "/debug/statistics":
                return Response(200, json.dumps(self.statistics()).encode())
            case "/debug/authority":
                return Response(200, json.dumps(attrs.asdict(self._context.rotation.report)).encode())
            case "/debug/sources":
                return Response(200, json.dumps([attrs.asdict(each) for each in self._sources()]).encode())
        pages = self._feature_pages()
        if page := pages.get(path_of(stream)):
            return await page.get()
        return refusal_response(
            Refusal(
                404,
                "not_found",
                "the available paths are / (the console), /ready, /metrics, /debug/nodes, /debug/graph, "
                "/debug/calls, /debug/verdict, /debug/health, /debug/findings, /debug/certificates, /debug/sources, "
                f"/debug/authority, /debug/quotas, {', '.join((*pages, ''))}/debug/statistics, /debug/prometheus, "
                f"{', '.join((*self._others, ''))}"
                "and (POST) /debug/explain, /debug/describe, /debug/configuration, /debug/requests, "
                "/debug/traffic",
            )
        )

    def _feature_pages(self) -> dict[str, ConsolePage]:
        return {f"/debug/{name}": page for feature in self._context.features for name, page in feature.pages.items()}

    def _list_targets(self, stream: ServerStream) -> Response:
        """Respond to Prometheus' HTTP service discovery."""
        nodes, peers = self._context.nodes, self._context.peers
        # Until its registration expires, a crashed proxy may have the same address as a new one.
        newest_first = sorted(nodes.local_and_remote, key=lambda node: node.registered_at, reverse=True)
        targets = (
            *control_targets(peers.local(), (*peers.running, *peers.lost)),
            *proxy_targets(newest_first),
            *nodes.silent.targets,
        )
        caller = Caller(stream.connection.peer, reached=stream.connection.local.host)
        # Unlike the address of the socket, the Host header is also right behind a published port.
        relay = Relay(stream.request.authority.decode("ascii", "replace"), self._relay.path_of)
        return uncached_response(encode_targets(targets, caller.reached, relay, is_local=not caller.from_outside))

    def statistics(self) -> dict[str, object]:
        """Return the counters of the control plane's parts."""
        issuer = self._context.issuer
        return {
            "publisher": self._context.publisher.statistics(),
            "nodes": self._context.nodes.statistics(),
            "polls": {"waiting": self._api.polling.waiting},
            "shared": self._context.counters.accounts.statistics(),
            "certificates": {"issued": issuer.issued, "refused": issuer.refused},
        }


def _parse_query(text: str) -> Mapping[str, str]:
    try:
        return dict(parse_qsl(text, max_num_fields=MAX_QUERY_FIELDS))
    except ValueError as error:
        raise Refusal(
            400, "bad_request", f"the query has more than {MAX_QUERY_FIELDS} fields, which is the limit"
        ) from error


def _host_of(authority: bytes) -> str:
    host = authority.decode("ascii", "replace").lower()
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return (host.rpartition(":")[0] if ":" in host else host).removesuffix(".")
