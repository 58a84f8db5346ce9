"""The HTTP servers for administration (port 15000), health (15021) and metrics (15090), and their pages.

With ``names``, a server accepts only requests for these host names, and no requests from pages of other sites. This
protects against DNS rebinding, where a browser uses another name. Only POST requests can change anything.
Such a server also checks the client's user, except for readiness and metrics. All servers keep metrics from clients with
public addresses (``net/access.py``).

No page shows a secret: ``masking.py`` removes them from the snapshot and the requests, and ``/certs`` shows what any
TLS client can see.
"""

from __future__ import annotations

import json
import logging
import zlib
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import partial
from urllib.parse import parse_qs

import attrs
import trio

from meshd.certs.spiffe.svid import IdentitySource, utc_text
from meshd.errors import ConfigError, ConnectionLost, MeshdError
from meshd.net import abc as net
from meshd.net.access import CREDENTIAL_VARIABLE, Client, PortAccess
from meshd.net.address import Address, is_ip_literal, is_loopback, is_wildcard_host
from meshd.net.http.abc import ServerStream
from meshd.net.http.handler import Drain
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.http.limits import HttpLimits
from meshd.net.http.server import serve_connection
from meshd.net.owners import Contained, Owner, accept_next, report_bug, run_owned
from meshd.net.timers import Timers
from meshd.policy.compression.rules import choose_coding
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.proxy.engine import Engine
from meshd.proxy.upstream.endpoint import Host
from meshd.telemetry.metrics.prometheus import Registry
from meshd.units import SECONDS

_log = logging.getLogger(__name__)


LOOPBACK_NAMES = frozenset(("localhost", "127.0.0.1", "::1"))
ADMIN_LIMITS = HttpLimits(idle_timeout=60 * SECONDS, header_timeout=10 * SECONDS, stream_idle_timeout=30 * SECONDS)
GZIP = 31
"""zlib's number for the gzip format with the largest window."""
SWITCHES = frozenset({"graceful", "inboundonly", "reset", "skip_exit", "usedonly"})
"""Parameters of queries that need no value."""
MAX_CONNECTIONS = 100
"""Maximum number of connections of one server."""


@attrs.frozen
class Page:
    """A response: a short text, or pieces that are created while they are sent."""

    body: bytes | Iterable[bytes] = b""
    status: int = 200
    content_type: str = "text/plain; charset=utf-8"
    allow: str = ""
    """The allowed methods, for a 405 (RFC 9110 section 15.5.6)."""

    @property
    def pieces(self) -> Iterable[bytes]:
        """The body in either form."""
        return (self.body,) if isinstance(self.body, bytes) else self.body


Query = Mapping[str, str]
Handler = Callable[[Query], Page | Awaitable[Page]]


@attrs.frozen
class Action:
    """A handler, and whether it changes something (POST) or only reads (GET)."""

    handler: Handler
    changes: bool = False
    for_request: Callable[[Headers], Handler] | None = None
    """Returns another handler, if the page depends on the headers of the request."""

    async def page(self, query: Query, headers: Headers | None = None) -> Page:
        """Run the handler."""
        handler = self.handler if self.for_request is None or headers is None else self.for_request(headers)
        page = handler(query)
        return page if isinstance(page, Page) else await page


@attrs.frozen
class AllowedHosts:
    """The accepted host names.

    With ``addresses``, all IP addresses are accepted too, because DNS cannot redirect them.
    """

    hosts: frozenset[str] = LOOPBACK_NAMES
    addresses: bool = False

    def accepts(self, host: str) -> bool:
        """Whether this host name is accepted."""
        return host in self.hosts or (self.addresses and is_ip_literal(host))


@attrs.frozen
class Audience:
    """Who may read the pages of a server."""

    access: PortAccess = PortAccess()
    open_host: str | None = None
    """All clients that call this host get metrics; "" stands for all hosts."""
    localhost_only: bool = False
    """Only clients on loopback get metrics."""

    def includes(self, client: Client, headers: Headers) -> bool:
        """Whether a client may learn more than that the process is ready."""
        host = self.open_host
        if host is not None and (is_wildcard_host(host) or host == client.connection.local.host):
            return True
        return client.is_private(headers)


class PageServer:
    """Serves a fixed table of paths. ``serve`` belongs in the nursery of the process."""

    def __init__(
        self,
        routes: Mapping[str, Action],
        timers: Timers,
        *,
        names: AllowedHosts | None = None,
        handshake: Callable[[net.Connection], Awaitable[net.Connection]] | None = None,
    ) -> None:
        """``names``: the accepted host names of an admin interface. ``handshake``: starts TLS on each connection."""
        self.audience = Audience()
        self._handshake = handshake
        self._routes = routes
        self._timers = timers
        self._names = names
        self._connections: list[net.Connection] = []

    async def serve(
        self,
        listener: net.Listener,
        task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Serve the connections of a listener until cancelled, then close it."""
        drain = Drain()
        async with trio.open_nursery() as connections:
            task_status.started()
            try:
                while True:
                    connection = await accept_next(listener.accept)
                    if len(self._connections) >= MAX_CONNECTIONS:
                        if self._names is not None:
                            connection.close()
                            continue
                        # A load balancer may publish this port, and its idle clients must not make probes fail.
                        self._connections.pop(0).abort(ConnectionLost("a newer connection replaces this one"))
                    self._connections.append(connection)
                    connections.start_soon(
                        run_owned,
                        Contained(Owner.CONNECTION, "admin", connection.abort),
                        self._serve_connection,
                        connection,
                        drain,
                    )
            except trio.ClosedResourceError:
                return
            finally:
                drain.begin()
                listener.close()

    async def _serve_connection(self, accepted: net.Connection, drain: Drain) -> None:
        connection = accepted
        try:
            handler = partial(self._handle, Client(self.audience.access, connection))
            if self._handshake is not None:
                connection = await self._handshake(connection)
            await serve_connection(
                connection, handler, timers=self._timers, limits=ADMIN_LIMITS, drain=drain, on_bug=report_bug
            )
        except (MeshdError, OSError) as error:
            _log.debug("connection ended", extra={"reason": str(error)})
        finally:
            connection.close()
            self._connections = [each for each in self._connections if each is not accepted]

    async def _handle(self, client: Client, stream: ServerStream) -> None:
        """Respond to one request."""
        page = await self._page(client, stream.request)
        if stream.request.method == b"HEAD":
            page = attrs.evolve(page, body=b"")
        headers = Headers.of(
            [
                (b"content-type", page.content_type.encode()),
                (b"cache-control", b"no-cache, max-age=0"),
                (b"x-content-type-options", b"nosniff"),
            ],
        )
        if page.allow:
            headers.add(b"allow", page.allow.encode())
        if isinstance(page.body, bytes):
            await stream.respond(ResponseHead(page.status, headers, length=len(page.body)), page.body, end=True)
            return
        pieces = page.body
        headers.add(b"vary", b"accept-encoding")
        if choose_coding(stream.request.headers.get(b"accept-encoding") or b"", ("gzip",)):
            headers.add(b"content-encoding", b"gzip")
            pieces = _gzip_page(pieces)
        await stream.respond(ResponseHead(page.status, headers, length=None), end=False)
        try:
            for piece in pieces:
                if piece:
                    await stream.send(piece)
                # Long pages are created in slices, so that other tasks can run in between.
                await trio.lowlevel.checkpoint()
        except MeshdError:
            stream.abort(ConnectionLost("the page could not be completed"))
            return
        await stream.send(b"", end=True)

    async def _page(self, client: Client, head: RequestHead) -> Page:
        path = head.path.decode("ascii", "replace")
        if refusal := self._refusal(head) or await self._client_refusal(client, path, head.headers):
            client.log_refusal(refusal)
            return Page(refusal.encode() + b"\n", 403)
        action = self._routes.get(path)
        if action is None:
            return Page(self._help(), 200 if path in ("/", "/help") else 404)
        allowed = ("POST",) if action.changes else ("GET", "HEAD")
        if head.method.decode("ascii", "replace") not in allowed:
            return Page(f"{path} needs the method {allowed[0]}\n".encode(), 405, allow=", ".join(allowed))
        page = await self.page(path, head.query.decode("ascii", "replace"), head.headers)
        if page.status == 503 and path in READY_PATHS and not self.audience.includes(client, head.headers):
            # The reason may name addresses and files.
            return Page(b"not ready\n", 503)
        return page

    async def _client_refusal(self, client: Client, path: str, headers: Headers) -> str:
        audience = self.audience
        is_admin = self._names is not None
        if path in METRICS_PATHS and audience.localhost_only and not _is_on_loopback(client, headers):
            return "only requests from localhost are allowed"
        if path in READY_PATHS or (is_admin and audience.access.is_admin_credential(headers.get(b"authorization"))):
            return ""
        if path in METRICS_PATHS:
            if audience.includes(client, headers):
                return ""
            return (
                "only clients with private addresses get metrics: for all clients, start the proxy with --stats :PORT"
            )
        if is_admin and (distrust := await client.check_user(headers)):
            return f"{distrust.reason}: {distrust.hint}, or set {CREDENTIAL_VARIABLE} for meshd and its client"
        return ""

    async def page(self, path: str, query: str, headers: Headers | None = None) -> Page:
        """The page at a known path, for a client that is allowed to use it."""
        values = {name: each[0] for name, each in parse_qs(query).items()}
        switches = {name: "" for name in parse_qs(query, keep_blank_values=True) if name in SWITCHES}
        return await self._routes[path].page(switches | values, headers)

    def _refusal(self, head: RequestHead) -> str:
        names = self._names
        if names is None:
            return ""
        host = _host_of(head.authority)
        if not names.accepts(host):
            allowed_hosts = ", ".join(sorted(names.hosts)) + (" or an IP address" if names.addresses else "")
            return f"this admin interface accepts only these host names: {allowed_hosts}"
        origin = head.headers.get(b"origin")
        if origin is not None and not names.accepts(_host_of(origin.partition(b"://")[2])):
            return "pages of other origins may not use this admin interface"
        return ""

    def _help(self) -> bytes:
        lines = [f"{'POST' if action.changes else 'GET '} {path}" for path, action in sorted(self._routes.items())]
        return ("\n".join(lines) + "\n").encode()


def _is_on_loopback(client: Client, headers: Headers) -> bool:
    return is_loopback(client.connection.peer.host) and client.is_local(headers)


def _gzip_page(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """The same content with gzip. A metrics page becomes 50 times smaller and needs 3 ms per megabyte."""
    gzip = zlib.compressobj(1, wbits=GZIP)
    for piece in pieces:
        yield gzip.compress(piece)
    yield gzip.flush()


def _host_of(authority: bytes) -> str:
    text = authority.decode("ascii", "replace").lower()
    if text.startswith("["):
        return text[1:].partition("]")[0]
    return text.partition(":")[0].removesuffix(".")


# The pages of the admin, health and metrics ports.

STATS = "/stats/prometheus"
METRICS_PATHS = (STATS, "/stats", "/metrics")
READY_PATHS = ("/ready", "/healthz/ready", "/healthz/application")
READY_TIMEOUT = 2 * SECONDS
"""Shorter than the time limit of the startup probe that injection adds."""
_JSON = "application/json"


def allowed_hosts(address: Address | None, hostname: str, access: PortAccess) -> AllowedHosts:
    """The host names under which clients may call the admin interface. On loopback only, these are the loopback names."""
    if address is None or is_loopback(address.host):
        return AllowedHosts()
    if access.users is None:
        _log.warning(
            "--admin %s is reachable from other hosts: anyone who can connect to it can stop this proxy", address
        )
    return AllowedHosts(LOOPBACK_NAMES | {hostname.lower(), address.host.lower()}, addresses=True)


@attrs.frozen(eq=False)
class Admin:
    """The admin interface of one engine."""

    engine: Engine
    identity: IdentitySource | None
    wall_clock: Callable[[], float]
    quit: Callable[[], None]
    """Asks the process to drain and stop."""
    set_level: Callable[[str], None]
    """Sets the log levels, see ``changed_levels``. It may raise ``ConfigError``."""
    ready: Callable[[], str]
    """Returns why the process is not ready, or "" when it is ready (reasons of the engine, of the agent and others)."""
    initial_level: str = "info"

    def server(
        self, timers: Timers, *, names: AllowedHosts = AllowedHosts(), overrides: Mapping[str, Action] | None = None
    ) -> PageServer:
        """The server for these pages. It accepts only requests for ``names``; pages in ``overrides`` replace its own."""
        registry = self.engine.deps.registry
        return PageServer(
            {
                "/ready": Action(lambda _query: ready_page(self.ready())),
                STATS: Action(lambda _query: metrics_page(registry)),
                "/config_dump": Action(self.config_dump),
                "/clusters": Action(self.clusters),
                "/listeners": Action(self.listeners),
                "/certs": Action(self.certs),
                "/requests": Action(self.requests),
                "/drain": Action(self.drain, changes=True),
                "/drain_listeners": Action(self.drain_listeners, changes=True),
                "/quitquitquit": Action(self.quitquitquit, changes=True),
                "/logging": Action(self.logging, changes=True),
                **(overrides or {}),
            },
            timers,
            names=names,
        )

    def config_dump(self, _query: Query) -> Page:
        """The compiled snapshot with its version."""
        config = self.engine.config
        if config is None:
            return Page(b"no configuration yet\n", 503)
        from meshd.proxy.admin.dump import dump_snapshot, dump_with_services

        if config.services is not None:
            return Page(dump_with_services(config.snapshot), content_type=_JSON)
        return json_page({"version": config.snapshot.version, "snapshot": dump_snapshot(config.snapshot)})

    def clusters(self, query: Query) -> Page:
        """The hosts with health and load: text in Envoy's format, or JSON with ``?format=json``."""
        from meshd.proxy.admin.clusters import cluster_json, cluster_state, cluster_text

        states = (cluster_state(upstream, self._ejection) for upstream in self.engine.every_upstream())
        if query.get("format") != "json":
            return Page(map(cluster_text, states))
        rows = map(cluster_json, states)
        config = self.engine.config
        if config is None or config.services is None:
            return json_page({"clusters": list(rows)})
        from meshd.proxy.admin.dump import dump_rows

        return Page(dump_rows("clusters", rows), content_type=_JSON)

    def _ejection(self, host: Host) -> dict[str, str]:
        """Why a host is ejected, and until when. Empty for hosts that are not ejected."""
        if host.ejection is None:
            return {}
        until = self.wall_clock() + host.ejection.until - trio.current_time()
        return {"ejected_for": host.ejection.reason, "ejected_until": utc_text(until)}

    def listeners(self, query: Query) -> Page:
        """The listeners with their addresses."""
        addresses = self.engine.addresses
        if query.get("format") == "json":
            rows = [
                {"name": acceptor.name, "address": str(acceptor.address), "connections": acceptor.open}
                for acceptor in self.engine.acceptors
            ]
            return json_page({"listeners": rows})
        return Page("".join(f"{name}::{address}\n" for name, address in addresses.items()).encode())

    def certs(self, _query: Query) -> Page:
        """The certificate of the workload and those that a gateway shows to its clients, with names and expiry times."""
        from meshd.proxy.admin.certs import certificate_rows

        deps, config = self.engine.deps, self.engine.config
        gateway_rows: Iterable[dict[str, object]] = ()
        if config is not None:
            gateway_rows = certificate_rows(
                config.snapshot, deps.tls.chain, self.wall_clock(), self._certificate_problem
            )
        current = self.identity.current if self.identity is not None else None
        if current is None:
            return json_page({"certificates": [*gateway_rows]})
        left = current.not_after - self.wall_clock()
        row = {
            "spiffe_id": current.spiffe_id,
            "serial": current.serial,
            "not_before": utc_text(current.not_before),
            "not_after": utc_text(current.not_after),
            "seconds_left": round(left),
            "chain_pem": current.chain_pem,
            "bundle_pem": current.bundle_pem,
            "crl_pem": current.crl_pem,
            "lent_by": current.lent_by,
        }
        if current.foreign_pem or current.banned:
            from meshd.certs.spiffe.federation import read_federated_roots

            row["other_domains"] = dict(read_federated_roots(current.foreign_pem))
            row["banned"] = current.banned.splitlines()
        return json_page({"certificates": [row, *gateway_rows]})

    def _certificate_problem(self, name: str) -> str:
        return self.engine.deps.tls.examine(DownstreamTls(certificate=name, validation=""))

    def requests(self, query: Query) -> Page:
        """The last requests and connections, newest first.

        The query may have ``id``, ``status``, ``path``, ``since`` and ``limit``.
        """
        # Loaded here because few processes need it.
        from meshd.telemetry.recorder.json import RecordFilter, render_records

        recorder, wall = self.engine.deps.recorder, self.wall_clock()
        try:
            selection = RecordFilter.read(query, wall)
        except ConfigError as error:
            return Page(f"?{error}\n".encode(), 400)
        snapshot = None if self.engine.config is None else self.engine.config.snapshot
        records = render_records(recorder, selection, now=trio.current_time(), wall=wall, snapshot=snapshot)
        return Page(records, content_type=_JSON)

    async def drain(self, _query: Query) -> Page:
        """Drain the engine. The response is sent when the drain has finished."""
        await self.engine.drain()
        return Page(b"OK\n")

    async def drain_listeners(self, query: Query) -> Page:
        """As ``drain``. With ``inboundonly``, outgoing calls continue. ``graceful`` only asks clients to reconnect."""
        if "graceful" in query:
            for acceptor in self.engine.acceptors:
                if not (acceptor.is_outbound and "inboundonly" in query):
                    acceptor.drain_signal.announce()
        elif "inboundonly" in query:
            self.engine.stop_inbound()
        else:
            await self.engine.drain()
        return Page(b"OK\n")

    def quitquitquit(self, _query: Query) -> Page:
        """Ask the process to stop."""
        self.quit()
        return Page(b"OK\n")

    def logging(self, query: Query) -> Page:
        """Set log levels, and list them."""
        from meshd.proxy.admin.levels import active_levels, changed_levels

        try:
            if changes := {name: value for name, value in query.items() if name != "format"}:
                self.set_level(changed_levels(changes, self.initial_level))
        except ConfigError as error:
            return Page(f"{error}\n".encode(), 400)
        if query.keys() == {"level"}:
            return Page(f"level {query['level'].lower()}\n".encode())
        if query.get("format") == "json":
            return json_page(active_levels())
        lines = "".join(f"  {name}: {level}\n" for name, level in active_levels().items())
        return Page(f"active loggers:\n{lines}".encode())


def health_server(
    readiness: Callable[[], str],
    timers: Timers,
    *,
    more: Mapping[str, Action] | None = None,
    names: AllowedHosts | None = None,
    withheld: Callable[[], str] = str,
) -> PageServer:
    """The server of the health port (15021): ``/healthz/ready`` and the pages in ``more``.

    With ``?wait=true``, a proxy that is not ready delays its answer. The kubelet repeats a probe only after a second.
    ``withheld`` returns why a working proxy must fail the kubelet's readiness probe. Other clients do not see this,
    because applications and hooks wait for this page before they start.
    """

    async def wait_ready() -> Page:
        with trio.move_on_after(READY_TIMEOUT):
            while readiness():  # noqa: ASYNC110 - readiness has several sources, and no event
                await trio.sleep(READY_TIMEOUT / 100)
        return ready_page(readiness())

    def respond(query: Query) -> Page | Awaitable[Page]:
        return wait_ready() if query.get("wait") == "true" else ready_page(readiness())

    def respond_to_kubelet(query: Query) -> Page | Awaitable[Page]:
        # A failed startup probe would restart the proxy.
        return wait_ready() if query.get("wait") == "true" else ready_page(readiness() or withheld())

    def choose_handler(headers: Headers) -> Handler:
        user_agent = headers.get(b"user-agent") or b""
        return respond_to_kubelet if user_agent.startswith(b"kube-probe/") else respond

    action = Action(respond, for_request=choose_handler)
    return PageServer({**(more or {}), "/healthz/ready": action}, timers, names=names)


def metrics_server(registry: Registry, timers: Timers, *, overrides: Mapping[str, Action] | None = None) -> PageServer:
    """The server of the metrics port (15090): ``/stats/prometheus``; ``overrides`` as for ``Admin.server``."""
    metrics_action = Action(lambda _query: metrics_page(registry))
    return PageServer({STATS: (overrides or {}).get(STATS, metrics_action)}, timers)


def ready_page(reason: str) -> Page:
    """Status 200 with LIVE, or 503 with the reason."""
    return Page(b"LIVE\n") if not reason else Page(f"not ready: {reason}\n".encode(), 503)


def metrics_page(registry: Registry) -> Page:
    """The metrics in Prometheus' text format, rendered in slices."""
    return Page(registry.render(), content_type="text/plain; version=0.0.4; charset=utf-8")


def json_page(value: object) -> Page:
    """A page with indented JSON."""
    return Page(json.dumps(value, indent=1).encode() + b"\n", content_type=_JSON)
