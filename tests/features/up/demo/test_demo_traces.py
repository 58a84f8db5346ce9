"""The demo's traces, for real: a page of Bookinfo is one trace, from the gateway to the ratings."""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.builders.resources import mesh_config, resource
from tests.support.fakes.telemetry import ReceivedSpan, read_otlp
from tests.support.system.http import Handler, ThreadedServer, get
from tests.support.system.programs import Waiting

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300)]

PAGES = 12
"""Of three versions of the reviews two ask for ratings."""
PROXIES = 7
"""The gateway, and the sidecars of productpage, details, ratings and three versions of reviews."""

PROVIDER = "{name: otel, opentelemetry: {service: 127.0.0.1, port: %d, http: {path: /v1/traces}}}"
TRACING = "{tracing: [{providers: [{name: otel}], randomSamplingPercentage: 100}]}"
TRACES = mesh_config(f"extensionProviders: [{PROVIDER}]")
TRACES += resource("Telemetry", "traces", TRACING, namespace="istio-system")


@pytest.fixture
def collector() -> Iterator[tuple[int, list[ReceivedSpan]]]:
    """An OTLP receiver: its port, and what it has heard."""
    told: list[ReceivedSpan] = []

    class Receiver(Handler):
        def do_POST(self) -> None:
            told.extend(read_otlp(self.rfile.read(int(self.headers["content-length"]))))
            self.reply()

    with ThreadedServer(Receiver) as server:
        yield server.server_port, told


EVERYWHERE = {"istio-ingressgateway.istio-system", "productpage.default", "details.default", "reviews.default"}
"""Where each page has been. Two of three versions of reviews ask ratings, too."""


def complete(spans: list[ReceivedSpan]) -> bool:
    """Has everybody told of it, is there one beginning, and is everybody else's caller here?"""
    ids = {span.id for span in spans}
    return (
        {span.service for span in spans} >= EVERYWHERE
        and sum(not span.parent for span in spans) == 1
        and all(not span.parent or span.parent in ids for span in spans)
    )


def test_a_page_is_one_trace(url: str, store: Path, collector: tuple[int, list[ReceivedSpan]]) -> None:
    port, told = collector
    (store / "traces.yaml").write_text(TRACES % port)
    waiting = Waiting()
    # Each proxy gets the configuration at its own time.
    while len({span.tags["node_id"] for span in list(told) if "node_id" in span.tags}) < PROXIES:
        get(url)
        waiting.pause("not all proxies send spans")
    waiting = Waiting()
    for _ in range(PAGES):
        get(url, user_agent="counted")
    traces: dict[str, list[ReceivedSpan]] = {}
    # Proxies tell of their spans each in its own time.
    while not (len(traces) >= PAGES and all(map(complete, traces.values())) and "ratings.default" in seen(traces)):
        waiting.pause(traces)
        time.sleep(0.2)
        traces = defaultdict(list)
        spans = list(told)
        counted = {span.trace for span in spans if span.tags.get("user_agent") == "counted"}
        for span in spans:
            if span.trace in counted:
                traces[span.trace].append(span)
    assert len(traces) == PAGES
    assert seen(traces) == {*EVERYWHERE, "ratings.default"}


def seen(traces: dict[str, list[ReceivedSpan]]) -> set[str]:
    """By whom."""
    return {span.service for spans in traces.values() for span in spans}
