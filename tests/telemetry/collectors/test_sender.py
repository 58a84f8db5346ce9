"""Batches, and collectors that hang, refuse, or cannot keep up: spans are lost, requests are not."""

from __future__ import annotations

import logging
import tracemalloc
from base64 import b64encode
from collections.abc import Sequence

import attrs
import pytest
import trio

from meshd.net.grpc.wire import frame
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.net.protobuf import field, integer_field
from meshd.protocol.snapshot.tracing import Collector, Form
from meshd.request.exchange import Subrequest, SubrequestResult
from meshd.telemetry.collectors import sender
from meshd.telemetry.collectors.otlp import pause_before_retry, read_rejection
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.tracing import spans
from tests.support.fakes.backends import answer, hang, reset
from tests.support.fakes.telemetry import MESSAGES, received
from tests.support.mesh.filters import COLLECTOR, TracingProxy, tracing

pytestmark = pytest.mark.slow


def metric(traced: TracingProxy, outcome: str) -> float:
    """Spans that came to something."""
    return traced.proxy.sample(f'meshd_spans_total{{provider="otel",outcome="{outcome}"}}')


async def test_spans_wait_a_moment_for_company(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    for _ in range(3):
        await traced.ask()
        await trio.sleep(0.2)
    assert traced.collector.requests == []
    await trio.sleep(1)
    (batch,) = traced.collector.requests
    assert len(received(traced.collector)) == metric(traced, "sent") == 3
    assert (batch.method, batch.target, batch.authority) == (b"POST", b"/v1/traces", b"otel.test")
    assert batch.headers.get(b"content-type") == b"application/x-protobuf"
    assert batch.headers.get(b"traceparent").endswith(b"-00"), "or the collector's own sidecar would tell of it"


async def test_grpc_and_headers_of_ones_own(nursery, autojump_clock, monkeypatch) -> None:
    monkeypatch.setenv("OTEL_TOKEN", "secret")
    collector = Collector(
        Form.OTLP_GRPC,
        "collector",
        "otel.test",
        headers=(("X-Tenant", "a"),),
        headers_from_environment=(("authorization", "OTEL_TOKEN"), ("x-absent", "OTEL_NOTHING")),
    )
    traced = await TracingProxy.open(nursery, attrs.evolve(tracing(), collector=collector))
    yes = frame(MESSAGES.Response().SerializeToString())
    traced.collector.default = answer(200, yes, trailers=[(b"grpc-status", b"0")])
    await traced.ask()
    assert len(await traced.spans()) == 1
    (call,) = traced.collector.requests
    assert call.target == b"/opentelemetry.proto.collector.trace.v1.TraceService/Export"
    told = {name: value for name, value in call.headers.items() if name in {b"x-tenant", b"authorization", b"x-absent"}}
    assert told == {b"x-tenant": b"a", b"authorization": b"secret"}
    assert (metric(traced, "sent"), metric(traced, "lost")) == (1, 0)


@pytest.mark.parametrize(
    ("behaviour", "why"),
    [
        (answer(503), "it responded with status 503"),
        (reset(), "at 10.0.0.2:4318"),
        (hang(), "did not respond within 10 s"),
        (None, "at 10.0.0.2:4318"),
    ],
    ids=["refuses", "resets", "hangs", "down"],
)
async def test_a_collector_that_does_not_take_them(nursery, autojump_clock, caplog, behaviour, why) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    if behaviour is None:
        traced.collector.stop()
    else:
        traced.collector.default = behaviour
    began = trio.current_time()
    for _ in range(8):
        assert (await traced.ask()).status == 200
        await trio.sleep(15)
    assert trio.current_time() - began == pytest.approx(120), "no request has waited"
    assert (metric(traced, "sent"), metric(traced, "lost")) == (0, 8)
    await trio.sleep(30)
    await traced.ask()
    await trio.sleep(15)
    lines = [each for each in caplog.records if each.levelno == logging.WARNING]
    assert "does not accept spans; the proxy retries for a minute" in lines[0].message
    assert [each.spans for each in lines[1:]] == [1, 8], "once a minute"
    assert all(why in each.reason for each in lines)


@pytest.mark.parametrize("behaviour", [answer(503), answer(429), answer(502), answer(504), None])
async def test_a_restart_of_the_collector_loses_nothing(nursery, autojump_clock, behaviour) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    for _ in range(2):
        if behaviour is None:
            traced.collector.stop()
        else:
            traced.collector.default = behaviour
        for _ in range(3):
            await traced.ask()
            await trio.sleep(7)
        if behaviour is None:
            traced.collector = await traced.proxy.upstream(COLLECTOR, "collector")
        traced.collector.default = answer()
        await trio.sleep(sender.RETRY_BACKOFF.maximum + 2)
    assert (metric(traced, "sent"), metric(traced, "lost")) == (6, 0)


async def test_a_demanded_pause_is_kept(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    traced.collector.script(answer(429, headers=[(b"retry-after", b"30")]))
    await traced.ask()
    await trio.sleep(25)
    await traced.ask()
    assert len(traced.collector.requests) == 1
    await trio.sleep(15)
    assert (metric(traced, "sent"), metric(traced, "lost")) == (2, 0)
    # Only a proxy that ends does not wait.
    traced.collector.script(answer(503, headers=[(b"retry-after", b"30")]))
    await traced.ask()
    await trio.sleep(2)
    began = trio.current_time()
    await traced.proxy.engine.drain()
    assert trio.current_time() - began < 2
    assert (metric(traced, "sent"), metric(traced, "lost")) == (3, 0)


def _info(seconds: int) -> bytes:
    """A status with a pause, as gRPC servers send it."""
    info = field(1, b"type.googleapis.com/google.rpc.RetryInfo") + field(2, field(1, integer_field(1, seconds)))
    return b64encode(integer_field(1, 8) + field(2, b"slow down") + field(3, info)).rstrip(b"=")


@pytest.mark.parametrize(
    ("status", "headers", "pause"),
    [
        (200, [], None),
        (400, [], None),
        (500, [], None),
        (503, [(b"retry-after", b"7")], 7),
        (503, [(b"retry-after", b"soon")], 0),
        (
            429,
            [(b"retry-after", b"Mon, 21 Dec 2026 07:00:30 GMT"), (b"date", b"Mon, 21 Dec 2026 07:00:00 GMT")],
            30,
        ),
        (200, [(b"grpc-status", b"14")], 0),
        (200, [(b"grpc-status", b"3")], None),
        (200, [(b"grpc-status", b"8")], None),
        (200, [(b"grpc-status", b"8"), (b"grpc-status-details-bin", _info(9))], 9),
        (200, [(b"grpc-status", b"14"), (b"grpc-status-details-bin", b"\xff!")], 0),
    ],
)
def test_which_errors_are_temporary(status: int, headers: list[tuple[bytes, bytes]], pause: float | None) -> None:
    grpc = any(name == b"grpc-status" for name, _ in headers)
    found = SubrequestResult(ResponseHead(status, Headers.of(headers)))
    assert pause_before_retry(found, grpc=grpc) == pause


async def test_what_a_collector_rejects_is_counted(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    partial = MESSAGES.Response(partial_success=MESSAGES.Partial(rejected_spans=1, error_message="too old"))
    traced.collector.default = answer(200, partial.SerializeToString())
    await traced.ask()
    await traced.ask()
    await trio.sleep(2)
    assert (metric(traced, "sent"), metric(traced, "lost")) == (1, 1)
    assert read_rejection(partial.SerializeToString()) == (1, "too old")


async def test_more_than_may_wait_are_dropped(nursery, autojump_clock, monkeypatch) -> None:
    monkeypatch.setattr(spans, "SPANS", attrs.evolve(sender.SPANS, max_items=3))
    monkeypatch.setattr(sender, "MAX_BATCH_ITEMS", 2)
    monkeypatch.setattr(sender, "ENCODE_BATCH", 1)
    traced = await TracingProxy.open(nursery, tracing())
    traced.collector.script(hang())
    for asked in (2, 6):
        for _ in range(asked):
            await traced.ask()
        await trio.sleep(1.6)
    await trio.sleep(20)
    # The first two were under way when three more had room, and were sent again.
    assert (metric(traced, "sent"), metric(traced, "lost")) == (5, 3)


async def test_nothing_runs_when_nothing_waits(nursery, autojump_clock) -> None:
    traced = await TracingProxy.open(nursery, tracing())
    await traced.ask()
    await trio.sleep(100)
    await traced.ask()
    await trio.sleep(100)
    assert len(traced.collector.requests) == metric(traced, "sent") == 2


class Silence:
    """A collector that never answers, and the proxy that asks it."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self.nursery = nursery

    def make_request(self, told: Sequence[bytes]) -> Subrequest:
        return Subrequest("collector", RequestHead(b"POST", b"/"), b"".join(told))

    def start_task(self, work) -> None:
        self.nursery.start_soon(work)

    async def send_subrequest(self, question: Subrequest) -> None:
        await trio.sleep_forever()


@pytest.mark.parametrize("kind", [sender.SPANS, sender.LOGS], ids=["spans", "logs"])
async def test_memory_is_bounded_while_a_collector_hangs(nursery, autojump_clock, kind) -> None:
    silence = Silence(nursery)
    waiting = sender.Sender(silence.make_request, "otel", Registry(), kind, otlp=True)
    tracemalloc.start()
    try:
        for number in range(100):
            # Some are short and some as long as heads may be.
            for _ in range(1000):
                waiting.add_later(lambda *_, number=number: bytes(16384 if number % 2 else 64), silence, 0.0, 0.0)
            await trio.sleep(0.1)
        held = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert held < sender.MAX_QUEUE_SIZE + sender.MAX_BATCH_SIZE + 1_000_000
    assert waiting._lost.value > 90_000
