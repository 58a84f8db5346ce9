"""Changes a zone with signed dynamic updates (RFC 2136 and RFC 8945), as BIND, Knot and PowerDNS accept them."""

from __future__ import annotations

import base64
import binascii
import re
from typing import Final

import attrs
import dns.asyncbackend
import dns.asyncquery
import dns.exception
import dns.name
import dns.rcode
import dns.tsig
import dns.update
import trio

from meshd.certs.acme.dns.abc import RECORD_TTL, Credentials, TxtRecord
from meshd.certs.acme.dns.lookup import DNS_PORT
from meshd.certs.acme.problems import DNS_PROVIDER, PRIVATE_ZONE_HINT, AcmeError
from meshd.errors import ConnectionLost
from meshd.net.abc import Resolver
from meshd.net.address import Address
from meshd.net.clients.blocklist import blocked_address_reason
from meshd.units import SECONDS

UPDATE_TIMEOUT: Final = 10 * SECONDS
ALGORITHMS: Final = ("hmac-sha256", "hmac-sha384", "hmac-sha512", "hmac-sha224", "hmac-sha1")

_SHORT_KEY: Final = re.compile(r"^(?:# *)?(hmac-[\w-]+):([\w.-]+):([A-Za-z0-9+/=]+)\s*$", re.MULTILINE | re.IGNORECASE)
"""The form of ``nsupdate -y``. It is also the first line that Knot's ``keymgr -t`` prints."""
_BIND_FIELDS: Final = tuple(
    re.compile(each) for each in (r'\balgorithm\s+"?([\w-]+)', r'\bkey\s+"?([\w.-]+)"?\s*\{', r'\bsecret\s+"([^"]+)"')
)
"""The form of BIND's ``tsig-keygen``."""
_TSIG_PROBLEMS: Final[dict[type[Exception], str]] = {
    dns.tsig.PeerBadKey: "does not know the name or the algorithm of the key",
    dns.tsig.PeerBadSignature: "has a different secret for the key",
    dns.tsig.PeerBadTime: "has a different time: check the clocks of both hosts",
}


def read_key(text: str) -> dns.tsig.Key:
    """Read a TSIG key.

    Raises:
        AcmeError: the text is not a key. The error does not repeat it.
    """
    short = _SHORT_KEY.search(text)
    fields = short.groups() if short else [match[1] for each in _BIND_FIELDS if (match := each.search(text))]
    expected = "expected ALGORITHM:NAME:SECRET, or the output of tsig-keygen"
    try:
        algorithm, name, secret = fields
        if algorithm.lower() not in ALGORITHMS:
            raise AcmeError(DNS_PROVIDER, f"the algorithm of the TSIG key must be one of {', '.join(ALGORITHMS)}")
        return dns.tsig.Key(name, base64.b64decode(secret, validate=True), algorithm.lower())
    except (ValueError, binascii.Error, dns.exception.DNSException):
        raise AcmeError(DNS_PROVIDER, f"the credentials are not a TSIG key: {expected}") from None


@attrs.frozen
class DynamicUpdates:
    """A ``DnsProvider``. ``server`` is the primary server of the zones."""

    _server: Address
    _credentials: Credentials
    _resolver: Resolver

    async def add(self, record: TxtRecord) -> None:
        """See ``DnsProvider``."""
        update = self._begin(record)
        update.add(dns.name.from_text(record.name), RECORD_TTL, "TXT", f'"{record.value}"')
        await self._send(update, record)

    async def remove(self, record: TxtRecord) -> None:
        """See ``DnsProvider``."""
        update = self._begin(record)
        update.delete(dns.name.from_text(record.name), "TXT", f'"{record.value}"')
        await self._send(update, record)

    def _begin(self, record: TxtRecord) -> dns.update.UpdateMessage:
        return dns.update.UpdateMessage(record.zone, keyring=read_key(self._credentials()))

    async def _send(self, update: dns.update.UpdateMessage, record: TxtRecord) -> None:
        host, port, problem = self._server.host, self._server.port or DNS_PORT, ""
        try:
            addresses = await self._resolver.resolve(host)
        except ConnectionLost as error:
            raise AcmeError(DNS_PROVIDER, str(error)) from error
        for address in addresses:
            if reason := blocked_address_reason(address):
                problem = f"has a blocked address: {reason}"
                continue
            try:
                backend = dns.asyncbackend.get_backend("trio")
                response = await dns.asyncquery.tcp(update, address, UPDATE_TIMEOUT, port, backend=backend)
            except (dns.exception.DNSException, OSError, EOFError, trio.BrokenResourceError) as error:
                problem = _TSIG_PROBLEMS.get(type(error)) or f"sent no valid response: {error}"
                # Knot does not sign its refusal of an unknown zone.
                if isinstance(error, dns.exception.FormError):
                    problem += f"; it may not serve the zone {record.zone}: {PRIVATE_ZONE_HINT}"
                continue
            if response.rcode() == dns.rcode.NOERROR:
                return
            code = dns.rcode.to_text(response.rcode())
            hint = f"allow the key to change TXT records at {record.name} in {record.zone}"
            if response.rcode() in {dns.rcode.SERVFAIL, dns.rcode.NOTIMP}:
                hint = "check its log, and that it is the zone's primary server and supports dynamic updates"
            problem = f"refuses the update ({code}): {hint}"
            if response.rcode() in {dns.rcode.NOTAUTH, dns.rcode.NOTZONE}:
                problem += f"; {PRIVATE_ZONE_HINT}"
        raise AcmeError(DNS_PROVIDER, f"the DNS server {host} {problem}")
