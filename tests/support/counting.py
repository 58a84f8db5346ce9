"""Work, counted in calls: the same on every machine and in every run."""

from __future__ import annotations

import contextlib
import gc
import sys
from collections import Counter
from collections.abc import Callable

import meshd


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


@contextlib.contextmanager
def counting_lines():
    """How often each line runs. Calls would not show a loop that only compares."""
    # The generators that earlier tests have left behind run a line when they are collected.
    gc.collect()
    lines, before = Counter(), sys.gettrace()

    def count(frame, _event, _argument):
        lines[frame.f_code.co_filename, frame.f_lineno] += 1
        return count

    sys.settrace(lambda frame, *_: count if frame.f_code.co_filename.startswith(meshd.__path__[0]) else None)
    try:
        yield lines
    finally:
        sys.settrace(before)
