"""Durations in Go's format, such as `1h30m`, `2.5s` and `100ms`, and rounded for people. Pure."""

from __future__ import annotations

import re

from meshd.units import DAYS, HOURS, MILLISECONDS, MINUTES, SECONDS

_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(r"([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h)")
DURATION_PATTERN = rf"[-+]?(?:{_PART.pattern})+"
"""All durations except ``0``. RE2 understands it, too."""
_DURATION = re.compile(DURATION_PATTERN)

_ROUNDED_UNITS = (
    # The shortest duration in this unit, the unit in seconds, and its name.
    (2 * DAYS, DAYS, "days"),
    (2 * HOURS, HOURS, "hours"),
    (2 * MINUTES, MINUTES, "minutes"),
    (999.5 * MILLISECONDS, SECONDS, "s"),
    (0.0, MILLISECONDS, "ms"),
)

MAX_DURATION = 315_576_000_000.0
"""Maximum seconds: ten thousand years, the limit of protobuf."""


def parse_duration(text: str) -> float:
    """Parse a duration. Returns seconds.

    Raises:
        ValueError: the text is not a duration; the message says how to fix it.
    """
    if text == "0":
        return 0.0
    if len(text) > 64 or not _DURATION.fullmatch(text):
        hint = f'; write "{text}s" for seconds' if re.fullmatch(r"[0-9]+(\.[0-9]+)?", text) else ""
        raise ValueError(f'"{text}" is not a duration such as 2s, 1.5s, 100ms or 1h30m{hint}')
    seconds = sum(float(number) * _UNITS[unit] for number, unit in _PART.findall(text))
    if seconds > MAX_DURATION:
        raise ValueError(f'"{text}" is longer than ten thousand years')
    return -seconds if text.startswith("-") else seconds


def format_duration(seconds: float) -> str:
    """The exact value for a configuration: ``90s``, ``1.5s``, ``100ms``."""
    if seconds and abs(seconds) < 1:
        return f"{_format_decimal(seconds * 1000)}ms"
    return f"{_format_decimal(seconds)}s"


def _format_decimal(number: float) -> str:
    """Format without an exponent, with nanoseconds."""
    text = f"{number:.9f}".rstrip("0").rstrip(".")
    return "0" if text == "-0" else text


def describe_duration(seconds: float) -> str:
    """A duration for people: ``2.5 ms``, ``42 s``, ``119 minutes``, ``2.5 hours``, ``29 days``.

    A number below 10 has one decimal, so the error is at most 5 % from one millisecond on.
    """
    if seconds <= 0:
        return "0 s"
    size, name = next((size, name) for shortest, size, name in _ROUNDED_UNITS if seconds >= shortest)
    count = seconds / size
    if count >= 10:
        return f"{count:.0f} {name}"
    return f"{round(count, 1):g} {name}"


def describe_milliseconds(milliseconds: float) -> str:
    """The same for a number of milliseconds."""
    return describe_duration(milliseconds * MILLISECONDS)
