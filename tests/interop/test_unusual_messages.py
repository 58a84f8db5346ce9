"""The same irregular messages through nginx, Caddy, meshd and Envoy.

What both nginx and Caddy forward, meshd forwards too, or the manual has the reason for its refusal.
"""

from __future__ import annotations

import re
import socket
import socketserver
import threading
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.interop.gateway_pair import Case, gateway_pair
from tests.support.builders.heads import BAD_RESPONSES, REFUSED, request
from tests.support.servers.web import caddy, nginx
from tests.support.system.programs import PATIENCE

pytestmark = [pytest.mark.slow, pytest.mark.long]

MANUAL = Path(__file__).parents[2] / "docs/reference/http-messages.md"
OK, LENGTH, CODING = b"HTTP/1.1 200 OK\r\n", b"Content-Length: 0\r\n", b"Transfer-Encoding: chunked\r\n"
LAST_CHUNK = b"0\r\n\r\n"
# Each message with whether Envoy forwards it.
REPAIRED_REQUESTS = {
    request(first="GET /é?name=José HTTP/1.1".encode()): False,
    request(first=b"GET / HTTP/1.0"): True,
    request(first=b"GET / HTTP/1.0", host=None): False,
    request(host=b"Host: a.example:"): True,
    request(b"Expect: a-miracle"): True,
    request(b"Connection: keep alive"): True,
    b"\r\n\r\n" + request(): True,
}
REPAIRED_RESPONSES = {
    OK + CODING * 2 + b"\r\n": False,
    OK + LENGTH * 2 + b"\r\n": False,
    OK + b"Transfer-Encoding: identity\r\n\r\n": False,
    b"HTTP/1.1 204 No Content\r\n" + CODING + b"\r\n": False,
    b"HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\n": False,
    b"HTTP/1.1 200 OK\nContent-Length: 0\n\n": True,
    b"HTTP/2.0  200 OK\r\n\r\n": True,
    OK + b"A: b\x01c\r\n\r\n": False,
    OK + b"A/b: c\r\n\r\n": False,
    OK + b"Connection: content-type\r\n\r\n": True,
}
RESPONSES = [*REPAIRED_RESPONSES, *BAD_RESPONSES.values()]
RULES = {
    "a host with `@`": "(comma|percent) in host|.* port|port too large|unclosed bracket|host too long",
    "a bare LF": "bare LF",
    "`content_length`": ".. twin",
    "a version other than": r"version 1\.2",
    "a path with `#`": "fragment",
    "a target that is not a path": "ftp|https without TLS",
    "`Connection` that names": "Connection names .*",
    "`Expect` with": "Expect",
    "NUL or a bare CR": "response: NUL in reason",
    "different lengths": "response: CL and TE",
    "both CR LF and bare LF": "response: bare LF",
    "a length that is not a plain number": "response: TE with HTTP/1.0",
    "no valid status line": "response: version 0.9",
}
"""The rows of the manual, with the names of their messages that both nginx and Caddy forward."""


class Server(socketserver.BaseRequestHandler):
    """The path selects one of ``RESPONSES``."""

    def handle(self):
        data = b""
        with suppress(ConnectionError):
            while b"\r\n\r\n" not in data and (piece := self.request.recv(65536)):
                data += piece
            number = re.match(rb"GET /([0-9]+) ", data)
            self.request.sendall(RESPONSES[int(number[1])] + LAST_CHUNK if number else OK + b"\r\n")
            self.request.shutdown(socket.SHUT_WR)
            self.request.recv(65536)


@pytest.fixture(scope="module")
def forwarded(tmp_path_factory):
    """Tells for a request whether nginx, Caddy, meshd and Envoy respond with success."""

    def succeeds(port, data):
        with socket.create_connection(("127.0.0.1", port), PATIENCE) as connection, suppress(ConnectionError):
            connection.sendall(data.replace(b"a.example", b"site.test") + LAST_CHUNK * (b"ength" in data))
            return re.match(rb"HTTP/1\.[01] 20", connection.recv(100)) is not None
        return False

    with ExitStack() as stack:
        server = stack.enter_context(socketserver.ThreadingTCPServer(("127.0.0.1", 0), Server))
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        stack.callback(server.shutdown)
        port, home = server.server_address[1], tmp_path_factory.mktemp
        location = f"location / {{ proxy_pass http://127.0.0.1:{port}; proxy_http_version 1.1; }}"
        ports = [
            stack.enter_context(nginx(home("nginx"), location)),
            stack.enter_context(caddy(home("caddy"), f"reverse_proxy 127.0.0.1:{port}")),
        ]
        pair = gateway_pair(home("pair"), {"raw": Case([], servers=("raw",))}, servers={"raw": port})
        ports += stack.enter_context(pair).ports["raw"]
        yield lambda data: [succeeds(each, data) for each in ports]


def request_for(response):
    return request(first=b"GET /%d HTTP/1.1" % RESPONSES.index(response))


def test_repaired_messages(forwarded):
    messages = REPAIRED_REQUESTS | {request_for(each): envoy for each, envoy in REPAIRED_RESPONSES.items()}
    for data, by_envoy in messages.items():
        by_nginx, _, *own = forwarded(data)
        # The gateway has no route for a request without a host.
        assert [by_nginx, *own] == [True, b"Host" in data, by_envoy], data


def test_each_further_refusal_has_a_reason(forwarded):
    messages = {name: data for name, (data, _) in REFUSED.items() if name not in ("version 1.0", "leading CR LF")}
    messages |= {f"response: {name}": request_for(data) for name, data in BAD_RESPONSES.items()}
    results = {name: forwarded(data) for name, data in messages.items()}
    assert [name for name, (_, _, by_meshd, _) in results.items() if by_meshd] == []
    further = [name for name, (by_nginx, by_caddy, *_) in results.items() if by_nginx and by_caddy]
    assert [name for name in further if not re.fullmatch("|".join(RULES.values()), name)] == []
    assert [each for each in RULES if f"| {each}" not in MANUAL.read_text()] == []
