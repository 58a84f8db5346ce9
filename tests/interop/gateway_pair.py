"""Sends the same requests through meshd's gateway and through a real Envoy with the same patches, and compares.

One pair of gateways serves all cases of a test module. Each case has its own port, routes, service and EnvoyFilter::

    @pytest.fixture(scope="module")
    def pair(tmp_path_factory):
        with gateway_pair(tmp_path_factory.mktemp("pair"), {"hops": [manager({"xff_num_trusted_hops": 1})]}) as found:
            yield found

    def test_hops(pair):
        assert pair.compare("hops", headers={"x-forwarded-for": "192.0.2.1"}).upstream["x-envoy-external-address"]

A ``Case`` can have another protocol, other servers and further fields for its routes. Patches with different values
of the key ``priority`` become different resources.

The route ``admin`` has the prefix ``/admin``, and the route ``rest`` has all other paths. The service of a case is the
backend, whose cluster is ``BACKEND`` for filters. A request sets its status and its delay with ``x-status`` and
``x-delay``.
"""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import attrs
import trustme

from tests.support.builders.envoy import Patch
from tests.support.servers.envoy import envoy_path
from tests.support.servers.web import listens
from tests.support.system.http import Handler, ThreadedServer, fetch, until_connected
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE, running, until

HOST = "site.test"
BACKEND = "outbound|80||backend.test"
FIRST_PORT = 9000
CLIENT = "127.0.0.2"
"""For 127.0.0.1, Envoy would write the address of the machine into x-forwarded-for."""
CLIENT_NAMES = ("client.test",)
BACKEND_PORT = "BACKEND_PORT"
"""In a patch, the pair replaces this text by the port of the backend."""
DIFFERENT = frozenset({"date", "server", "x-request-id", "content-length", "transfer-encoding", "connection"})
"""Headers that differ between the proxies without any patch, as those of ``OWN`` do."""
OWN = ("x-meshd-", "x-envoy-peer-", "x-envoy-decorator-", "x-envoy-upstream-", "x-envoy-expected-")
_MATCHES = {
    **dict.fromkeys(("LISTENER", "LISTENER_FILTER", "FILTER_CHAIN", "NETWORK_FILTER", "HTTP_FILTER"), "listener"),
    **dict.fromkeys(("ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE"), "routeConfiguration"),
}
REQUEST = b"GET / HTTP/1.1\r\nhost: site.test\r\n\r\n"


@attrs.frozen
class Case:
    patches: Sequence[Patch]
    rule: Mapping[str, Any] = {}
    """Further fields for its routes, such as ``corsPolicy``."""
    protocol: str = "HTTP"
    """Or ``TCP``, or ``HTTPS`` with the client certificate ``CLIENT_NAMES``."""
    servers: Sequence[str] = ("first",)
    """The endpoints of its service: the backends ``first`` and ``second``, or further servers of the test."""


@attrs.frozen
class Seen:
    """The response, and the last request that the backend got for it. The status is 0 if there is no response."""

    status: int
    headers: dict[str, str] = attrs.field(factory=dict)
    body: bytes = b""
    calls: int = 0
    target: str = ""
    upstream: dict[str, str] = attrs.field(factory=dict)
    upstream_body: bytes = b""
    names: tuple[str, ...] = attrs.field(default=(), eq=False)
    """The names of the request's headers at the backend, in their own case."""
    ports: tuple[int, int] = attrs.field(default=(0, 0), eq=False)
    """The ports of the proxy and of the backend in their connection."""


class _Backend(ThreadedServer):
    requests: list[tuple[str, list[tuple[str, str]], bytes, tuple[int, int]]]
    stopped: threading.Event

    def handle_error(self, *_arguments: object) -> None:
        """A proxy closes its connection after a timeout."""


class _Handler(Handler):
    protocol_version = "HTTP/1.1"
    server: _Backend

    def do_GET(self) -> None:
        ports = (self.client_address[1], self.server.server_port)
        self.server.requests.append((self.path, self.headers.items(), self.read_body(), ports))
        self.server.stopped.wait(float(self.headers.get("x-delay", "0")))
        body = b"backend " * int(self.headers.get("x-repeat", "1"))
        self.send_response_only(int(self.headers.get("x-status", "200")))
        for name, value in (("server", "app"), ("content-type", "text/plain"), ("content-length", str(len(body)))):
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_POST = do_PUT = do_OPTIONS = do_GET


def _compared(lines: Sequence[tuple[str, str]], ignored: frozenset[str]) -> dict[str, str]:
    found: dict[str, list[str]] = {}
    for name, value in lines:
        if name.lower() not in ignored and not name.lower().startswith(OWN):
            found.setdefault(name.lower(), []).append(value)
    return {name: ",".join(values) for name, values in found.items()}


@attrs.frozen
class GatewayPair:
    """``ports`` has the ports of meshd and of Envoy for each case."""

    ports: Mapping[str, tuple[int, ...]]
    backend: _Backend
    tls: Mapping[int, ssl.SSLContext]
    """The settings of the client for the ports with TLS."""
    gateways: Sequence[Any]
    """The two processes, with their output."""

    def connect(self, port: int, patience: float = PATIENCE) -> socket.socket:
        connection = socket.create_connection(("127.0.0.1", port), patience, (CLIENT, 0))
        return self.tls[port].wrap_socket(connection, server_hostname=HOST) if port in self.tls else connection

    def both(
        self,
        case: str,
        request: str = "GET /",
        *,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        before: bytes = b"",
        also: Sequence[str] = (),
        ignore: Sequence[str] = (),
    ) -> list[Seen]:
        """The results of meshd and of Envoy.

        Args:
            case: The name of the case.
            request: The method and the target, and the version if it is not HTTP/1.1.
            headers: The headers of the request.
            body: The body of the request.
            before: The first bytes of the connection.
            also: Headers of ``DIFFERENT`` that are compared.
            ignore: Further headers that are not compared.
        """
        fields = {"host": HOST, **({"content-length": str(len(body))} if body else {}), **(headers or {})}
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        line = request if " HTTP/" in request else f"{request} HTTP/1.1"
        data = before + f"{line}\r\n{head}\r\n".encode() + body
        return [self._send(port, data, DIFFERENT.difference(also).union(ignore)) for port in self.ports[case]]

    def compare(self, case: str, request: str = "GET /", **more: Any) -> Seen:
        """The result, which must be equal for both proxies. The arguments are those of ``both``."""
        own, of_envoy = self.both(case, request, **more)
        assert own == of_envoy, f"\nmeshd: {own}\nEnvoy: {of_envoy}"
        return own

    def _send(self, port: int, data: bytes, ignored: frozenset[str]) -> Seen:
        self.backend.requests.clear()
        seen = Seen(0)
        with suppress(ConnectionResetError), self.connect(port) as connection, suppress(ConnectionError):
            connection.sendall(data)
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                seen = Seen(response.status, _compared(response.getheaders(), ignored), response.read())
        if not self.backend.requests:
            return seen
        target, lines, body, ports = self.backend.requests[-1]
        upstream, names = _compared(lines, ignored), tuple(name for name, _ in lines)
        calls = len(self.backend.requests)
        return attrs.evolve(
            seen, calls=calls, target=target, upstream=upstream, upstream_body=body, names=names, ports=ports
        )


def resource(kind: str, name: str, spec: Any, group: str = "networking") -> str:
    api = f"{group}.istio.io/{'v1alpha3' if kind == 'EnvoyFilter' else 'v1'}"
    metadata = {"name": name, "namespace": "istio-system"}
    return json.dumps({"apiVersion": api, "kind": kind, "metadata": metadata, "spec": spec}) + "\n---\n"


def service(host: str, *ports: int, protocol: str = "HTTP") -> str:
    """Servers on loopback with the cluster ``outbound|80||HOST``."""
    spec = {
        "hosts": [host],
        "ports": [{"number": 80, "name": "own", "protocol": protocol}],
        "resolution": "STATIC",
        "endpoints": [{"address": "127.0.0.1", "ports": {"own": each}} for each in ports],
    }
    return resource("ServiceEntry", host, spec)


def for_port(each: Patch, port: int) -> Patch:
    match = {"context": "GATEWAY", **each.get("match", {})}
    if name := _MATCHES.get(each["applyTo"]):
        match[name] = {"portNumber": port, **match.get(name, {})}
    elif each["applyTo"] == "CLUSTER" and each["patch"]["operation"] == "MERGE":
        match["cluster"] = {"service": f"case-{port}.test"}
    return {"applyTo": each["applyTo"], "match": match, "patch": each["patch"]}


def _case(port: int, case: Case, servers: Mapping[str, int], tls: Mapping[str, str]) -> str:
    name, opaque = f"case-{port}", case.protocol == "TCP"
    server = {"port": {"number": port, "name": name, "protocol": case.protocol}, "hosts": [HOST]}
    server |= {"tls": tls} if case.protocol == "HTTPS" else {}
    rule = {"route": [{"destination": {"host": f"{name}.test", "port": {"number": 80}}}], **case.rule}
    rules = [{"name": "admin", "match": [{"uri": {"prefix": "/admin"}}], **rule}, {"name": "rest", **rule}]
    routes = {"tcp": [rule]} if opaque else {"http": rules}
    text = service(f"{name}.test", *(servers[each] for each in case.servers), protocol="TCP" if opaque else "HTTP")
    text += resource("Gateway", name, {"selector": {"istio": "ingressgateway"}, "servers": [server]})
    text += resource("VirtualService", name, {"hosts": [HOST], "gateways": [name], **routes})
    for at, priority in enumerate(dict.fromkeys(each.get("priority", 0) for each in case.patches)):
        patches = [for_port(each, port) for each in case.patches if each.get("priority", 0) == priority]
        text += resource("EnvoyFilter", f"{name}-{at}", {"priority": priority, "configPatches": patches})
    return text.replace(f'"{BACKEND_PORT}"', str(servers["first"]))


def _certificates(home: Path) -> tuple[dict[str, str], ssl.SSLContext]:
    """The settings of a server with mutual TLS, and those of its client."""
    authority, client = trustme.CA(), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    authority.configure_trust(client)
    authority.issue_cert(*CLIENT_NAMES).configure_cert(client)
    own = authority.issue_cert(HOST)
    files = {
        "serverCertificate": own.cert_chain_pems[0],
        "privateKey": own.private_key_pem,
        "caCertificates": authority.cert_pem,
    }
    for name, content in files.items():
        content.write_to_path(home / name)
    return {"mode": "MUTUAL", **{name: str(home / name) for name in files}}, client


def _backends(stack: ExitStack) -> tuple[_Backend, _Backend]:
    """Two servers with one list of requests."""
    first, second = (stack.enter_context(_Backend(_Handler)) for _ in range(2))
    first.requests = second.requests = []
    first.stopped = second.stopped = threading.Event()
    stack.callback(first.stopped.set)
    return first, second


@contextmanager
def gateway_pair(
    home: Path,
    cases: Mapping[str, Case | Sequence[Patch]],
    resources: str = "",
    servers: Mapping[str, int] | None = None,
    access_log: str = "off",
) -> Iterator[GatewayPair]:
    """Start the backend and both gateways.

    Args:
        home: An empty directory.
        cases: The patches of each case. The pair limits them to the port of the case.
        resources: Further YAML, such as the result of ``service``.
        servers: The ports of further servers, by their names in the cases.
        access_log: The value of ``--access-log``.
    """
    program = envoy_path()
    with ExitStack() as stack:
        backend, second = _backends(stack)
        servers = {"first": backend.server_port, "second": second.server_port, **(servers or {})}
        tls, client = _certificates(home)
        complete = {name: each if isinstance(each, Case) else Case(each) for name, each in cases.items()}
        numbers = dict(zip(cases, range(FIRST_PORT, FIRST_PORT + len(cases)), strict=True))
        texts = (_case(numbers[name], each, servers, tls) for name, each in complete.items())
        (home / "mesh.yaml").write_text("".join(texts) + service("backend.test", backend.server_port) + resources)
        ports = {case: (free_port(), free_port()) for case in cases}
        ready = []
        for side, flags in enumerate(((), ("--envoy", program, "--workers", "1"))):
            health = free_port()
            own = [f"--port={numbers[case]}=127.0.0.1:{ports[case][side]}" for case in cases]
            own += [
                "--admin=off",
                "--stats=off",
                "--drain-timeout=0",
                f"--state={home}/{side}",
                f"--access-log={access_log}",
            ]
            gateway = stack.enter_context(
                running(
                    home, "gateway", "--config=mesh.yaml", f"--health=127.0.0.1:{health}", *own, *flags, forked=True
                )
            )
            # An Envoy must not outlive the test.
            stack.callback(gateway.stop)
            ready.append((gateway, health))
        for gateway, health in ready:
            url = f"http://127.0.0.1:{health}/healthz/ready"
            until_connected(
                lambda gateway=gateway, url=url: gateway.process.poll() is not None or fetch(url).status == 200
            )
            assert gateway.process.poll() is None, gateway.text
        until(lambda: all(listens(port) for pair in ports.values() for port in pair))
        secure = (port for name, each in complete.items() if each.protocol == "HTTPS" for port in ports[name])
        yield GatewayPair(ports, backend, dict.fromkeys(secure, client), [gateway for gateway, _ in ready])


def until_closed(pair: GatewayPair, port: int, data: bytes, patience: float = PATIENCE) -> bytes:
    """All that a proxy sends before it closes the connection."""
    received = b""
    with pair.connect(port, patience) as connection, suppress(ConnectionError):
        connection.sendall(data)
        while part := connection.recv(4096):
            received += part
    return received
