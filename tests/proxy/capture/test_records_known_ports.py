"""A service of the mesh is no unknown host at a port that it lacks."""

from __future__ import annotations

import pytest

from meshd.net.address import Address
from meshd.protocol.snapshot.cluster import Cluster
from meshd.proxy.capture.records import services_like, unreachable_address_reason, unreachable_port_reason


def cluster(service: str, port: int, *, external: bool = False, subset: str = "") -> Cluster:
    name, _, rest = service.partition(".")
    return Cluster(
        f"outbound|{port}|{subset}|{service}",
        service=service,
        service_name=name if rest.endswith("svc.cluster.local") else service,
        service_namespace=rest.partition(".")[0],
        port=port,
        subset=subset,
        external=external,
    )


CLUSTERS = (
    cluster("db.default.svc.cluster.local", 5432),
    cluster("db.default.svc.cluster.local", 80),
    cluster("db.default.svc.cluster.local", 7, subset="v1"),
    cluster("api.example.com", 443, external=True),
    Cluster("PassthroughCluster"),
)


@pytest.mark.parametrize("host", ["db", "DB.", "db.default", "db.default.svc", "db.default.svc.cluster.local"])
def test_by_every_name(host: str) -> None:
    assert unreachable_port_reason(CLUSTERS, host, 9999, "default").endswith(
        "without a port 9999; its ports are 80, 5432"
    )


def test_a_port_of_bytes_wants_one_of_its_own_here() -> None:
    assert "--bind db:5432=:PORT" in unreachable_port_reason(CLUSTERS, "db", 5432, "default")


@pytest.mark.parametrize(
    ("host", "namespace"),
    [("db", "elsewhere"), ("d", "default"), ("db.def", "default"), ("api.example.com", "default"), ("", "default")],
)
def test_who_is_none_of_the_mesh_s(host: str, namespace: str) -> None:
    assert unreachable_port_reason(CLUSTERS, host, 9999, namespace) == ""


def test_a_made_up_address_is_never_dialled() -> None:
    virtual = {"db.default.svc.cluster.local": "240.240.1.1"}
    assert unreachable_address_reason(CLUSTERS, virtual, Address("240.240.1.1", 443)).endswith(
        "without a port 443; its ports are 7, 80, 5432"
    )
    assert "the request names another host" in unreachable_address_reason(CLUSTERS, virtual, Address("240.240.1.1", 80))
    assert unreachable_address_reason(CLUSTERS, virtual, Address("240.240.1.2", 80)) == "", (
        "some networks use such addresses"
    )


@pytest.mark.parametrize(
    ("host", "told"),
    [
        ("reviewz", "; services of the mesh like it: reviews.default"),
        ("REVEWS", "; services of the mesh like it: reviews.default"),
        ("api.example.org", ""),
        ("other", ""),
    ],
)
def test_a_name_that_leads_nowhere_is_told_with_services_like_it(host: str, told: str) -> None:
    assert services_like((*CLUSTERS, cluster("reviews.default.svc.cluster.local", 80)), host) == told
