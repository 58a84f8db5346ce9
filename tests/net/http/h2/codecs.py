"""Two codecs of ours that talk to each other, and raw frames to talk to one with."""

from __future__ import annotations

from meshd.net.http.h2.codec import H2Codec
from meshd.net.http.h2.frames import END_HEADERS, END_STREAM, HEADERS, PREFACE, SETTINGS, frame
from meshd.net.http.h2.state import Event, HeadReceived, InformationalReceived, TrailersReceived
from meshd.net.http.headers import Headers
from meshd.net.http.limits import HttpLimits


def listed(block: bytes) -> Headers:
    """The header list with these lines, which may have pseudo-headers."""
    lines = block.splitlines()
    return Headers(lines=lines, names=[line[: line.index(b":", 1)].lower() for line in lines])


REQUEST_LINES = b":method: GET\r\n:scheme: http\r\n:authority: h\r\n:path: /\r\n"
HELLO = frame(SETTINGS, 0, 0)


def pair(limits: HttpLimits | None = None) -> tuple[H2Codec, H2Codec]:
    """Client and server that have greeted each other."""
    client, server = (H2Codec(client=client, limits=limits or HttpLimits()) for client in (True, False))
    client.start()
    server.start()
    exchange(client, server)
    return client, server


def exchange(client: H2Codec, server: H2Codec) -> tuple[list[Event], list[Event]]:
    """Everything both have to say, to each other; what client and server have seen."""
    seen: tuple[list[Event], list[Event]] = ([], [])
    while (forth := client.take_output()) + (back := server.take_output()):
        seen[1].extend(server.receive(forth) if forth else [])
        seen[0].extend(client.receive(back) if back else [])
    return seen


def begun(*, client: bool, limits: HttpLimits | None = None) -> H2Codec:
    """A codec whose peer has sent its first settings and taken ours; its output is empty."""
    codec = H2Codec(client=client, limits=limits or HttpLimits())
    codec.start()
    codec.receive((b"" if client else PREFACE) + HELLO + frame(SETTINGS, 1, 0))
    codec.reset_idle_count()
    codec.take_output()
    return codec


def head(stream_id: int, block: bytes = b"\x82\x84\x86\x41\x01h", *, end: bool = True) -> bytes:
    """A HEADERS frame; by default GET / of h."""
    return frame(HEADERS, END_HEADERS | (END_STREAM if end else 0), stream_id, block)


def pairs(event: Event) -> list[tuple[bytes, bytes]]:
    """The header list of an event."""
    assert isinstance(event, HeadReceived | InformationalReceived | TrailersReceived)
    assert event.fields is not None
    return [(field.name, field.value) for field in event.fields]
