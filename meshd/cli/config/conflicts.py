"""Plans a change again if somebody else has changed the configuration between a command's read and its write."""

from __future__ import annotations

import random
import time
from collections.abc import Callable
from typing import Final, TypeVar

from meshd.cli.config.client import OutdatedPlan
from meshd.net.backoff import Backoff
from meshd.units import SECONDS

MAX_ATTEMPTS: Final = 30
"""Each conflict means that another change has succeeded, so this many commands can run at once."""
PAUSES: Final = Backoff(first=0.05 * SECONDS, maximum=1 * SECONDS)

T = TypeVar("T")


def replan_on_conflict(attempt: Callable[[], T]) -> T:
    """Repeat a function that reads, plans and sends one change, until no other change comes in between.

    The result is the same as if the command had started after the other changes.
    """
    for failures in range(1, MAX_ATTEMPTS):
        try:
            return attempt()
        except OutdatedPlan:
            time.sleep(PAUSES.after(failures, random.random()))  # noqa: TID251 - a command has no event loop here
    return attempt()
