"""One record of the request recorder. Pure values."""

from __future__ import annotations

import attrs

from meshd.errors import ResponseFlag
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.route import Route
from meshd.request.exchange import ConnectionInfo


@attrs.frozen(eq=False)
class Entry:
    """One record. ``Recorder.newest_first`` returns the fields in this order."""

    number: int
    """The number of the record, beginning with 1 when the proxy starts."""
    size: int
    """The size, as the recorder counts it."""
    ended: float
    """The end on trio's clock, as ``started``."""
    version: str
    """The version of the configuration."""
    method: bytes
    """b"" for a TCP connection."""
    target: bytes
    authority: bytes
    protocol: str
    secrets: tuple[bytes, ...]
    """The headers that their sender marked as secret (``RequestHead``)."""
    request_headers: bytes
    response_headers: bytes
    reason: str
    dropped_upgrade: bytes
    """As in ``RequestHead``."""
    # The other fields are as in ``Exchange``.
    connection: ConnectionInfo
    started: float
    request_id: bytes
    original_path: bytes
    route: Route | None
    virtual_host: str
    cluster: str
    upstream_host: str
    upstream_mtls: bool
    upstream_service_time_ms: int
    downstream_peer: Peer | None
    remote_host: str
    attempts: int
    tries: tuple[tuple[str, str, float], ...]
    status: int
    grpc_status: int
    flags: list[ResponseFlag]
    detail: str
    answered_by: str
    upstream_failure: str
    bytes_received: int
    bytes_sent: int
    allowed_by: str
    ending: str
    is_marked: bool
    """Whether it was a developer's exchange."""


def decode_text(value: bytes) -> str:
    """Recorded bytes as text, with escapes for invalid UTF-8."""
    return value.decode("utf-8", "backslashreplace")
