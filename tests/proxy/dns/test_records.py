"""The DNS names of the mesh, the answers for them, and the reasons for wrong ports."""

from __future__ import annotations

import attrs
import pytest

from meshd.net.address import Address
from meshd.net.dns.message import Code, Kind, is_response_to, make_query
from meshd.protocol.snapshot.addresses import allocate
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.dns.records import (
    NameTable,
    reply_to,
    similar_services_hint,
    table_of,
    unreachable_address_reason,
    unreachable_port_reason,
)
from tests.support.builders.snapshots import service_cluster

REVIEWS = "reviews.default.svc.cluster.local"
DB = "db.data.svc.cluster.local"


def names(*clusters: Cluster, namespace: str = "default", endpoints: tuple[EndpointGroup, ...] = ()):
    return table_of(Snapshot(clusters=clusters, endpoints=endpoints), namespace)


def test_a_service_has_its_short_names() -> None:
    table = names(
        service_cluster(REVIEWS, addresses=("10.0.0.1",)), service_cluster(DB, addresses=("10.0.0.2", "fd00::2"))
    )

    for name in (REVIEWS, "reviews", "reviews.default", "reviews.default.svc"):
        assert table.find(name) == ("10.0.0.1",)
    assert table.find("db.data") == ("10.0.0.2", "fd00::2")
    assert table.find("db") is None
    assert table.find("reviews.example.com") is None


def test_what_has_no_address_gets_a_virtual_one() -> None:
    table = names(service_cluster(REVIEWS), service_cluster("api.example.com", 443, discovery=Discovery.DNS))

    (virtual,) = table.find("reviews") or ()
    assert virtual.startswith("240.240.")
    assert table.virtual[REVIEWS] == virtual
    assert table.find("api.example.com") != (virtual,)


def test_what_is_wherever_its_name_says_is_not_ours() -> None:
    table = names(
        service_cluster("anywhere.example.com", discovery=Discovery.ORIGINAL_DESTINATION),
        service_cluster("*.wild.example.com", discovery=Discovery.DNS),
    )

    assert table.find("anywhere.example.com") is None
    assert table.find("a.wild.example.com") is None


def test_a_wildcard_with_an_address_is_for_all_its_names() -> None:
    table = names(
        service_cluster("*.example.com", addresses=("10.0.0.7",)),
        service_cluster("a.example.com", addresses=("10.0.0.8",)),
    )

    assert table.find("a.example.com") == ("10.0.0.8",)
    assert table.find("b.example.com") == table.find("c.d.example.com") == ("10.0.0.7",)
    assert table.find("example.com") is None


def test_a_headless_service_is_its_endpoints() -> None:
    one = service_cluster(REVIEWS, headless=True)
    group = EndpointGroup(one.name, (Endpoint("10.0.0.3", 1), Endpoint("10.0.0.4", 1), Endpoint("name", 1)))

    assert names(one, endpoints=(group,)).find("reviews") == ("10.0.0.3", "10.0.0.4")
    assert names(one).find("reviews") is None


def test_so_are_its_workloads_by_their_own_names() -> None:
    one = service_cluster(DB, headless=True)
    members = (Endpoint("10.0.0.3", 1, hostname="db-0"), Endpoint("10.0.0.4", 1, hostname="db-1"))
    table = names(one, endpoints=(EndpointGroup(one.name, members),))

    assert table.find("db-1.db.data") == table.find(f"db-1.{DB}") == ("10.0.0.4",)
    assert table.find("db-2.db.data") is None
    assert table.find("db-1.db") is None


def test_subsets_and_other_clusters_are_no_names() -> None:
    other = attrs.evolve(service_cluster(REVIEWS), name=f"outbound|9080|v1|{REVIEWS}", subset="v1")
    assert names(other, Cluster("PassthroughCluster")).names == {}


def test_virtual_addresses_are_the_same_every_time() -> None:
    hosts = [f"service-{each}.default.svc.cluster.local" for each in range(2000)]
    found = allocate(hosts)

    assert allocate(reversed(hosts)) == found
    assert len(set(found.values())) == len(hosts)
    assert not any(address.endswith((".0", ".255")) for address in found.values())
    alone = sum(allocate([host])[host] == found[host] for host in hosts)
    assert alone > 1900


TABLE = NameTable({"reviews": ("10.0.0.1", "10.0.0.2", "fd00::1"), "api.example.com": ("240.240.0.1",)})
SEARCH = ("default.svc.cluster.local", "svc.cluster.local")


def test_addresses_of_the_kind_that_was_asked_for() -> None:
    four, six = (reply_to(make_query("reviews", kind), TABLE) for kind in (Kind.A, Kind.AAAA))
    assert four is not None
    assert six is not None
    assert (four.result, four.message[7]) == ("mesh", 2)
    assert six.message[7] == 1
    assert is_response_to(four.message, make_query("reviews", Kind.A))


def test_a_name_without_such_an_address_is_still_a_name() -> None:
    reply = reply_to(make_query("api.example.com", Kind.AAAA), TABLE)
    assert reply is not None
    assert reply.message[3] & 0xF == Code.NO_ERROR
    assert reply.message[7] == 0


def test_each_time_another_address_is_the_first() -> None:
    firsts = set()
    for turn in range(4):
        reply = reply_to(make_query("reviews", Kind.A), TABLE, turn=turn)
        assert reply is not None
        firsts.add(reply.message[-20:-16])
    assert len(firsts) == 2


@pytest.mark.parametrize("domain", SEARCH)
def test_a_name_that_was_completed_needlessly_is_found(domain: str) -> None:
    reply = reply_to(make_query(f"api.example.com.{domain}", Kind.A), TABLE, SEARCH)
    assert reply is not None
    assert reply.message[7] == 2
    assert b"\x03api\x07example\x03com\0" in reply.message


def test_a_name_that_nobody_would_complete_is_itself() -> None:
    """With ``ndots:1`` a resolver asks for ``shop.eu`` before it tries ``shop.eu.example.org``."""
    table = NameTable({"shop": ("10.0.0.1",), "shop.eu": ("10.0.0.1",)})
    search = ("example.org",)
    assert reply_to(make_query("shop.example.org", Kind.A), table, search, ndots=1) is not None
    assert reply_to(make_query("shop.eu.example.org", Kind.A), table, search, ndots=1) is None
    assert reply_to(make_query("shop.eu.example.org", Kind.A), table, search, ndots=2) is not None


@pytest.mark.parametrize(
    "message",
    [
        make_query("example.org", Kind.A),
        make_query("reviews", 15),
        make_query("reviews", Kind.A)[:-2] + b"\0\3",
        make_query("x.reviews", Kind.A),
    ],
)
def test_all_else_is_for_others(message: bytes) -> None:
    assert reply_to(message, TABLE, SEARCH) is None


def test_odd_labels_are_for_others() -> None:
    assert reply_to(make_query("reviews", Kind.A)[:12] + b"\x03a.b\0\0\1\0\1", TABLE) is None
    assert reply_to(make_query("reviews", Kind.A)[:12] + b"\x01\xff\0\0\1\0\1", TABLE) is None


def test_without_a_configuration_nobody_is_told_that_a_name_is_none() -> None:
    reply = reply_to(make_query("reviews", Kind.A), None)
    assert reply is not None
    assert reply.result == "not_ready"
    assert reply.message[3] & 0xF == Code.SERVER_FAILURE


def test_what_cannot_be_read_is_told_so() -> None:
    reply = reply_to(make_query("reviews", Kind.A)[:-1], TABLE)
    assert reply is not None
    assert (reply.result, reply.message[3] & 0xF) == ("malformed", Code.FORMAT_ERROR)
    nothing = reply_to(b"x", TABLE)
    assert nothing is not None
    assert nothing.message == b""


CLUSTERS = (
    service_cluster("db.default.svc.cluster.local", 5432),
    service_cluster("db.default.svc.cluster.local", 80),
    service_cluster("db.default.svc.cluster.local", 7, subset="v1"),
    service_cluster("api.example.com", 443, external=True),
    Cluster("PassthroughCluster"),
)


@pytest.mark.parametrize("host", ["db", "DB.", "db.default", "db.default.svc", "db.default.svc.cluster.local"])
def test_by_every_name(host: str) -> None:
    assert unreachable_port_reason(CLUSTERS, host, 9999, "default").endswith("has no port 9999; its ports are 80, 5432")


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
        "has no port 443; its ports are 7, 80, 5432"
    )
    assert "this port is only for HTTP" in unreachable_address_reason(CLUSTERS, virtual, Address("240.240.1.1", 80))
    assert unreachable_address_reason(CLUSTERS, virtual, Address("240.240.1.2", 80)) == "", (
        "some networks use such addresses"
    )


@pytest.mark.parametrize(
    ("host", "hint"),
    [
        ("reviewz", "; similar mesh services: reviews.default"),
        ("REVEWS", "; similar mesh services: reviews.default"),
        ("api.example.org", ""),
        ("other", ""),
    ],
)
def test_a_name_that_leads_nowhere_is_told_with_services_like_it(host: str, hint: str) -> None:
    assert similar_services_hint((*CLUSTERS, service_cluster("reviews.default.svc.cluster.local", 80)), host) == hint
