"""The clients and servers. They follow the scripts of a scenario, and record what they send and receive."""

from __future__ import annotations

import base64
import hashlib
from contextlib import suppress
from functools import partial
from random import Random

import h11
import trio
from h2.errors import ErrorCodes

from meshd.errors import ConnectionLost
from meshd.net.address import Address
from tests.robustness.chaos.simulation.configuration import APP, DOWN, ENTRIES, OUTBOUND_PORT, PORT
from tests.robustness.chaos.simulation.history import CLEAN, OPEN, History, Side
from tests.robustness.chaos.simulation.protocols import (
    ERRORS,
    PREFACE,
    Head,
    Http1Stream,
    Http2Connection,
    Http2Stream,
    TcpStream,
)
from tests.robustness.chaos.simulation.scenario import PEER_FAULTS, TICK, Action, Call, Client, Pause, Scenario, Script
from tests.robustness.chaos.simulation.tls import PeerTls, client_context, server_context

CLIENT_HOST = "203.0.113.1"
TLS_HANDSHAKE = 0x16
FIRST_TCP_CALL = 0x80
"""The first byte of a TCP stream is this plus the number of its call."""
WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"
UPGRADE = {"connection": "upgrade", "upgrade": "websocket"}
FRAMING_HEADERS = frozenset({"connection", "content-length", "transfer-encoding", "content-encoding"})


async def wait(pause: Pause) -> None:
    if pause.ticks:
        await trio.sleep_until((trio.current_time() // TICK + pause.ticks) * TICK)
    for _ in range(pause.rounds):
        await trio.lowlevel.checkpoint()


class Player:
    """Runs the script of one side on a stream: one task sends, and one receives."""

    def __init__(self, history: History, side: Side, script: Script, stream) -> None:
        self._side, self._script, self._stream = side, script, stream
        self._note = partial(history.note, side.name)
        self._rng = Random(side.name)
        self._is_client = side.service == "client"
        self._opens_tunnel = False
        self._may_receive, self._has_head, self._has_received = trio.Event(), trio.Event(), trio.Event()
        self._has_paused = trio.Event()

    async def play(self, head: Head, *, opens_tunnel: bool = False) -> None:
        self._opens_tunnel = opens_tunnel
        if not self._is_client and not opens_tunnel:
            self._may_receive.set()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._receive)
            try:
                await self._send(head)
            except ERRORS as error:
                self._note(f"cannot send: {error!r}")
            self._has_paused.set()
            if not self._may_receive.is_set():
                self._side.received.end = "never began"
                nursery.cancel_scope.cancel()
        self._side.ended = trio.current_time()

    async def _send(self, head: Head) -> None:
        sent = self._side.sent
        for step in self._script.steps:
            await wait(step.pause)
            self._note(f"{step.action} {head if step.action is Action.HEAD else step.size or ''}")
            match step.action:
                case Action.HEAD:
                    await self._send_head(head)
                case Action.DATA | Action.END:
                    await self._send_data(self._rng.randbytes(step.size), end=step.action is Action.END)
                case Action.WAIT:
                    self._has_paused.set()
                    # A client sends nothing into a tunnel that was refused.
                    if self._opens_tunnel or ":protocol" not in self._side.received.head:
                        await self._has_received.wait()
                case action:
                    if action in {Action.CLOSE, Action.HALF_CLOSE} and self._stream.ends_by_close:
                        sent.end = CLEAN
                    await self._stream.inject(action)
                    if action in PEER_FAULTS:
                        return

    async def _send_head(self, head: Head) -> None:
        side, framing = self._side, self._script.framing
        if self._opens_tunnel:
            framing = "none" if self._is_client and not side.is_http2 else ""
        elif framing in {"none", "length"}:
            head = {**head, "content-length": str(self._script.size)}
        side.sent.head = head
        if side.call.kind != "tcp":
            side.started = trio.current_time()
            await self._stream.send_head(head, framing)
        elif self._is_client:
            await self._send_data(bytes([FIRST_TCP_CALL + side.call.number]), end=False)
        if self._opens_tunnel and not self._is_client:
            self._stream = self._stream.tunnel()
        self._may_receive.set()
        if self._opens_tunnel and self._is_client:
            await self._has_head.wait()
            if not self._is_tunnel_accepted():
                await self._has_received.wait()
                await self._stream.inject(Action.CANCEL)
                raise ConnectionLost("no tunnel")

    def _is_tunnel_accepted(self) -> bool:
        return self._side.received.head.get(":status") == ("200" if self._side.is_http2 else "101")

    async def _send_data(self, data: bytes, *, end: bool) -> None:
        sent = self._side.sent
        sent.body += data
        if end:
            sent.end = CLEAN
            if self._script.framing == "trailers":
                sent.trailers = {"grpc-status": "0"} if self._side.call.kind == "grpc" else {"x-end": self._side.name}
        await self._stream.send(data, end=end, trailers=sent.trailers)

    async def _receive(self) -> None:
        received, pauses = self._side.received, iter(self._script.read_pauses)
        await self._may_receive.wait()
        if self._script.reads_late:
            await self._has_paused.wait()
        try:
            if self._is_client and self._side.call.kind != "tcp":
                received.head = await self._stream.receive_head()
                self._note(f"got {received.head}")
                if self._opens_tunnel and self._is_tunnel_accepted():
                    self._stream = self._stream.tunnel()
                self._has_head.set()
            while received.end == OPEN:
                await wait(next(pauses, Pause()))
                received.body += (data := await self._stream.receive())
                if not data:
                    received.end, received.trailers = CLEAN, self._stream.trailers
        except ERRORS as error:
            received.end = repr(error)
        self._note(f"got {len(received.body)} bytes, end: {received.end}")
        self._has_head.set()
        self._has_received.set()


class Peers:
    """All clients and servers of a run. Their connections stay open until ``close``."""

    def __init__(self, scenario: Scenario, history: History, network, nursery: trio.Nursery) -> None:
        self._scenario, self._history, self._network, self._nursery = scenario, history, network, nursery
        self._setup, self._calls = scenario.setup, scenario.calls
        self._resources, self._listeners, self._accepted = [], {}, []
        self._http2_connections: list[Http2Connection] = []

    def close(self) -> None:
        for resource in self._resources:
            resource.close()

    def missing_credit(self) -> int:
        """The bytes of HTTP/2 connection windows that the proxies owe. They may keep back half of a window."""
        half = self._scenario.http_limits.h2_connection_window // 2
        usable = (each for each in self._http2_connections if not each.error and not each.has_goaway)
        return sum(max(0, half - each.h2.outbound_flow_control_window) for each in usable)

    def _http2(self, connection, **options) -> Http2Connection:
        self._http2_connections.append(Http2Connection(connection, self._scenario.buffers.h2_window, **options))
        return self._http2_connections[-1]

    # Clients.

    async def run_client(self, client: Client) -> None:
        current = None
        async with trio.open_nursery() as calls_nursery:
            for call in client.calls:
                await wait(call.start)
                side = self._history.add_side(call, "client", is_http2=client.protocol == "HTTP/2")
                try:
                    if current is None or (side.is_http2 and (current.error or current.has_goaway)):
                        current = await self._open(client)
                except ERRORS as error:
                    side.received.end, side.ended = repr(error), trio.current_time()
                    continue
                player = Player(self._history, side, call.script, Http2Stream(current) if side.is_http2 else current)
                play = partial(player.play, _request_head(side), opens_tunnel=call.kind == "websocket")
                if side.is_http2:
                    calls_nursery.start_soon(play)
                    continue
                await play()
                if client.protocol != "HTTP/1.1" or not current.reuse():
                    current.connection.close()
                    current = None

    async def _open(self, client: Client):
        connection = await self._connect(ENTRIES[self._setup.chain[0]], client.protocol)
        if client.protocol == "TCP":
            return TcpStream(connection)
        if client.protocol != "HTTP/2":
            return Http1Stream(connection, h11.CLIENT, version=client.protocol)
        http2 = self._http2(connection, ignores_goaway=client.ignores_goaway)
        self._nursery.start_soon(http2.run)
        return http2

    async def _connect(self, address: Address, protocol: str):
        host = address.host if address.port == OUTBOUND_PORT else CLIENT_HOST
        connection = await self._network.for_peer(host).connect(address)
        self._resources.append(connection)
        if "client_tls" in self._setup.features and address == ENTRIES["gateway"]:
            return await PeerTls(connection, client_context(protocol)).handshake()
        return connection

    # Servers.

    def start_server(self, service: str, host: str) -> None:
        listener = self._network.for_peer(host).listen(Address("", PORT))
        self._resources.append(listener)
        self._listeners[host] = listener

        async def accept() -> None:
            with suppress(*ERRORS):
                while True:
                    self._resources.append(connection := await listener.accept())
                    self._accepted.append(connection)
                    self._nursery.start_soon(self._serve, service, host, connection)

        self._nursery.start_soon(accept)

    def close_server_connections(self) -> None:
        for connection in self._accepted:
            connection.close()

    async def refuse_connections(self, host: str, duration: Pause) -> None:
        if (listener := self._listeners.pop(host, None)) is not None:
            listener.close()
            await wait(duration)
            self.start_server("app", host)

    async def _serve(self, service: str, host: str, connection) -> None:
        with suppress(*ERRORS):
            if service == "app" and "server_tls" in self._setup.features:
                connection = await PeerTls(connection, server_context()).handshake()
            data = b""
            while data != PREFACE and PREFACE.startswith(data):
                if not (more := await connection.receive()):
                    raise ConnectionLost("closed before a request")
                data += more
            if self._setup.protocol == "TCP":
                if data[0] == TLS_HANDSHAKE and any(fault.kind == "stall" for fault in self._scenario.faults):
                    raise ConnectionLost("a PERMISSIVE sidecar has taken a late handshake for plaintext")
                side = self._history.add_side(self._calls[data[0] - FIRST_TCP_CALL], service, is_http2=False)
                script = side.call.reactions[service][0].script
                await Player(self._history, side, script, TcpStream(connection, data)).play({})
            elif data.startswith(PREFACE):
                on_stream = partial(self._nursery.start_soon, self._respond, service, host)
                await self._http2(connection, on_stream=on_stream).run(data.removeprefix(PREFACE))
            else:
                stream = Http1Stream(connection, h11.SERVER, data)
                await self._respond(service, host, stream)
                while stream.reuse():
                    await self._respond(service, host, stream)
        connection.close()

    async def _respond(self, service: str, host: str, stream) -> None:
        with suppress(*ERRORS):
            request = await stream.receive_head()
            if request[":path"] == "/down":
                # A filter asks about the call of a relaying server.
                await stream.send_head({":status": "200", "content-length": "0", "connection": "close"}, "none")
                return
            call = self._calls[int(request[":path"][1:])]
            side = self._history.add_side(call, service, is_http2=isinstance(stream, Http2Stream))
            side.received.head = request
            self._history.note(side.name, f"got {_without_random_values(request)}")
            reaction = call.reactions[service][: side.attempt + 1][-1]
            if reaction.kind == "refuse" and side.is_http2:
                side.is_refused, side.received.end = True, "refused"
                await wait(reaction.script.steps[0].pause)
                self._history.note(side.name, "refuses")
                stream.reset(ErrorCodes.REFUSED_STREAM)
                side.ended = trio.current_time()
                return
            head = {":status": "200" if reaction.kind == "ok" else "503", "content-type": _content_type(call)}
            if reaction.kind == "relay":
                head |= await self._call_failing_service(host)
            opens_tunnel = reaction.kind == "ok" and ("upgrade" in request or ":protocol" in request)
            if opens_tunnel and not side.is_http2:
                head = _upgrade_response(request)
                await stream.receive()
            if "expect" in request:
                with suppress(*ERRORS):
                    await stream.send_head({":status": "100"})
            player = Player(self._history, side, reaction.script, stream)
            await player.play({**head, "x-sender": side.name}, opens_tunnel=opens_tunnel)

    async def _call_failing_service(self, host: str) -> Head:
        """The head with which the server's nearest proxy reports a failure."""
        role = self._setup.chain[-1]
        address = Address(host, OUTBOUND_PORT) if role == "sidecar" else ENTRIES[role]
        with suppress(*ERRORS), trio.move_on_after(5):
            connection = await self._connect(address, "HTTP/1.1")
            try:
                stream = Http1Stream(connection, h11.CLIENT)
                await stream.send_head({":method": "GET", ":path": "/down", ":authority": f"{DOWN}:{PORT}"}, "none")
                head = await stream.receive_head()
                return {name: value for name, value in head.items() if name not in FRAMING_HEADERS}
            finally:
                connection.close()
        return {}


def _without_random_values(head: Head) -> Head:
    """These values do not depend on the seed. Their lengths are constant, so they cannot change a run."""
    return {name: value for name, value in head.items() if name not in {"x-request-id", "x-forwarded-client-cert"}}


def _content_type(call: Call) -> str:
    return "application/grpc" if call.kind == "grpc" else "text/plain"


def _request_head(side: Side) -> Head:
    call = side.call
    head = {":method": call.kind, ":scheme": "http", ":authority": f"{APP}:{PORT}", ":path": f"/{call.number}"}
    if call.kind == "tcp":
        return {}
    if call.kind == "websocket" and side.is_http2:
        return head | {":method": "CONNECT", ":protocol": "websocket", "sec-websocket-version": "13"}
    if call.kind == "websocket":
        key = base64.b64encode(bytes(16)).decode()
        return head | {":method": "GET", **UPGRADE, "sec-websocket-key": key, "sec-websocket-version": "13"}
    if call.kind == "grpc":
        head[":method"] = "POST"
    if call.expects_continue:
        head["expect"] = "100-continue"
    return head | {"content-type": _content_type(call), "accept-encoding": "gzip", "te": "trailers"}


def _upgrade_response(request: Head) -> Head:
    digest = hashlib.sha1((request["sec-websocket-key"] + WEBSOCKET_GUID).encode(), usedforsecurity=False).digest()
    return {":status": "101", **UPGRADE, "sec-websocket-accept": base64.b64encode(digest).decode()}
