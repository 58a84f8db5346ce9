"""Sends the requests of a cluster through the real nginx and through a gateway, and compares what both ends see.

``_comparable`` removes the differences that docs/reference/ingress-nginx.md lists for all Ingresses, and no others.
"""

from __future__ import annotations

import gzip
import re
import ssl
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import ExitStack, asynccontextmanager, suppress
from email.utils import parsedate_to_datetime
from functools import partial
from pathlib import Path

import attrs
import h11
import trio

from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.gateway_api.annotations import CREDENTIAL
from meshd.config.model.mesh import Mesh
from meshd.config.model.secrets import CA_SUFFIX
from meshd.errors import ConnectionLost, ConnectionRefused, MeshdError
from meshd.net.address import Address
from meshd.net.http.handler import reply_to_protocol_error
from meshd.net.http.headers import Headers, ResponseHead
from meshd.net.http.server import serve_connection
from meshd.net.memory import MemoryNetwork
from meshd.net.network import SocketNetwork
from meshd.net.poller import make_poller
from meshd.net.timers import Timers
from meshd.net.tls.connection import wrap_client
from tests.features.nginx.interop.sites import DOMAIN, HEADER_MAPS, USERS, Cluster, Request, Site
from tests.features.nginx.interop.template import MODULES, Template
from tests.support.builders.documents import documents
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import static_service
from tests.support.builders.tls import FakeSecret, IdentityHolder, proxy_tls
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.nginx import SETTING, config_map, ingress
from tests.support.mesh.proxies import GATEWAY
from tests.support.servers.web import LOOPBACK, nginx
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE

APPLICATIONS = ("web", "api")
SERVICES = (*APPLICATIONS, "login", "errors", "pages")
CA = make_ca()
SERVER, CLIENT = CA.issue(dns=[f"*.{DOMAIN}"]), CA.issue(common_name="ann")

_TYPES = {"css": "text/css", "json": "application/json; charset=utf-8", "png": "image/png", "js": "text/plain; a=b"}
_VOLATILE = re.compile(rb"\b[0-9a-f]{32}\b|\b\d{10}\.\d{3}\b|\d{4}-\d\d-\d\dT[\d:]{8}\+\d\d:\d\d")
_TRANSPORT = re.compile(
    rb"date|connection|keep-alive|transfer-encoding|content-length|te|x-meshd-.*|x-envoy-.*|x-forwarded-client-cert"
)
_CONTENT = (b"content-type", b"content-encoding", b"etag", b"last-modified", b"accept-ranges")

Lines = list[tuple[bytes, bytes]]


@attrs.define
class Result:
    """What the client and the services have seen. The status of a closed connection is 0."""

    status: int = 0
    headers: Lines = attrs.Factory(list)
    body: bytes = b""
    calls: list[tuple[str, bytes, Lines, bytes]] = attrs.Factory(list)
    """The service, the method with the URL, the headers and the body."""
    is_malformed: bool = False
    """The proxy has sent a service something that is not HTTP."""
    port: int = 0


@attrs.define
class Report:
    """``excused`` counts the sites with a finding. For them, meshd must only refuse what nginx refuses."""

    compared: int = 0
    excused: int = 0
    requests: int = 0
    malformed: int = 0
    """The requests that nginx has forwarded in an invalid form. They are not compared."""
    differences: list[str] = attrs.Factory(list)


def respond(service: str, path: str, headers: Headers) -> tuple[int, list[tuple[str, str]], bytes]:
    """The behaviour of the services."""
    if service == "login":
        words = re.findall(rb"good|bad|odd", b" ".join(headers.get(name) or b"" for name in (b"x-key", b"cookie")))
        status = {b"good": 200, b"bad": 403, b"odd": 302}[words[0]] if words else 401
        return status, [("x-user", "ann"), ("set-cookie", "s=login; Path=/"), ("www-authenticate", "Bearer")], b""
    if service == "nothing":
        # The controller's own default backend.
        return 404, [("content-type", "text/html")], b"<center>"
    if service not in APPLICATIONS:
        status = int(headers.get(b"x-code") or 404)
        return status, [("content-type", "text/html"), ("x-a", service)], b"Hello from the page. " * 20
    lines = [
        ("content-type", _TYPES.get(path.rpartition(".")[2], "text/html")),
        ("set-cookie", "s=1; Path=/app/x; Domain=.inner"),
        ("set-cookie", "t=2;path=/;secure; SameSite=Lax"),
        *(("x-a", service), ("x-b", "app"), ("server", "app"), ("cache-control", "private")),
        *(("etag", '"1"'), ("last-modified", "Mon, 01 Jan 2001 00:00:00 GMT"), ("accept-ranges", "bytes")),
    ]
    status = int(found[1]) if (found := re.search(r"/status/([2-5]\d\d)", path)) else 200
    body = b"" if status == 204 else b"Hello world" if "/short" in path else b"Hello world, a b hello admin. " * 12
    if found := re.search(r"/accel(/.*)", path):
        lines[-1] = ("x-accel-redirect", found[1])
    if found := re.search(r"/large/(\d{4})", path):
        # It is the first header, because nginx keeps earlier ones in $upstream_* after it has refused the head.
        lines.insert(0, ("large", "a" * int(found[1])))
    if status == 302:
        lines += (("location", "http://inner/x"), ("refresh", "5; url=http://inner/y"))
    if status == 401:
        lines.append(("www-authenticate", "Application"))
    if "/coded" in path and body:
        lines, body = [*lines, ("content-encoding", "other")], b"\1" * 300
    return status, lines, body


class _Side:
    """The client and the services around one of the two proxies."""

    def __init__(self, nursery: trio.Nursery, network, contexts: dict[bool, ssl.SSLContext]) -> None:
        self.listeners: dict[bool, Address] = {}
        """By whether they have TLS."""
        self.start_proxy = lambda: None
        self._nursery = nursery
        self._network = network
        self._contexts = contexts
        self._connections = {}
        self._result = Result()
        self._timers = Timers()
        nursery.start_soon(self._timers.run)

    def start_service(self, name: str, address: Address) -> int:
        listener = self._network.listen(address)

        def refuse(*arguments):
            self._result.is_malformed = True
            return reply_to_protocol_error(*arguments)

        async def serve(connection) -> None:
            try:
                with suppress(MeshdError):
                    handler = partial(self._handle, name)
                    await serve_connection(connection, handler, timers=self._timers, on_protocol_error=refuse)
            finally:
                connection.close()

        async def accept() -> None:
            try:
                while True:
                    self._nursery.start_soon(serve, await listener.accept())
            finally:
                listener.close()

        self._nursery.start_soon(accept)
        return listener.address.port

    async def _handle(self, service: str, stream) -> None:
        head, body = stream.request, b""
        # If a rewrite leads the request of auth-url to a backend, nginx announces a body and never sends it.
        with trio.move_on_after(5):
            while not stream.body.ended:
                body += await stream.body.receive()
        if not stream.body.ended:
            stream.abort(ConnectionLost("the body does not arrive"))
            return
        call = (service, b"%b %b%b" % (head.method, head.authority, head.target), list(head.headers.items()), body)
        fails = b"/fail" in head.path and service in APPLICATIONS
        # Unlike the balancer of the controller, an upstream with one server repeats only some requests.
        if service != "nothing" and not (fails and self._result.calls[-1:] == [call]):
            self._result.calls.append(call)
        if fails:
            stream.abort(ConnectionLost("the application fails"))
            return
        status, lines, body = respond(service, head.path.decode(), head.headers)
        headers = Headers.of((name.encode(), value.encode()) for name, value in lines)
        await stream.respond(ResponseHead(status, headers, length=len(body)), body, end=True)

    async def send(self, site: Site, request: Request) -> Result:
        # The proxy may have closed the connection after its last response, and a crashing nginx may get one more.
        for _ in range(3):
            result = await self._send_once(site, request)
            if result.status or result.calls:
                break
        return result

    async def _send_once(self, site: Site, request: Request) -> Result:
        key = (request.source, request.tls and site.host, request.certificate)
        if (connection := self._connections.pop(key, None)) is None:
            try:
                connection = await self._connect(site, request)
            except ConnectionRefused:
                # nginx can crash if headers-more removes a header in the request of auth-url. Such sites have a finding.
                self.start_proxy()
                connection = await self._connect(site, request)
        result = self._result = Result(port=connection.local.port)
        lines = (f"{request.method} {request.target} HTTP/1.1", f"Host: {site.host}", *request.headers, "", "")
        with trio.fail_after(PATIENCE), suppress(MeshdError):
            await connection.send("\r\n".join(lines).encode() + request.body)
            if await _receive(connection, request.method, result):
                self._connections[key] = connection
                return result
        connection.close()
        return result

    async def _connect(self, site: Site, request: Request):
        connect = partial(self._network.connect, self.listeners[request.tls], source=request.source)
        try:
            connection = await connect()
            context = self._contexts[request.certificate]
            return await wrap_client(connection, context, server_hostname=site.host) if request.tls else connection
        except MeshdError:
            # A crash resets the connections that wait to be accepted. Only then is the next one refused.
            (await connect()).close()
            raise

    def close_connections(self) -> None:
        while self._connections:
            self._connections.popitem()[1].close()


async def _receive(connection, method: str, result: Result) -> bool:
    """Read a response. Returns whether the connection can have another request."""
    parser = h11.Connection(h11.CLIENT, max_incomplete_event_size=2**20)
    parser.send(h11.Request(method=method, target="/", headers=[("host", "a")]))
    parser.send(h11.EndOfMessage())
    try:
        while not isinstance(event := parser.next_event(), h11.EndOfMessage):
            if event is h11.NEED_DATA:
                parser.receive_data(await connection.receive())
            elif isinstance(event, h11.Response):
                result.status, result.headers = event.status_code, list(event.headers)
            elif isinstance(event, h11.Data):
                result.body += event.data
    except h11.RemoteProtocolError:
        result.status = 0
        return False
    if (b"content-encoding", b"gzip") in result.headers and result.body:
        result.body = gzip.decompress(result.body)
    return parser.their_state is h11.DONE


def _comparable(result: Result, expected: Result, request: Request) -> dict[str, object]:
    """The parts of a result by their names. ``expected`` is that of nginx."""

    def stable(value: bytes) -> bytes:
        value = _VOLATILE.sub(b"VOLATILE", value.replace(b"502, ", b""))
        return b"PORT" if value == b"%d" % result.port else value

    def by_name(prefix: str, lines: Iterable[tuple[bytes, bytes]]) -> dict[str, object]:
        found = {}
        for name, value in lines:
            if not _TRANSPORT.fullmatch(name):
                found.setdefault(f"{prefix} {name.decode()}", []).append(stable(value))
        return found

    headers, body = [_relative_date(*each, result) for each in result.headers], stable(result.body)
    headers = [each for each in headers if each[0] != b"vary" or each[1].lower() not in (b"origin", b"accept-encoding")]
    if re.search(rb"<center>|certificate unauthorized", expected.body) or (
        expected.status >= 300 and not expected.body
    ):
        # The proxies have different texts for their own errors.
        headers, body = [each for each in headers if each[0] not in _CONTENT], b"hello" in body.lower()
    if expected.status in (400, 414) or request.method == "TRACE":
        headers = []
    parts = {"status": result.status, "body": body, **by_name("response", headers)}
    for index, (service, line, lines, content) in enumerate(result.calls):
        parts |= {f"call {index}": (service, stable(line), content), **by_name(f"call {index}", lines)}
    return parts


def _relative_date(name: bytes, value: bytes, result: Result) -> tuple[bytes, bytes]:
    if name != b"expires" or b"1970" in value or b"2037" in value:
        return name, value
    start, end = (parsedate_to_datetime(each.decode()) for each in (dict(result.headers)[b"date"], value))
    return name, b"%d minutes" % round((end - start).total_seconds() / 60)


def _differences(expected: Result, found: Result, request: Request, *, has_finding: bool) -> list[str]:
    if has_finding:
        reached = [any(call[0] in APPLICATIONS for call in each.calls) for each in (expected, found)]
        is_open = expected.status in (401, 403) and reached == [False, True]
        return [f"nginx refuses the request with {expected.status}, but meshd forwards it"] if is_open else []
    if (expected.status, found.status) == (414, 400) and "%00" in request.target and not found.calls:
        # The gateway refuses this code before it selects the Ingress with the limit.
        return []
    ours, theirs = _comparable(found, expected, request), _comparable(expected, expected, request)
    return [
        f"{name}: nginx {theirs.get(name)!r:.200}, meshd {ours.get(name)!r:.200}"
        for name in theirs | ours
        if ours.get(name) != theirs.get(name)
    ]


def _mesh(cluster: Cluster) -> Mesh:
    texts = [
        SETTING.replace("{}", "{defaultBackend: default/errors}") if cluster.has_default_backend else SETTING,
        config_map(cluster.settings),
        *(config_map(data, name, "default") for name, data in HEADER_MAPS.items()),
        *(
            static_service(f"{name}.default.svc.cluster.local", f"10.9.0.{index}", number=9080)
            for index, name in enumerate(SERVICES, 1)
        ),
    ]
    for site in cluster.sites:
        tls = {"tls": [{"hosts": [site.host], "secretName": "site"}]} if site.tls else {}
        texts += (
            ingress(each.annotations, *each.paths, name=site.name_of(each), host=site.host, to=each.service, **tls)
            for each in site.ingresses
        )
    return Mesh.of(documents("".join(texts)))


@asynccontextmanager
async def _sides(cluster: Cluster, mesh: Mesh, home: Path) -> AsyncIterator[tuple[_Side, _Side]]:
    """Those of nginx and of meshd."""
    files = {"site.pem": SERVER.chain_pem + SERVER.key_pem, "client.pem": CLIENT.chain_pem + CLIENT.key_pem}
    for name, text in {**files, "ca.pem": CA.root_pem, "users": USERS}.items():
        (home / name).write_text(text)
    contexts = {each: ssl.create_default_context(cadata=CA.root_pem) for each in (False, True)}
    contexts[True].load_cert_chain(home / "client.pem")
    for context in contexts.values():
        context.maximum_version = ssl.TLSVersion.TLSv1_2
        context.set_ciphers("ECDHE-ECDSA-AES128-GCM-SHA256")
    async with trio.open_nursery() as nursery:
        poller, memory = make_poller(), MemoryNetwork()
        await nursery.start(poller.run)
        theirs, ours = _Side(nursery, SocketNetwork(poller), contexts), _Side(nursery, memory, contexts)
        ports = {name: theirs.start_service(name, Address(LOOPBACK, 0)) for name in (*SERVICES, "nothing")}
        ports |= {"http": free_port(), "https": free_port()}
        theirs.listeners = {tls: Address(LOOPBACK, ports["https" if tls else "http"]) for tls in (False, True)}
        for index, name in enumerate(SERVICES, 1):
            ours.start_service(name, Address(f"10.9.0.{index}", 9080))
        secret = FakeSecret(SERVER.chain_pem, SERVER.key_pem, CA.root_pem)
        secrets = {f"{CREDENTIAL}default/site{suffix}": secret for suffix in ("", CA_SUFFIX)}
        tls = proxy_tls(IdentityHolder(SERVER), secrets, time.time)
        snapshot = compile_snapshot(mesh, GATEWAY)
        await RunningProxy.start(nursery, snapshot, network=memory, tls=tls, secret=lambda _name: USERS)
        ours.listeners = {False: Address(LOOPBACK, 80), True: Address(LOOPBACK, 443)}
        with ExitStack() as stack:
            config = Template(cluster, home, ports).render()
            theirs.start_proxy = lambda: stack.enter_context(nginx(home, "", http=config, modules=MODULES))
            theirs.start_proxy()
            yield theirs, ours
        nursery.cancel_scope.cancel()


async def compare(cluster: Cluster, home: Path, report: Report, label: str = "") -> None:
    """Add the results for a cluster to a report. ``home`` gets the files of nginx."""
    mesh = _mesh(cluster)
    assert not any(mesh.nginx.controller_unsupported.values()), mesh.nginx.controller_unsupported
    async with _sides(cluster, mesh, home) as (theirs, ours):
        for site in cluster.sites:
            has_finding = any(mesh.nginx.unsupported["default", site.name_of(each)] for each in site.ingresses)
            report.excused += has_finding
            report.compared += not has_finding
            for request in site.requests:
                expected, found = await theirs.send(site, request), await ours.send(site, request)
                # meshd encodes a space in a URL, and refuses a path without a slash itself.
                if expected.is_malformed and not found.is_malformed:
                    report.malformed += 1
                    continue
                report.requests += not has_finding
                if lines := _differences(expected, found, request, has_finding=has_finding):
                    report.differences.append("\n  ".join((f"{label} {site.name}: {request!r:.600}", *lines)))
            theirs.close_connections()
            ours.close_connections()
