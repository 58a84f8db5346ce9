"""The time of one-shot commands, and its formats in tables."""

from __future__ import annotations

import time
from datetime import UTC, datetime

from meshd.durations import describe_duration


def wall_clock() -> float:
    """Seconds since the epoch."""
    return time.time()  # noqa: TID251 - no caller can pass a clock to a command


def format_time(timestamp: float) -> str:
    """Format seconds since the epoch for people; "" for 0."""
    return datetime.fromtimestamp(timestamp, UTC).strftime("%Y-%m-%d %H:%M:%SZ") if timestamp else ""


def age(since: str, now: float) -> str:
    """The time since a moment that a row has as text, in whole seconds or larger units."""
    return describe_duration(int(now - datetime.fromisoformat(since).timestamp()))
