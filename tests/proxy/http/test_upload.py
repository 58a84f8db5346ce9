"""Bodies that a filter holds until they are whole: framing, trailers, and clients that do not finish."""

from __future__ import annotations

import pytest
import trio

from meshd.exchange import TOO_LARGE
from meshd.policy import chain
from meshd.protocol.snapshot.filters import HeaderEdit
from meshd.proxy.limits import ProxyLimits
from tests.fakes import answer
from tests.proxy.rig import Rig
from tests.proxy.snapshots import forward, gateway, route

A = "10.0.0.1:9080"
HEAD = b"POST / HTTP/1.1\r\nHost: example.com\r\n"
MOST = 1000


class Hold:
    """Holds bodies and notes them."""

    def __init__(self, seen: list[bytes | None], *, twice: bool) -> None:
        self._seen = seen
        self._twice = twice

    async def __call__(self, exchange, next):
        self._seen.append(await exchange.hold_body(MOST))
        if self._twice:
            self._seen.append(await exchange.hold_body(10 * MOST))
        return TOO_LARGE if self._seen[-1] is None else await next(exchange)


@pytest.fixture
def seen(monkeypatch, request) -> list[bytes | None]:
    """What the filter has held."""
    found: list[bytes | None] = []
    hold = Hold(found, twice=getattr(request, "param", False))
    monkeypatch.setattr(
        chain,
        "FILTERS",
        (chain.FilterRegistration("hold", HeaderEdit, (lambda _spec, _context: hold,)),),
    )
    return found


BACKEND = gateway(route(forward("a")), clusters=["a"], endpoints={"a": [A]}, filters=(HeaderEdit(),))


@pytest.mark.parametrize("http2", [False, True])
@pytest.mark.parametrize("trailers", [(), ((b"x-sum", b"1"),)])
async def test_a_body_in_pieces_is_held_with_its_trailers(nursery, autojump_clock, seen, http2, trailers):
    rig = await Rig.start(nursery, BACKEND)
    backend = await rig.upstream(A)
    got = await rig.client.request(rig.address(), "POST", "/", parts=[b"a", b"b", b"c"], trailers=trailers, http2=http2)
    assert (got.status, seen) == (200, [b"abc"])
    (received,) = backend.requests
    assert (received.body, received.whole) == (b"abc", True)
    assert tuple(received.trailers.items() if received.trailers is not None else ()) == trailers


@pytest.mark.parametrize("seen", [True], indirect=True)
async def test_another_filter_may_hold_more(nursery, autojump_clock, seen):
    rig = await Rig.start(nursery, BACKEND)
    backend = await rig.upstream(A)
    parts = [b"x" * 600] * 5
    got = await rig.client.request(rig.address(), "POST", "/", parts=parts)
    assert (got.status, seen) == (200, [None, b"x" * 3000])
    assert backend.requests[0].body == b"x" * 3000


async def test_a_body_that_comes_too_slowly_is_408(nursery, autojump_clock, seen):
    rig = await Rig.start(nursery, BACKEND, limits=ProxyLimits(body_timeout=60))
    backend = await rig.upstream(A)
    connection = await rig.network.connect(rig.address())
    await connection.send(HEAD + b"Content-Length: 10\r\n\r\nx")
    assert (await connection.receive()).startswith(b"HTTP/1.1 408 ")
    assert trio.current_time() == pytest.approx(60)
    assert (backend.requests, seen) == ([], [])


async def test_a_client_that_breaks_off_reaches_nobody(nursery, autojump_clock, seen):
    rig = await Rig.start(nursery, BACKEND)
    backend = await rig.upstream(A, behaviour=answer())
    connection = await rig.network.connect(rig.address())
    await connection.send(HEAD + b"Content-Length: 10\r\n\r\nx")
    await trio.sleep(1)
    connection.close()
    await trio.sleep(1)
    (line,) = await rig.logs()
    assert (line["response_flags"], line["response_code"]) == ("DC", 0)
    assert (backend.requests, seen) == ([], [])


async def test_a_broken_body_is_400(nursery, autojump_clock, seen):
    rig = await Rig.start(nursery, BACKEND)
    await rig.upstream(A)
    connection = await rig.network.connect(rig.address())
    await connection.send(HEAD + b"Transfer-Encoding: chunked\r\n\r\n")
    await trio.sleep(1)
    await connection.send(b"no number\r\n")
    assert (await connection.receive()).startswith(b"HTTP/1.1 400 ")
    assert seen == []
