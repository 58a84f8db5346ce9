"""Changes a zone through the API of Cloudflare.

A token may send 1,200 requests in five minutes, and gets the status 429 for the next five minutes after that. A
certificate needs about five requests.

Source: Cloudflare's API reference for "Zones" and "DNS Records", and its page "Rate limits".
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Final
from urllib.parse import quote, urlencode

import attrs

from meshd.certs.acme.dns.abc import RECORD_TTL, Credentials, TxtRecord
from meshd.certs.acme.problems import DNS_PROVIDER, MAX_DETAIL_LENGTH, PRIVATE_ZONE_HINT, AcmeError
from meshd.errors import ConfigError
from meshd.masking import mask_output
from meshd.net.clients.http import ClientContext, ServiceClient
from meshd.net.clients.json import decode_json
from meshd.net.clients.service import Service, ServiceError
from meshd.text import mask_unprintable
from meshd.units import MINUTES

API: Final = "https://api.cloudflare.com/client/v4/"
PAGE_SIZE: Final = 100
MAX_PAGES: Final = 50
"""For the TXT records of one name. Other programs may have left many."""
RATE_LIMIT_DELAY: Final = 5 * MINUTES
_RECORD_EXISTS: Final = frozenset({81057, 81058})
_PERMISSIONS: Final = "the token needs the permissions Zone:Read and DNS:Edit for this zone"


@attrs.frozen
class _Item:
    """A zone or a record."""

    id: str
    content: str = ""


@attrs.frozen
class _Page:
    result: tuple[_Item, ...]


@attrs.frozen
class _Error:
    code: int
    message: str


@attrs.frozen
class _Failure:
    errors: tuple[_Error, ...]


def _errors_of(error: ServiceError) -> tuple[_Error, ...]:
    try:
        return decode_json(error.body, _Failure).errors
    except ConfigError:
        return ()


def _to_acme_error(error: ServiceError, token: str) -> AcmeError:
    messages = "; ".join(f"{each.message} (code {each.code})" for each in _errors_of(error))
    detail = f"Cloudflare responded with status {error.status}: {messages}" if error.status else str(error)
    detail = mask_unprintable(mask_output(detail, {"TOKEN": token}), " ")[:MAX_DETAIL_LENGTH].rstrip(": ")
    if error.status in {401, 403}:
        detail = f"{detail}; {_PERMISSIONS}"
    delay = error.retry_after or (RATE_LIMIT_DELAY if error.status == 429 else 0.0)
    return AcmeError(DNS_PROVIDER, detail, retry_after=delay)


@attrs.frozen
class Cloudflare:
    """A ``DnsProvider``. The credentials are an API token."""

    _credentials: Credentials
    _context: ClientContext
    _url: str = API

    async def add(self, record: TxtRecord) -> None:
        """See ``DnsProvider``."""
        fields = {"type": "TXT", "name": record.name, "content": f'"{record.value}"', "ttl": RECORD_TTL}
        headers, body = [("content-type", "application/json")], json.dumps(fields).encode()
        with self._open_client() as client:
            path = await _records_path(client, record.zone)
            try:
                await client.request("POST", path, headers=headers, body=body, repeatable=True)
            except ServiceError as error:
                if _RECORD_EXISTS.isdisjoint(each.code for each in _errors_of(error)):
                    raise

    async def remove(self, record: TxtRecord) -> None:
        """See ``DnsProvider``."""
        with self._open_client() as client:
            path, items = await _records_path(client, record.zone), list[_Item]()
            for page in range(1, MAX_PAGES + 1):
                query = urlencode({"type": "TXT", "name.exact": record.name, "per_page": PAGE_SIZE, "page": page})
                result = (await client.fetch_json(_Page, f"{path}?{query}")).result
                items += result
                if len(result) < PAGE_SIZE:
                    break
            for item in (each for each in items if each.content.strip('"') == record.value):
                try:
                    await client.request("DELETE", f"{path}/{quote(item.id, safe='')}", repeatable=True)
                except ServiceError as error:
                    if error.status != 404:
                        raise

    @contextmanager
    def _open_client(self) -> Iterator[ServiceClient]:
        token = self._credentials()
        if not token or not token.isascii() or not token.isprintable() or " " in token:
            raise AcmeError(DNS_PROVIDER, "the credentials are not a Cloudflare API token: provide only the token")
        # The order has its own pauses, and the client would wait within the lock of all records.
        headers, temporary = (("authorization", f"Bearer {token}"),), frozenset({502, 503, 504})
        service = Service("Cloudflare", self._url, headers, temporary=temporary, external=True)
        try:
            with closing(ServiceClient(service, self._context)) as client:
                yield client
        except ServiceError as error:
            raise _to_acme_error(error, token) from None


async def _records_path(client: ServiceClient, zone: str) -> str:
    zones = (await client.fetch_json(_Page, f"zones?{urlencode({'name': zone, 'status': 'active'})}")).result
    if not zones:
        raise AcmeError(DNS_PROVIDER, f"Cloudflare shows no active zone {zone}; {_PERMISSIONS}; {PRIVATE_ZONE_HINT}")
    return f"zones/{quote(zones[0].id, safe='')}/dns_records"
