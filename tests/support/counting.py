"""Work, counted in calls: the same on every machine and in every run."""

from __future__ import annotations

import contextlib
import gc
import sys
from collections import Counter, defaultdict
from collections.abc import Callable

import meshd
from tests.support.scans import scanned_items, scans_by_line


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


@contextlib.contextmanager
def counting_work(source: str = meshd.__path__[0]):
    """The work of each line below ``source`` in this thread: its runs, its scanned items, and its calls in libraries.

    The result is filled at the end of the block.
    """
    work, before, collects = Counter(), sys.gettrace(), gc.isenabled()
    by_file = defaultdict(lambda: defaultdict(int))
    current_lines, current_line = by_file[""], 0

    def tracer_for(file):
        lines, scans = by_file[file], scans_by_line(file)

        def count(frame, event, _argument):
            nonlocal current_lines, current_line
            if event == "line":
                current_lines, current_line = lines, frame.f_lineno
                lines[current_line] += 1
                frame.f_trace_opcodes = current_line in scans
            elif event == "opcode":
                lines[frame.f_lineno] += scanned_items(frame)
            return count

        return count

    tracers = {}

    def called(frame, _event, _argument):
        file = frame.f_code.co_filename
        if file not in tracers:
            tracers[file] = tracer_for(file) if file.startswith(source) else None
        if (tracer := tracers[file]) is None:
            current_lines[current_line] += 1
        return tracer

    gc.disable()
    sys.settrace(called)
    try:
        yield work
    finally:
        sys.settrace(before)
        if collects:
            gc.enable()
    work.update({(file, line): count for file, lines in by_file.items() for line, count in lines.items()})


def faster_than_input(measure: Callable[[int], Counter], size: int) -> list[str]:
    """The lines that work for each pair of items. ``measure`` counts the work for a number of items."""
    few, many = measure(size // 10), measure(size)
    suspects = [place for place, count in many.items() if count > max(25 * few[place], 0.4 * size**2)]
    # Linear work looks the same if a cache has the few items, or if an index needs a minimum of them.
    twice = measure(2 * size) if suspects else Counter()
    return [f"{file}:{line}" for file, line in suspects if twice[file, line] > 3 * many[file, line]]
