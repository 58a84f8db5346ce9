"""A real Envoy balances by the load that endpoints report, with the shares that our own proxy computes."""

from __future__ import annotations

import http.client
import threading
import time
from collections import Counter
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from meshd.protocol.snapshot.cluster import BackendUtilization, Cluster, Endpoint, EndpointGroup
from meshd.protocol.snapshot.root import Snapshot
from tests.interop.translated import calling
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.slow


def reporting(used: str) -> ThreadingHTTPServer:
    """A server whose responses report this utilization."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.send_response(200)
            self.send_header(
                "endpoint-load-metrics", f'JSON {{"application_utilization": {used}, "rps_fractional": 90}}'
            )
            self.send_header("content-length", str(len(used)))
            self.end_headers()
            self.wfile.write(used.encode())

        def log_message(self, *_: object) -> None:
            pass

    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def test_a_busy_endpoint_gets_fewer_requests(tmp_path: Path) -> None:
    servers = [reporting("0.9"), reporting("0.1")]
    settings = BackendUtilization(stabilization=0.2, interval=0.1)
    group = EndpointGroup("web", tuple(Endpoint("127.0.0.1", each.server_port) for each in servers))
    try:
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
    finally:
        for each in servers:
            each.shutdown()
            each.server_close()
    assert 80 <= found[b"0.1"] <= 95, "900 of 1000 parts of the weight"
