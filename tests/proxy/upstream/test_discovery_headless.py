"""Whom a client of a headless service means."""

from __future__ import annotations

import pytest

from meshd.errors import UpstreamError
from meshd.exchange import ConnectionInfo
from meshd.net.address import Address
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.upstream.discovery import workload_name
from tests.proxy.rig import Rig
from tests.proxy.snapshots import cluster, endpoint, forward, outbound, route

SERVICE = "db.data.svc.cluster.local"
DB = cluster("db", headless=True, service=SERVICE)
ENDPOINTS = [
    endpoint("10.0.0.1:15006", hostname="db-0"),
    endpoint("10.0.0.2:15006", hostname="db-1"),
    # On one machine: only names tell them apart.
    endpoint("10.0.0.3:15006", hostname="db-2"),
    endpoint("10.0.0.3:15007", hostname="db-3"),
]


@pytest.mark.parametrize(
    ("authority", "name"),
    [
        ("db-0.db", "db-0"),
        ("DB-0.db.data:5432", "db-0"),
        ("db-0.db.data.svc.cluster.local.", "db-0"),
        ("db", ""),
        ("db.data", ""),
        (SERVICE, ""),
        ("db-0", ""),
        ("db-0.other", ""),
        ("10.0.0.1", ""),
    ],
)
def test_names(authority: str, name: str) -> None:
    assert workload_name(DB, authority.encode()) == name


def test_a_service_called_as_its_namespace_is_no_workload_of_itself() -> None:
    assert workload_name(cluster("c", service="db.db.svc.cluster.local"), b"db.db") == ""


@pytest.mark.parametrize(
    ("authority", "going_to", "meant"),
    [
        ("db-1.db", "10.0.0.1", "10.0.0.2:15006"),
        ("db", "10.0.0.1", "10.0.0.1:15006"),
        ("db-3.db", "10.0.0.3", "10.0.0.3:15007"),
        ("db", "10.0.0.3", ""),
        ("db", "", ""),
        # Its name is not known, its address is.
        ("primary.db", "10.0.0.2", "10.0.0.2:15006"),
        ("", "10.0.0.2", "10.0.0.2:15006"),
    ],
)
async def test_by_name_then_by_address(nursery, autojump_clock, authority, going_to, meant):
    rig = await Rig.start(nursery, outbound(route(forward("db")), clusters=[DB], endpoints={"db": ENDPOINTS}))
    local = Address(going_to or "127.0.0.1", 5432)
    client = ConnectionInfo(Direction.OUTBOUND, Address("10.9.9.9", 1), local, 0, captured=bool(going_to))
    upstream = rig.engine.upstreams["db"]
    host = upstream.meant(client, authority.encode())
    assert (host.name if host is not None else "") == meant
    with pytest.raises(UpstreamError, match="no healthy upstream"):
        upstream.meant(ConnectionInfo(Direction.OUTBOUND, local, Address("10.7.7.7", 1), 0), b"db-9.db")
