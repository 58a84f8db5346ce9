"""Programs that speak HTTP/2 in the world, against our server over real sockets, and a real server against our client."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from meshd.net.address import Address
from meshd.net.http.h2.client import connect_h2
from meshd.net.http.headers import RequestHead
from meshd.net.network import SocketNetwork
from meshd.net.timers import Timers
from tests.net.http.servers import echo, listen
from tests.support.fakes.connections import begin_request, receive_body
from tests.support.servers.web import find, nginx

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]


@pytest.fixture
async def url(network: SocketNetwork, nursery: trio.Nursery, timers: Timers) -> str:
    """Where requests are echoed."""
    return f"http://{await listen(network, nursery, timers, echo)}/x"


async def run(*command: str) -> str:
    """What a program says."""
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    assert done.returncode == 0, done.stderr.decode(errors="replace")
    return done.stdout.decode(errors="replace")


async def test_curl(url: str, tmp_path: Path) -> None:
    body = tmp_path / "body"
    body.write_bytes(b"0123456789" * 100_000)
    curl = (find("curl"), "-sS", "--max-time", "30", "--http2-prior-knowledge")
    assert (await run(*curl, "-w", "%{http_version}", url)).endswith("|2")
    assert "x-large=" + "v" * 40_000 in await run(*curl, "-H", "x-large: " + "v" * 40_000, url)
    assert (await run(*curl, "--data-binary", f"@{body}", url)).endswith("0123456789" * 100_000)
    assert "HTTP/2 200" in await run(*curl, "-I", url)
    assert (await run(*curl, "-o", "/dev/null", "-w", "%{http_code}", "-H", "x-larger: " + "v" * 62_000, url)) == "431"


@pytest.mark.parametrize(
    "options",
    [
        (),
        ("-b", "200"),
        ("--continuation",),
        ("-w", "10"),
        ("-c", "0"),
        ("-c", "100", "--encoder-header-table-size", "50"),
        ("--expect-continue",),
        ("--trailer", "x-sum: 1"),
        ("--no-content-length",),
    ],
)
async def test_nghttp(url: str, tmp_path: Path, options: tuple[str, ...]) -> None:
    body = tmp_path / "body"
    body.write_bytes(b"0123456789" * 20_000)
    nghttp = (find("nghttp"), "-v", "-n", "-t", "30", "-m", "20", *options)
    for more in ((), ("-d", str(body))):
        if more or "--trailer" not in options:
            output = await run(*nghttp, *more, url)
            assert output.count(":status: 200") == 20, output[-2000:]
            assert "RST_STREAM" not in output


async def test_h2load(url: str) -> None:
    output = await run(find("h2load"), "-n", "3000", "-c", "5", "-m", "50", url)
    assert "3000 succeeded, 0 failed, 0 errored" in output


async def test_nginx(network: SocketNetwork, nursery: trio.Nursery, timers: Timers, tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"x" * 300_000)
    with nginx(tmp_path, f"root {tmp_path}; add_trailer x-sum 1;", listen="http2") as port:
        with trio.fail_after(30):
            connection = await network.connect(Address("127.0.0.1", port))
            client = await connect_h2(connection, nursery, timers=timers)
            for _ in range(5):
                stream = await begin_request(client, RequestHead(b"GET", b"/file", b"h"), end=True)
                head = await stream.receive_head()
                size = len(await receive_body(stream))
                assert (head.status, size) == (200, 300_000)
                assert stream.body.trailers is not None
                stream.finish()
            client.close()
