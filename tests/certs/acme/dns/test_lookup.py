"""Which record of which zone a challenge changes, and whose answers count."""

from __future__ import annotations

import pytest

from meshd.certs.acme.dns.abc import TxtRecord
from meshd.certs.acme.dns.lookup import MAX_ALIASES, ZoneLookup
from meshd.certs.acme.problems import AcmeError
from meshd.net.address import Address
from tests.certs.acme.dns.servers import BLOCKED, name_server, servers

__all__ = ["servers"]

NAME = "_acme-challenge.www.a.test"
RECORD = TxtRecord("a.test", NAME, "v")
SOA = "ns. admin. 1 1 1 1 1"
ZONES = {f"{each} SOA": SOA for each in ("test", "a.test", "b.test")}
PRESENT = {f"{NAME} TXT": "other,v"}


def lookup_with(servers, records, *zones, port=0):
    servers["192.0.2.53", port or 53] = name_server(ZONES | records)
    return ZoneLookup(Address("192.0.2.53", port), zones=zones)


def aliases(count):
    return {f"{f'{each}.b.test' if each else NAME} CNAME": f"{each + 1}.b.test." for each in range(count)}


@pytest.mark.parametrize(
    ("records", "given", "expected"),
    [
        ({}, (), ("a.test", NAME)),
        ({"www.a.test SOA": SOA}, (), ("www.a.test", NAME)),
        ({"www.a.test SOA": SOA}, ("test", "a.test", "w.a.test"), ("a.test", NAME)),
        ({f"{NAME} CNAME": None}, ("a.test",), ("a.test", NAME)),
        ({f"{NAME} CNAME": "Proofs.B.test."}, ("a.test",), ("b.test", "proofs.b.test")),
        ({f"{NAME} CNAME": "b.test.", "*.www.a.test CNAME": "b.test."}, (), ("a.test", NAME)),
        ({"*.www.a.test CNAME": "b.test."}, (), ("a.test", NAME)),
        (aliases(MAX_ALIASES), (), ("b.test", f"{MAX_ALIASES}.b.test")),
    ],
)
async def test_the_place_of_the_record(servers, records, given, expected):
    assert await lookup_with(servers, records, *given).locate(NAME, "v") == TxtRecord(*expected, "v")


@pytest.mark.parametrize(
    ("records", "message"),
    [
        ({f"{NAME} CNAME": None}, "has no answer"),
        ({f"{NAME} CNAME": "-rf.b.test."}, "invalid name"),
        ({"a.test SOA": ""}, "no zone contains"),
        (aliases(MAX_ALIASES + 1), "more than 8 CNAME"),
    ],
)
async def test_an_uncertain_place_is_an_error(servers, records, message):
    with pytest.raises(AcmeError, match=message):
        await lookup_with(servers, records).locate(NAME, "v")


@pytest.mark.parametrize(("values", "expected"), [("other,v", True), ("other", False), ("", False), (None, False)])
async def test_the_resolver_must_show_the_value(servers, values, expected):
    assert await lookup_with(servers, {f"{NAME} TXT": values}, port=5353).ask_resolver(RECORD) is expected


@pytest.mark.parametrize(
    ("server", "expected"),
    [
        (name_server(PRESENT), True),
        (name_server(), False),
        (name_server(rcode="NXDOMAIN"), False),
        (name_server(rcode="REFUSED"), None),
        (name_server(PRESENT, flags=0), None),
    ],
)
async def test_only_an_authoritative_answer_counts(servers, server, expected):
    servers["2001:db8::1", 53] = server
    records = {"a.test NS": "one.,two.,silent.", "one A": None, "two A": f"{BLOCKED},192.0.2.9"}
    records |= {"one AAAA": "2001:db8::1", "two AAAA": "2001:db8::1"}
    assert await lookup_with(servers, records).ask_servers(RECORD) == {"one": expected, "two": expected, "silent": None}


async def test_a_zone_without_servers_does_not_count_as_updated(servers):
    with pytest.raises(AcmeError, match="no NS record"):
        await lookup_with(servers, {}).ask_servers(RECORD)


@pytest.mark.parametrize(
    ("name", "below", "expected"),
    [
        ("a.test", "192.0.2.1", True),
        ("a.test", "192.0.2.2", False),
        ("a.test", "", False),
        ("a.test", None, False),
        ("www.a.test", "192.0.2.1", False),
    ],
)
async def test_a_record_hides_only_a_wildcard_of_its_zone(servers, name, below, expected):
    lookup = lookup_with(servers, {"*.a.test A": "192.0.2.1", "*.www.a.test A": below})
    assert await lookup.hides_wildcard(TxtRecord(name, NAME, "v")) is expected


@pytest.mark.parametrize("given", [None, Address("192.0.2.53", 0)])
async def test_the_settings_of_the_system_are_read_only_without_a_given_resolver(servers, monkeypatch, given):
    def read_settings(resolver, _path):
        assert given is None
        resolver.nameservers = ["192.0.2.53"]

    monkeypatch.setattr("dns.resolver.BaseResolver.read_resolv_conf", read_settings)
    servers["192.0.2.53", 53] = name_server(PRESENT)
    assert await ZoneLookup(given).ask_resolver(RECORD)
