"""The TXT record of a challenge, and the interfaces of the parts that change and read DNS. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final, Protocol

import attrs

RECORD_TTL: Final = 60
"""Seconds. Cloudflare accepts no shorter time."""

Credentials = Callable[[], str]
"""Returns the present credentials of a provider, or "" without any. Raises ``AcmeError`` if they are unreadable."""


@attrs.frozen
class TxtRecord:
    """One value. The names are in lower case, without a dot at the end."""

    zone: str
    name: str
    value: str


class DnsProvider(Protocol):
    """Changes zones. Both functions keep the other values of the name, may be repeated, and raise ``AcmeError``."""

    async def add(self, record: TxtRecord) -> None:
        """Add the value."""

    async def remove(self, record: TxtRecord) -> None:
        """Remove the value."""


class DnsLookup(Protocol):
    """Reads DNS. ``locate`` and ``ask_servers`` raise ``AcmeError``."""

    async def locate(self, name: str, value: str) -> TxtRecord:
        """The record that an authority reads for this name, after all aliases."""
        ...

    async def ask_servers(self, record: TxtRecord) -> Mapping[str, bool | None]:
        """Whether each authoritative server has the record. None: the server gives no answer."""
        ...

    async def ask_resolver(self, record: TxtRecord) -> bool:
        """Whether the resolver shows the record. It may keep a negative answer for a long time."""
        ...

    async def hides_wildcard(self, record: TxtRecord) -> bool:
        """Whether the name above the record seems to have its address only from a wildcard record.

        The TXT record makes that name exist, so the wildcard no longer applies to it (RFC 4592, section 2.2.2).
        """
        ...
