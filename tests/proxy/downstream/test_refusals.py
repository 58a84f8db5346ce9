"""What is refused before it is a request leaves a record all the same."""

from __future__ import annotations

import json
import logging

import pytest
import trio
import trio.testing

from meshd.net.http.limits import HttpLimits
from meshd.net.log_limit import BURST
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.limits import ProxyLimits
from meshd.telemetry.recorder.json import RecordFilter, render_records
from tests.support.builders.snapshots import HELLO, assemble
from tests.support.mesh.engine import EPOCH, RunningProxy

HEADS = {
    "two hosts": (
        b"GET /a HTTP/1.1\r\nHost: h\r\nHost: h\r\n\r\n",
        400,
        "GET /a -",
        "the request has more than one Host header",
    ),
    "no host": (b"GET /a HTTP/1.1\r\n\r\n", 400, "GET /a -", "no Host header"),
    "too large": (b"GET /a HTTP/1.1\r\nHost: h\r\nA: " + b"x" * 62_000, 431, "GET /a h", "--limit max-head"),
    "too long": (b"GET /" + b"a" * 40_000, 414, "GET /" + "a" * 255 + " -", "--limit max-uri"),
    "version": (b"GET /a HTTP/3.0\r\nHost: h\r\n\r\n", 505, "GET /a h", "HTTP version"),
    "slow": (b"GET /a HTTP/1.1\r\nHost: h\r\n", 408, "GET /a h", "--limit header-timeout"),
    "no http": (b"\x16\x03\x01\0\0", 400, "- - -", "the client sent TLS"),
}


def records(proxy: RunningProxy) -> list[dict[str, object]]:
    """What `meshd tap` would show, newest first."""
    shown = render_records(proxy.engine.deps.recorder, RecordFilter(), now=trio.current_time(), wall=EPOCH)
    return json.loads(b"".join(shown))["requests"]


@pytest.mark.parametrize(("head", "status", "asked", "why"), HEADS.values(), ids=HEADS.keys())
async def test_a_head_that_is_refused_is_told_of(nursery, autojump_clock, head, status, asked, why):
    proxy = await RunningProxy.start(nursery, HELLO, http_limits=HttpLimits(header_timeout=3))
    connection = await proxy.connect(head)
    assert (await connection.receive()).startswith(b"HTTP/1.1 %d " % status)
    connection.close()
    [line] = await proxy.logs()
    assert f"{line['method']} {line['path']} {line['authority']}".replace("None", "-") == asked
    assert (line["response_code"], line["response_flags"]) == (status, "DPE")
    [record] = records(proxy)
    assert why in record["reason"]
    assert record["id"], "meshd why finds it"
    assert f'response_code="{status}"' in proxy.metrics()


async def test_a_connection_that_nobody_takes_is_told_of(nursery, autojump_clock):
    """As Envoy writes it: in place of a request's answer stands NR, and why."""
    only_tls = FilterChain("tls", FilterChainMatch(server_names=("h",)), tcp=TcpProxy((("c", 1),)))
    listener = Listener("0.0.0.0_443", 443, Direction.GATEWAY, (only_tls,))
    proxy = await RunningProxy.start(nursery, assemble((listener,), (), ["c"], None))
    for data in (b"", b"hello"):
        connection = await proxy.network.connect(proxy.address("0.0.0.0_443"))
        await connection.send(data)
        connection.close()
        await trio.testing.wait_all_tasks_blocked()
    [line] = await proxy.logs()
    assert (line["method"], line["response_flags"], line["response_code_details"]) == (
        None,
        "NR",
        "filter_chain_not_found",
    )


async def test_of_many_that_find_no_room_the_first_are_told_of(nursery, autojump_clock, caplog):
    caplog.set_level(logging.INFO)
    proxy = await RunningProxy.start(nursery, HELLO, limits=ProxyLimits(connections_per_source=1))
    for _ in range(50):
        await proxy.connect()
    await trio.testing.wait_all_tasks_blocked()
    logged = records(proxy)
    assert len(logged) == BURST
    assert "--limit connections-per-source" in logged[0]["reason"]
