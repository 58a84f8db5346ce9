"""Chooses the disturbances of a journey."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from random import Random
from typing import Any

import attrs

from tests.support.system.paths import DOCS

PAGE = DOCS / "reference/state.md"

NAMES = ("control_stop", "control_kill", "each_proxy", "without_control", "everything", "reload", "restore", "replica")
"""The takeover is last, because it leaves another kind of mesh."""


def restart_section() -> str:
    """The part of the page that lists all runtime state."""
    return PAGE.read_text(encoding="utf-8").partition("\n## What survives a restart\n")[2].partition("\n## ")[0]


def listed_files(sharing: str = "") -> set[str]:
    """The names in a state directory that the page has: all, or those of the rows with this last column."""
    lines = restart_section().splitlines()
    text = "\n".join(
        line.split("|")[2] if sharing else line for line in lines if not sharing or line.endswith(f"| {sharing} |")
    )
    return set(re.findall(r"`([\w.-]+)/?`", text))


@attrs.define(eq=False)
class LastPart:
    """What happens at the end of one journey. It is the value of the fixture ``last_part``."""

    rng: Random
    names: Sequence[str]
    is_sample: bool
    """Whether one of the disturbances is enough."""
    checks: list[Callable[[], Any]] = attrs.field(factory=list)
    """They must pass whenever all proxies run, also while the control plane does not."""
    final_checks: list[Callable[[], Any]] = attrs.field(factory=list)
    """They must pass after each disturbance."""
    is_left_out: bool = False
    """Whether this journey is not in the sample."""
    is_reached: bool = False
    repeats_requests: bool = True
    """False if the last requests of the journey would hide what it checks, or have no fixed results."""
    done: list[str] = attrs.field(factory=list)

    async def require(self, check: Callable[[], Awaitable[None]]) -> None:
        """Run a check now, and add it to ``checks``."""
        await check()
        self.checks.append(check)

    async def require_finally(self, check: Callable[[], Awaitable[None]]) -> None:
        """Run a check now, and add it to ``final_checks``."""
        await check()
        self.final_checks.append(check)

    def begin(self) -> bool:
        """Note that the journey has come to its last part. Return whether there is something to do."""
        self.is_reached = True
        return bool(self.names) and not self.is_left_out

    def choose(self, possible: Collection[str]) -> list[str]:
        names = [name for name in self.names if name in possible]
        return self.rng.sample(names, 1) if self.is_sample and names else names

    @contextmanager
    def noting(self, name: str) -> Iterator[None]:
        """Run one disturbance, and name it in the report of a failure."""
        try:
            yield
        except BaseException as error:
            error.add_note(f"in the last part of the journey: {name}, after {self.done}")
            raise
        self.done.append(name)
