"""Hours, days, weeks and months, by the clocks of people."""

from __future__ import annotations

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from meshd.errors import ConfigError
from meshd.protocol.messages.quota import consumer_name, hashed_name, period_at, value_name
from meshd.protocol.snapshot.limits import MAX_KEY_LENGTH, LeaseReport


def at(text: str, zone: str = "") -> float:
    return datetime.fromisoformat(text).replace(tzinfo=ZoneInfo(zone) if zone else UTC).timestamp()


@pytest.mark.parametrize(
    ("period", "zone", "now", "begin", "end"),
    [
        ("hour", "", "2026-03-29 12:59:59", "2026-03-29 12:00", "2026-03-29 13:00"),
        ("hour", "Asia/Kathmandu", "2026-03-29 12:59", "2026-03-29 12:00", "2026-03-29 13:00"),
        ("day", "", "2026-03-29 00:00", "2026-03-29", "2026-03-30"),
        ("day", "Europe/Berlin", "2026-03-29 23:59", "2026-03-29", "2026-03-30"),
        ("day", "Europe/Berlin", "2026-10-25 01:00", "2026-10-25", "2026-10-26"),
        ("week", "", "2026-03-29 12:00", "2026-03-23", "2026-03-30"),
        ("week", "America/New_York", "2026-03-09 00:00", "2026-03-09", "2026-03-16"),
        ("month", "", "2026-12-31 23:59", "2026-12-01", "2027-01-01"),
        ("month", "Europe/Berlin", "2026-03-31 23:59", "2026-03-01", "2026-04-01"),
    ],
)
def test_a_period_is_that_of_its_time_zone(period: str, zone: str, now: str, begin: str, end: str) -> None:
    assert period_at(period, zone, at(now, zone)) == (at(begin, zone), at(end, zone))


def test_a_day_may_have_another_length() -> None:
    lengths = [period_at("day", "Europe/Berlin", at(day)) for day in ("2026-03-29 12:00", "2026-10-25 12:00")]
    assert [(end - begin) / 3600 for begin, end in lengths] == [23, 25]


@pytest.mark.parametrize("period", ["hour", "day", "week", "month"])
def test_every_moment_is_in_its_period_and_the_next_one_follows(period: str) -> None:
    now = at("2026-01-01")
    for _ in range(60):
        begin, end = period_at(period, "Europe/Berlin", now)
        assert begin <= now < end
        assert period_at(period, "Europe/Berlin", end - 1) == (begin, end)
        assert period_at(period, "Europe/Berlin", end)[0] == end
        now = end + 17 * 60


@pytest.mark.parametrize("zone", ["Nowhere/Land", "/etc/passwd", "../up"])
def test_a_zone_that_nobody_knows_is_told(zone: str) -> None:
    with pytest.raises(ConfigError, match="Europe/Berlin"):
        period_at("day", zone, 0.0)


KEY = "request.headers[x-api-key]"


@pytest.mark.parametrize(
    ("attribute", "value", "shown"),
    [
        (KEY, b"gold", "gold"),
        (KEY, b"customer-117", "customer-117"),
        (KEY, b"", ""),
        ("source.principal", b"cluster.local/ns/default/sa/reviews", "cluster.local/ns/default/sa/reviews"),
    ],
)
def test_names_stay_as_they_are(attribute: str, value: bytes, shown: str) -> None:
    assert value_name(attribute, value) == shown


@pytest.mark.parametrize(
    ("attribute", "value", "begin"),
    [
        (KEY, b"sk_live_4eC39HqLyjWDarjtT1zdp7dc", "sk_l~"),
        ("request.headers[Authorization]", b"Basic YTpi", "~"),
        (KEY, b"M\xc3\xbcller", "~"),
        (KEY, b"a\x1b[2J", "~"),
        ("request.path", b"/" + b"a" * 500, "/aaa~"),
    ],
)
def test_secrets_long_and_strange_values_are_told_apart_by_a_hash(attribute: str, value: bytes, begin: str) -> None:
    name = value_name(attribute, value)
    assert name.startswith(begin)
    assert len(name) == len(begin) + 20
    assert name != value_name(attribute, value + b"x")


def test_any_number_of_values_fits_into_a_question() -> None:
    by = ["source.principal", "request.path", KEY] * 2
    name = consumer_name(by, [b"a" * 100] * 6)
    assert len(name) <= MAX_KEY_LENGTH
    assert LeaseReport(name, "one").key == name
    assert consumer_name([KEY, KEY], [b"a", b"b, c"]) != consumer_name([KEY, KEY], [b"a, b", b"c"])


@pytest.mark.parametrize("separator", ["\n", ", "])
def test_a_hashed_name_has_no_short_value_that_follows_a_hash(separator: str) -> None:
    long_name = value_name("request.headers[x-client-key]", b"a" * 32)
    assert hashed_name(long_name) == long_name[4:]
    assert "hush" not in hashed_name(f"{long_name}{separator}hush")
