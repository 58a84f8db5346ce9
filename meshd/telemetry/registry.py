"""The list of observers that a proxy runs after each request: metrics, access logs, traces and the request recorder.

A new observer is a file with its class, and an entry in ``OBSERVERS``. It is created when a snapshot is compiled, and
removed with it. ``observers.py`` runs the observers.
"""

from __future__ import annotations

import os

from meshd.telemetry.logs.formatter import log_exchanges
from meshd.telemetry.metrics.istio import count_requests
from meshd.telemetry.observers import Observer, ObserverContext, Reader

# Checks whether a proxy uses tracing. Only then the code that creates spans is loaded.

TRACES = "traces"
"""The beginning of the key under which the tracer of a filter chain is kept. The specification of the chain follows."""


def make_trace_observer(context: ObserverContext) -> Reader | None:
    """The observer that creates spans, for the filter chains with tracing. Their tracers were created before."""
    keys = (key for key in context.kept.since(0) if isinstance(key, tuple) and key[0] == TRACES)
    specifications = tuple(dict.fromkeys(key[1] for key in keys))
    if not specifications:
        return None
    from meshd.telemetry.tracing.spans import report_spans

    return report_spans(specifications, context, os.environ)


# The list of observers, which process finished exchanges.

OBSERVERS: tuple[Observer, ...] = (
    Observer("istio-metrics", count_requests, connections=False),
    Observer("access-log", log_exchanges),
    Observer("traces", make_trace_observer, connections=False),
    Observer("recorder", lambda context: context.record),
)
