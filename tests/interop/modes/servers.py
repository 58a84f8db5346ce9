"""The applications and the outside world of one mesh: DNS, web servers and TCP servers.

Each name in ``OUTSIDE`` is a machine, ``NAME.example.com`` with its subdomains. Other names lead to ``api``. Its ports:

- 80: HTTP/1.1 and HTTP/2
- 443: the same over TLS, with a certificate for its name from a CA in ``SSL_CERT_FILE``
- 8443: the same with the CA in ``private-ca.pem``. It accepts ``client.crt``.
- 9443, 9444, 9445, only at ``api``: TLS without close_notify, with the responses in ``ABRUPT_RESPONSES``
- 7000: TCP, which returns all bytes in upper case, and ``BYE`` at the end
- 7001: the same, but it sends ``HELLO`` first
- 7002: TCP, which ends its own direction first, and then receives

The applications in ``APPLICATIONS`` listen on loopback, where the three TCP ports are open too.
"""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from weakref import WeakKeyDictionary

import dns.message
import dns.rcode
import dns.rdatatype
import dns.rrset
import trio
import trustme

from meshd.net.abc import Connection, Network
from meshd.net.address import Address
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, ResponseHead
from tests.support.fakes.backends import (
    Behaviour,
    FakeUpstream,
    RawUpstream,
    Received,
    answer,
    grpc_answer,
    hang,
    reset,
    upper_case,
    websocket,
    without_close_notify,
)

CLIENT, GATEWAY, WORKLOADS, REMOTE = "198.51.100.7", "192.0.2.1", "192.0.2.2", "192.0.2.3"
OUTSIDE = {
    "api": "192.0.2.11",
    "backup": "192.0.2.12",
    "auth": "192.0.2.13",
    "issuer": "192.0.2.14",
    "collector": "192.0.2.15",
}
ADDRESSES = (CLIENT, GATEWAY, WORKLOADS, REMOTE, *OUTSIDE.values())
APPLICATIONS = {"shop": 8080, "v2": 8081}
FIRST_PIECE = b"data: first\n\n"
DOMAIN = ".example.com"
ABRUPT_RESPONSES = {
    9443: b"HTTP/1.0 200 OK\r\n\r\nwhole",
    9444: b"HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\nhalf",
    9445: b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n4\r\nhalf\r\n",
}


class Certificates:
    """The same for all modes, so that their hashes are equal."""

    def __init__(self) -> None:
        self.public, self.private = trustme.CA(), trustme.CA()
        self.site = self.public.issue_cert(f"*{DOMAIN}", "example.com", GATEWAY)
        self.client = self.private.issue_cert(f"client{DOMAIN}")

    def write(self, home: Path) -> None:
        self.public.cert_pem.write_to_path(home / "public-ca.pem")
        self.private.cert_pem.write_to_path(home / "private-ca.pem")
        for name, certificate in (("site", self.site), ("client", self.client)):
            certificate.cert_chain_pems[0].write_to_path(home / f"{name}.crt")
            certificate.private_key_pem.write_to_path(home / f"{name}.key")

    def server_context(self, authority: trustme.CA, name: str) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        authority.issue_cert(name + DOMAIN).configure_cert(context)
        context.set_alpn_protocols(["h2", "http/1.1"])
        if authority is self.private:
            authority.configure_trust(context)
            context.verify_mode = ssl.CERT_OPTIONAL
        return context


async def follow_headers(stream: ServerStream, request: Received) -> None:
    """Respond with the server's name. A request can set ``x-status``, ``x-repeat``, and headers with ``x-set-NAME``.

    ``x-status`` can also be ``hang`` or ``reset``. ``x-api-status`` applies only to this server.
    """
    status = request.headers.get(b"x-status") or request.headers.get(b"x-%b-status" % request.server) or b"200"
    headers = {b"content-type": b"text/plain", b"server": b"application"}
    for name, value in request.headers.items():
        if name.startswith(b"x-set-"):
            headers[name.removeprefix(b"x-set-")] = value
    if stream.request.upgrade:
        behaviour = websocket()
    elif b"x-stream" in request.headers:
        behaviour = partial(_stream, headers)
    elif status == b"hang":
        behaviour = hang()
    elif status == b"reset":
        behaviour = reset()
    elif (request.headers.get(b"content-type") or b"").startswith(b"application/grpc"):
        behaviour = grpc_answer(b"")
    else:
        body = request.server * int(request.headers.get(b"x-repeat") or 1)
        behaviour = answer(int(status), body, headers.items())
    await behaviour(stream, request)


async def _stream(headers: Mapping[bytes, bytes], stream: ServerStream, request: Received) -> None:
    """Send ``FIRST_PIECE``, and never the end."""
    head = ResponseHead(200, Headers.of([*headers.items(), (b"x-stream", b"1")]), length=None)
    await stream.respond(head, FIRST_PIECE, end=False)
    await hang()(stream, request)


class Servers:
    """``requests`` has all HTTP requests of a case, each with the properties of its TLS connection."""

    def __init__(self, certificates: Certificates) -> None:
        self.certificates = certificates
        self.behaviours: Mapping[str, Behaviour] = {}
        self.requests: list[tuple[Received, dict[str, object]]] = []
        self.uploads: list[bytes] = []
        self.queries: list[str] = []
        self._server_names: WeakKeyDictionary[ssl.SSLObject, str | None] = WeakKeyDictionary()

    async def start(self, nursery: trio.Nursery, network: Network) -> None:
        await nursery.start(_serve_names, self.queries)
        for name, port in APPLICATIONS.items():
            await nursery.start(FakeUpstream(name, self._respond).run, network, Address("127.0.0.1", port))
        for name, host in OUTSIDE.items():
            await nursery.start(FakeUpstream(name, self._respond).run, network, Address(host, 80))
            for port, authority in ((443, self.certificates.public), (8443, self.certificates.private)):
                server = FakeUpstream(name, self._respond, context=partial(self._tls_context, authority, name))
                await nursery.start(server.run, network, Address(host, port))
        context = self.certificates.server_context(self.certificates.public, "api")
        for port, response in ABRUPT_RESPONSES.items():
            abrupt = RawUpstream(without_close_notify(context, response))
            await nursery.start(abrupt.run, network, Address(OUTSIDE["api"], port))
        for host in ("127.0.0.1", *OUTSIDE.values()):
            for port, behaviour in ((7000, upper_case()), (7001, upper_case(b"HELLO")), (7002, self._receive_upload)):
                await nursery.start(RawUpstream(behaviour).run, network, Address(host, port))

    def _tls_context(self, authority: trustme.CA, name: str) -> ssl.SSLContext:
        context = self.certificates.server_context(authority, name)
        context.sni_callback = lambda ssl_object, sni, _context: self._server_names.update({ssl_object: sni})
        return context

    async def _respond(self, stream: ServerStream, request: Received) -> None:
        tls = stream.connection.tls
        properties: dict[str, object] = {}
        if tls is not None:
            properties = {
                "tls": tls.version,
                "sni": self._server_names[stream.connection.ssl_object],
                "certificate": bool(tls.peer_certificate),
            }
        self.requests.append((request, properties))
        await self.behaviours.get(request.server.decode(), follow_headers)(stream, request)

    async def _receive_upload(self, connection: Connection, _server: RawUpstream) -> None:
        await connection.send(b"HELLO")
        await connection.send_eof()
        upload = b""
        try:
            while data := await connection.receive():
                upload += data
        finally:
            self.uploads.append(upload)


async def _serve_names(queries: list[str], task_status: trio.TaskStatus[None]) -> None:
    with trio.socket.socket(type=trio.socket.SOCK_DGRAM) as server:
        await server.bind(("127.0.0.1", 53))
        task_status.started()
        while True:
            data, client = await server.recvfrom(4096)
            response = dns.message.make_response(dns.message.from_wire(data), recursion_available=True)
            question = response.question[0]
            name = question.name.to_text(omit_final_dot=True).lower()
            queries.append(name)
            if not name.endswith(DOMAIN):
                response.set_rcode(dns.rcode.NXDOMAIN)
            elif question.rdtype == dns.rdatatype.A:
                address = OUTSIDE.get(name.removesuffix(DOMAIN).rpartition(".")[2], OUTSIDE["api"])
                response.answer.append(dns.rrset.from_text(question.name, 60, "IN", "A", address))
            await server.sendto(response.to_wire(), client)
