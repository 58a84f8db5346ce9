"""Searches in packs have the same results as those in the whole snapshot."""

from __future__ import annotations

import json

import attrs
import pytest

from meshd.app.proxy.bind_hints import bind_problems
from meshd.app.proxy.binds import with_binds
from meshd.app.settings import ServiceBind
from meshd.net.address import Address
from meshd.protocol.snapshot import catalog, packs
from meshd.protocol.snapshot.catalog import TrackedCatalog, catalog_of
from meshd.protocol.snapshot.codec import Codecs
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.dump import dump_with_services
from meshd.proxy.dns.records import PackedNames, similar_services_hint, table_of
from meshd.telemetry.metrics.labels import Callers
from tests.support.builders.packed import HTTP, Sender, mesh_text, service

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def both() -> tuple[Snapshot, Snapshot]:
    sender = Sender()
    return sender.send(mesh_text()), sender.whole()


def test_dns_names_are_the_same(both) -> None:
    packed, whole = both
    table, names = table_of(whole, "default"), PackedNames(catalog_of(packed), "default")
    assert {"web", "web.other", "db-0.db", "one.example.com"} <= table.names.keys()
    for name in (*table.names, "x.example.org", "nobody", "web.nowhere", "db-7.db", "x.web", ""):
        assert names.find(name) == table.find(name), name
    assert {names.owner(address): address for address in table.virtual.values()} == table.virtual


def test_unpacking_gives_the_whole_snapshot(both) -> None:
    packed, whole = both
    unpacked = packed.unpacked()
    assert (type(unpacked), unpacked.on_demand) == (Snapshot, ())
    for name in ("route_tables", "clusters", "endpoints"):
        assert set(getattr(unpacked, name)) == set(getattr(whole, name)), name
    chains = [{each.name: set(each.every_chain) for each in snapshot.listeners} for snapshot in (unpacked, whole)]
    assert chains[0] == chains[1]


def test_callers_are_the_same(both) -> None:
    packed, whole = both
    callers = Callers(whole.endpoints)
    for account in ("web", "db", "shop", "nobody"):
        for host in ("10.0.0.1", "10.0.0.2", "10.0.0.9", "10.9.9.9"):
            principal = f"cluster.local/ns/default/sa/{account}"
            found = catalog_of(packed).caller(principal, host)
            assert found == callers.find(principal, host)
            assert (found is None) == (account == "nobody")


def test_similar_services_are_the_same(both) -> None:
    packed, whole = both
    for host in ("webb", "d", "sho.default", "zzz"):
        assert similar_services_hint(catalog_of(packed).related(host, "default"), host) == similar_services_hint(
            whole.clusters, host
        )


@pytest.mark.parametrize(
    "wanted",
    ["web:80", "web.other:80", "detected:7000", "cache:6379", "db-1.db:5432", "a.example.com:443", "web:81", "wbe:80"],
)
def test_binds_are_the_same(both, wanted: str) -> None:
    host, _, port = wanted.partition(":")
    binds = (ServiceBind(host, int(port), Address("127.0.0.1", 1)),)
    added = [
        (made.listeners[-1], made.clusters[len(each.clusters) :], made.endpoints[len(each.endpoints) :])
        for each in both
        for made in (with_binds(each, binds),)
    ]
    assert added[0] == added[1]
    assert len({next(bind_problems(each, binds)).ports for each in both}) == 1


def test_the_dump_has_everything(both) -> None:
    def ordered(snapshot: Snapshot) -> list[object]:
        listeners = {attrs.evolve(each, chains=frozenset(each.chains)) for each in snapshot.listeners}
        tables = {each.name: set(each.virtual_hosts) for each in snapshot.route_tables}
        return [
            listeners,
            tables,
            set(snapshot.clusters),
            set(snapshot.endpoints),
            snapshot.telemetry,
            snapshot.on_demand,
        ]

    packed, whole = both
    page = json.loads(b"".join(dump_with_services(packed)))
    assert page["version"] == packed.version
    assert ordered(Codecs().of(Snapshot).read(page["snapshot"], "")) == ordered(whole)


def test_only_a_change_of_a_searched_key_counts() -> None:
    sender = Sender()
    tracked = TrackedCatalog(catalog_of(sender.send(mesh_text())))
    assert tracked.endpoints("outbound|80||web.default.svc.cluster.local")
    assert not tracked.hosts_for("new")
    for changed, same in (
        ({"shop": ""}, True),
        ({"web": service("web", "10.96.0.1", HTTP, "10.0.0.1")}, False),
        ({"new": service("new", "10.96.0.99", HTTP)}, False),
    ):
        assert tracked.follow(catalog_of(sender.send(mesh_text(**changed))))[1] is same


def test_searches_for_unknown_names_need_limited_memory(both, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(catalog, "MAX_ABSENT_KEYS", 10)
    monkeypatch.setattr(catalog, "MAX_CACHED_RESULTS", 2)
    catalog_of(both[0]).forget()
    tracked = TrackedCatalog(catalog_of(both[0]))
    for number in range(2000):
        tracked.get(packs.DOMAIN, f"unknown{number}")
    assert max(len(pack.found) for pack in tracked.places if pack is not None) == 2
    assert not tracked.follow(tracked)[1], "it no longer knows all its searches"
