"""Work, counted in calls: the same on every machine and in every run."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable


def calls(run: Callable[[], object], *, builtin: bool = True) -> int:
    """The calls that something makes; those of functions that are not Python's own code only if ``builtin``."""
    events = {"call", "c_call"} if builtin else {"call"}
    count = 0

    def called(_frame: object, event: str, _argument: object) -> None:
        nonlocal count
        count += event in events

    before, collects = sys.getprofile(), gc.isenabled()
    # A collection would run the finalizers of earlier tests.
    gc.disable()
    sys.setprofile(called)
    try:
        run()
    finally:
        sys.setprofile(before)
        if collects:
            gc.enable()
    return count
