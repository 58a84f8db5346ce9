"""Load reports of endpoints: their formats, the weights from them, and the shares of the requests."""

from __future__ import annotations

import random
from base64 import b64encode
from collections import Counter
from struct import pack

import attrs
import pytest
import trio
import trio.testing

from meshd.net.http.headers import Headers
from meshd.net.protobuf import field, fixed64
from meshd.protocol.snapshot.cluster import BackendUtilization, Cluster, Endpoint
from meshd.proxy.upstream.hosts import Members
from meshd.proxy.upstream.utilization import read_load_report, weight_of

PERIODS = BackendUtilization(stabilization=10, expiration=60, interval=1)


def double(number: int, value: float) -> bytes:
    return fixed64(number, int.from_bytes(pack("<d", value), "little"))


MESSAGE = double(1, 0.5) + double(6, 100.0) + field(8, field(1, b"queue") + double(2, 0.7))


@pytest.mark.parametrize(
    "line",
    [
        b"endpoint-load-metrics: TEXT cpu_utilization=0.5, rps_fractional=100,named_metrics.queue=0.7",
        b"endpoint-load-metrics: TEXT cpu_utilization:0.5,rps_fractional:100,named_metrics.queue:0.7",
        b'endpoint-load-metrics: JSON {"cpuUtilization": 0.5, "rps_fractional": 100, "named_metrics": {"queue": 0.7}}',
        b"endpoint-load-metrics: BIN " + b64encode(MESSAGE),
        b"endpoint-load-metrics-bin: " + b64encode(MESSAGE).rstrip(b"="),
    ],
)
def test_formats(line: bytes) -> None:
    expected = {"cpu_utilization": 0.5, "rps_fractional": 100.0, "named_metrics.queue": 0.7}
    assert read_load_report(Headers(line + b"\r\n")) == expected


@pytest.mark.parametrize(
    "value",
    [
        b"",
        b"TEXT",
        b"TEXT a",
        b"TEXT a=nan",
        b"JSON [1]",
        b"JSON {",
        b"BIN ?",
        b"BIN " + b64encode(b"\x09abc"),
        b"BIN " + b64encode(b"\x42\x03\x12\x01a"),
        pytest.param(b'JSON {"eps": %b}' % (b"1" * 400), id="too large for a float"),
        b"XML <a/>",
    ],
)
def test_an_invalid_report_is_ignored(value: bytes) -> None:
    assert read_load_report(Headers(b"endpoint-load-metrics: %b\r\n" % value)) == {}


def test_weights() -> None:
    rate = {"rps_fractional": 100.0}
    named = BackendUtilization(metrics=("named_metrics.a", "mem_utilization"), error_penalty=2.0)
    assert weight_of(rate | {"application_utilization": 0.5, "cpu_utilization": 0.1}, PERIODS) == 200
    assert weight_of(rate | {"cpu_utilization": 0.1}, PERIODS) == 1000
    assert weight_of(rate | {"cpu_utilization": 0.1, "named_metrics.a": 0.2, "mem_utilization": 0.4}, named) == 250
    assert weight_of(rate | {"cpu_utilization": 0.3, "eps": 10.0}, named) == 200
    assert weight_of({"cpu_utilization": 0.1}, PERIODS) is None
    assert weight_of(rate, PERIODS) is None


async def test_an_endpoint_with_more_load_gets_fewer_requests(autojump_clock: trio.testing.MockClock) -> None:
    cluster = Members(Cluster("c", utilization=PERIODS), random.Random(1).random)
    endpoints = [Endpoint(f"10.0.0.{at}", 80, weight=at) for at in (1, 2, 3)]
    cluster.set_endpoints(endpoints)
    used = {"10.0.0.1:80": b"0.9", "10.0.0.2:80": b"0.1"}

    def shares() -> dict[str, int]:
        found: Counter[str] = Counter()
        for _ in range(300):
            host = cluster.pick()
            found[host.name] += 1
            if host.name in used and host.load is not None:
                line = b"endpoint-load-metrics: TEXT application_utilization=%b,rps_fractional=90\r\n"
                host.load.update(Headers(line % used[host.name]), trio.current_time())
        return dict(sorted(found.items()))

    equal = {f"10.0.0.{at}:80": 100 for at in (1, 2, 3)}
    assert shares() == equal, "without reports, the weights of the configuration do not count"
    await trio.sleep(5)
    assert shares() == equal, "the reports are too new"
    await trio.sleep(6)
    # 90 / 0.9 = 100 and 90 / 0.1 = 900; the third endpoint reports nothing and gets the median, 500.
    assert list(shares().values()) == pytest.approx([20, 180, 100], abs=2)
    # Endpoints that stay keep their reports.
    cluster.set_endpoints(endpoints[:2])
    assert list(shares().values()) == pytest.approx([30, 270], abs=2)
    used.clear()
    await trio.sleep(61)
    assert shares() == {"10.0.0.1:80": 150, "10.0.0.2:80": 150}, "the reports have expired"
    cluster.cluster = attrs.evolve(cluster.cluster, utilization=None)
    cluster.set_endpoints(endpoints)
    assert all(host.load is None for host in cluster.hosts.values())
    assert [host.weight for host in cluster.hosts.values()] == [1, 2, 3]


def test_other_clusters_keep_no_reports() -> None:
    cluster = Members(Cluster("c"), random.Random(1).random)
    cluster.set_endpoints([Endpoint("10.0.0.1", 80)])
    assert cluster.pick().load is None
