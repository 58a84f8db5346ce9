"""The record of calls in the control plane: what proxies may report, and the file."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import attrs
import pytest
import trio

from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.graph.calls import KINDS_PER_CHECKPOINT, RecordedCallsApi, is_credible
from meshd.errors import ConfigError
from meshd.protocol.messages.calls import CallKind, ComparedNames, RecordedCalls, RecordedCallsResponse
from meshd.protocol.messages.evaluation import TrafficRequest, TrafficResponse
from meshd.protocol.messages.proxy import read, write
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource

HOST = "reviews.default.svc.cluster.local"
GET = CallKind(HOST, 9080, "cluster.local/ns/default/sa/page", "GET", "/reviews/*", status=200)
SERVICE = resource("Service", "reviews", "{selector: {app: reviews}, ports: [{name: http, port: 9080}]}")
NOW = 1_800_000_000.0


def api(path: Path | None = None) -> RecordedCallsApi:
    return RecordedCallsApi(path, lambda: NOW, lambda: None, ComparedNames, None, lambda: 0.0)


@pytest.mark.parametrize(
    ("kind", "proxy", "credible"),
    [
        (GET, ProxyAttributes(labels=(("app", "reviews"),), service_account="reviews"), True),
        # A workload cannot invent calls, for example to get a permission in a proposed policy.
        (GET, ProxyAttributes(labels=(("app", "page"),), service_account="page"), False),
        (GET, ProxyAttributes(namespace="other", labels=(("app", "reviews"),)), False),
        (attrs.evolve(GET, service="www.example.com"), ProxyAttributes(service_account="page"), True),
        (attrs.evolve(GET, service="www.example.com"), ProxyAttributes(service_account="other"), False),
        (attrs.evolve(GET, caller="", gateway="default/door"), ProxyAttributes("gateway"), True),
        (attrs.evolve(GET, caller="", gateway="default/door"), ProxyAttributes(), False),
        (attrs.evolve(GET, caller="", gateway="default/door"), ProxyAttributes("gateway", "other"), False),
        (attrs.evolve(GET, caller="", gateway=HOST), ProxyAttributes("gateway"), False),
    ],
)
def test_a_proxy_reports_only_its_own_calls(kind: CallKind, proxy: ProxyAttributes, credible: bool) -> None:
    node: Any = SimpleNamespace(scope=proxy)
    assert is_credible(kind, node, Mesh.of(documents(SERVICE))) is credible


@pytest.mark.parametrize(("proposal", "expected"), [("policies", 1), ("", 0)])
async def test_a_proposal_waits_for_the_last_reports(
    proposal: str, expected: int, autojump_clock: trio.testing.MockClock
) -> None:
    async def count(calls: Any, _request: TrafficRequest) -> bytes:
        return b"%d" % len(calls)

    async def report() -> None:
        await trio.sleep(4)
        record.add(RecordedCalls(GET, 1, NOW, NOW))

    record = RecordedCallsApi(None, lambda: NOW, lambda: None, ComparedNames, count, lambda: 5.0)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(report)
        response = await record.answer(write(TrafficRequest(proposal=proposal)))
    assert response.body == b"%d" % expected


async def test_the_record_survives_a_restart(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    path = tmp_path / "calls.jsonl"
    first = api(path)
    first.load()
    for hours in range(3):
        first.record.add(RecordedCalls(GET, 2, NOW - hours * 3600, NOW - hours * 3600, (5.0,), (2,), "id"))
    first._changed = True
    with trio.move_on_after(1):
        await first.run()
    again = api(path)
    again.load()
    assert list(again.record.since()) == list(first.record.since())
    assert list(again.record.since(NOW - 60)) == list(first.record.since(NOW - 60))


def test_a_broken_file_is_ignored(tmp_path: Path) -> None:
    path = tmp_path / "calls.jsonl"
    path.write_bytes(b"{")
    broken = api(path)
    broken.load()
    assert len(broken.record) == 0


async def test_operators_read_the_record() -> None:
    shown = api()
    shown.record.add(RecordedCalls(GET, 2, NOW - 7200, NOW - 7200))
    shown.record.add(RecordedCalls(attrs.evolve(GET, method="PUT"), 3, NOW, NOW))
    found = read(RecordedCallsResponse, (await shown.show("")).body)
    calls = [read(RecordedCalls, line.encode()) for line in found.lines]
    assert [(each.kind.method, each.count) for each in calls] == [("GET", 2), ("PUT", 3)]
    found = read(RecordedCallsResponse, (await shown.show("seconds=60")).body)
    assert ['"PUT"' in line for line in found.lines] == [True]
    for query in ("seconds=x", "other=1", "seconds=-1"):
        with pytest.raises(ConfigError):
            await shown.show(query)


async def test_proxies_report_while_an_operator_reads_a_large_record() -> None:
    shown = api()
    for number in range(2 * KINDS_PER_CHECKPOINT):
        shown.record.add(RecordedCalls(attrs.evolve(GET, path=f"/{number}"), 1, NOW, NOW))

    async def report() -> None:
        shown.record.add(RecordedCalls(attrs.evolve(GET, method="PUT"), 1, NOW, NOW))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(report)
        answer = await shown.show("")
    assert len(read(RecordedCallsResponse, answer.body, limit=len(answer.body)).lines) == 2 * KINDS_PER_CHECKPOINT


async def test_a_comparison_with_a_full_record_is_incomplete_also_after_a_restart(tmp_path, autojump_clock):
    async def evaluate(_calls, _request):
        await trio.lowlevel.checkpoint()
        return write(TrafficResponse())

    first, again = api(tmp_path / "calls.jsonl"), api(tmp_path / "calls.jsonl")
    first.record.max_kinds = 2
    for age in (300, 200, 100):
        first.add(RecordedCalls(attrs.evolve(GET, port=age), 1, NOW - age, NOW - age))
    with trio.move_on_after(1):
        await first.run()
    again.load()
    for each in (first, again):
        each.evaluate = evaluate
        for seconds, left_out in ((0, 1), (301, 1), (299, 0)):
            response = read(TrafficResponse, (await each.answer(write(TrafficRequest(seconds)))).body)
            assert response.left_out == len(response.unknown) == left_out
