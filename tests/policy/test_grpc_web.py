"""Browsers' gRPC calls, through a proxy to a gRPC backend."""

from __future__ import annotations

import base64

import pytest

from meshd.errors import ProtocolError
from meshd.policy.grpc_web import decode_base64
from meshd.protocol.snapshot.filters import GrpcWeb
from tests.support.builders.snapshots import A, gateway_to
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy

CALL = b"\0\0\0\0\5hello"
LAST = b"grpc-status: 0\r\ngrpc-message: all well\r\n"
WHOLE = b"\0\0\0\0\2hi\x80" + len(LAST).to_bytes(4, "big") + LAST
OK = answer(
    200,
    b"\0\0\0\0\2hi",
    [(b"content-type", b"application/grpc+proto")],
    trailers=[(b"grpc-status", b"0"), (b"grpc-message", b"all well")],
)


async def started(nursery, *, http2: bool = True) -> RunningProxy:
    snapshot = gateway_to(A, http2=http2, filters=(GrpcWeb(max_text_size=1000),))
    return await RunningProxy.start(nursery, snapshot)


async def call(proxy: RunningProxy, kind: str, body: bytes, **more: object):
    return await proxy.client.post(proxy.address(), "/s/m", body, headers=[(b"content-type", kind.encode())], **more)


@pytest.mark.parametrize("down", [False, True], ids=["from-h1", "from-h2"])
async def test_binary(nursery, autojump_clock, down) -> None:
    proxy = await started(nursery)
    backend = await proxy.upstream(A, behaviour=OK)
    got = await call(proxy, "application/grpc-web+proto", CALL, http2=down)
    assert (got.status, got.header("content-type"), got.body) == (200, "application/grpc-web+proto", WHOLE)
    seen = backend.requests[0]
    assert (seen.body, seen.headers.get(b"te")) == (CALL, b"trailers")
    assert seen.headers.get(b"content-type") == b"application/grpc+proto"
    assert 'grpc_response_status="0"' in proxy.metrics()


@pytest.mark.parametrize("sent", [base64.b64encode(CALL), base64.b64encode(CALL[:4]) + base64.b64encode(CALL[4:])])
async def test_text(nursery, autojump_clock, sent) -> None:
    proxy = await started(nursery)
    backend = await proxy.upstream(A, behaviour=OK)
    got = await call(proxy, "application/grpc-web-text", sent)
    assert got.header("content-type") == "application/grpc-web-text+proto"
    assert decode_base64(got.body) == WHOLE
    assert backend.requests[0].body == CALL
    assert (await call(proxy, "application/grpc-web-text", b"a,b")).status == 400
    assert (await call(proxy, "application/grpc-web-text", b"A" * 1001)).status == 413


async def test_an_answer_without_a_body_has_its_status_in_its_head(nursery, autojump_clock) -> None:
    proxy = await started(nursery)
    status = [(b"content-type", b"application/grpc"), (b"grpc-status", b"5")]
    await proxy.upstream(A, behaviour=answer(200, b"", status))
    got = await call(proxy, "application/grpc-web", CALL)
    assert (got.header("content-type"), got.header("grpc-status"), got.body) == ("application/grpc-web", "5", b"")


async def test_what_the_proxy_answers_itself_is_a_grpc_status_too(nursery, autojump_clock) -> None:
    proxy = await started(nursery)
    got = await call(proxy, "application/grpc-web", CALL)
    assert (got.status, got.header("content-type"), got.header("grpc-status")) == (200, "application/grpc-web", "14")


async def test_other_requests_and_answers_pass(nursery, autojump_clock) -> None:
    proxy = await started(nursery)
    backend = await proxy.upstream(A, behaviour=answer(404, b"no", [(b"content-type", b"text/plain")]))
    assert (await call(proxy, "text/plain", b"a,b")).body == b"no"
    assert (await call(proxy, "application/grpc-web", CALL)).body == b"no"
    assert (await call(proxy, "application/grpc", CALL)).body == b"no"
    assert [each.headers.get(b"content-type") for each in backend.requests] == [
        b"text/plain",
        b"application/grpc",
        b"application/grpc",
    ]


@pytest.mark.parametrize("data", [b"A", b"A===", b"=", b"AA\nAA", b"AAAA\n", b"A-__"])
def test_no_text(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        decode_base64(data)


def test_text_is_bytes_again() -> None:
    assert decode_base64(b"") == b""
    assert decode_base64(b"YQ==YmM=ZGVm") == b"abcdef"
