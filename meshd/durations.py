"""Durations in Go's format, such as `1h30m`, `2.5s` and `100ms`, and in rough forms for people. Pure."""

from __future__ import annotations

import re

_UNITS = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "μs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_PART = re.compile(r"([0-9]+\.?[0-9]*|\.[0-9]+)(ns|us|µs|μs|ms|s|m|h)")
DURATION_PATTERN = rf"[-+]?(?:{_PART.pattern})+"
"""All durations except ``0``. RE2 understands it, too."""
_DURATION = re.compile(DURATION_PATTERN)

_UNIT_NAMES = ((86400, "day"), (3600, "hour"), (60, "minute"), (1, "second"))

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
    """The shortest of these forms: ``90s``, ``1.5s``, ``100ms``."""
    if seconds and abs(seconds) < 1:
        return f"{_format_decimal(seconds * 1000)}ms"
    return f"{_format_decimal(seconds)}s"


def _format_decimal(number: float) -> str:
    """Format without an exponent, with nanoseconds."""
    text = f"{number:.9f}".rstrip("0").rstrip(".")
    return "0" if text == "-0" else text


def truncated_duration(seconds: float) -> str:
    """Whole units of the largest size that fits: ``1 hour`` for 119 minutes."""
    for size, unit in _UNIT_NAMES:
        if count := int(abs(seconds) // size):
            return _count_with_unit(count, unit)
    return "a moment"


def rounded_duration(seconds: float) -> str:
    """The nearest number of the largest unit that fits about twice: ``90 minutes``, ``2 hours``."""
    size, unit = next((each for each in _UNIT_NAMES if seconds >= 1.95 * each[0]), _UNIT_NAMES[-1])
    return _count_with_unit(round(seconds / size), unit)


def hours_or_minutes(seconds: float) -> str:
    """``90 min``, ``23 h``."""
    return f"{seconds / 3600:.0f} h" if seconds >= 7200 else f"{seconds / 60:.0f} min"


def compact_duration(seconds: int) -> str:
    """For a column of a table: ``42s``, ``12m``, ``3h``, ``2d``."""
    size, unit = next((each for each in _UNIT_NAMES if seconds >= 2 * each[0]), _UNIT_NAMES[-1])
    return f"{seconds // size}{unit[0]}"


def _count_with_unit(count: int, unit: str) -> str:
    return f"{count} {unit}{'' if count == 1 else 's'}"
