"""Puts the TXT record of a challenge into DNS for the time of its validation.

A file names each record before the provider creates it, and is deleted after its removal. So the next process removes
what a crash has left, also if the host is no longer in the configuration.

Challenges for the same name take turns, as those of a host and its wildcard do. Some providers hold only one value,
and the authority's resolver keeps the answer of the last validation for its TTL.
"""

from __future__ import annotations

import hashlib
import logging
import math
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, Literal

import attrs
import trio

from meshd.certs.acme.dns.abc import RECORD_TTL, DnsLookup, DnsProvider, TxtRecord
from meshd.certs.acme.problems import DNS_DELAY, PRIVATE_VIEW_HINT, AcmeError
from meshd.certs.acme.storage import StateFiles
from meshd.net.writes import run_write
from meshd.text import to_base64url
from meshd.units import MINUTES, SECONDS

logger = logging.getLogger(__name__)

LABEL: Final = "_acme-challenge"
POLL_INTERVAL: Final = 2 * SECONDS
PROPAGATION_TIMEOUT: Final = 20 * MINUTES
"""The longest wait until all authoritative servers have a record. Some providers publish zones only every 15 minutes."""
SILENT_SERVER_DELAY: Final = 1 * MINUTES
"""The wait for authoritative servers that give no answer. Many private networks do not let DNS queries out."""
RESOLVER_FALLBACK_TIMEOUT: Final = 4 * MINUTES
"""The further wait for the resolver if no server answers. With a private copy of the zone, it never shows the record."""
CACHE_DELAY: Final = RECORD_TTL + 1 * SECONDS
"""The pause between two validations of one name. Resolvers count in whole seconds."""


@attrs.define(eq=False)
class _Turns:
    """The challenges of one name."""

    lock: trio.Lock = attrs.field(factory=trio.Lock)
    cached_until: float = -math.inf


@attrs.define(eq=False)
class DnsProofs:
    """The TXT records of one process. ``domains``: only hosts in these domains use DNS; empty for all hosts."""

    _provider: DnsProvider
    _lookup: DnsLookup
    _files: StateFiles
    _domains: tuple[str, ...] = ()
    _wait: float = 0.0
    """The pause between the creation of a record and its check."""
    _check: Literal["servers", "resolver", "none"] = "servers"
    _turns: defaultdict[str, _Turns] = attrs.field(factory=lambda: defaultdict(_Turns), init=False)
    _changing: trio.Lock = attrs.field(factory=trio.Lock, init=False)
    """A command may read and write the whole zone."""

    def serves(self, host: str) -> bool:
        """Whether DNS proves the control over this host."""
        return not self._domains or any(f".{host}".endswith(f".{domain}") for domain in self._domains)

    @asynccontextmanager
    async def publish(self, host: str, key_authorization: str) -> AsyncIterator[None]:
        """The authority can read the record within the block.

        Raises:
            AcmeError: the record cannot be created, or does not appear.

        Cancellation: the record stays, because the authority may validate it while this process restarts.
        """
        value = to_base64url(hashlib.sha256(key_authorization.encode()).digest())
        record = await self._lookup.locate(f"{LABEL}.{host.removeprefix('*.')}", value)
        turns = self._turns[record.name]
        async with turns.lock:
            try:
                await self._add(host, record)
                await self._wait_visible(record)
                await trio.sleep_until(turns.cached_until)
                try:
                    yield
                finally:
                    turns.cached_until = trio.current_time() + CACHE_DELAY
            except AcmeError:
                await self._remove(record)
                raise
            await self._remove(record)

    async def _add(self, host: str, record: TxtRecord) -> None:
        if await self._lookup.hides_wildcard(record):
            logger.warning(
                "%s seems to have its address only from a wildcard record, which the TXT record hides: resolvers may "
                "find no address during and after each order; give this name a record of its own",
                record.name.partition(".")[2],
            )
        async with self._changing:
            await run_write(lambda: self._files.write_dns(record))
            await self._provider.add(record)
        logger.info("created a TXT record", extra={"host": host, "record": record.name, "zone": record.zone})

    async def _wait_visible(self, record: TxtRecord) -> None:
        await trio.sleep(self._wait)
        if self._check == "servers":
            await self._wait_servers(record)
        elif self._check == "resolver" and not await self._wait_resolver(record, PROPAGATION_TIMEOUT):
            raise _delay_error("the resolver", record)

    async def _wait_servers(self, record: TxtRecord) -> None:
        started, missing, has_warned = trio.current_time(), "", False
        with trio.move_on_after(PROPAGATION_TIMEOUT):
            while True:
                answers = await self._lookup.ask_servers(record)
                if all(answers.values()):
                    return
                missing = ", ".join(sorted(server for server, has_record in answers.items() if has_record is False))
                is_late = trio.current_time() - started >= SILENT_SERVER_DELAY
                if is_late and not missing:
                    if any(answers.values()) or not await self._wait_resolver(record, RESOLVER_FALLBACK_TIMEOUT):
                        silent = ", ".join(sorted(server for server, has_record in answers.items() if not has_record))
                        logger.warning(
                            "%s did not respond, and may lack %s. %s", silent, record.name, PRIVATE_VIEW_HINT
                        )
                    return
                if is_late and not has_warned:
                    logger.warning("still waiting until %s has %s. %s", missing, record.name, PRIVATE_VIEW_HINT)
                    has_warned = True
                await trio.sleep(POLL_INTERVAL)
        raise _delay_error(missing or "the resolver", record)

    async def _wait_resolver(self, record: TxtRecord, time_limit: float) -> bool:
        with trio.move_on_after(time_limit):
            while True:
                # The pause comes first, because the resolver would keep a negative answer.
                await trio.sleep(POLL_INTERVAL)
                if await self._lookup.ask_resolver(record):
                    return True
        return False

    async def remove_leftovers(self) -> None:
        """Remove the records of the names that no order uses."""
        for record in self._files.read_dns():
            lock = self._turns[record.name].lock
            if not lock.locked():
                async with lock:
                    await self._remove(record)

    async def _remove(self, record: TxtRecord) -> None:
        async with self._changing:
            try:
                await self._provider.remove(record)
                await run_write(lambda: self._files.remove_dns(record))
            except AcmeError as error:
                logger.warning("the TXT record %s stays until the next attempt: %s", record.name, error)
            else:
                logger.info("removed a TXT record", extra={"record": record.name, "zone": record.zone})


def _delay_error(server: str, record: TxtRecord) -> AcmeError:
    minutes = PROPAGATION_TIMEOUT / MINUTES
    return AcmeError(DNS_DELAY, f"{server} lacks the TXT record {record.name} after {minutes:g} minutes")
