"""The backend of the conformance tests: a response describes the request that the backend received.

It replaces the image ``echo-basic``, with the same environment variables and the same fields in the responses. The
tests compare the description with the expected request. There is no UDP.

Source: ``conformance/echo-basic`` of the Gateway API.
"""

from __future__ import annotations

import ctypes
import json
import os
import ssl
from collections import Counter
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from urllib.parse import parse_qs

import attrs
import trio

from meshd.errors import ConnectionLost, MeshdError
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.grpc.calls import GrpcServer, ServerCall
from meshd.net.grpc.messages import declare
from meshd.net.http.abc import ServerStream
from meshd.net.http.handler import Handler
from meshd.net.http.headers import Headers, ResponseHead, websocket_accept
from meshd.net.http.server import serve_connection
from meshd.net.network import open_socket_network
from meshd.net.timers import Timers
from meshd.net.tls.connection import wrap_server
from tests.support.system.namespaces import NEW_NETWORK

Serve = Callable[[Connection], Awaitable[None]]

UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0}


def pod() -> dict[str, str]:
    """The place of this process in the cluster."""
    names = {"namespace": "NAMESPACE", "ingress": "INGRESS_NAME", "service": "SERVICE_NAME", "pod": "POD_NAME"}
    return {field: os.environ.get(name, "") for field, name in names.items()}


def seconds(text: str) -> float:
    """A duration such as ``500ms`` or ``10s``."""
    unit = next((each for each in UNITS if text.endswith(each)), "")
    return float(text.removesuffix(unit)) * UNITS[unit] if unit else 0.0


def tls_description(connection: Connection) -> dict[str, object] | None:
    """What the tests check of a TLS connection."""
    tls = connection.tls
    if tls is None:
        return None
    return {
        "version": tls.version,
        "serverName": tls.server_name,
        "negotiatedProtocol": tls.alpn,
        "cipherSuite": tls.cipher,
        "peerCertificates": [tls.peer_pem()] if tls.peer_certificate else [],
    }


class Echo:
    """The handler for HTTP requests."""

    def __init__(self, port: str) -> None:
        self._port = port
        self._failures: Counter[str] = Counter()

    async def handle(self, stream: ServerStream) -> None:
        """Respond to one request."""
        request = stream.request
        while await stream.body.receive():
            pass
        path = request.path.decode("latin-1")
        query = {name: values[0] for name, values in parse_qs(request.query.decode("latin-1")).items()}
        if path == "/ws":
            await echo_websocket(stream)
        elif path.startswith("/status/"):
            await stream.respond(ResponseHead(int(path.rpartition("/")[2]), Headers(), length=0), end=True)
        elif path.startswith("/retry/") and self._failures[query["uuid"]] < int(query["succeedAfter"]):
            self._failures[query["uuid"]] += 1
            await trio.sleep(seconds(query.get("delayRetry", "")))
            if "responseCode" not in query:
                stream.abort(ConnectionLost("the test expects a lost connection"))
                return
            await stream.respond(ResponseHead(int(query["responseCode"]), Headers(), length=0), end=True)
        else:
            await trio.sleep(seconds(query.get("delay", "")))
            await self._echo(stream)

    async def _echo(self, stream: ServerStream) -> None:
        request = stream.request
        target = request.target.decode("latin-1")
        log(f"Echoing back request made to {target} to client ({stream.connection.peer})")
        received: dict[str, list[str]] = {}
        for name, value in request.headers.items():
            received.setdefault(name.decode().title(), []).append(value.decode("latin-1"))
        described = {
            "path": target,
            "host": request.authority.decode(),
            "method": request.method.decode(),
            "proto": "HTTP/2.0" if request.version == "HTTP/2" else request.version,
            "headers": received,
            "httpPort": self._port,
            **pod(),
            "tls": tls_description(stream.connection),
        }
        body = json.dumps({name: value for name, value in described.items() if value is not None}).encode()
        headers = Headers.of([(b"content-type", b"application/json")])
        for name, value in asked_headers(received.get("X-Echo-Set-Header", [])).items():
            headers.add(name.encode(), value.encode())
        await stream.respond(ResponseHead(200, headers, length=len(body)), body, end=True)


def asked_headers(values: list[str]) -> dict[str, str]:
    """The response headers that the test asks for: ``NAME:VALUE,NAME:VALUE``. Equal names are joined."""
    found: dict[str, str] = {}
    for each in ",".join(values).split(","):
        name, colon, value = each.strip().partition(":")
        if colon:
            found[name] = f"{found[name]},{value.strip()}" if name in found else value
    return found


async def echo_websocket(stream: ServerStream) -> None:
    """Accept the WebSocket, and send its frames back without their masks."""
    key = stream.request.headers.get(b"sec-websocket-key") or b""
    accepted = Headers.of([(b"sec-websocket-accept", websocket_accept(key))])
    await stream.respond(ResponseHead(101, accepted), end=False)
    data = b""
    while piece := await stream.body.receive():
        data += piece
        while (frame := take_frame(data)) is not None:
            size, opcode, payload = frame
            data = data[size:]
            await stream.send(bytes([0x80 | opcode, len(payload)]) + payload)
    await stream.send(b"", end=True)


def take_frame(data: bytes) -> tuple[int, int, bytes] | None:
    """The first short, masked frame (RFC 6455): its size, opcode and payload. None if it is incomplete."""
    length = data[1] & 0x7F if len(data) > 1 else 0
    if len(data) < 6 + length:
        return None
    mask = data[2:6]
    return 6 + length, data[0] & 0x0F, bytes(each ^ mask[i % 4] for i, each in enumerate(data[6 : 6 + length]))


GRPC = declare(
    "gateway_api_conformance.echo_basic.grpcecho",
    {
        "Header": {"key": (1, "string"), "value": (2, "string")},
        "Context": {
            "namespace": (1, "string"),
            "ingress": (2, "string"),
            "service_name": (3, "string"),
            "pod": (4, "string"),
        },
        "Assertions": {
            "fully_qualified_method": (1, "string"),
            "headers": (2, "repeated Header"),
            "authority": (3, "string"),
            "context": (4, "Context"),
        },
        "EchoResponse": {"assertions": (1, "Assertions")},
    },
)


async def echo_grpc(call: ServerCall) -> None:
    """The method ``Echo`` of the gRPC service."""
    await call.receive()
    request = call.request
    place = pod()
    found = GRPC.Assertions(
        fully_qualified_method=request.target.decode(),
        authority=request.authority.decode(),
        headers=[GRPC.Header(key=name.decode(), value=value.decode()) for name, value in request.headers.items()],
        context=GRPC.Context(namespace=place["namespace"], pod=place["pod"]),
    )
    await call.send(GRPC.EchoResponse(assertions=found).SerializeToString())


async def talk_tcp(connection: Connection, port: str) -> None:
    """The line protocol of the TCP tests."""
    tls = tls_description(connection)
    about = pod() | {"tcpport": port, "isTLS": tls is not None} | ({"tls": tls} if tls else {})
    responses = {b"TEST": json.dumps(about).encode(), b"IS_TLS": b"true" if tls else b"false", b"PING": b"PONG"}
    await connection.send(b"Gateway API Test TCP Server\n")
    data = b""
    while piece := await connection.receive():
        *lines, data = (data + piece).split(b"\n")
        for line in lines:
            if line in responses:
                await connection.send(responses[line] + b"\n")


def log(text: str) -> None:
    """Write a line with its time. The tests look for mirrored requests in the log."""
    print(datetime.now(UTC).isoformat(), text, flush=True)


async def serve_tls(connection: Connection, certificate: str, key: str, serve: Serve) -> None:
    """Serve a connection after the TLS handshake."""
    names: list[str] = []
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=os.environ.get("TLS_CLIENT_CACERTS") or None)
    context.load_cert_chain(certificate, key)
    if os.environ.get("TLS_CLIENT_CACERTS"):
        context.verify_mode = ssl.CERT_OPTIONAL
    context.set_alpn_protocols(["h2", "http/1.1"])
    context.sni_callback = lambda _, name, __: names.append(name or "")
    secure = await wrap_server(connection, context)
    if secure.tls is not None and names:
        secure.tls = attrs.evolve(secure.tls, server_name=names[0])
    await serve(secure)


async def main() -> None:
    """Listen on the ports of the image."""
    async with open_socket_network() as network, trio.open_nursery() as nursery:
        timers = Timers()
        nursery.start_soon(timers.run)

        async def listen(port: str, serve: Serve) -> None:
            async def one(connection: Connection) -> None:
                try:
                    await serve(connection)
                except MeshdError:
                    pass  # The test has closed the connection.
                finally:
                    connection.close()

            listener = network.listen(Address("0.0.0.0", int(port)))
            while True:
                nursery.start_soon(one, await listener.accept())

        plain, secure = os.environ.get("HTTP_PORT") or "3000", os.environ.get("HTTPS_PORT") or "8443"
        if os.environ.get("TCP_ECHO_SERVER"):
            plain, secure = os.environ.get("TCP_PORT") or "3000", os.environ.get("TLS_PORT") or "8443"
            serve: Serve = partial(talk_tcp, port=plain)
        else:
            handler: Handler = Echo(plain).handle
            if os.environ.get("GRPC_ECHO_SERVER"):
                service = "/gateway_api_conformance.echo_basic.grpcecho.GrpcEcho"
                handler = GrpcServer({f"{service}/{name}": echo_grpc for name in ("Echo", "EchoTwo")}).handle
            serve = partial(serve_connection, handler=handler, timers=timers)
            if not os.environ.get("GRPC_ECHO_SERVER"):
                nursery.start_soon(listen, os.environ.get("H2C_PORT") or "3001", serve)
        nursery.start_soon(listen, plain, serve)
        certificate = os.environ.get("TLS_SERVER_CERT", "")
        key = os.environ.get("TLS_SERVER_PRIVKEY") or os.environ.get("TLS_SERVER_PRIV_KEY") or ""
        if certificate and key:
            nursery.start_soon(listen, secure, partial(serve_tls, certificate=certificate, key=key, serve=serve))


# Starts: a fork of a process that has loaded the modules needs a tenth of the time of a new interpreter.

FORKS = get_context("forkserver")
FORKS.set_forkserver_preload([__name__])


class EchoProcess:
    """A running server, with the methods of ``subprocess.Popen`` that sandboxes use."""

    def __init__(self, network: str, environment: dict[str, str], log: Path) -> None:
        """Start it. ``network``: the file of the pod's network namespace."""
        self._process = FORKS.Process(target=serve_pod, args=(network, environment, str(log)), daemon=True)
        self._process.start()

    def poll(self) -> int | None:
        return self._process.exitcode

    def wait(self) -> int | None:
        self._process.join()
        return self._process.exitcode

    def terminate(self) -> None:
        self._process.terminate()

    def kill(self) -> None:
        self._process.kill()


def serve_pod(network: str, environment: dict[str, str], log: str) -> None:
    """Run the server in a network namespace."""
    output = os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    os.dup2(output, 1)
    os.dup2(output, 2)
    with Path(network).open("rb") as namespace:
        if ctypes.CDLL(None).setns(namespace.fileno(), NEW_NETWORK):
            raise OSError("setns")
    os.environ.update(environment)
    trio.run(main)
