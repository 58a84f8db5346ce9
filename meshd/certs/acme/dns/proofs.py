"""Puts the TXT record of a challenge into DNS for the time of its validation.

A file names each record before the provider creates it, and is deleted after its removal. So the next process removes
what a crash has left, also if the host is no longer in the configuration.
"""

from __future__ import annotations

import hashlib
import logging
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import attrs
import trio

from meshd.certs.acme.dns.abc import DnsLookup, DnsProvider, TxtRecord
from meshd.certs.acme.problems import DNS_DELAY, AcmeError
from meshd.certs.acme.storage import StateFiles
from meshd.text import to_base64url
from meshd.units import MINUTES, SECONDS

logger = logging.getLogger(__name__)

LABEL: Final = "_acme-challenge"
POLL_INTERVAL: Final = 2 * SECONDS
PROPAGATION_TIMEOUT: Final = 20 * MINUTES
"""The longest wait until all authoritative servers have a record. Some providers publish zones only every 15 minutes."""
SILENT_SERVER_DELAY: Final = 1 * MINUTES
"""The wait for authoritative servers that give no answer. Many private networks do not let DNS queries out."""


@attrs.define(eq=False)
class DnsProofs:
    """The TXT records of one process. ``domains``: only hosts in these domains use DNS; empty for all hosts."""

    _provider: DnsProvider
    _lookup: DnsLookup
    _files: StateFiles
    _domains: tuple[str, ...] = ()
    _in_use: Counter[TxtRecord] = attrs.field(factory=Counter, init=False)
    _changing: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    """A command may read and write all values of a name, and a host shares this name with its wildcard."""

    def serves(self, host: str) -> bool:
        """Whether DNS proves the control over this host."""
        return not self._domains or any(f".{host}".endswith(f".{domain}") for domain in self._domains)

    @asynccontextmanager
    async def publish(self, host: str, key_authorization: str) -> AsyncIterator[None]:
        """The authoritative servers have the record within the block.

        Raises:
            AcmeError: the record cannot be created, or does not appear.

        Cancellation: the record stays, because the authority may validate it while this process restarts.
        """
        value = to_base64url(hashlib.sha256(key_authorization.encode()).digest())
        record = await self._lookup.locate(f"{LABEL}.{host.removeprefix('*.')}", value)
        self._in_use[record] += 1
        try:
            async with self._changing:
                self._files.write_dns(record)
                await self._provider.add(record)
            logger.info("created a TXT record", extra={"host": host, "record": record.name, "zone": record.zone})
            await self._wait_visible(record)
            yield
        except AcmeError:
            await self._remove(record)
            raise
        else:
            await self._remove(record)
        finally:
            self._in_use -= Counter([record])

    async def _wait_visible(self, record: TxtRecord) -> None:
        started, missing = trio.current_time(), list[str]()
        with trio.move_on_after(PROPAGATION_TIMEOUT):
            while True:
                answers = await self._lookup.ask_servers(record)
                missing = sorted(server for server, has_record in answers.items() if has_record is False)
                silent = sorted(server for server, has_record in answers.items() if has_record is None)
                if not missing and not silent:
                    return
                if not missing and trio.current_time() - started >= SILENT_SERVER_DELAY:
                    logger.warning("%s gave no answer, and may lack %s", ", ".join(silent), record.name)
                    return
                await trio.sleep(POLL_INTERVAL)
        detail = (
            f"{', '.join(missing)} lacks the TXT record {record.name} after {PROPAGATION_TIMEOUT / MINUTES:g} minutes"
        )
        raise AcmeError(DNS_DELAY, detail)

    async def remove_leftovers(self) -> None:
        """Remove the records that no order uses."""
        for record in self._files.read_dns():
            await self._remove(record, users=0)

    async def _remove(self, record: TxtRecord, *, users: int = 1) -> None:
        async with self._changing:
            if self._in_use[record] > users:
                return
            try:
                await self._provider.remove(record)
                self._files.remove_dns(record)
            except AcmeError as error:
                logger.warning("the TXT record %s stays until the next attempt: %s", record.name, error)
            else:
                logger.info("removed a TXT record", extra={"record": record.name, "zone": record.zone})
