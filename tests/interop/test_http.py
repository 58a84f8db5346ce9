"""curl and Python's client on one side, nginx and Python's server on the other: what HTTP has beside plain requests."""

from __future__ import annotations

import http.client
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import LOOPBACK, WEB_TLS, LoopbackMesh
from tests.support.servers.web import find, listening, nginx
from tests.support.system.ports import free_port
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.slow

SITE = """
root {home}; default_type text/plain; gzip on; gzip_min_length 0; gzip_types text/plain;
location = / { return 200 "$request_method $host$request_uri $content_length"; }
location = /none { return 204; }
location = /trailers.txt { add_trailer x-last bye; }
location = /small { client_max_body_size 1k; proxy_pass http://127.0.0.1:1; }
"""
TEXT = "some text that does not change\n" * 20


@pytest.fixture
def site(tmp_path: Path) -> Iterator[int]:
    for name in ("file.txt", "trailers.txt"):
        (tmp_path / name).write_text(TEXT)
    with nginx(tmp_path, SITE.replace("{home}", str(tmp_path))) as port:
        yield port


async def curl(proxy: RunningProxy, path: str, *flags: str, scheme: str = "http") -> tuple[list[str], str]:
    """The status lines and headers of every answer and trailer, and the body."""
    url = f"{scheme}://localhost:{proxy.address().port}{path}"
    command = [find("curl"), "-sS", "-k", "--max-time", "10", "-D", "/dev/stderr", *flags, url]
    with trio.fail_after(PATIENCE):
        done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    return done.stderr.decode().split("\r\n"), done.stdout.decode()


@pytest.mark.parametrize(
    ("flags", "version"),
    [(["--http1.1"], "HTTP/1.1"), (["--http2-prior-knowledge"], "HTTP/2"), (["--http2", "TLS"], "HTTP/2")],
    ids=["http1", "h2c", "h2"],
)
async def test_curl_and_nginx(loopback: LoopbackMesh, site: int, flags: list[str], version: str) -> None:
    tls = "TLS" in flags
    proxy = await loopback.gateway(site, tls=WEB_TLS if tls else None)
    flags = [flag for flag in flags if flag != "TLS"]

    async def ask(path: str, *more: str) -> tuple[list[str], str]:
        head, body = await curl(proxy, path, *flags, *more, scheme="https" if tls else "http")
        assert all(line.startswith(version) for line in head if line.startswith("HTTP/"))
        return head, body

    _, body = await ask("/?a=b")
    assert body == "GET localhost/?a=b "
    head, body = await ask("/file.txt", "-I")
    assert (f"content-length: {len(TEXT)}" in head, body) == (True, "\r\n".join(head))
    _, body = await ask("/file.txt", "-r", "0-3")
    assert body == TEXT[:4]
    tag = next(line for line in head if line.lower().startswith("etag: ")).partition(" ")[2]
    head, body = await ask("/file.txt", "-H", f"if-none-match: {tag}")
    assert (head[0].split()[1], body) == ("304", "")
    head, body = await ask("/none")
    assert (head[0].split()[1], body) == ("204", "")
    head, body = await ask("/trailers.txt", "--compressed")
    assert body == TEXT
    assert "x-last: bye" in head[head.index("") :]


async def test_a_large_upload_waits_to_be_asked(loopback: LoopbackMesh, site: int, tmp_path: Path) -> None:
    (tmp_path / "large").write_bytes(bytes(3_000_000))
    proxy = await loopback.gateway(site)
    upload = ["--data-binary", f"@{tmp_path / 'large'}", "-H", "expect: 100-continue"]
    head, body = await curl(proxy, "/", *upload)
    assert [line for line in head if line.startswith("HTTP/")] == ["HTTP/1.1 413 Request Entity Too Large"], (
        "the server decides before the body has gone"
    )
    assert "413" in body
    head, _ = await curl(proxy, "/small", "--data-binary", f"@{tmp_path / 'large'}", "-H", "expect:")
    assert head[0].split()[1] == "413", "the answer comes before the body has gone"


async def test_requests_that_are_not_ordinary(loopback: LoopbackMesh, site: int) -> None:
    proxy = await loopback.gateway(site)
    head, _ = await curl(proxy, "/", "-X", "OPTIONS", "--request-target", "*")
    assert head[0] == "HTTP/1.1 404 Not Found"
    _, body = await curl(proxy, "/", "--request-target", "http://other.example.com/")
    assert body == "GET other.example.com/ "


async def test_http_1_0(loopback: LoopbackMesh, site: int) -> None:
    proxy = await loopback.gateway(site)
    head, body = await curl(proxy, "/trailers.txt", "--http1.0", "--compressed")
    assert (head[0], body) == ("HTTP/1.0 200 OK", TEXT)
    assert "transfer-encoding: chunked" not in head


async def test_pipelined_requests(loopback: LoopbackMesh, site: int) -> None:
    proxy = await loopback.gateway(site)

    def talk() -> bytes:
        with socket.create_connection((LOOPBACK, proxy.address().port), PATIENCE) as sock:
            lines = b"".join(b"GET /?%d HTTP/1.1\r\nhost: a\r\n\r\n" % at for at in range(5))
            sock.sendall(lines + b"GET /?5 HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
            return b"".join(iter(lambda: sock.recv(65536), b""))

    with trio.fail_after(PATIENCE):
        data = await trio.to_thread.run_sync(talk)
    assert [data.find(b"GET a/?%d " % at) for at in range(6)] == sorted(
        data.find(b"GET a/?%d " % at) for at in range(6)
    )
    assert data.count(b"HTTP/1.1 200 OK") == 6


async def test_python_on_both_sides(loopback: LoopbackMesh, tmp_path: Path) -> None:
    """Its server speaks HTTP/1.0: a body ends with the connection."""
    (tmp_path / "dir").mkdir()
    (tmp_path / "file.txt").write_text(TEXT)
    port = free_port()
    command = [find("python3"), "-m", "http.server", str(port), "--bind", LOOPBACK, "--directory", str(tmp_path)]
    with listening(command, port):
        proxy = await loopback.gateway(port)

        def talk() -> None:
            client = http.client.HTTPConnection(LOOPBACK, proxy.address().port, timeout=PATIENCE)
            for method, path, status, size in (
                ("GET", "/file.txt", 200, len(TEXT)),
                ("HEAD", "/file.txt", 200, 0),
                ("GET", "/dir", 301, 0),
                ("POST", "/", 501, None),
            ):
                client.request(method, path, body=b"x" if method == "POST" else None)
                answer = client.getresponse()
                body = answer.read()
                assert (answer.status, answer.version) == (status, 11)
                assert size is None or len(body) == size
            client.close()

        with trio.fail_after(PATIENCE):
            await trio.to_thread.run_sync(talk)
