"""The forms of TSIG keys, and lookups and updates with a real Knot."""

from __future__ import annotations

import attrs
import pytest

from meshd.certs.acme.dns import lookup
from meshd.certs.acme.dns.abc import TxtRecord
from meshd.certs.acme.dns.rfc2136 import DynamicUpdates, read_key
from meshd.certs.acme.problems import AcmeError
from meshd.net.address import Address
from meshd.net.memory import StaticResolver
from tests.certs.acme.dns.servers import BLOCKED, name_server, servers
from tests.support.servers.acme import dns_records, home, knot

__all__ = ["home", "servers"]

SECRET = "c2VjcmV0LXNlY3JldC1zZWNyZXQ="
SERVER = Address("127.0.0.1", 0)
RECORD = TxtRecord("example.com", "_acme-challenge.example.com", "one")


@pytest.mark.parametrize(
    "text",
    [
        f"hmac-sha512:acme.key:{SECRET}",
        f"HMAC-SHA512:acme.key.:{SECRET} \r\n",
        f"# hmac-sha512:acme.key:{SECRET}\nkey:\n  - id: acme.key\n    algorithm: hmac-sha512\n    secret: {SECRET}",
        f'key "acme.key" {{\r\n\talgorithm hmac-sha512;\r\n\tsecret "{SECRET}";\r\n}};',
        f'key acme.key {{ secret "{SECRET}"; algorithm "hmac-sha512"; }};',
    ],
)
def test_the_forms_of_a_key(text):
    key = read_key(text)
    assert (str(key.algorithm), str(key.name), key.secret) == ("hmac-sha512.", "acme.key.", b"secret-secret-secret")


@pytest.mark.parametrize("text", ["", SECRET, f"hmac-md5:a:{SECRET}", f"hmac-sha256:a..b:{SECRET}", "hmac-sha256:a:x"])
def test_an_error_does_not_repeat_the_key(text):
    with pytest.raises(AcmeError, match="TSIG key") as raised:
        read_key(text)
    assert SECRET not in str(raised.value)


def test_a_damaged_secret_is_refused():
    with pytest.raises(AcmeError, match="not a TSIG key"):
        read_key(f'key a {{ algorithm hmac-sha256; secret "?{SECRET}"; }};')


def updates_at(*addresses, port=0):
    return DynamicUpdates(Address("ns", port), lambda: f"hmac-sha256:a:{SECRET}", StaticResolver({"ns": addresses}))


async def test_a_signed_update_of_one_value_goes_to_the_first_usable_address(servers):
    def primary(update):
        received.append((str(update.keyname), str(update.zone[0].name), *map(str, update.update)))
        return name_server()(update)

    received = []
    servers["192.0.2.2", 5353] = servers["192.0.2.3", 5353] = primary
    updates = updates_at(BLOCKED, "192.0.2.1", "192.0.2.2", "192.0.2.3", port=5353)
    await updates.add(RECORD)
    await updates.remove(RECORD)
    assert received == [("a.", "example.com.", f'{RECORD.name}. {each} TXT "one"') for each in ("60 IN", "0 NONE")]


@pytest.mark.parametrize("rcode", ["REFUSED", "NOTAUTH", "NOTZONE", "SERVFAIL"])
async def test_a_refused_update_is_an_error(servers, rcode):
    servers["192.0.2.1", 53] = name_server(rcode=rcode)
    with pytest.raises(AcmeError, match=rcode) as raised:
        await updates_at("192.0.2.1").add(RECORD)
    assert ("--acme-dns-zones" in str(raised.value)) == (rcode in {"NOTAUTH", "NOTZONE"})
    assert ("allow the key" in str(raised.value)) == (rcode != "SERVFAIL")


@pytest.fixture
def key(home):
    with knot(home) as path:
        yield path.read_text()


@pytest.mark.slow
async def test_the_zone_and_the_aliases(key):
    zones = lookup.ZoneLookup(SERVER)
    for host, zone, name in (
        ("example.com", "example.com", ""),
        ("a.b.example.com", "example.com", ""),
        ("a.sub.example.com", "sub.example.com", ""),
        ("a.apps.example.com", "example.com", ""),
        ("apps.example.com", "example.com", ""),
        ("alias.example.com", "example.com", "proofs.example.com"),
        ("delegated.example.com", "example.net", "proofs.example.net"),
    ):
        challenge = f"_acme-challenge.{host}"
        assert await zones.locate(challenge, "v") == TxtRecord(zone, name or challenge, "v")
    for host, message in (("loop", "more than 8 CNAME"), ("odd", "invalid name"), ("a." * 115 + "a", "too long")):
        with pytest.raises(AcmeError, match=message):
            await zones.locate(f"_acme-challenge.{host}.example.com", "v")
    with pytest.raises(AcmeError, match="the resolver has no answer"):
        await zones.locate("_acme-challenge.unknown.test", "v")


@pytest.mark.slow
async def test_updates_keep_other_values(key, monkeypatch):
    monkeypatch.setattr(lookup, "QUERY_TIMEOUT", 2.0)
    updates, zones = DynamicUpdates(SERVER, lambda: key, StaticResolver()), lookup.ZoneLookup(SERVER)
    assert await zones.ask_servers(RECORD) == {"ns.example.com": False}
    for record in (RECORD, RECORD, attrs.evolve(RECORD, value="two")):
        await updates.add(record)
    assert dns_records(RECORD.name) == ["one", "two"]
    assert await zones.ask_servers(RECORD) == {"ns.example.com": True}
    assert [await zones.ask_resolver(attrs.evolve(RECORD, value=each)) for each in ("one", "three")] == [True, False]
    for _ in range(2):
        await updates.remove(RECORD)
        assert dns_records(RECORD.name) == ["two"]
    assert await zones.ask_servers(RECORD) == {"ns.example.com": False}
    answers = await zones.ask_servers(TxtRecord("example.net", "proofs.example.net", "v"))
    assert answers == {"ns.example.com": False, "silent.example.net": None}


@pytest.mark.slow
async def test_refused_updates_name_the_cause(key):
    for server, credentials, zone, message in (
        (SERVER, f"hmac-sha256:other:{SECRET}", "example.com", "does not know the name"),
        (SERVER, f"hmac-sha256:acme:{SECRET}", "example.com", "has a different secret"),
        (SERVER, key, "example.org", "allow the key to change TXT records|does not know the name"),
        (Address("127.0.0.1", 54), key, "example.com", "sent no valid response"),
    ):
        with pytest.raises(AcmeError, match=message):
            await DynamicUpdates(server, lambda text=credentials: text, StaticResolver()).add(
                TxtRecord(zone, f"_acme-challenge.{zone}", "v")
            )


@pytest.mark.slow
async def test_given_zones_and_hidden_wildcards(key):
    zones = lookup.ZoneLookup(SERVER, zones=("example.com", "unknown.test", "b.unknown.test"))
    for host, zone, hides in (
        ("a.sub.example.com", "example.com", False),
        ("delegated.example.com", "example.net", False),
        ("a.b.unknown.test", "b.unknown.test", False),
        ("ab.unknown.test", "unknown.test", False),
        ("a.apps.example.com", "example.com", True),
        ("a.b.web.example.com", "example.com", True),
        ("own.web.example.com", "example.com", False),
        ("web.example.com", "example.com", False),
    ):
        record = await zones.locate(f"_acme-challenge.{host}", "v")
        assert (record.zone, await zones.hides_wildcard(record)) == (zone, hides), host
    with pytest.raises(AcmeError, match="--acme-dns-zones"):
        await DynamicUpdates(SERVER, lambda: key, StaticResolver()).add(TxtRecord("home.test", "a.home.test", "v"))
