"""Unary gRPC calls of filters to services of the mesh. Pure."""

from __future__ import annotations

from meshd.net.grpc.wire import CallFailed, Code, frame, only_message, raise_for_grpc_status
from meshd.net.http.headers import Headers, RequestHead
from meshd.request.exchange import Subrequest, SubrequestResult


def grpc_request(
    cluster: str, host: str, method: str, message: bytes, timeout: float, *, idempotent: bool = False
) -> Subrequest:
    """The request that calls a method with one message."""
    return framed_grpc_request(cluster, host, method, frame(message), timeout, idempotent=idempotent)


def framed_grpc_request(
    cluster: str, host: str, method: str, body: bytes, timeout: float, *, idempotent: bool = False
) -> Subrequest:
    """The same for a message that already has its framing."""
    headers = Headers.of(((b"content-type", b"application/grpc"), (b"te", b"trailers")))
    head = RequestHead(b"POST", method.encode(), host.encode(), headers, length=len(body), version="HTTP/2")
    return Subrequest(cluster, head, body, timeout, grpc=True, idempotent=idempotent)


def response_message(result: SubrequestResult) -> bytes:
    """The message in a gRPC response.

    Raises:
        CallFailed: there is none.
    """
    if result.head is None:
        raise CallFailed(Code.UNAVAILABLE, result.failure)
    raise_for_grpc_status(result.head.status, result.trailers, result.head.headers)
    return only_message(result.body)
