"""Hours, days, weeks and months, by the clocks of people."""

from __future__ import annotations

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from meshd.errors import ConfigError
from meshd.protocol.messages.quota import PERIODS, period_at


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


@pytest.mark.parametrize("period", PERIODS)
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
