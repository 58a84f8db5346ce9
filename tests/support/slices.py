"""Divides the slow and long tests into slices of equal duration. Pure."""

import math

import attrs

SLICE_SECONDS = 1000
"""The sum of the durations in one slice. Four workers on two cores need about five minutes for it."""
MAX_PART_SECONDS = 300
"""The cases of a module may share a fixture, and so a worker."""
DEFAULT_SECONDS = 1
"""For a module without a record. Most of them have no slow tests, and cost only their import."""
ON_MACHINES = ("tests/docker/", "tests/kubernetes/")


@attrs.frozen(order=True)
class Part:
    """Every ``count``-th case of a module, beginning at ``index``."""

    module: str
    index: int
    count: int
    seconds: float

    def __str__(self):
        share = f", part {self.index + 1} of {self.count}" if self.count > 1 else ""
        return f"{self.seconds:5.0f} s  {self.module}{share}"


def plan_slices(modules, durations, is_whole):
    """The parts of each slice. There are as many slices as ``SLICE_SECONDS`` requires."""
    parts = []
    for module in sorted(modules):
        seconds = durations.get(module, DEFAULT_SECONDS)
        count = 1 if is_whole(module) else math.ceil(seconds / MAX_PART_SECONDS)
        parts += [Part(module, index, count, seconds / count) for index in range(count)]
    count = math.ceil(sum(part.seconds for part in parts) / SLICE_SECONDS)
    slices, totals = [[] for _ in range(count)], [0] * count
    # Engines and nodes come first, so that no slice starts many of them.
    parts.sort(key=lambda part: (not part.module.startswith(ON_MACHINES), -part.seconds))
    for part in parts:
        shortest = totals.index(min(totals))
        slices[shortest].append(part)
        totals[shortest] += part.seconds
    return slices


def parse_durations(text):
    rows = [line.split() for line in text.splitlines() if line and not line.startswith("#")]
    return {module: int(seconds) for module, seconds in rows}


def format_durations(durations):
    lines = ["# The seconds of each module's tests in the slices. `pytest --record-durations` writes this file."]
    for module, seconds in sorted(durations.items()):
        if round(seconds) > DEFAULT_SECONDS:
            lines.append(f"{module} {round(seconds)}")
    return "\n".join(lines) + "\n"
