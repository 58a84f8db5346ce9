"""The table of ways to write one request, and a client that sends them unchanged."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPResponse

import attrs
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, RstStreamFrame, SettingsFrame

from tests.support.fakes.raw_http import PREFACE, H2Request, frames, h2_fields
from tests.support.system.programs import PATIENCE

HOST = "shop.example.com"
VISITOR, OFFICE = "127.0.0.2", "127.0.1.5"
ADMIN = "spiffe://cluster.local/ns/default/sa/client"

PATHS = [
    r"/{path}",
    r"/{path}/",
    r"/{path}//",
    r"/{path}/.",
    r"/{path}/%2e",
    r"/{path}%2f",
    r"/{path}?",
    r"/{path}?/public/",
    r"/{path}#/public/",
    r"/{path}%3f",
    r"/{path}%23",
    r"/{path}%00",
    r"/{path}%0a",
    r"/{path}%20",
    r"/{path}%09",
    r"/{path}.",
    r"/{upper}",
    r"/{title}",
    r"/{encoded}",
    r"/{encoded_upper}",
    r"/{twice}",
    r"//{path}",
    r"///{path}",
    r"/%2f{path}",
    r"/%2F/{path}",
    r"/%252f{path}",
    r"/\{path}",
    r"/%5c{path}",
    r"//public/{path}",
    r"//{host}/{path}",
    r"/{doubled}",
    r"/{escaped}",
    r"/{backslash}",
    r"/{dotted}",
    r"/./{path}",
    r"/%2e/{path}",
    r"/.%2f{path}",
    r"/../{path}",
    r"/..%2f{path}",
    r"//../{path}",
    r"/{open}/../{path}",
    r"/{open}/%2e%2e/{path}",
    r"/{open}/.%2E/{path}",
    r"/{open}/..%2f{path}",
    r"/{open}%2f..%2f{path}",
    r"/{open}/%2e%2e%2f{path}",
    r"/{open}/%252e%252e/{path}",
    r"/{open}//../{path}",
    r"/{open}/%2f../{path}",
    r"/{open}/..\{path}",
    r"/{open}/..%5c{path}",
    r"/{open}/x/..%2F..%2F{upper}",
    r"/{open}/..;/{path}",
    r"/{open};/..%2f{path}",
    r"/{open}/%ff/..%2f..%2f{path}",
    r"/{path}/x/..",
    r"/{path}%2fx%2f..",
    r"/{path}/../{open}",
    r"/{path};",
    r"/{path};a=b",
    r"/{path}%3b",
    r"/;/{path}",
    r"/.;/{path}",
    r"/{parameter}",
    r"http://{host}/{path}",
    r"HTTP://{host}:80//{path}",
    r"http://{host}./{upper}",
    r"http://other.test/{path}",
    r"https://{host}/{path}",
    r"http://other.test@{host}/{path}",
    r"http://{host}/{open}/..%2f{path}",
    r"{path}",
    r"ftp://{host}/{path}",
    r"http://{host}?/{path}",
    r"http:/{path}",
    r"/{path}\#",
    r"/{open}/..%00/{path}",
    r"/{open}/%c0%ae%c0%ae/{path}",
    r"/{open}/..%3b/{path}",
    r"//a@b:1/{path}",
    "/{open}/\xff/../../{path}",
    "/{open}/\xff/..%2f..%2f{path}",
    "/{path}?\xff",
    "/{path}\xa0",
    "/{path}\x85",
    "/{path}\x1f",
    "/{path}\t",
    "/{path}%c2%a0",
    "/\t/{path}",
    "\xa0/{path}",
]
HOSTS = (
    *(HOST + ending for ending in (":80", ":080", ":8443", ":", ".", "..", ".:80", ":80.", ":80:80", ",a.test", " ")),
    *(HOST.upper(), f"{HOST.title()}.:443", f"a.test@{HOST}", HOST.replace(".", "%2e")),
)
FORGED = {
    **dict.fromkeys(("x-forwarded-for", "x-real-ip", "x-envoy-external-address"), OFFICE),
    **dict.fromkeys(("x-original-url", "x-envoy-original-path", "x-forwarded-uri", "script-name"), "/public"),
    "forwarded": f"for={OFFICE};host=other.test",
    "x-forwarded-host": "other.test",
    "x-forwarded-proto": "https",
    "x-envoy-internal": "true",
    "x-forwarded-client-cert": f"URI={ADMIN}",
    "x-meshd-caller": ADMIN,
}
NAMES = (
    str.lower,
    str.upper,
    lambda name: name.replace("-", "_"),
    lambda name: name.replace("-", "_", 1),
    lambda name: "_".join(name.rsplit("-", 1)),
    lambda name: name.replace("-", "."),
)
VALUES = (("{}", "other"), ("other", "{}"), ("", "{}"), ("{}, other",), ("other,\t{}",), (" {} ",), ("\xff,{}",))
"""The lines of one header."""


@attrs.frozen
class Request:
    target: str
    headers: tuple[tuple[str, str], ...] = ()
    host: str = HOST
    source: str = VISITOR
    http2: bool = False


def spellings(request: Request, open_path: str = "public", *, only_headers: bool = False) -> list[Request]:
    """Each row of the table in both versions of HTTP. ``open_path`` is a directory that needs no permission."""
    rows = dict.fromkeys((*(() if only_headers else _locations(request, open_path)), *_headers(request)))
    return [attrs.evolve(each, http2=http2) for each in rows for http2 in (False, True)]


def _locations(request: Request, open_path: str) -> Iterator[Request]:
    path = request.target[1:]
    separators = {"doubled": "//", "escaped": "%2F", "backslash": "\\", "dotted": "/.%2f", "parameter": ";a/"}
    forms = {name: path.replace("/", each) for name, each in separators.items()} | {
        "upper": path.upper(),
        "title": path.title(),
        "encoded": "/".join("%" + each.encode().hex("%") for each in path.split("/")),
        "encoded_upper": f"%{ord(path[0].upper()):X}{path[1:]}",
        "twice": f"%25{ord(path[0]):x}{path[1:]}",
    }
    for each in PATHS:
        yield attrs.evolve(request, target=each.format(path=path, host=HOST, open=open_path, **forms))
    yield from (attrs.evolve(request, host=each) for each in HOSTS)
    yield attrs.evolve(request, target=f"http://{HOST}/{path}", host="other.test")
    yield attrs.evolve(request, headers=(*request.headers, ("host", "other.test")))
    # Gunicorn removes this prefix from the path.
    prefix = ("script_name", f"/{open_path}")
    yield attrs.evolve(request, target=f"/{open_path}/{path}", headers=(*request.headers, prefix))


def _headers(request: Request) -> Iterator[Request]:
    own = request.headers
    rows = [(*own, each) for each in FORGED.items()]
    for spell in NAMES:
        spelled = tuple((spell(name), value) for name, value in own)
        forged = ((spell(name), value) for name, value in FORGED.items() if name != "script-name")
        rows += [spelled, (*spelled, *((name, "other") for name, _ in own)), (*own, *forged)]
    rows += [tuple((name, line.format(value)) for name, value in own for line in lines) for lines in VALUES]
    rows += [(*own, ("connection", name)) for name in ("x-forwarded-for", *dict(own))]
    return (attrs.evolve(request, headers=each) for each in rows)


def send(port: int, request: Request, server: str) -> str:
    """The body of the response, "" without one."""
    headers = [(name.encode(), value.encode("latin-1")) for name, value in (*request.headers, ("server", server))]
    target, host = request.target.encode("latin-1"), request.host.encode()
    with socket.create_connection(("127.0.0.1", port), PATIENCE, (request.source, 0)) as connection:
        # The whole table would use up the ports, if they stayed in TIME_WAIT.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        with connection.makefile("rb") as stream, suppress(ConnectionError):
            if request.http2:
                fields = h2_fields(*headers, method=b"GET", path=target, authority=host)
                connection.sendall(PREFACE + SettingsFrame().serialize() + frames(H2Request("", fields)))
                return b"".join(_http2_body(stream)).decode("latin-1")
            lines = b"".join(b"%b: %b\r\n" % each for each in ((b"host", host), *headers))
            connection.sendall(b"GET %b HTTP/1.1\r\n%b\r\n" % (target, lines))
            with HTTPResponse(connection) as response:
                response.begin()
                return response.read().decode("latin-1")
    return ""


def _http2_body(stream) -> Iterator[bytes]:
    while head := stream.read(9):
        frame, length = Frame.parse_frame_header(memoryview(head))
        payload = stream.read(length)
        if isinstance(frame, DataFrame):
            yield payload
        if "END_STREAM" in frame.flags or isinstance(frame, (RstStreamFrame, GoAwayFrame)):
            return
