"""Why a connection has no destination: `--bind` with a wrong port, an unknown host, or a port of the proxy itself."""

from __future__ import annotations

import attrs
import pytest

from meshd.app.proxy.binds import listener_name
from meshd.app.settings import ServiceBind
from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.reasons import closed_connection_reason
from meshd.request.exchange import ConnectionInfo
from tests.support.builders.snapshots import service_cluster

REDIS = "redis.default.svc.cluster.local"
CLUSTERS = (Cluster("BlackHoleCluster"), service_cluster(REDIS, 6380))
INFO = ConnectionInfo(Direction.OUTBOUND, Address("127.0.0.1", 5), Address("10.9.9.9", 5432), 5432, captured=True)


def bound(host: str, port: int) -> ConnectionInfo:
    return attrs.evolve(INFO, listener=listener_name(ServiceBind(host, port, Address("127.0.0.1", port))))


@pytest.mark.parametrize(
    ("info", "parts"),
    [
        (bound("redis", 6379), ("has no port 6379; its ports are 6380", "this local port leads to redis:6379")),
        (bound("redis.default", 6379), ("its ports are 6380",)),
        (bound("rediz", 6380), ("names a service that does not exist", "similar mesh services: redis.default")),
        (INFO, ("10.9.9.9:5432 is not a service of the mesh", "REGISTRY_ONLY", "add a ServiceEntry")),
        (attrs.evolve(INFO, server_name="api.example.com"), ("api.example.com is not a service",)),
        (attrs.evolve(INFO, server_name=REDIS), ("has no port 5432; its ports are 6380",)),
        (
            attrs.evolve(INFO, chain="virtualOutbound-blackhole tcp"),
            ("did not send HTTP", "--bind SERVICE:PORT=ADDRESS"),
        ),
        (attrs.evolve(INFO, direction=Direction.INBOUND), ("is a port of this proxy itself",)),
    ],
)
def test_the_reason_has_the_cause_and_the_fix(info: ConnectionInfo, parts: tuple[str, ...]) -> None:
    reason = closed_connection_reason(CLUSTERS, info, "default")
    assert [part for part in parts if part not in reason] == [], reason
    assert "BlackHole" not in reason
