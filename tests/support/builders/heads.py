"""Generated and invalid heads, on which meshd's parser and h11 must agree."""

from __future__ import annotations

from random import Random

_METHODS = (b"GET", b"POST", b"HEAD", b"OPTIONS", b"CONNECT", b"get", b"X-CUSTOM", b"PATCH", b"", b"G T", b"PRI")
_TARGETS = (
    b"/",
    b"/productpage?u=1&x=%20",
    b"//a//b",
    b"/a;b=c",
    b"*",
    b"http://a.example/x",
    b"http://a.example:8080/x?y",
    b"HTTP://a.example",
    b"http://u:p@a.example/x",
    b"https://a.example/",
    b"ftp://a.example/",
    b"http:///x",
    b"a.example:443",
    b"a.example",
    b"/a#b",
    b"/a\x7f",
    b"/\xc3\xa9",
    b"/a b",
    b"",
    b"relative",
    b"/\\..\\x",
)
_VERSIONS = (
    b"HTTP/1.1",
    b"HTTP/1.0",
    b"HTTP/2.0",
    b"HTTP/1.2",
    b"HTTP/0.9",
    b"http/1.1",
    b"HTTP/1.1 ",
    b"HTTP/11",
    b"",
)
_HOSTS = (
    b"a.example",
    b"A.example:80",
    b"a.example:65535",
    b"a.example:65536",
    b"[::1]:80",
    b"[::1",
    b"",
    b"a,b",
    b"u@a",
    b"a b",
    b"a%20b",
    b"a:",
    b"a:x",
    b"a_b.c",
    b"10.0.0.1:59999",
    b"a/b",
)
_FIELDS = (
    (b"Content-Length", (b"0", b"5", b"007", b"+5", b"-1", b"5,5", b"5 5", b"0x5", b"", b"9" * 18, b"9" * 30)),
    (
        b"Transfer-Encoding",
        (b"chunked", b"Chunked", b"gzip, chunked", b"chunked, chunked", b"identity", b"", b"\x0bchunked"),
    ),
    (
        b"Connection",
        (
            b"close",
            b"keep-alive",
            b"Close",
            b"close, x-hop",
            b"X-Hop",
            b"host",
            b"content-length",
            b"upgrade",
            b"Upgrade, HTTP2-Settings",
            b"TE",
            b"a b",
            b"",
        ),
    ),
    (b"Host", _HOSTS),
    (b"Keep-Alive", (b"timeout=5", b"")),
    (b"Proxy-Connection", (b"keep-alive",)),
    (b"TE", (b"trailers", b"gzip", b"trailers, deflate", b"")),
    (b"Upgrade", (b"websocket", b"h2c", b"")),
    (b"HTTP2-Settings", (b"AAMAAABkAAQAAP__", b"")),
    (b"Expect", (b"100-continue", b"100-Continue", b"200-ok", b"")),
    (b"Content_Length", (b"5",)),
    (b"X-Hop", (b"1",)),
    (b"X_Ordinary", (b"1",)),
    (b"X_Forwarded-For", (b"1",)),
    (b"X-Envoy_A", (b"1",)),
    (b"Accept", (b"*/*", b" \t*/* \t", b"", b"a\tb", b"a\x80\xffb", b"a\x00b", b"a\x1fb", b"a\x7fb", b"a\rb", b"a\nb")),
    (b"Cookie", (b"a=b; c=d", b"\xc3\xa9")),
)
_SEPARATORS = (b": ", b":", b":\t", b":  ", b" : ", b"", b" ")
_ENDS = (b"\r\n", b"\n", b"\r", b"\r\n ", b" \r\n", b"\r\n\r\n")
_STATUSES = (b"200 OK", b"204 No Content", b"304 Not Modified", b"100 Continue", b"101 Switching Protocols", b"404", b"500 ", b"600 X",
             b"099 X", b"20 X", b"200  two", b"200 caf\xe9", b"200\tOK", b"999 X", b"205 Reset", b"103 Early")  # fmt: skip
BAD_RESPONSES = {
    "CL and TE": b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n",
    "two CL": b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\n",
    "TE gzip": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
    "CL list": b"HTTP/1.1 200 OK\r\nContent-Length: 5, 6\r\n\r\n",
    "CL and an empty one": b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length:\r\n\r\n",
    "CL with an invalid name": b"HTTP/1.1 200 OK\r\nContent Length: 5\r\n\r\n",
    "TE with a control character": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: \x0bchunked\r\n\r\n",
    "TE with HTTP/1.0": b"HTTP/1.0 200 OK\r\nTransfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n",
    "CR in an invalid line": b"HTTP/1.1 200 OK\r\nA b: c\rD: e\r\n\r\n",
    "status 1000": b"HTTP/1.1 1000 No\r\n\r\n",
    "status 099": b"HTTP/1.1 099 No\r\n\r\n",
    "status 20": b"HTTP/1.1 20 No\r\n\r\n",
    "version 0.9": b"HTTP/0.9 200 OK\r\n\r\n",
    "ICY": b"ICY 200 OK\r\n\r\n",
    "bare LF": b"HTTP/1.1 200 OK\nA: b\r\n\r\n",
    "obs-fold of the first line": b"HTTP/1.1 200 OK\r\n c\r\nA: b\r\n\r\n",
    "obs-fold of a length": b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n 0\r\n\r\n",
    "two CL, one with a space": b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\nContent-Length : 6\r\n\r\n",
    "NUL in reason": b"HTTP/1.1 200 O\0K\r\n\r\n",
    "unasked 101": b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
}


def _mostly(rng: Random, ordinary: bytes, odd: tuple[bytes, ...], share: float = 0.15) -> bytes:
    return rng.choice(odd) if rng.random() < share else ordinary


def _lines(rng: Random, oddness: float) -> bytes:
    out = []
    for _ in range(rng.choice((0, 1, 2, 2, 3, 4, 8))):
        name, values = rng.choice(_FIELDS)
        value = values[0] if rng.random() < 0.5 else rng.choice(values)
        name = rng.choice((name, name, name.lower(), name.upper()))
        if rng.random() < oddness * 0.1:
            name = rng.choice((b"", b"a b", b"a\x00", b"\xe9", b"a(", b" a"))
        out.append(
            name + _mostly(rng, b": ", _SEPARATORS, oddness) + value + _mostly(rng, b"\r\n", _ENDS, oddness * 0.3)
        )
    return b"".join(out)


def _mutate(rng: Random, raw: bytes) -> bytes:
    """A byte dropped, doubled, or replaced: what no list of oddities foresees."""
    at = rng.randrange(len(raw))
    with_byte = bytes([rng.randrange(256)])
    return rng.choice((raw[:at] + raw[at + 1 :], raw[:at] + with_byte + raw[at:], raw[:at] + with_byte + raw[at + 1 :]))


def request_head(rng: Random) -> bytes:
    """A request head, ordinary in about a third of all cases; always with its blank line at the end, and only there."""
    oddness = rng.choice((0.0, 0.02, 0.2))
    line = b" ".join(
        (
            _mostly(rng, rng.choice(_METHODS[:4]), _METHODS, oddness),
            _mostly(rng, rng.choice(_TARGETS[:7]), _TARGETS, oddness),
            _mostly(rng, b"HTTP/1.1", _VERSIONS, oddness),
        )
    )
    host = b"" if rng.random() < 0.1 else b"Host: " + _mostly(rng, b"a.example", _HOSTS, 0.2) + b"\r\n"
    lines = _lines(rng, oddness)
    raw = line + b"\r\n" + (host + lines if rng.random() < 0.7 else lines + host)
    if rng.random() < oddness:
        raw = _mutate(rng, raw)
    return _ended_once(raw)


def response_head(rng: Random) -> bytes:
    """A response head; see ``request_head``."""
    oddness = rng.choice((0.0, 0.02, 0.2))
    line = _mostly(rng, b"HTTP/1.1", _VERSIONS, oddness) + b" " + _mostly(rng, b"200 OK", _STATUSES, 0.4)
    raw = line + b"\r\n" + _lines(rng, oddness)
    if rng.random() < oddness:
        raw = _mutate(rng, raw)
    return _ended_once(raw)


def _ended_once(raw: bytes) -> bytes:
    """Codecs cut a head at its first blank line, so that is what parsers are given."""
    raw += b"\r\n\r\n" if not raw.endswith(b"\r\n") else b"\r\n"
    return raw[: raw.index(b"\r\n\r\n") + 4]


def request(*lines: bytes, first: bytes = b"GET / HTTP/1.1", host: bytes | None = b"Host: a.example") -> bytes:
    return b"\r\n".join([first, *([host] if host is not None else []), *lines]) + b"\r\n\r\n"


REFUSED = {
    "two hosts": (request(b"Host: b.example"), 400),
    "two equal hosts": (request(b"Host: a.example"), 400),
    "no host": (request(host=None), 400),
    "empty host": (request(host=b"Host:"), 400),
    "userinfo in host": (request(host=b"Host: u@a.example"), 400),
    "comma in host": (request(host=b"Host: a,b"), 400),
    "space in host": (request(host=b"Host: a b"), 400),
    "percent in host": (request(host=b"Host: a%2eb"), 400),
    "slash in host": (request(host=b"Host: a/b"), 400),
    "bad port": (request(host=b"Host: a:http"), 400),
    "empty second port": (request(host=b"Host: a:80:"), 400),
    "port too large": (request(host=b"Host: a:65536"), 400),
    "unclosed bracket": (request(host=b"Host: [::1"), 400),
    "host too long": (request(host=b"Host: " + b"a" * 300), 400),
    "bare LF": (b"GET / HTTP/1.1\nHost: h\r\n\r\n", 400),
    "bare CR": (request(b"A: b\rc"), 400),
    "NUL": (request(b"A: b\0c"), 400),
    "control": (request(b"A: b\x01c"), 400),
    "DEL": (request(b"A: b\x7fc"), 400),
    "control in target": (request(first=b"GET /\x01 HTTP/1.1"), 400),
    "UTF-8 in the host of a target": (request(first=b"GET http://\xc3\xa9/ HTTP/1.1"), 400),
    "obs-fold": (request(b"A: b", b" c"), 400),
    "obs-fold first": (request(b" c", host=None), 400),
    "space before colon": (request(b"A : b"), 400),
    "space before Host's colon": (request(host=b"Host : h"), 400),
    "no colon": (request(b"A"), 400),
    "empty name": (request(b": b"), 400),
    "name with a slash": (request(b"a/b: c"), 400),
    "name not ASCII": (request(b"\xe9: c"), 400),
    "CL and TE": (request(b"Content-Length: 5", b"Transfer-Encoding: chunked"), 400),
    "two CL": (request(b"Content-Length: 5", b"Content-Length: 6"), 400),
    "two equal CL": (request(b"Content-Length: 5", b"Content-Length: 5"), 400),
    "CL with plus": (request(b"Content-Length: +5"), 400),
    "CL negative": (request(b"Content-Length: -5"), 400),
    "CL with space": (request(b"Content-Length: 5 5"), 400),
    "CL list": (request(b"Content-Length: 5, 5"), 400),
    "CL hex": (request(b"Content-Length: 0x5"), 400),
    "CL empty": (request(b"Content-Length:"), 400),
    "CL overflow": (request(b"Content-Length: " + b"9" * 19), 400),
    "CL twin": (request(b"Content_Length: 5"), 400),
    "TE twin": (request(b"Transfer_Encoding: chunked"), 400),
    "TE gzip": (request(b"Transfer-Encoding: gzip"), 501),
    "TE list": (request(b"Transfer-Encoding: gzip, chunked"), 501),
    "TE twice in a line": (request(b"Transfer-Encoding: chunked, chunked"), 501),
    "TE twice": (request(b"Transfer-Encoding: chunked", b"Transfer-Encoding: chunked"), 501),
    "TE identity": (request(b"Transfer-Encoding: identity"), 501),
    "TE empty": (request(b"Transfer-Encoding:"), 501),
    "TE obfuscated": (request(b"Transfer-Encoding: \x0bchunked"), 400),
    "TE with parameter": (request(b"Transfer-Encoding: chunked;q=1"), 501),
    "version 2.0": (request(first=b"GET / HTTP/2.0"), 505),
    "version 1.2": (request(first=b"GET / HTTP/1.2"), 505),
    "version 0.9": (request(first=b"GET / HTTP/0.9"), 505),
    "version 1.0": (request(first=b"GET / HTTP/1.0"), 426),
    "no version": (request(first=b"GET /"), 400),
    "lower-case HTTP": (request(first=b"GET / http/1.1"), 400),
    "long version": (request(first=b"GET / HTTP/1.10"), 400),
    "two spaces": (request(first=b"GET  / HTTP/1.1"), 400),
    "tab in the request line": (request(first=b"GET\t/ HTTP/1.1"), 400),
    "trailing space": (request(first=b"GET / HTTP/1.1 "), 400),
    "leading CR LF": (b"\r\n" + request(), 400),
    "lower-case method": (request(first=b"get / HTTP/1.1"), 400),
    "long method": (request(first=b"G" * 33 + b" / HTTP/1.1"), 400),
    "method no token": (request(first=b"G(T / HTTP/1.1"), 400),
    "relative target": (request(first=b"GET a HTTP/1.1"), 400),
    "fragment": (request(first=b"GET /a#b HTTP/1.1"), 400),
    "star for GET": (request(first=b"GET * HTTP/1.1"), 400),
    "userinfo in target": (request(first=b"GET http://u@b/ HTTP/1.1"), 400),
    "no authority in target": (request(first=b"GET http:///x HTTP/1.1"), 400),
    "ftp": (request(first=b"GET ftp://a/ HTTP/1.1"), 400),
    "https without TLS": (request(first=b"GET https://a/ HTTP/1.1"), 400),
    "authority-form for GET": (request(first=b"GET a:80 HTTP/1.1"), 400),
    "CONNECT without port": (request(first=b"CONNECT a.example HTTP/1.1"), 400),
    "CONNECT with a path": (request(first=b"CONNECT /x HTTP/1.1"), 400),
    "CONNECT with a body": (request(b"Content-Length: 5", first=b"CONNECT a:443 HTTP/1.1"), 400),
    "Connection names host": (request(b"Connection: host"), 400),
    "Connection names CL": (request(b"Connection: close, Content-Length"), 400),
    "Connection names XFF": (request(b"Connection: x-forwarded-for"), 400),
    **{
        f"Connection names {each}": (request(f"Connection: {each}".encode()), 400)
        for each in ("authorization", "cookie", "content-type", "x-envoy-internal", "x-meshd-login", "x-real-ip")
    },
    "Expect": (request(b"Expect: y 100-continue"), 417),
}
