"""When a TXT record is created and removed, and how long an order waits for it."""

from __future__ import annotations

import pytest
import trio

from meshd.certs.acme.dns.abc import RECORD_TTL, TxtRecord
from meshd.certs.acme.dns.proofs import PROPAGATION_TIMEOUT, RESOLVER_FALLBACK_TIMEOUT, SILENT_SERVER_DELAY, DnsProofs
from meshd.certs.acme.problems import DNS_DELAY, DNS_PROVIDER, AcmeError
from meshd.certs.acme.renewer import CLEANUP_INTERVAL, FIRST_CLEANUP_DELAY
from meshd.certs.acme.storage import StateFiles
from tests.support.fakes.acme import HOST, NAME, URL, setup, until

__all__ = ["setup"]

NEVER = float("inf")


class FakeDns:
    """A provider with servers that each get a record after a delay. None: the server gives no answer."""

    def __init__(self, resolver=NEVER, **delays):
        self.resolver_delay = resolver
        self.has_wildcard = False
        self.delays = delays or {"ns1": 0.0}
        self.created = {}
        self.is_failing = False

    async def add(self, record):
        await self._change()
        self.created.setdefault(record, trio.current_time())

    async def remove(self, record):
        await self._change()
        self.created.pop(record, None)

    async def _change(self):
        await trio.sleep(0.1)
        if self.is_failing:
            raise AcmeError(DNS_PROVIDER, "the provider is down")

    async def locate(self, name, value):
        return TxtRecord("example.com", name, value)

    async def ask_servers(self, record):
        age = trio.current_time() - self.created[record]
        return {name: None if delay is None else age >= delay for name, delay in self.delays.items()}

    async def ask_resolver(self, record):
        return trio.current_time() - self.created[record] >= self.resolver_delay

    async def hides_wildcard(self, record):
        return self.has_wildcard

    def proofs(self, state, *domains, **options):
        files = StateFiles(state, URL)
        files.prepare()
        return DnsProofs(self, self, files, domains, **options)


@pytest.mark.parametrize(
    ("delays", "wait"),
    [
        ({"a": 0, "b": 0}, 0),
        ({"a": 0, "b": 300}, 300),
        ({"a": 0, "b": None}, SILENT_SERVER_DELAY),
        ({"a": 300, "b": None}, 300),
        ({"a": None}, SILENT_SERVER_DELAY + RESOLVER_FALLBACK_TIMEOUT),
        ({"a": None, "resolver": 100}, 100),
        ({"a": 300, "resolver": 0}, 300),
    ],
)
async def test_the_validation_waits_for_all_servers(autojump_clock, tmp_path, delays, wait):
    dns = FakeDns(**delays)
    async with dns.proofs(tmp_path).publish(HOST, "token.key"):
        assert wait <= trio.current_time() < wait + 3
        # RFC 8555, section 8.4: the digest of the key authorization.
        value = "BBQUgcxf5weD7GT5jGRqmNsvAZXUWBoqPngIzDdoBFs"
        assert [*dns.created] == [TxtRecord("example.com", f"_acme-challenge.{HOST}", value)]
    assert (dns.created, [*tmp_path.glob("acme/*")]) == ({}, [])


async def test_a_record_that_does_not_appear_is_removed(autojump_clock, tmp_path):
    dns = FakeDns(a=0, b=NEVER)
    with pytest.raises(AcmeError, match=r"^b lacks the TXT record") as raised:
        async with dns.proofs(tmp_path).publish(HOST, "a"):
            pytest.fail("the validation would fail, and count for a rate limit")
    assert (raised.value.kind, raised.value.outage, dns.created) == (DNS_DELAY, True, {})
    assert trio.current_time() >= PROPAGATION_TIMEOUT


@pytest.mark.parametrize(("check", "wait", "total"), [("resolver", 0, 30), ("resolver", 90, 90), ("none", 10, 10)])
async def test_other_checks_ignore_a_private_view(autojump_clock, tmp_path, check, wait, total):
    async with FakeDns(resolver=30, private=NEVER).proofs(tmp_path, check=check, wait=wait).publish(HOST, "a"):
        assert total <= trio.current_time() < total + 3


async def test_a_resolver_without_the_record_prevents_the_validation(autojump_clock, tmp_path):
    with pytest.raises(AcmeError, match=r"^the resolver lacks") as raised:
        async with FakeDns().proofs(tmp_path, check="resolver").publish(HOST, "a"):
            pytest.fail("the validation has begun")
    assert "--acme-dns-wait" in raised.value.cause


async def test_warnings_name_the_fix(autojump_clock, tmp_path, caplog):
    dns = FakeDns(a=300)
    dns.has_wildcard = True
    async with dns.proofs(tmp_path).publish(HOST, "a"):
        assert f"{HOST} seems to have its address only from a wildcard" in caplog.text
        assert caplog.text.count("--acme-dns-check resolver") == 1


@pytest.mark.parametrize("delay", [0, 1, 30])
async def test_challenges_for_one_name_take_turns(autojump_clock, tmp_path, delay):
    dns, times = FakeDns(), {}
    proofs = dns.proofs(tmp_path)

    async def validate(host):
        async with proofs.publish(host, host):
            times[host] = trio.current_time()
            await trio.sleep(5)
            await proofs.remove_leftovers()
            assert [each.name for each in dns.created].count(f"_acme-challenge.{host.removeprefix('*.')}") == 1

    async with trio.open_nursery() as nursery:
        nursery.start_soon(validate, "example.com")
        await trio.sleep(delay)
        nursery.start_soon(validate, "*.example.com")
        nursery.start_soon(validate, HOST)
    assert RECORD_TTL + 5 < abs(times["example.com"] - times["*.example.com"]) < RECORD_TTL + 8
    assert times[HOST] < delay + 1


def test_the_domains_select_the_hosts(tmp_path):
    proofs = FakeDns().proofs(tmp_path, "example.com", "example.net")
    hosts = ("example.com", "*.example.com", "a.b.example.com", "myexample.com", "example.com.example.org")
    assert [proofs.serves(host) for host in hosts] == [True, True, True, False, False]


def certificates_with(setup, dns, *domains):
    certificates = setup.certificates()
    certificates.dns = dns.proofs(setup.state, *domains)
    setup.authority.check = lambda wanted: "" if (wanted.kind == "dns-01") == bool(dns.created) else "unauthorized"
    return certificates


@pytest.mark.parametrize("keeps_host", [True, False])
async def test_the_next_process_removes_the_record_of_a_crash(setup, autojump_clock, nursery, keeps_host):
    dns = FakeDns(a=5)
    with trio.move_on_after(2):
        await certificates_with(setup, dns).run()
    assert len(dns.created) == 1
    certificates = certificates_with(setup, dns)
    certificates.set_hosts([HOST] if keeps_host else [])
    nursery.start_soon(certificates.run)
    await trio.sleep(FIRST_CLEANUP_DELAY + 1)
    assert (dns.created, bool(certificates.secret(NAME)), len(setup.authority.orders)) == ({}, keeps_host, 1)
    assert not [*setup.state.glob("acme/dns.*")]


async def test_a_failed_removal_is_repeated_only_by_the_process_that_orders(setup, autojump_clock, nursery):
    class Lease:
        interval, is_held = 100.0, False

        async def take(self):
            return self.is_held

    dns = FakeDns()
    async with dns.proofs(setup.state).publish(HOST, "a"):
        dns.is_failing = True
    dns.is_failing = False
    certificates = certificates_with(setup, dns)
    certificates.set_hosts([])
    certificates.lease = Lease()
    nursery.start_soon(certificates.run)
    await trio.sleep(FIRST_CLEANUP_DELAY + 1)
    assert dns.created
    certificates.lease.is_held = True
    await trio.sleep(CLEANUP_INTERVAL)
    assert not dns.created


async def test_errors_name_dns_as_their_cause(setup, autojump_clock, nursery):
    dns = FakeDns()
    certificates, dns.is_failing = certificates_with(setup, dns), True
    setup.authority.check = lambda _wanted: "unauthorized"
    nursery.start_soon(certificates.run)
    await until(lambda: "check --acme-dns and its credentials" in certificates.rows()[0].get("cause", ""))
    dns.is_failing = False
    await until(lambda: "does not find the TXT record" in certificates.rows()[0]["cause"])
    await trio.sleep(600)
    assert {order.kind for order in setup.authority.orders.values()} == {"dns-01"}
    assert not dns.created


async def test_other_domains_use_the_gateway(setup, autojump_clock, nursery):
    certificates = certificates_with(setup, FakeDns(), "example.org")
    certificates.set_hosts([HOST, "*.example.com"])
    nursery.start_soon(certificates.run)
    await until(lambda: certificates.secret(NAME))
    assert [order.kind for order in setup.authority.orders.values()] == ["tls-alpn-01"]
    assert "set --acme-dns for this domain" in certificates.rows()[0]["error"]
