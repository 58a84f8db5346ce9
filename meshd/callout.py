"""A request that a filter sends to a service of the mesh, and its result. Pure values."""

from __future__ import annotations

import attrs

from meshd.net.http.headers import Headers, RequestHead, ResponseHead

MOST = 1024 * 1024
"""Maximum bytes of a response, unless the request has another limit."""


@attrs.frozen(eq=False)
class Question:
    """A complete request of a filter."""

    cluster: str
    """The cluster of the snapshot that receives the request."""
    head: RequestHead
    body: bytes = b""
    timeout: float = 0.0
    """Seconds until the last byte of the response; 0.0: no limit."""
    most: int = MOST
    """Maximum bytes of the response body."""
    grpc: bool = False
    """Whether it is a gRPC call, whose result is the gRPC status and not the HTTP status."""
    opaque: bool = False
    """Whether only the body is sent, over a TCP connection of its own. There is no response; ``failure`` shows whether
    it was sent."""


@attrs.frozen(eq=False)
class Answer:
    """The complete response, or the reason why there is none."""

    head: ResponseHead | None = None
    """The response head. None without a response; then ``failure`` has the reason."""
    body: bytes = b""
    trailers: Headers | None = None
    failure: str = ""
