"""The rules that the figures of a row must keep. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import pairwise

import attrs

GROWTH = 1.2
"""Ten times the input may cost twelve times as much."""
ONE_RESOURCE = 3.0
"""Work on one resource may cost this many times as much in the largest mesh as in the smallest."""
RESOLUTION = 0.02
"""Smaller CPU times count as this one, in seconds. A control plane's own timers need a few milliseconds."""


@attrs.frozen
class Cost:
    """One run of a row. Times are CPU seconds, and memory is the peak in MiB."""

    command: float = 0.0
    command_memory: float = 0.0
    control: float = 0.0
    control_memory: float = 0.0
    parsed: int = 0
    """The bytes of YAML that the control plane parsed."""
    output: int = 0
    """The bytes of the answer."""
    problem: str = ""
    """How the run failed."""

    @property
    def seconds(self) -> float:
        """The CPU time of both processes."""
        return max(self.command + self.control, RESOLUTION)

    @property
    def memory(self) -> float:
        """The memory of both processes."""
        return self.command_memory + self.control_memory


@attrs.frozen
class Result:
    """A row in one mesh. ``again`` is the repetition of a question to the control plane."""

    first: Cost
    again: Cost | None = None


def broken_rules(results: Mapping[int, Result], *, is_one_resource: bool) -> Iterator[str]:
    """The rules that a row breaks, given its results by size."""
    for size, result in results.items():
        if problem := result.first.problem or (result.again and result.again.problem):
            yield f"fails with {size}: {problem}"
        if result.again and result.again.parsed:
            yield f"parses {result.again.parsed} bytes again with {size}"
    costs = {size: results[size].first for size in sorted(results) if not results[size].first.problem}
    for (small, before), (large, after) in pairwise(costs.items()):
        for name, factor in (("CPU", after.seconds / before.seconds), ("memory", after.memory / before.memory)):
            if factor > GROWTH * large / small:
                yield f"{name} grows {factor:.0f} times from {small} to {large}"
    if is_one_resource and costs:
        smallest, largest = costs[min(costs)], costs[max(costs)]
        # A page that lists every service is no work on one resource.
        lists_all = largest.output > ONE_RESOURCE * smallest.output > 0
        if (factor := largest.seconds / smallest.seconds) > ONE_RESOURCE and not lists_all:
            yield f"one resource costs {factor:.1f} times as much with {max(costs)}"
