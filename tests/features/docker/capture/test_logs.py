"""The copy of the proxies' output, with an engine that has a fixed log."""

from __future__ import annotations

from contextlib import asynccontextmanager
from decimal import Decimal

import pytest

from meshd.errors import ConnectionLost
from meshd.features.docker.capture.log_files import read_position
from meshd.features.docker.capture.logs import FRAME_HEADER, MAX_LINE_SIZE, LineDecoder, ProxyLogs, time_after
from tests.support.system.programs import eventually


def frame(text: bytes, second: int = 1, stream: int = 1) -> bytes:
    data = b"1970-01-01T00:00:%02d.000000000Z %b" % (second, text)
    return FRAME_HEADER.pack(stream, len(data)) + data


class Engine:
    """It has one line for each second, and then loses the connection."""

    def __init__(self, seconds: int, prefixes=(b"",)) -> None:
        self.seconds, self.prefixes, self.frames = seconds, prefixes, []

    @asynccontextmanager
    async def follow_log(self, _identifier, since):
        self.frames = [
            frame(b"%b%d\n" % (self.prefixes[each % len(self.prefixes)], each), each)
            for each in range(self.seconds)
            if each >= Decimal(since)
        ]
        yield self

    async def receive(self):
        if not self.frames:
            raise ConnectionLost("the engine has stopped")
        return self.frames.pop(0)

    async def inspect_running(self, _identifier):
        return None


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_the_parts_of_a_line_are_joined(size):
    data, decoder = frame(b"a long") + frame(b"message\n", stream=2) + frame(b" line\n"), LineDecoder()
    lines = [line for at in range(0, len(data), size) for line in decoder.decode(data[at : at + size])]
    assert [each.text for each in lines] == [b"message", b"a long line"]


def test_an_endless_line_is_split():
    assert len(list(LineDecoder().decode(frame(b"a" * (MAX_LINE_SIZE // 2)) * 5))) == 2


def test_the_time_after_a_line():
    assert [time_after(each) for each in ("1970-01-01T00:01:00.999999999Z", "", "19")] == ["61.000000000", "0", "0"]


async def test_a_new_agent_continues_after_the_last_line(tmp_path, nursery):
    file = tmp_path / "web.shop/all.log"
    for seconds in (2, 4):
        logs = ProxyLogs(Engine(seconds), tmp_path, float)
        await nursery.start(logs.run)
        logs.follow("id", "web", "web.shop")
        logs.follow("id", "web", "web.shop")
        await eventually(lambda last=seconds - 1: file.exists() and f"web {last}" in file.read_text())
    assert file.read_text().split()[2::3] == ["0", "1", "2", "3"]


async def test_the_lines_of_a_shared_proxy_go_to_their_services_once(tmp_path, nursery):
    def kept(directory):
        file = tmp_path / directory / "all.log"
        return [line.partition("Z ")[2] for line in file.read_text().splitlines()] if file.exists() else []

    prefixes = (b"web/shop-web-1 | ", b"db/shop_db.1 | ", b"../etc/x | ", b"")
    for seconds in (4, 8):
        logs = ProxyLogs(Engine(seconds, prefixes), tmp_path, float)
        await nursery.start(logs.run)
        logs.follow_shared("id", "proxy", "shop")
        await eventually(lambda last=seconds - 1: f":0{last}." in read_position(tmp_path / "_proxy.shop", "id"))
    assert kept("web.shop") == ["shop-web-1-sidecar 0", "shop-web-1-sidecar 4"]
    assert kept("db.shop") == ["shop_db.1-sidecar 1", "shop_db.1-sidecar 5"]
    assert kept("_proxy.shop") == ["proxy ../etc/x | 2", "proxy 3", "proxy ../etc/x | 6", "proxy 7"]


async def test_lost_lines_are_reported(tmp_path, nursery):
    (tmp_path / "file").touch()
    logs = ProxyLogs(Engine(1), tmp_path / "file", float)
    await nursery.start(logs.run)
    logs.follow("id", "web", "web.shop")
    await eventually(lambda: "cannot be kept" in logs.problem)
