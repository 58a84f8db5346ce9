"""Finds the place of a challenge's record with a recursive resolver, and reads it from the authoritative servers."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import attrs
import dns.asyncbackend
import dns.asyncquery
import dns.asyncresolver
import dns.exception
import dns.flags
import dns.message
import dns.name
import dns.rcode
import dns.resolver
import trio
from dns.rdata import Rdata
from dns.rdataclass import IN
from dns.rdatatype import AAAA, CNAME, NS, SOA, TXT, A, RdataType

from meshd.certs.acme.dns.abc import TxtRecord
from meshd.certs.acme.problems import DNS_LOOKUP, AcmeError
from meshd.net.address import Address
from meshd.net.clients.blocklist import blocked_address_reason
from meshd.units import SECONDS

DNS_PORT: Final = 53
QUERY_TIMEOUT: Final = 3 * SECONDS
LOOKUP_TIMEOUT: Final = 10 * SECONDS
"""The time for all attempts of one question to the resolver."""
MAX_ALIASES: Final = 8
MAX_NAME_SERVERS: Final = 13
"""The most that a zone has in practice, as the root zone."""

_PLAIN_NAME: Final = re.compile(r"[a-z0-9_][a-z0-9_.-]*")
"""The target of an alias may have any bytes, and becomes an argument of a command or a part of a URL."""


class _NoAnswer(AcmeError):
    """The resolver fails or does not respond."""


def _text(name: dns.name.Name) -> str:
    return name.to_text(omit_final_dot=True).lower()


def _records(response: dns.message.Message, name: dns.name.Name, kind: RdataType) -> list[Rdata]:
    """The records of exactly this name, without those of an alias's target."""
    return list(response.get_rrset(response.answer, name, IN, kind) or ())


def _has_value(answers: list[Rdata], record: TxtRecord) -> bool:
    return any(each.to_text() == f'"{record.value}"' for each in answers)


@attrs.frozen
class ZoneLookup:
    """A ``DnsLookup``. ``resolver``: None for those of the system. ``port``: that of the authoritative servers."""

    _resolver: Address | None = None
    _port: int = DNS_PORT
    _zones: tuple[str, ...] = ()
    """Public zones, which the resolver need not know."""

    async def locate(self, name: str, value: str) -> TxtRecord:
        """See ``DnsLookup``."""
        try:
            target = await self._follow_aliases(dns.name.from_text(name))
        except dns.name.NameTooLong as error:
            raise AcmeError(DNS_LOOKUP, f"{name} is too long for DNS") from error
        except _NoAnswer:
            if not self._given_zone(name):
                raise
            target = dns.name.from_text(name)
        if not _PLAIN_NAME.fullmatch(_text(target)):
            raise AcmeError(DNS_LOOKUP, f"the CNAME record of {name} leads to an invalid name")
        if given := self._given_zone(_text(target)):
            return TxtRecord(given, _text(target), value)
        zone = target
        # The zone of a top-level domain belongs to its registry, so the domain itself does not exist.
        while len(zone) > 2:
            if await self._resolve(zone, SOA):
                return TxtRecord(_text(zone), _text(target), value)
            zone = zone.parent()
        raise AcmeError(DNS_LOOKUP, f"no zone contains {_text(target)}")

    def _given_zone(self, name: str) -> str:
        return max((zone for zone in self._zones if f".{name}".endswith(f".{zone}")), key=len, default="")

    async def _follow_aliases(self, name: dns.name.Name) -> dns.name.Name:
        target = name
        for _ in range(MAX_ALIASES + 1):
            aliases = await self._resolve(target, CNAME)
            if not aliases or await self._is_from_wildcard(target, aliases):
                return target
            target = dns.name.from_text(aliases[0].to_text())
        raise AcmeError(DNS_LOOKUP, f"{_text(name)} leads through more than {MAX_ALIASES} CNAME records")

    async def _is_from_wildcard(self, name: dns.name.Name, aliases: list[Rdata]) -> bool:
        """Whether the alias is only that of ``*.DOMAIN``. The TXT record then replaces it for its own name."""
        return await self._resolve(dns.name.from_text("*", name.parent()), CNAME) == aliases

    async def hides_wildcard(self, record: TxtRecord) -> bool:
        """See ``DnsLookup``."""
        host = dns.name.from_text(record.name).parent()
        if not _text(host).endswith(f".{record.zone}"):
            return False
        # A wildcard beside the host also answers for the names below it, unless the host has a record.
        below, beside = dns.name.from_text("*", host), dns.name.from_text("*", host.parent())
        with suppress(_NoAnswer):
            for kind in (CNAME, A, AAAA):
                if answers := set(await self._resolve(below, kind)):
                    return answers == set(await self._resolve(beside, kind))
        return False

    async def ask_resolver(self, record: TxtRecord) -> bool:
        """See ``DnsLookup``."""
        try:
            return _has_value(await self._resolve(dns.name.from_text(record.name), TXT), record)
        except _NoAnswer:
            return False

    async def ask_servers(self, record: TxtRecord) -> Mapping[str, bool | None]:
        """See ``DnsLookup``."""
        servers = sorted({each.to_text() for each in await self._resolve(dns.name.from_text(record.zone), NS)})
        if not servers:
            raise AcmeError(DNS_LOOKUP, f"the zone {record.zone} has no NS record")
        answers: dict[str, bool | None] = {}

        async def ask(server: dns.name.Name) -> None:
            answers[_text(server)] = await self._ask_server(server, record)

        # Each task handles the failures of its server.
        async with trio.open_nursery() as server_nursery:
            for server in servers[:MAX_NAME_SERVERS]:
                server_nursery.start_soon(ask, dns.name.from_text(server))
        return answers

    async def _ask_server(self, server: dns.name.Name, record: TxtRecord) -> bool | None:
        """The answer of the first address that gives one. Many machines have no route for IPv6."""
        for kind in (A, AAAA):
            try:
                addresses = [each.to_text() for each in await self._resolve(server, kind)]
            except AcmeError:
                continue
            for address in addresses:
                has_record = None if blocked_address_reason(address) else await self._ask_address(address, record)
                if has_record is not None:
                    return has_record
        return None

    async def _ask_address(self, address: str, record: TxtRecord) -> bool | None:
        name = dns.name.from_text(record.name)
        query, backend = dns.message.make_query(name, TXT, flags=0), dns.asyncbackend.get_backend("trio")
        try:
            response, _ = await dns.asyncquery.udp_with_fallback(
                query, address, QUERY_TIMEOUT, self._port, backend=backend
            )
        except (dns.exception.DNSException, OSError, EOFError, trio.BrokenResourceError):
            return None
        # A router that intercepts DNS answers without authority.
        if response.rcode() not in {dns.rcode.NOERROR, dns.rcode.NXDOMAIN} or not response.flags & dns.flags.AA:
            return None
        return _has_value(_records(response, name, TXT), record)

    async def _resolve(self, name: dns.name.Name, kind: RdataType) -> list[Rdata]:
        try:
            resolver = dns.asyncresolver.Resolver(configure=self._resolver is None)
            if self._resolver is not None:
                resolver.port = self._resolver.port or DNS_PORT
                resolver.nameservers = [self._resolver.host]
            backend = dns.asyncbackend.get_backend("trio")
            answer = await resolver.resolve(
                name, kind, raise_on_no_answer=False, lifetime=LOOKUP_TIMEOUT, backend=backend
            )
        except dns.resolver.NXDOMAIN:
            return []
        except (dns.exception.DNSException, OSError, trio.BrokenResourceError) as error:
            raise _NoAnswer(DNS_LOOKUP, f"the resolver has no answer for {_text(name)} {kind.name}: {error}") from error
        return _records(answer.response, name, kind)
