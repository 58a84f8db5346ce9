"""The control plane hears of servers that an Envoy leaves alone."""

from __future__ import annotations

import json
from typing import cast

from trio.testing import MockClock

from meshd.envoy.runtime.admin import EjectionReporter, EnvoyAdmin
from meshd.net.http.client import ClientResponse
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.cluster import Cluster, Discovery, OutlierDetection
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.upstream.endpoint import ConsecutiveErrors, Ejection

NAME = "outbound|80||a.example"
SNAPSHOT = Snapshot(clusters=(Cluster(NAME, Discovery.ENDPOINTS, outlier_detection=OutlierDetection(3, 2)),))


class Envoy:
    def __init__(self) -> None:
        self.out = False
        self.pages = 0

    async def stats(self, _pattern: str) -> dict[str, int]:
        begun = f"cluster.{NAME};.outlier_detection.ejections_"
        return {f"{begun}active": int(self.out), f"{begun}enforced_consecutive_gateway_failure": 1}

    async def get(self, _path: str, _query: object) -> ClientResponse:
        self.pages += 1
        address = {"socket_address": {"address": "10.0.0.1", "port_value": 80}}
        host = {"address": address, "health_status": {"failed_outlier_check": True} if self.out else {}}
        page = {"cluster_statuses": [{"name": NAME, "host_statuses": [host]}, {"name": "empty"}]}
        return ClientResponse(200, Headers(), json.dumps(page).encode())


async def test_who_is_out_and_who_is_back(autojump_clock: MockClock) -> None:
    envoy, reported = Envoy(), list[tuple[str, str, Ejection | None]]()
    ejecting = EjectionReporter(cast("EnvoyAdmin", envoy), lambda *each: reported.append(each))
    await ejecting.poll(SNAPSHOT)
    assert (reported, envoy.pages) == ([], 0)
    envoy.out = True
    for _ in range(2):
        await ejecting.poll(SNAPSHOT)
        ((cluster, host, ejection),) = reported
        assert (cluster, host) == (NAME, "10.0.0.1:80")
        assert ejection is not None
        assert (ejection.row, ejection.reason) == (ConsecutiveErrors.GATEWAY, "2 gateway errors in a row")
    envoy.out = False
    await ejecting.poll(SNAPSHOT)
    assert reported[1:] == [(NAME, "10.0.0.1:80", None)]
