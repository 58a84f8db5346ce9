"""The limit for the size of request bodies."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest
import trio

from meshd.policy.body_limit import BodyLimiter
from meshd.protocol.snapshot.filters import BodyLimit
from tests.support.builders.snapshots import A, gateway_to
from tests.support.fakes.backends import answer
from tests.support.mesh.engine import RunningProxy, with_backend


async def started(nursery, *, hold: bool) -> RunningProxy:
    limit = BodyLimit("Ingress default/web", 10, hold)
    proxy, _ = await with_backend(nursery, gateway_to(A, filters=(limit,)), answer(200, b"ok"))
    return proxy


@pytest.mark.parametrize("hold", [False, True])
@pytest.mark.parametrize(("size", "status"), [(0, 200), (10, 200), (11, 413)])
async def test_a_declared_length(nursery, autojump_clock, hold, size, status) -> None:
    proxy = await started(nursery, hold=hold)
    assert (await proxy.request("POST", "/", body=b"x" * size)).status == status


@pytest.mark.parametrize("hold", [False, True])
@pytest.mark.parametrize("pause", [False, True])
@pytest.mark.parametrize(("rest", "status"), [(b"5\r\n67890", b"200"), (b"6\r\n678901", b"413")])
async def test_an_unknown_length(nursery, autojump_clock, hold, pause, rest, status) -> None:
    proxy = await started(nursery, hold=hold)
    connection = await proxy.connect(b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n5\r\n12345\r\n")
    if pause:
        await trio.sleep(1)
    await connection.send(rest + b"\r\n0\r\n\r\n")
    assert (await connection.receive()).split()[1] == status


@pytest.mark.parametrize(
    ("method", "upgrade", "is_held"), [(b"POST", b"", True), (b"GET", b"websocket", False), (b"CONNECT", b"", False)]
)
async def test_the_data_of_a_tunnel_is_no_body(method, upgrade, is_held) -> None:
    exchange = AsyncMock(request=Mock(length=None, method=method, upgrade=upgrade), set_state=Mock())
    await BodyLimiter(BodyLimit("web", 10, hold=True))(exchange, AsyncMock())
    assert exchange.hold_body.called == is_held


async def test_later_filters_learn_the_limit_of_a_held_body() -> None:
    exchange = AsyncMock(request=Mock(length=1, upgrade=b""), set_state=Mock())
    await BodyLimiter(BodyLimit("web", 10, hold=True))(exchange, AsyncMock())
    assert exchange.set_state.call_args.args[0].max_size == 10
