"""Mixed traffic: the requests that a gateway behind a load balancer sees, and their responses. Pure.

Browsers and Go, Java and Node clients share each connection, so no two heads in a row are alike. A request has 3 to 12
headers, with cookies and tokens of up to 600 bytes. A quarter are POST requests of 0.1 to 3 kB. Responses differ in
status, headers and size, and a third are chunked. The path of a request names its response.
"""

from __future__ import annotations

import string
from http import HTTPStatus
from random import Random
from typing import Final

import attrs

REQUESTS: Final = 4999
"""Different requests. They are more than any cache holds."""
RESPONSES: Final = 96
_PIECE: Final = 1000
"""Bytes of the variable of which nginx builds bodies. A word of its configuration has at most 4 kB."""

_AGENTS: Final = {
    "browser": (
        "Mozilla/5.0 (Windows NT 10.0; Win64; x64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/14{}.0.0.0 Safari/537.36",
        "Mozilla/5.0 (X11; Linux x86_64; rv:14{0}.0) Gecko/20100101 Firefox/14{0}.0",
        "Mozilla/5.0 (iPhone; CPU iPhone OS 18_{} like Mac OS X) AppleWebKit/605.1.15 (KHTML, like Gecko) Mobile/15E148",
    ),
    "go": ("Go-http-client/1.1",),
    "java": ("Java-http-client/21.0.{}", "okhttp/4.1{}.0"),
    "node": ("node", "axios/1.{}.2"),
}


@attrs.frozen
class Response:
    """One kind of response. ``{}`` in a header stands for a value that changes with each request."""

    status: int
    headers: tuple[tuple[str, str], ...]
    size: int
    chunked: bool

    def wire(self, number: int) -> bytes:
        """The bytes that a server sends."""
        body = b"x" * self.size
        lines = [f"HTTP/1.1 {self.status} {HTTPStatus(self.status).phrase}", "Server: nginx"]
        lines += [f"Date: Fri, 18 Dec 2026 15:00:{number // 1000 % 60:02} GMT", "Content-Type: application/json"]
        lines += ["Transfer-Encoding: chunked" if self.chunked else f"Content-Length: {self.size}"]
        lines += ["Connection: keep-alive"]
        lines += [f"{name}: {value.format(f'{number:032x}')}" for name, value in self.headers]
        if self.chunked:
            body = b"%x\r\n%b\r\n0\r\n\r\n" % (self.size, body)
        return "\r\n".join([*lines, "", ""]).encode() + body

    def location(self, kind: int) -> str:
        """The same as a part of nginx's configuration. nginx sends no length if it must search a body for includes."""
        headers = "".join(f"add_header {name} '{value.format('${request_id}')}'; " for name, value in self.headers)
        chunked = "ssi on; ssi_types *; " if self.chunked else ""
        body = "${piece}" * (self.size // _PIECE) + "x" * (self.size % _PIECE)
        return f"location /api/v2/{kind}/ {{ default_type application/json; {headers}{chunked}return {self.status} '{body}'; }}"


@attrs.frozen
class Request:
    """One request, and the number of its response."""

    head: bytes
    body: bytes
    kind: int


def responses(seed: int = 0) -> list[Response]:
    """All kinds of responses. Half of the bodies have less than 700 bytes, and the largest have 10 kB."""
    rng = Random(seed)
    found = []
    for kind in range(RESPONSES):
        possible = (
            ("Cache-Control", rng.choice(("no-store", "private, max-age=60", "public, max-age=31536000, immutable"))),
            ("ETag", 'W/"{}"'),
            ("Vary", "Accept-Encoding, Origin"),
            ("Set-Cookie", f"session={{}}{_word(rng, 0, 160)}; Path=/; HttpOnly; Secure; SameSite=Lax"),
            ("X-Trace-Id", "{}"),
            ("Strict-Transport-Security", "max-age=31536000; includeSubDomains"),
            ("X-Content-Type-Options", "nosniff"),
            ("Access-Control-Allow-Origin", "https://shop.example"),
        )
        headers = tuple(rng.sample(possible, rng.randint(0, 6)))
        size = int(50 * 200 ** rng.random())
        found.append(Response(201 if kind % 10 == 9 else 200, headers, size, chunked=kind % 3 == 0))
    return found


def nginx_locations(seed: int = 0) -> str:
    """The part of an nginx server that sends the responses."""
    locations = [response.location(kind) for kind, response in enumerate(responses(seed))]
    return "\n    ".join([f"set $piece {'x' * _PIECE};", *locations])


def requests(host: str, seed: int = 0) -> list[Request]:
    """All requests, in the order in which they are sent."""
    rng = Random(seed)
    return [_request(rng, host) for _ in range(REQUESTS)]


def _request(rng: Random, host: str) -> Request:
    client = rng.choice(("browser", "browser", "go", "java", "node"))
    body = _word(rng, 100, 3000) if rng.random() < 0.25 else ""
    headers = [("User-Agent", rng.choice(_AGENTS[client]).format(rng.randrange(10)))]
    headers += [("X-Forwarded-For", f"198.51.100.{rng.randrange(1, 255)}")]
    if body:
        headers += [("Content-Type", "application/json"), ("Content-Length", str(len(body)))]
    possible = _other_headers(rng, client)
    headers += rng.sample(possible, min(len(possible), rng.randint(0, 11 - len(headers))))
    rng.shuffle(headers)
    # Java sorts its headers, and Node's fetch writes them in lower case.
    headers = [("Host", host), *headers]
    if client == "java":
        headers.sort()
    lines = [f"{name.lower() if client == 'node' else name}: {value}" for name, value in headers]
    kind = rng.randrange(RESPONSES)
    query = rng.choice(("", "", f"?page={rng.randrange(50)}&sort=name", f"?q={_word(rng, 3, 20)}%20{_word(rng, 3, 9)}"))
    target = f"/api/v2/{kind}/{rng.choice(('items', 'users', 'orders'))}/{rng.randrange(10**6)}{query}"
    head = "\r\n".join([f"{'POST' if body else 'GET'} {target} HTTP/1.1", *lines, "", ""])
    return Request(head.encode(), body.encode(), kind)


def _other_headers(rng: Random, client: str) -> list[tuple[str, str]]:
    headers = [
        ("X-Forwarded-Proto", "https"),
        ("Accept-Encoding", "gzip" if client in {"go", "java"} else "gzip, deflate, br, zstd"),
        ("Authorization", f"Bearer eyJ{_word(rng, 100, 590)}"),
    ]
    if client != "go":
        headers.append(("Connection", "Keep-Alive" if client == "java" else "keep-alive"))
    if client != "browser":
        return [
            *headers,
            ("Accept", "application/json"),
            ("Traceparent", f"00-{rng.getrandbits(128):032x}-{rng.getrandbits(64):016x}-00"),
            ("X-Request-Id", f"{rng.getrandbits(128):032x}"),
        ]
    return [
        *headers,
        ("Accept", "text/html,application/xhtml+xml,application/xml;q=0.9,image/avif,image/webp,*/*;q=0.8"),
        ("Accept-Language", rng.choice(("en-US,en;q=0.9", "de-DE,de;q=0.9,en;q=0.7"))),
        ("Cookie", f"_ga=GA1.1.{rng.getrandbits(30)}; session_id={_word(rng, 20, 560)}"),
        ("Referer", f"https://shop.example/products/{rng.randrange(10**4)}"),
        ("Sec-Fetch-Mode", rng.choice(("cors", "navigate"))),
        ("Priority", "u=1, i"),
    ]


def _word(rng: Random, shortest: int, longest: int) -> str:
    return "".join(rng.choices(string.ascii_letters + string.digits + "-_", k=rng.randint(shortest, longest)))
