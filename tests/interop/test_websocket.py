"""WebSockets through the proxy, whichever HTTP either side opens them with: RFC 6455 and RFC 8441, mapped onto each other.

Over HTTP/1.1 client and server are the ``websockets`` package's; over HTTP/2 the
server is Hypercorn, and the client is made of the h2 library and the frames of
``websockets``.
"""

from __future__ import annotations

import shutil
import subprocess
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import h2.events
import hypercorn.trio
import pytest
import trio
from hypercorn.config import Config
from websockets.exceptions import ConnectionClosed, InvalidStatus
from websockets.frames import Frame, Opcode
from websockets.protocol import Protocol, Side, State
from websockets.sync.client import connect
from websockets.sync.server import ServerConnection, serve
from websockets.typing import Subprotocol

from meshd.net.address import Address
from tests.support.fakes.http2 import Peer
from tests.support.mesh.engine import active_requests
from tests.support.mesh.sidecars import LOOPBACK, WEB_TLS, LoopbackMesh
from tests.support.system.programs import PATIENCE

CHAT = Subprotocol("chat")
LARGE = bytes(range(256)) * 1200


# Servers: they echo, and refuse /no. That of HTTP/1.1 closes when it is told to; Hypercorn 0.18 cannot bear an answer to that.


def echo(connection: ServerConnection) -> None:
    with suppress(ConnectionClosed):
        while (message := connection.recv()) != "close":
            connection.send(message)
        connection.close(4001, "as you wish")


@pytest.fixture
def http1_server() -> Iterator[int]:
    def refuse(connection: ServerConnection, request: Any) -> Any:
        return connection.respond(403, "not here") if request.path == "/no" else None

    with serve(echo, LOOPBACK, 0, subprotocols=[CHAT], process_request=refuse, max_size=None) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        yield server.socket.getsockname()[1]
        server.shutdown()
        thread.join(PATIENCE)


async def asgi_echo(scope: dict[str, Any], receive: Callable[[], Awaitable[Any]], send: Callable[[Any], Any]) -> None:
    if scope["type"] == "lifespan":
        while True:
            event = await receive()
            await send({"type": event["type"] + ".complete"})
    await receive()
    if scope["path"] == "/no":
        await send({"type": "websocket.close"})
        return
    await send({"type": "websocket.accept", "subprotocol": "chat" if "chat" in scope["subprotocols"] else None})
    while (event := await receive())["type"] == "websocket.receive":
        await send({"type": "websocket.send", "text": event.get("text"), "bytes": event.get("bytes")})


@pytest.fixture
async def http2_server(nursery: trio.Nursery) -> int:
    return await start_hypercorn(nursery, asgi_echo)


async def start_hypercorn(nursery: trio.Nursery, app: Any) -> int:
    """Its port."""
    config = Config()
    config.bind = [f"{LOOPBACK}:0"]
    config.websocket_max_message_size = 10 * len(LARGE)
    config.errorlog = None
    (bound,) = await nursery.start(partial(hypercorn.trio.serve, app, config))
    return Address.parse(bound.removeprefix("http://")).port


# Clients.


def talk_over_http1(url: str) -> None:
    with connect(
        url, subprotocols=[CHAT, Subprotocol("other")], max_size=None, open_timeout=PATIENCE, proxy=None
    ) as client:
        assert client.subprotocol == "chat"
        client.send("hello")
        assert client.recv(PATIENCE) == "hello"
        client.send(["frag", "men", "ts"])
        assert client.recv(PATIENCE) == "fragments"
        client.send(LARGE)
        assert client.recv(PATIENCE) == LARGE
        assert client.ping().wait(PATIENCE)
        client.close(4000, "enough")
        assert client.close_code == 4000


def be_closed_over_http1(url: str) -> None:
    with connect(url, subprotocols=[CHAT], open_timeout=PATIENCE, proxy=None) as client:
        client.send("close")
        with pytest.raises(ConnectionClosed) as closed:
            client.recv(PATIENCE)
        assert closed.value.rcvd is not None
        assert (closed.value.rcvd.code, closed.value.rcvd.reason) == (4001, "as you wish")


class Http2Socket:
    """A WebSocket on a stream of HTTP/2."""

    def __init__(self, peer: Peer) -> None:
        self._peer = peer
        self._frames = Protocol(Side.CLIENT, state=State.OPEN, max_size=None)
        self._stream = 0
        self._read = 0
        self._events: list[Frame] = []

    async def open(self, path: str) -> dict[bytes, bytes]:
        """The response's header list."""
        await self._peer.wait_for(h2.events.RemoteSettingsChanged)
        assert self._peer.h2.remote_settings.enable_connect_protocol == 1
        fields = [
            (b":method", b"CONNECT"),
            (b":protocol", b"websocket"),
            (b":scheme", b"http"),
            (b":path", path.encode()),
            (b":authority", b"example.com"),
            (b"sec-websocket-version", b"13"),
            (b"sec-websocket-protocol", b"chat, other"),
        ]
        self._stream = await self._peer.request(fields, end=False)
        await self._peer.wait_for(h2.events.ResponseReceived, self._stream)
        return self._peer.head(self._stream)

    async def send(self, *frames: Frame) -> None:
        data = b"".join([frame.serialize(mask=True) for frame in frames])
        while data:
            room = min(
                self._peer.h2.local_flow_control_window(self._stream), self._peer.h2.max_outbound_frame_size, len(data)
            )
            if room:
                self._peer.h2.send_data(self._stream, data[:room])
                data = data[room:]
                await self._peer.flush()
            else:
                await self._peer.news.wait()

    async def receive(self) -> Frame:
        while not self._events:
            data = self._peer.data(self._stream)[self._read :]
            if data:
                self._read += len(data)
                self._frames.receive_data(data)
                self._events += self._frames.events_received()
            else:
                await self._peer.news.wait()
        return self._events.pop(0)

    async def message(self) -> bytes:
        """However many frames it comes in."""
        frame = await self.receive()
        data = bytes(frame.data)
        while not frame.fin:
            frame = await self.receive()
            data += frame.data
        return data


async def talk_over_http2(socket: Http2Socket) -> None:
    head = await socket.open("/")
    assert (head[b":status"], head[b"sec-websocket-protocol"]) == (b"200", b"chat")
    assert b"sec-websocket-accept" not in head
    await socket.send(Frame(Opcode.TEXT, b"hello"))
    assert await socket.message() == b"hello"
    await socket.send(Frame(Opcode.TEXT, b"frag", fin=False), Frame(Opcode.CONT, b"ments"))
    assert await socket.message() == b"fragments"
    await socket.send(Frame(Opcode.BINARY, LARGE))
    assert await socket.message() == LARGE
    await socket.send(Frame(Opcode.PING, b"there?"))
    pong = await socket.receive()
    assert (pong.opcode, pong.data) == (Opcode.PONG, b"there?")
    await socket.send(Frame(Opcode.CLOSE, (4000).to_bytes(2, "big") + b"enough"))
    close = await socket.receive()
    assert (close.opcode, close.data[:2]) == (Opcode.CLOSE, (4000).to_bytes(2, "big"))


async def http2_client(loopback: LoopbackMesh, address: Address) -> Http2Socket:
    connection = await loopback.network.connect(address)
    peer = Peer(connection, client=True)
    await peer.start()

    async def run() -> None:
        try:
            await peer.run()
        finally:
            connection.close()

    loopback.nursery.start_soon(run)
    return Http2Socket(peer)


# Hypercorn leaves a stream of HTTP/2 open after a WebSocket's last frame, and the client waits for seconds.
@pytest.mark.parametrize("upstream", ["http1_server", pytest.param("http2_server", marks=pytest.mark.slow)])
async def test_from_http1(loopback: LoopbackMesh, upstream: str, http1_server, http2_server) -> None:
    port, http2 = (http2_server, True) if upstream == "http2_server" else (http1_server, False)
    proxy = await loopback.gateway(port, http2=http2)
    with trio.fail_after(3 * PATIENCE):
        await trio.to_thread.run_sync(talk_over_http1, f"ws://{proxy.address()}/")


@pytest.mark.parametrize("upstream", ["http1_server", "http2_server"])
async def test_from_http2(loopback: LoopbackMesh, upstream: str, http1_server, http2_server) -> None:
    port, http2 = (http2_server, True) if upstream == "http2_server" else (http1_server, False)
    proxy = await loopback.gateway(port, http2=http2)
    with trio.fail_after(3 * PATIENCE):
        await talk_over_http2(await http2_client(loopback, proxy.address()))


@pytest.mark.parametrize("http2", [False, True], ids=["http1_server", "http2_server"])
async def test_a_refusal_is_passed_on(loopback: LoopbackMesh, http2: bool, http1_server, http2_server) -> None:
    proxy = await loopback.gateway(http2_server if http2 else http1_server, http2=http2)

    def refused() -> int:
        with pytest.raises(InvalidStatus) as answer, connect(f"ws://{proxy.address()}/no", proxy=None):
            pass
        return answer.value.response.status_code

    with trio.fail_after(3 * PATIENCE):
        assert await trio.to_thread.run_sync(refused) == 403
        socket = await http2_client(loopback, proxy.address())
        assert (await socket.open("/no"))[b":status"] == b"403"


async def test_a_server_may_close(loopback: LoopbackMesh, http1_server: int) -> None:
    proxy = await loopback.gateway(http1_server, http2=False)
    with trio.fail_after(3 * PATIENCE):
        await trio.to_thread.run_sync(be_closed_over_http1, f"ws://{proxy.address()}/")
        socket = await http2_client(loopback, proxy.address())
        await socket.open("/")
        await socket.send(Frame(Opcode.TEXT, b"close"))
        close = await socket.receive()
        assert (close.opcode, close.data) == (Opcode.CLOSE, (4001).to_bytes(2, "big") + b"as you wish")


@pytest.mark.slow
@pytest.mark.parametrize("is_shared", [False, True], ids=["two processes", "one process"])
async def test_through_two_sidecars(loopback: LoopbackMesh, http1_server: int, is_shared: bool) -> None:
    if is_shared:
        loopback.share_process()
    for http2 in (False, True):
        out, _ = await loopback.pair(http1_server, between=http2)
        with trio.fail_after(3 * PATIENCE):
            await trio.to_thread.run_sync(talk_over_http1, f"ws://{out.address('virtualOutbound')}/")


PAGE = b"""<!doctype html><script>
const socket = new WebSocket(`wss://${location.host}/`);
socket.onopen = () => socket.send("hello");
socket.onmessage = event => fetch("/heard/" + event.data);
</script>"""


@pytest.mark.slow
async def test_a_browser_opens_them_over_http2(loopback: LoopbackMesh, nursery: trio.Nursery, tmp_path: Path) -> None:
    """Chromium does so when the server offers it on a connection that it has already."""
    browser = shutil.which("chromium") or shutil.which("google-chrome")
    if browser is None:
        pytest.skip("needs Chromium")
    heard = trio.Event()

    async def site(scope: dict[str, Any], receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            await asgi_echo(scope, receive, send)
            return
        if scope["path"] == "/heard/hello":
            heard.set()
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-type", b"text/html")]})
        await send({"type": "http.response.body", "body": PAGE if scope["path"] == "/" else b""})

    proxy = await loopback.gateway(await start_hypercorn(nursery, site), http2=True, tls=WEB_TLS)
    flags = ["--headless", "--no-sandbox", "--disable-gpu", "--ignore-certificate-errors", "--remote-debugging-port=0"]
    command = [browser, *flags, f"--user-data-dir={tmp_path}", f"https://localhost:{proxy.address().port}/"]

    async def kill(process: trio.Process) -> None:
        process.kill()

    quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL, "check": False}
    with trio.fail_after(50):
        async with trio.open_nursery() as browsing:
            browsing.start_soon(partial(trio.run_process, command, deliver_cancel=kill, **quiet))
            await heard.wait()
            browsing.cancel_scope.cancel()
        while active_requests(proxy.engine):  # noqa: ASYNC110 - the browser's connections break
            await trio.sleep(0.01)
    lines = await proxy.logs()
    assert {line["protocol"] for line in lines} == {"HTTP/2"}
    assert 101 in {line["response_code"] for line in lines}
