"""Requests that a lenient server reads although a proxy may take them for another protocol, and real other protocols."""

from __future__ import annotations

HEADERS = (
    b"x-meshd-caller",
    b"X_Meshd_Caller",
    b"x.meshd.caller",
    b"x-envoy-external-address",
    b"x_envoy-external_address",
    b"x-envoy-external.address",
    b"x-forwarded-client-cert",
    b"x_forwarded_client_cert",
    b"X.Forwarded.Client.Cert",
)
_HOST = b"Host: web.test\r\n"
_UPGRADE = b"GET / HTTP/1.1\r\n" + _HOST + b"Connection: upgrade\r\nUpgrade: other\r\n"
_NEXT = (b"\r\n", b"GET / HTTP/1.1\r\n" + _HOST)
DISGUISES = {
    "usual": (b"GET / HTTP/1.1\r\n" + _HOST,),
    "unknown upgrade": (_UPGRADE,),
    "after a refused upgrade": (_UPGRADE, *_NEXT),
    "CONNECT": (b"CONNECT web.test:80 HTTP/1.1\r\n" + _HOST,),
    "after CONNECT": (b"CONNECT web.test:80 HTTP/1.1\r\n" + _HOST, *_NEXT),
    "after CONNECT with a header": (b"CONNECT web.test:80 HTTP/1.1\r\nx-meshd-caller: a\r\n" + _HOST, *_NEXT),
    "URL": (b"GET http://web.test/ HTTP/1.1\r\n" + _HOST,),
    "HTTP/1.0": (b"GET / HTTP/1.0\r\n" + _HOST,),
    "after HTTP/1.0": (b"POST / HTTP/1.0\r\nConnection: keep-alive\r\nContent-Length: 2\r\n\r\n\0\n", _NEXT[1]),
    "HTTP/0.9": (b"GET admin\r\n",),
    "HTTP/0.9 with another method": (b"PURGE /a\r\n",),
    "lower case": (b"get / http/1.1\n",),
    "binary method": (b"\0", b"G(T / HTTP/1.1\r\n" + _HOST),
    "blank lines": (b"\r\n" * 20, b"\n \t", b"GET / HTTP/1.1\r\n" + _HOST),
    "slow first byte": (b"G", b"ET / HTTP/1.1\r\n" + _HOST),
    "invalid header": (b"GET / HTTP/1.1\r\n" + _HOST + b"a b: c\r\n",),
    "PROXY protocol": (b"PROXY TCP4 10.0.0.1 10.0.0.2 1 2\r\n", _NEXT[1]),
    "PROXY protocol 2": (b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0", _NEXT[1]),
}
"""The pieces before the forged header."""
_PAGE = b"GET / HTTP/1.1\r\nx-meshd-caller: stored\r\n"
OTHER_PROTOCOLS = {
    "Redis": (b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$40\r\n" + _PAGE + b"\r\n",),
    "Redis inline": (b"GET admin\r\n", b"SET a b\r\n"),
    "PostgreSQL": (b"\0\0\0\x12\0\3\0\0user\0ann\0\0", b"Q\0\0\0\x0fSELECT\n1;\0", b"d" + _PAGE),
    "memcached": (b"set a 0 0 40\r\n" + _PAGE + b"\r\n",),
    "SSH": (b"SSH-2.0-OpenSSH_9.2 Debian\r\n", _PAGE),
    "ZooKeeper": (b"ruok",),
}


def disguised(name: str, header: bytes) -> list[bytes]:
    """The pieces of a request whose header has the value ``forged``."""
    return [*DISGUISES[name], header[:5], header[5:] + b": forged\r\n\r\n"]
