"""A real Envoy balances by the load that endpoints report, with the shares that our own proxy computes."""

from __future__ import annotations

import http.client
import time
from collections import Counter
from pathlib import Path

import pytest

from meshd.protocol.snapshot.cluster import BackendUtilization, Cluster, Endpoint, EndpointGroup
from meshd.protocol.snapshot.root import Snapshot
from tests.interop.translated import calling
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.slow


def reporting(used: str) -> ThreadedServer:
    """A server whose responses report this utilization."""

    class Page(Handler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            report = f'JSON {{"application_utilization": {used}, "rps_fractional": 90}}'
            self.reply(200, used.encode(), [("endpoint-load-metrics", report)])

    return ThreadedServer(Page)


def test_a_busy_endpoint_gets_fewer_requests(tmp_path: Path) -> None:
    settings = BackendUtilization(stabilization=0.2, interval=0.1)
    with reporting("0.9") as busy, reporting("0.1") as idle:
        group = EndpointGroup("web", tuple(Endpoint("127.0.0.1", each.server_port) for each in (busy, idle)))
        with calling(tmp_path, Snapshot(clusters=(Cluster("web", utilization=settings),), endpoints=(group,))) as ports:
            client = http.client.HTTPConnection("127.0.0.1", ports["web"], timeout=PATIENCE)
            deadline = time.monotonic() + PATIENCE
            found: Counter[bytes] = Counter()
            while time.monotonic() < deadline and not 80 <= found[b"0.1"] <= 95:
                found.clear()
                for _ in range(100):
                    client.request("GET", "/")
                    found[client.getresponse().read()] += 1
            client.close()
    assert 80 <= found[b"0.1"] <= 95, "900 of 1000 parts of the weight"
