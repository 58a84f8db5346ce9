"""Clients and servers for the generated messages. They use the libraries h11 and h2, and no codec of meshd."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from random import Random

import attrs
import h2.config
import h2.connection
import h2.events
import h2.exceptions
import h2.settings
import h11

from meshd.errors import ConnectionLost
from meshd.net.abc import Connection
from tests.interop.legal_messages.messages import Case, Field, Message

MAX_HEAD_SIZE = 100_000
WINDOW = 2**30
CONTINUE = Message(status=100)


def _pieces(rng: Random, body: bytes) -> Iterator[bytes]:
    while body:
        size = rng.choice((1, 17, 4000, 16_000, 16_000))
        yield body[:size]
        body = body[size:]


class Http1Peer:
    """One side of an HTTP/1.1 connection."""

    def __init__(self, connection: Connection, *, is_client: bool) -> None:
        self.connection = connection
        self.is_open = True
        self._is_client = is_client
        self._parser = h11.Connection(h11.SERVER)

    async def send_head(self, message: Message) -> None:
        rng, headers = Random(message.seed), list(message.headers)
        if self._is_client:
            origin = b"http://" + message.host if message.is_absolute else b""
            start = b"%b %b%b HTTP/1.1" % (message.method, origin, message.target)
            headers.insert(rng.randint(0, len(headers)), (rng.choice((b"Host", b"host", b"HOST")), message.host))
            self._begin()
            self._parser.send(h11.Request(method=message.method, target=b"/", headers=[("host", "a")]))
            self._parser.send(h11.EndOfMessage())
        else:
            start = b"HTTP/1.1 %d %b" % (message.status, message.reason or b"")
        if message.is_streamed:
            headers.append((b"Transfer-Encoding", rng.choice((b"chunked", b"chunked", b"Chunked"))))
        await self._send(rng, start + b"\r\n" + self._lines(rng, headers))

    async def send_body(self, message: Message) -> None:
        rng, wire = Random(message.seed), message.body
        if message.is_streamed:
            sizes = (b"%x", b"%x", b"%X", b"%08x", b"%x;a", b'%x;a=b;c="d;e"')
            wire = b"".join(rng.choice(sizes) % len(each) + b"\r\n%b\r\n" % each for each in _pieces(rng, wire))
            wire += rng.choice(sizes) % 0 + b"\r\n" + self._lines(rng, message.trailers)
        await self._send(rng, wire)

    async def end_response(self, case: Case) -> None:
        if not (case.is_bodiless or case.response.is_streamed or case.response.values(b"content-length")):
            self.is_open = False
            await self.connection.send_eof()

    async def receive_head(self) -> Message:
        if not self._is_client:
            self._begin()
        head = await self._event()
        fields = [each for each in head.headers.raw_items() if each[0].lower() != b"transfer-encoding"]
        if self._is_client:
            if (b"connection", b"close") in list(head.headers):
                self.is_open = False
            return Message(status=head.status_code, reason=bytes(head.reason), headers=tuple(fields))
        headers = tuple(each for each in fields if each[0].lower() != b"host")
        return Message(head.method, head.target, dict(head.headers)[b"host"], headers=headers)

    async def receive_body(self, head: Message) -> Message:
        body = b""
        while isinstance(event := await self._event(), h11.Data):
            body += event.data
        return attrs.evolve(head, body=body, trailers=tuple(event.headers.raw_items()))

    def _begin(self) -> None:
        rest = self._parser.trailing_data[0]
        self._parser = h11.Connection(h11.CLIENT if self._is_client else h11.SERVER, MAX_HEAD_SIZE)
        if rest:
            self._parser.receive_data(rest)

    async def _event(self):
        while (event := self._parser.next_event()) is h11.NEED_DATA:
            self._parser.receive_data(await self.connection.receive())
        if isinstance(event, h11.ConnectionClosed):
            raise ConnectionLost("closed")
        return event

    @staticmethod
    def _lines(rng: Random, fields) -> bytes:
        forms = (b"%b: %b\r\n", b"%b: %b\r\n", b"%b:%b\r\n", b"%b:\t %b \t\r\n")
        return b"".join(rng.choice(forms) % field for field in fields) + b"\r\n"

    async def _send(self, rng: Random, wire: bytes) -> None:
        at = rng.choice((0, 0, rng.randint(0, len(wire))))
        for part in (wire[:at], wire[at:]):
            if part:
                await self.connection.send(part)


class Http2Peer:
    """One side of an HTTP/2 connection, with one stream at a time."""

    def __init__(self, connection: Connection, *, is_client: bool) -> None:
        self.connection = connection
        self.is_open = True
        self._is_client = is_client
        unchanged = dict.fromkeys(
            (f"{verb}_{way}_headers" for verb in ("validate", "normalize") for way in ("inbound", "outbound")), False
        )
        self._h2 = h2.connection.H2Connection(h2.config.H2Configuration(is_client, **unchanged))
        self._h2.initiate_connection()
        self._h2.update_settings({h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: WINDOW})
        self._h2.increment_flow_control_window(WINDOW)
        self._events: list[h2.events.Event] = []
        self._stream_id = 0

    async def send_head(self, message: Message) -> None:
        if self._is_client:
            self._stream_id = self._h2.get_next_available_stream_id()
            names = (b":method", b":scheme", b":authority", b":path")
            pseudo = list(zip(names, (message.method, b"http", message.host, message.target), strict=True))
            Random(message.seed).shuffle(pseudo)
        else:
            pseudo = [(b":status", b"%d" % message.status)]
        end = not (message.body or message.is_streamed or 0 < message.status < 200)
        self._h2.send_headers(self._stream_id, [*pseudo, *self._lower(message.headers)], end_stream=end)
        await self._flush()

    async def send_body(self, message: Message) -> None:
        rng = Random(message.seed)
        pieces = list(_pieces(rng, message.body))
        for at, piece in enumerate(pieces, 1):
            while self._h2.local_flow_control_window(self._stream_id) < len(piece) + 256:
                await self._read()
            end = at == len(pieces) and not message.is_streamed
            self._h2.send_data(self._stream_id, piece, end, pad_length=rng.choice((None, None, 0, 255)))
        if message.trailers:
            self._h2.send_headers(self._stream_id, self._lower(message.trailers), end_stream=True)
        elif message.is_streamed:
            self._h2.end_stream(self._stream_id)
        await self._flush()

    async def end_response(self, case: Case) -> None:
        """The frames have already marked the end."""

    async def receive_head(self) -> Message:
        event = await self._event()
        self._stream_id = event.stream_id
        pseudo = {name: value for name, value in event.headers if name.startswith(b":")}
        headers = tuple(each for each in event.headers if each[0] not in pseudo)
        if self._is_client:
            return Message(status=int(pseudo[b":status"]), headers=headers)
        return Message(pseudo[b":method"], pseudo[b":path"], pseudo[b":authority"], headers=headers)

    async def receive_body(self, head: Message) -> Message:
        body, trailers = b"", ()
        while not isinstance(event := await self._event(), h2.events.StreamEnded):
            if isinstance(event, h2.events.DataReceived):
                body += event.data
            else:
                trailers = tuple(event.headers)
        return attrs.evolve(head, body=body, trailers=trailers)

    @staticmethod
    def _lower(fields) -> list[Field]:
        return [(name.lower(), value) for name, value in fields]

    async def _event(self):
        while not self._events:
            await self._read()
        event = self._events.pop(0)
        if isinstance(event, h2.events.StreamReset):
            raise ConnectionLost(f"reset with {event.error_code!r}")
        return event

    async def _read(self) -> None:
        await self._flush()
        data = await self.connection.receive()
        if not data:
            raise ConnectionLost("closed")
        self._events += [
            event
            for event in self._h2.receive_data(data)
            if getattr(event, "stream_id", 0) and not isinstance(event, h2.events.WindowUpdated)
        ]

    async def _flush(self) -> None:
        if data := self._h2.data_to_send():
            await self.connection.send(data)


async def call(peer: Http1Peer | Http2Peer, request: Message) -> Message:
    """Send a request, and return its response."""
    await peer.send_head(request)
    head = await peer.receive_head() if request.values(b"expect") else CONTINUE
    if head.status == CONTINUE.status:
        try:
            await peer.send_body(request)
        except h2.exceptions.StreamClosedError:
            # A proxy that refuses a request may end the upload after its response.
            peer.is_open = False
        head = await peer.receive_head()
    else:
        peer.is_open = False
    interim = []
    while head.status < 200:
        interim.append(head)
        head = await peer.receive_head()
    return await peer.receive_body(attrs.evolve(head, interim=tuple(interim)))


async def serve(peer: Http1Peer | Http2Peer, cases: Mapping[int, Case], received: dict[int, Message]) -> None:
    """Store each request by the number of its case, and send the response of this case."""
    while peer.is_open:
        head = await peer.receive_head()
        if head.values(b"expect"):
            await peer.send_head(CONTINUE)
        case = cases[int(head.values(b"x-case")[0])]
        received[case.number] = await peer.receive_body(head)
        for message in (*case.response.interim, case.response):
            await peer.send_head(message)
        await peer.send_body(case.response)
        await peer.end_response(case)
