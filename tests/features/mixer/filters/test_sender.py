"""Log entries for a Fluentd: records, and how they travel."""

from __future__ import annotations

import pytest
import trio

from meshd.features.mixer.language.msgpack import pack
from meshd.net.abc import Connection
from meshd.net.address import Address
from meshd.net.memory import StaticResolver
from tests.features.mixer.builders import HTTPBIN_ENTRY, HTTPBIN_GATEWAY
from tests.support.builders.compiled import GATEWAY, compiled
from tests.support.builders.corpus import corpus_path
from tests.support.fakes.backends import RawUpstream
from tests.support.mesh.engine import RunningProxy


@pytest.mark.parametrize(
    ("value", "data"),
    [
        (None, b"\xc0"),
        (True, b"\xc3"),
        (200, b"\xd3\0\0\0\0\0\0\0\xc8"),
        (-1, b"\xff"),
        (2**70, b"\xb6" + str(2**70).encode()),
        (1.5, b"\xcb\x3f\xf8\0\0\0\0\0\0"),
        ("ä" * 16, b"\xd9\x20" + "ä".encode() * 16),
        ("x" * 70000, b"\xdb\0\1\x11\x70" + b"x" * 70000),
        ([1, {"a": []}], b"\x92\x01\x81\xa1a\x90"),
        ([0] * 16, b"\xdc\0\x10" + b"\0" * 16),
    ],
)
def test_messagepack(value: object, data: bytes) -> None:
    assert pack(value) == data


async def keep(connection: Connection, upstream: RawUpstream) -> None:
    """Read to the end."""
    while piece := await connection.receive():
        upstream.received += piece


@pytest.mark.corpus
async def test_istios_sample(nursery: trio.Nursery, autojump_clock: object) -> None:
    sample = corpus_path("istio-1.4.0/samples/bookinfo/telemetry/fluentd-istio.yaml").read_text()
    snapshot = compiled(f"{sample}---\n{HTTPBIN_GATEWAY}---\n{HTTPBIN_ENTRY}", GATEWAY)
    proxy = await RunningProxy.start(nursery, snapshot, resolver=StaticResolver({"fluentd-es.logging": ("10.0.0.9",)}))
    await proxy.upstream("10.0.0.1:80", "httpbin")
    fluentd = RawUpstream(keep)
    await nursery.start(fluentd.run, proxy.network, Address("10.0.0.9", 24224))
    for _ in range(2):
        assert (await proxy.client.get(proxy.address("0.0.0.0_80"), "/headers")).status == 200
    await trio.sleep(3)
    record = {
        "destination": "unknown",
        "latency": "0s",
        "responseCode": 200,
        "responseSize": 7,
        "source": "unknown",
        "user": "unknown",
        "severity": "info",
    }
    message = pack(["newlog.instance.istio-system", 1_800_000_000, record])
    assert (fluentd.received, fluentd.connections) == (message * 2, 1)


@pytest.mark.corpus
async def test_a_fluentd_that_is_not_there_holds_nobody_up(nursery: trio.Nursery, autojump_clock: object) -> None:
    sample = corpus_path("istio-1.4.0/samples/bookinfo/telemetry/fluentd-istio-crd.yaml").read_text()
    snapshot = compiled(f"{sample}---\n{HTTPBIN_GATEWAY}---\n{HTTPBIN_ENTRY}", GATEWAY)
    proxy = await RunningProxy.start(nursery, snapshot, resolver=StaticResolver({"fluentd-es.logging": ("10.0.0.9",)}))
    await proxy.upstream("10.0.0.1:80", "httpbin")
    assert (await proxy.client.get(proxy.address("0.0.0.0_80"), "/headers")).status == 200
    await trio.sleep(70)
    lost = 'meshd_mixer_reports_dropped_total{rule="istio-system/newlogtofluentd",handler="handler.fluentd.istio-system"} 1'
    assert lost in proxy.metrics()
