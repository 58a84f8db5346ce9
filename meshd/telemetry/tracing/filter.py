"""Creates the tracing filter of a filter chain."""

from __future__ import annotations

import random
from collections.abc import Callable

from meshd.protocol.snapshot.tracing import Tracing
from meshd.request.filter_state import FilterStateClaim
from meshd.telemetry.registry import TRACES
from meshd.telemetry.tracing.tracer import IdGenerator, Tracer


def make_tracer(specification: Tracing, claim: FilterStateClaim, draw: Callable[[], float]) -> Tracer:
    """Create the tracing filter. With the entry in ``claim``, ``make_trace_observer`` finds the tracer."""
    # A separate source with a start value of 106 random bits, so that tracing does not change other random decisions.
    ids = claim.find((TRACES, specification), lambda: IdGenerator(random.Random(f"{draw()} {draw()}").getrandbits))
    return Tracer(specification, ids)
