"""Limits that several proxies count together, and the leases that each proxy gets of them. Pure values.

An ``Allowance`` is an amount for each *key* (a consumer). A *pool* (``policy/limits/leases/ledger.py``) counts
for all proxies; for example, the control plane has one. Each process that counts requests is a *holder*: it gets a
part of the amount from the pool in advance, and decides about requests with this part alone.
"""

from __future__ import annotations

import math
from typing import Any, Final

import attrs

from meshd.errors import ConfigError

MAX_AMOUNT: Final = 2**53
"""The largest amount: JSON numbers are exact up to here."""
MAX_LEASE_KEYS: Final = 48
"""The maximum number of keys in one request to a pool: 56 KB at most."""
MAX_KEY_LENGTH: Final = 256
MAX_HOLDER_LENGTH: Final = 64


def _check_count(_: Any, attribute: attrs.Attribute[Any], value: float) -> None:
    if not 0 <= value <= MAX_AMOUNT or math.isnan(value):
        raise ConfigError(f"expected a number from 0 to {MAX_AMOUNT}, found {value}", path=attribute.name)


def _check_length(_: Any, attribute: attrs.Attribute[Any], value: str) -> None:
    max_length = MAX_KEY_LENGTH if attribute.name == "key" else MAX_HOLDER_LENGTH
    if len(value) > max_length:
        raise ConfigError(f"has {len(value)} characters; the limit is {max_length}", path=attribute.name)


@attrs.frozen
class Allowance:
    """An amount for each key.

    With ``per_second`` it is a bucket: ``amount`` at once, and so much more each second. With ``period`` it is a
    budget: ``amount`` for each hour, day, week or month.
    """

    name: str
    """The name, unique in the mesh: ``Quota default/plans``."""
    amount: int
    per_second: float = 0.0
    period: str = ""
    """``hour``, ``day``, ``week`` or ``month``."""
    time_zone: str = ""
    """The time zone whose midnight counts, such as ``Europe/Berlin``; "" is UTC."""


@attrs.frozen
class LeaseReport:
    """The state of one key at one holder, and its request for more. It describes a state, so the pool may get it twice."""

    key: str = attrs.field(validator=_check_length)
    holder: str = attrs.field(validator=_check_length)
    """The process. After a restart it is another holder."""
    wanted: int = attrs.field(default=0, validator=_check_count)
    """The additional amount that the holder wants."""
    needed: int = attrs.field(default=0, validator=_check_count)
    """The part of ``wanted`` for which requests already wait; the rest is a reserve."""
    holds: int = attrs.field(default=0, validator=_check_count)
    """The unused rest of the leased amount."""
    used: int = attrs.field(default=0, validator=_check_count)
    """All that the holder has admitted for this key, also without a lease. A refund lowers it."""
    confirmed: int = attrs.field(default=0, validator=_check_count, metadata={"key": "told"})
    """The value of ``used`` in the last report that got a response."""
    ago: float = attrs.field(default=0.0, validator=_check_count)
    """The mean age in seconds of the unconfirmed part."""
    sequence: int = attrs.field(default=0, validator=_check_count)
    """Increases with each report of the holder."""
    since: int = attrs.field(default=0, validator=_check_count)
    """The sequence number after which ``used`` began at zero. A holder forgets keys when its table is full."""
    answered: int = attrs.field(default=0, validator=_check_count)
    """The sequence number of the report with ``confirmed``."""


@attrs.frozen
class Lease:
    """The response of the pool."""

    granted: int
    """The additional amount that the holder may now admit."""
    left: int = 0
    """The amount that remains in the pool."""
    lasts: float = 0.0
    """Seconds until the leased amount expires: the period of the budget ends, or the pool has no news from the holder."""
    wait: float = 0.0
    """Seconds until more is available; 0.0 if it is available now."""
    part: float = 1.0
    """The holder's share of the recent use by all. The holder continues with this share while the pool does not respond."""
    holders: int = 1
    """The number of holders that have recently asked for this key."""
    pace: float = 0.1
    """The pool's preferred interval in seconds. A holder with enough reserve for this time sends no earlier request."""
