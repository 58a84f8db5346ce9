"""Proxies tell the control plane what they have seen, as often as it wants to know."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

from meshd.agent.graph_sender import CallReportSender, ReportedCalls
from meshd.errors import ConfigError
from meshd.net.http.abc import ServerStream
from meshd.net.http.headers import Headers, ResponseHead
from meshd.protocol.messages.graph import CALLS_HEADER, MAX_REPORT_ROWS, SERVER, SIGNALS_HEADER, TrafficRow
from tests.support.mesh.control import Launch, RunningAgent, RunningControl


class Proxy:
    """Has seen something, and notes what was told."""

    def __init__(self, rows: int = 1, name: str = "caller") -> None:
        self.new = [TrafficRow(SERVER, "http", f"{name}-{number}", "default", requests=10) for number in range(rows)]
        self.wanted: list[bytes] = []

    def collect(self) -> Iterator[list[ReportedCalls]]:
        yield []
        yield [(seen, lambda seen=seen: self.new.remove(seen)) for seen in self.new]  # type: ignore[misc]

    def count_kinds(self, names: bytes) -> None:
        self.wanted.append(names)


def reports(control: RunningControl) -> list[float]:
    return [when for when, path in control.requests if path == "/v1/signals"]


async def start(control: RunningControl, launch: Launch, proxy: Proxy) -> RunningAgent:
    sidecar = launch(control, callbacks={"calls": proxy})
    await trio.sleep(1)
    return sidecar


@pytest.mark.slow
async def test_what_it_has_seen_is_told_once(control: RunningControl, launch: Launch) -> None:
    proxy = Proxy()
    await start(control, launch, proxy)
    await trio.sleep(100)
    assert not proxy.new
    assert len(reports(control)) == 1, "there was nothing more to tell"
    (account,) = control.api.graph._reports.accounts
    assert (account.key.source, account.key.target) == ("default/caller-0", "default/reviews-v1")


@pytest.mark.slow
async def test_reports_come_as_often_as_they_are_wanted(control: RunningControl, launch: Launch) -> None:
    proxy = Proxy()
    await start(control, launch, proxy)
    for _ in range(600):
        proxy.new = Proxy().new
        await trio.sleep(0.1)
    assert 12 <= len(reports(control)) <= 16
    registrations = [path for _, path in control.requests].count("/v1/registration")
    assert registrations <= 9, "these come no more often for it"


@pytest.mark.slow
async def test_a_restart_is_reported_without_any_calls(control: RunningControl, launch: Launch) -> None:
    received = []
    control.api.graph._reports.readers.append(lambda report: received.append(report.starts.count))
    sidecar = await start(control, launch, Proxy(0))
    for count in (1, 2):
        sidecar.agent.call_reports.set_starts(count, trio.current_time())
        await trio.sleep(30)
    assert received == [1, 2]


@pytest.mark.slow
async def test_the_last_report_has_the_exit_code_of_the_application(control: RunningControl, launch: Launch) -> None:
    received = []
    control.api.graph._reports.readers.append(lambda report: received.append(report.starts.exit_code))
    sidecar = await start(control, launch, Proxy(0))
    sidecar.agent.call_reports.set_starts(1, trio.current_time())
    await trio.sleep(30)
    sidecar.agent.call_reports.set_child(7)
    await sidecar.agent.finish()
    assert received == [0, 7]


async def test_who_leaves_tells_of_its_last_requests(control: RunningControl, launch: Launch) -> None:
    """They end after it has left, lest others come to be asked."""
    proxy = Proxy(0)
    sidecar = await start(control, launch, proxy)
    sidecar.scope.cancel()
    await sidecar.ended.wait()
    await sidecar.agent.leave()
    proxy.new = Proxy().new
    await sidecar.agent.finish()
    assert not proxy.new
    assert [path for _, path in control.requests[-2:]] == ["/v1/registration", "/v1/signals"]
    assert (len(control.nodes), len(control.api.graph._reports)) == (0, 1)


@pytest.mark.slow
async def test_much_is_told_in_several_messages(control: RunningControl, launch: Launch) -> None:
    proxy = Proxy(MAX_REPORT_ROWS + 1, "a" * 200)
    await start(control, launch, proxy)
    await trio.sleep(10)
    assert not proxy.new
    assert len(reports(control)) >= 3


@pytest.mark.slow
async def test_nothing_is_lost_while_nobody_takes_it(control: RunningControl, launch: Launch) -> None:
    async def interfere(stream: ServerStream) -> bool:
        if stream.request.path != b"/v1/signals":
            return False
        stream.close_after()
        await stream.respond(ResponseHead(503, Headers(), length=0), b"", end=True)
        return True

    control.interfere = interfere
    proxy = Proxy()
    sidecar = await start(control, launch, proxy)
    await trio.sleep(60)
    assert len(proxy.new) == 1
    assert len(reports(control)) == pytest.approx(13, abs=3)
    assert sidecar.agent.status.ready
    control.interfere = None
    await trio.sleep(20)
    assert not proxy.new


@pytest.mark.slow
async def test_calls_are_counted_before_a_control_plane_responds(
    control: RunningControl, launch: Launch, tmp_path: Path
) -> None:
    """After a restart, the proxy serves with its stored configuration. It also has the names that rules compare."""
    names = b'{"headers":["end-user"]}'
    sidecar = launch(control, state_dir=tmp_path / "proxy")
    await trio.sleep(1)
    sidecar.agent.call_reports.read_response(Headers.of([(CALLS_HEADER, names)]))
    await sidecar.kill()
    proxy = Proxy()
    roots = control.authority.bundle.pem
    restarted = launch(load=False, trust_bundle=roots, state_dir=tmp_path / "proxy", callbacks={"calls": proxy})
    assert restarted.agent.load()
    assert proxy.wanted == [names]


async def test_names_that_are_not_valid_end_only_the_count(autojump_clock: MockClock) -> None:
    def refuse(_names: bytes) -> None:
        raise ConfigError("unexpected text")

    sender = CallReportSender(Random(1), SimpleNamespace(count_kinds=refuse), lambda _names: None)
    sender.read_response(Headers.of([(CALLS_HEADER, b"{"), (SIGNALS_HEADER, b"5")]))
    assert sender.kinds is None
