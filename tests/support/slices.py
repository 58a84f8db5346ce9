"""Chooses the slow and long tests of a CI run from its number. Pure."""

import zlib

PERIOD = 40
"""Each case is in one of this many consecutive slices."""
DEFAULT_SECONDS = 1
"""For a module without a record."""


def rotate(values, number):
    """The next of the values, or as many as it takes to finish within ``PERIOD`` numbers."""
    if not values:
        return []
    period = min(len(values), PERIOD)
    return values[number % period :: period]


def spread(values, number):
    """Each value once in ``PERIOD`` numbers, at even intervals. So a number may get none."""
    if not values:
        return []
    interval = max(PERIOD // len(values), 1)
    return [value for index, value in enumerate(values) if index * interval % PERIOD == number % PERIOD]


def choose_cases(module, number, *, short, long, needs_case):
    """The cases of a module for one slice. With ``needs_case``, there is at least one."""
    # Otherwise the first long case of every module would be in the same slice. Unlike a position in a list of the
    # modules, a checksum does not change when another module is added.
    number += zlib.crc32(module.encode())
    if not needs_case:
        return spread(short + long, number)
    if not short:
        return rotate(long, number)
    # A short case notices a stale module as well as a long one, at a fraction of the cost.
    return rotate(short, number) + spread(long, number)


def parse_durations(text):
    rows = [line.split() for line in text.splitlines() if line and not line.startswith("#")]
    return {module: int(seconds) for module, seconds in rows}


def format_durations(durations):
    lines = ["# The seconds of each module's tests in the slices. `pytest --record-durations` writes this file."]
    for module, seconds in sorted(durations.items()):
        if round(seconds) > DEFAULT_SECONDS:
            lines.append(f"{module} {round(seconds)}")
    return "\n".join(lines) + "\n"
