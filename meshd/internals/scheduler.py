"""Gives Trio's random order of tasks a seed, with two variables of ``trio._core._run``."""

from __future__ import annotations

import random
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final

from meshd.internals.switch import Internal

_MODULE: Final = "trio._core._run"


@contextmanager
def seeded_scheduler(seed: object) -> Iterator[None]:
    """Within the block, Trio orders tasks with a seed. Without the private variables, it keeps its own order."""
    if not INTERNAL.is_active:
        yield
        return
    scheduler: Any = import_module(_MODULE)
    ordered, state = scheduler._ALLOW_DETERMINISTIC_SCHEDULING, scheduler._r.getstate()
    scheduler._ALLOW_DETERMINISTIC_SCHEDULING = True
    scheduler._r.seed(f"{seed}/scheduler")
    try:
        yield
    finally:
        scheduler._r.setstate(state)
        scheduler._ALLOW_DETERMINISTIC_SCHEDULING = ordered


def _probe() -> bool:
    scheduler = import_module(_MODULE)
    return isinstance(scheduler._ALLOW_DETERMINISTIC_SCHEDULING, bool) and isinstance(scheduler._r, random.Random)


INTERNAL: Final = Internal("scheduler", _probe)
