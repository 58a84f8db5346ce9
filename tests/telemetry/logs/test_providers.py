"""Access logs as Telemetries choose them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from meshd.protocol.snapshot.root import AccessLog, BothAccessLogs, LogTarget, Telemetry
from meshd.request.filter_state import FilterStateStore
from meshd.telemetry.logs.writer import LogWriter
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.observers import ObserverContext, Reader
from meshd.telemetry.registry import log_exchanges
from tests.support.builders.exchanges import finished, opaque, received, refused, tell
from tests.support.fakes.telemetry import FakeSink


async def lines(client: tuple[LogTarget, ...], server: tuple[LogTarget, ...] = ()) -> list[str]:
    """What is written about one request out, one in and a connection out, in the proxy's own log."""
    sink = FakeSink()
    writer = LogWriter(sink)
    telemetry = Telemetry(access_log=AccessLog(layout="%RESPONSE_CODE%"), access_logs=BothAccessLogs(client, server))
    observe = log_exchanges(ObserverContext(telemetry, (), Registry(), writer, lambda: 1_700_000_000.0))
    if observe is not None:
        assert isinstance(observe, Reader)
        exchanges = finished(), received(refused()), opaque()
        for exchange in exchanges:
            exchange.ended = 100.25
        observe.read(iter(exchanges), 100.5)
    await writer.flush()
    return b"".join(data for _, data in sink.data).decode().splitlines()


async def test_each_side_has_its_own() -> None:
    everything = LogTarget()
    assert await lines((everything,), (everything,)) == ["200", "503", "0"]
    assert await lines((everything,)) == ["200", "0"]
    assert await lines((), (everything,)) == ["503"]
    assert await lines(()) == []


@pytest.mark.parametrize(
    ("condition", "expected"),
    [
        ("response.code >= 500", ["503"]),
        ("!has(response.code) || response.code >= 500", ["503", "0"]),
        ("request.useragent", []),
        # What cannot be evaluated costs no lines.
        ("request.nothing", ["200", "503", "0"]),
    ],
)
async def test_conditions(condition: str, expected: list[str]) -> None:
    target = LogTarget(condition=condition)
    assert await lines((target,), (target,)) == expected


async def test_formats() -> None:
    form = '{"a": "%RESPONSE_CODE%", "b": "%REQ(REFERER)%", "c": {"d": "%REQ(REFERER)%", "e%": "x%%"}}'
    targets = (
        LogTarget(encoding="TEXT", layout="%REQ(REFERER)%|%RESPONSE_CODE%"),
        LogTarget(encoding="TEXT", layout="%REQ(REFERER)%|%RESPONSE_CODE%", omit_empty=True),
        LogTarget(encoding="JSON", layout=form),
        LogTarget(encoding="JSON", layout=form, omit_empty=True),
    )
    text, short, full, sparse = (await lines(targets))[:4]
    assert (text, short) == ("-|200", "|200")
    assert json.loads(full) == {"a": 200, "b": None, "c": {"d": None, "e%": "x%"}}
    assert json.loads(sparse) == {"a": 200, "c": {"e%": "x%"}}


async def test_a_file_lives_as_long_as_a_configuration_names_it(tmp_path: Path) -> None:
    path, store, writer = tmp_path / "log", FilterStateStore(), LogWriter(FakeSink())
    telemetry = Telemetry(access_logs=BothAccessLogs((LogTarget(str(path), "TEXT", "%RESPONSE_CODE%"),)))
    claims = [store.claim(), store.claim()]
    for claim in claims:
        observe = log_exchanges(ObserverContext(telemetry, (), Registry(), writer, lambda: 0.0, claim))
        tell(observe, finished(), 100.25)
    claims[0].release()
    file = writer.for_file(str(path))
    await writer.flush()
    assert path.read_text() == "200\n200\n"
    claims[1].release()
    assert writer.for_file(str(path)) is not file
