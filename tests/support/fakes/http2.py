"""A peer for HTTP/2 that uses only the library h2."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import h2.config
import h2.connection
import h2.events
import trio

from meshd.errors import ConnectionLost
from meshd.net.http.h2.frames import GOAWAY, PREFACE
from meshd.net.http.h2.state import GoAway

REQUEST = [(b":method", b"GET"), (b":scheme", b"http"), (b":authority", b"h"), (b":path", b"/x")]
POST = [(b":method", b"POST"), *REQUEST[1:]]


ALTSVC = 10
"""A frame of an extension (RFC 7838 section 4), which the library judges and we ignore."""


class GoAwayFilter:
    """Takes GOAWAY out of what comes: the library takes nothing more after one, though streams below its mark go on."""

    def __init__(self, *, preface: bool) -> None:
        self._held = b""
        self._preface = len(PREFACE) if preface else 0
        self.goaways: list[GoAway] = []

    def feed(self, data: bytes) -> bytes:
        """Whole frames but for GOAWAY."""
        data = self._held + data
        passed = [data[: self._preface]]
        at = min(self._preface, len(data))
        self._preface -= at
        while len(data) - at >= 9 and len(data) - at >= 9 + (length := int.from_bytes(data[at : at + 3], "big")):
            frame = data[at : at + 9 + length]
            at += len(frame)
            if frame[3] == GOAWAY:
                self.goaways.append(GoAway(int.from_bytes(frame[9:13], "big"), int.from_bytes(frame[13:17], "big")))
            elif frame[3] != ALTSVC:
                passed.append(frame)
        self._held = data[at:]
        return b"".join(passed)


class Peer:
    """One end of a memory connection that speaks HTTP/2 by the library, and remembers all events."""

    def __init__(self, connection: Any, *, client: bool, lenient: bool = False) -> None:
        self.connection = connection
        self.h2 = h2.connection.H2Connection(
            h2.config.H2Configuration(
                client_side=client,
                header_encoding=None,
                validate_outbound_headers=not lenient,
                normalize_outbound_headers=not lenient,
            )
        )
        self.events: list[h2.events.Event] = []
        self._filter = GoAwayFilter(preface=not client)
        self.acknowledge = True
        self.closed = False
        self.news = trio.Event()

    async def start(self, **settings: int) -> None:
        self.h2.initiate_connection()
        if settings:
            codes = {getattr(h2.settings.SettingCodes, name.upper()): value for name, value in settings.items()}
            self.h2.update_settings(codes)
        await self.flush()

    async def flush(self) -> None:
        data = self.h2.data_to_send()
        if data:
            await self.connection.send(data)

    async def run(self) -> None:
        """Receive until the end; answers with nothing but acknowledgements."""
        try:
            while data := await self.connection.receive():
                data = self._filter.feed(data)
                for event in self.h2.receive_data(data):
                    self.events.append(event)
                    if isinstance(event, h2.events.DataReceived) and self.acknowledge:
                        self.h2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                self._tell()
                await self.flush()
        except (ConnectionLost, trio.ClosedResourceError):
            pass
        self.closed = True
        self._tell()

    @property
    def goaways(self) -> list[GoAway]:
        """Every GOAWAY so far."""
        return self._filter.goaways

    async def wait_goaway(self) -> GoAway:
        while not self.goaways:
            assert not self.closed
            await self.news.wait()
        return self.goaways[-1]

    def _tell(self) -> None:
        self.news.set()
        self.news = trio.Event()

    async def wait_for(self, kind: type[Any], stream_id: int | None = None, count: int = 1) -> Any:
        """The latest event of a kind, once there are so many."""
        while True:
            found = [
                event
                for event in self.events
                if isinstance(event, kind) and (stream_id is None or getattr(event, "stream_id", None) == stream_id)
            ]
            if len(found) >= count:
                return found[-1]
            if self.closed:
                raise AssertionError(f"closed before {count} {kind.__name__}: {self.events}")
            await self.news.wait()

    async def wait_closed(self) -> None:
        while not self.closed:
            await self.news.wait()

    async def request(
        self, fields: Sequence[tuple[bytes, bytes]] = REQUEST, data: bytes | None = None, *, end: bool = True
    ) -> int:
        stream_id = self.h2.get_next_available_stream_id()
        self.h2.send_headers(stream_id, fields, end_stream=end and data is None)
        if data is not None:
            self.h2.send_data(stream_id, data, end_stream=end)
        await self.flush()
        return stream_id

    async def complete_request(self, fields: Sequence[tuple[bytes, bytes]] = REQUEST) -> int:
        """Send a request without a body, and wait for the end of its response."""
        stream_id = await self.request(fields)
        await self.wait_for(h2.events.StreamEnded, stream_id)
        return stream_id

    async def send(self, stream_id: int, data: bytes, *, end_stream: bool = False) -> None:
        self.h2.send_data(stream_id, data, end_stream=end_stream)
        await self.flush()

    async def reset(self, stream_id: int, code: int = 0) -> None:
        self.h2.reset_stream(stream_id, code)
        await self.flush()

    def data(self, stream_id: int) -> bytes:
        return b"".join(
            bytes(event.data)
            for event in self.events
            if isinstance(event, h2.events.DataReceived) and event.stream_id == stream_id
        )

    def head(self, stream_id: int) -> dict[bytes, bytes]:
        kinds = (h2.events.ResponseReceived, h2.events.RequestReceived)
        return dict(
            next(event.headers for event in self.events if isinstance(event, kinds) and event.stream_id == stream_id)
        )
