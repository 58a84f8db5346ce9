"""The periods of quotas, the names of consumers, and the messages that request leases or show the use of a quota. Pure values.

Consumers are often identified by a credential. Outside the proxy, such a value has a short form: four characters for
people, and a hash that distinguishes it from all others. A person who knows the whole value can find its consumer.
The rules for messages are those of ``proxy.py``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from datetime import UTC, datetime, timedelta, tzinfo
from functools import lru_cache
from hashlib import blake2b
from typing import Final

import attrs

from meshd.errors import ConfigError
from meshd.protocol.snapshot.limits import Lease, LeaseReport

HOUR: Final = 3600
QUARTER: Final = HOUR // 4


def zone_of(name: str) -> tzinfo:
    """The time zone with a name of the IANA database, such as ``Europe/Berlin``; "" is UTC.

    Raises:
        ConfigError: this machine has no time zone with this name.
    """
    if not name:
        return UTC
    # Few configurations name a time zone, and its rules are in files.
    from zoneinfo import ZoneInfo

    try:
        return ZoneInfo(name)
    except (KeyError, OSError, ValueError) as error:
        raise ConfigError(
            f"{name!r} is not a known time zone; write a name such as Europe/Berlin, or install the package tzdata"
        ) from error


@lru_cache(64)
def _period_bounds(period: str, zone: str, moment: int) -> tuple[int, int]:
    local = datetime.fromtimestamp(moment, zone_of(zone))
    if period == "hour":
        start = int(local.replace(minute=0).timestamp())
        return start, start + HOUR
    # The local time decides about days; a day may have 23 or 25 hours.
    begin = local.replace(hour=0, minute=0, second=0, microsecond=0, fold=0)
    if period == "week":
        begin -= timedelta(days=begin.weekday())
    elif period == "month":
        begin = begin.replace(day=1)
    days = {"day": 1, "week": 7}.get(period, 32)
    end = begin + timedelta(days=days)
    return int(begin.timestamp()), int((end.replace(day=1) if period == "month" else end).timestamp())


def period_at(period: str, zone: str, now: float) -> tuple[int, int]:
    """The start and the end of the period that contains a time, in seconds since the epoch.

    Raises:
        ConfigError: see ``zone_of``.
    """
    # The offsets of some time zones are multiples of 15 minutes, so midnight is not always at a full hour of UTC.
    return _period_bounds(period, zone, int(now) // QUARTER * QUARTER)


MAX_PLAIN_LENGTH: Final = 16
"""The maximum length of a header value that is shown unchanged, such as ``gold`` or ``customer-117``. Keys and tokens
are longer."""
MAX_VALUE_LENGTH: Final = 128
"""The maximum length of any other value."""
MAX_CONSUMER_LENGTH: Final = 256
"""The maximum length of several values together."""
ALWAYS_HASHED: Final = frozenset({"authorization", "cookie", "proxy-authorization"})
"""Part of the format: proxies of two releases, Redis and the file of the counts must agree on a consumer's name."""
SEPARATOR: Final = "\n"
"""The separator between several values; no value contains it."""


def value_name(attribute: str, value: bytes) -> str:
    """The name for one value. ``attribute`` has the same form as in resources: ``request.headers[x-api-key]``."""
    limit = MAX_PLAIN_LENGTH if attribute.startswith("request.headers[") else MAX_VALUE_LENGTH
    secret = attribute.partition("[")[2].rstrip("]").lower() in ALWAYS_HASHED
    text = value.decode("latin-1")
    if len(text) <= limit and not secret and _is_plain(text):
        return text
    prefix = text[:4] if len(text) > MAX_PLAIN_LENGTH and _is_plain(text[:4]) and not secret else ""
    return f"{prefix}~{_hash(value)}"


def _is_plain(text: str) -> bool:
    return text.isascii() and text.isprintable()


def _hash(value: bytes) -> str:
    return blake2b(value, digest_size=10).hexdigest()


def hashed_name(name: str) -> str:
    """The name of a consumer without any part of its values. It keeps the hash that a long value already has."""
    if match := re.fullmatch(r".{0,4}(~[0-9a-f]{20})", name):
        return match[1]
    return f"~{_hash(name.encode())}" if name else ""


def consumer_name(by: Iterable[str], values: Iterable[bytes]) -> str:
    """The name of a request's consumer, from the values of its attributes."""
    name = SEPARATOR.join([value_name(attribute, value) for attribute, value in zip(by, values, strict=True)])
    return name if len(name) <= MAX_CONSUMER_LENGTH else f"~{_hash(name.encode())}"


@attrs.frozen
class AllowanceRequest:
    """The state of one shared limit in the sender's configuration."""

    allowance: str
    reports: tuple[LeaseReport, ...] = attrs.field(metadata={"key": "asks"})


@attrs.frozen
class LeaseRequest:
    """All current reports and requests of a proxy."""

    requests: tuple[AllowanceRequest, ...] = attrs.field(metadata={"key": "questions"})


@attrs.frozen
class AllowanceResponse:
    """The response for one limit: a lease for each key in the same order, or the reason why there are none."""

    leases: tuple[Lease, ...] = ()
    refused: str = ""


@attrs.frozen
class LeaseResponse:
    """The responses in the order of the request."""

    replies: tuple[AllowanceResponse, ...]


@attrs.frozen
class QuotaRequest:
    """Selects quotas and one consumer; the same as the arguments of ``meshd quota``."""

    name: str = ""
    """``default/plans``; "" for all quotas."""
    consumer: tuple[str, ...] = ()
    """The values of the quota's attributes, complete or in the displayed form; () for all consumers."""
    all: bool = False
    """Return every consumer, and not only the hundred with the highest use."""


@attrs.frozen
class Consumption:
    """The use of one consumer in the current period."""

    consumer: str
    used: int


@attrs.frozen
class QuotaRow:
    """The state of a Quota. Times are seconds since the epoch."""

    name: str
    amount: int
    per: str
    begun: float
    ends: float
    consumers: int
    """The number of consumers with any use."""
    used: tuple[Consumption, ...] = ()
    """The requested consumers. The highest use comes first."""
    redis: str = ""
    """The Redis server that counts this quota; only this server knows the use of each consumer."""


@attrs.frozen
class QuotasResponse:
    """The quotas, sorted by name."""

    quotas: tuple[QuotaRow, ...]
