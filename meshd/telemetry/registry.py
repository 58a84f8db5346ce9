"""The list of observers that a proxy runs after each request: metrics, access logs, traces and the request recorder.

A new observer is a file with its class, and an entry in ``OBSERVERS``. It is created when a snapshot is compiled, and
removed with it. ``observers.py`` runs the observers.
"""

from __future__ import annotations

import os

from meshd.telemetry.logs.formatter import AccessLogger, compile_format
from meshd.telemetry.metrics.istio import count_requests
from meshd.telemetry.observers import Observe, Observer, ObserverContext, Reader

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


def log_exchanges(context: ObserverContext) -> Observe | Reader | None:
    """The observer that writes the access logs; None if they are disabled."""
    settings, writer = context.telemetry.access_log, context.log_writer
    if not settings.enabled:
        return None
    if context.telemetry.access_logs is not None:
        # Loaded here because most meshes log all requests in the same way.
        from meshd.telemetry.logs.providers import make_configured_log_observer

        return make_configured_log_observer(context.telemetry.access_logs, context)
    if writer is None:
        return None
    # The writer has caches of upstream connections, and most snapshots do not change the format.
    render = context.kept.find(("access-log", settings), lambda: compile_format(settings))
    logger = AccessLogger(render, writer, context.wall_clock)
    # Lines of a rule of Istio 1.4 (Mixer) follow those of their requests.
    return Reader(logger.read) if context.telemetry.mixer is None else logger.observe


OBSERVERS: tuple[Observer, ...] = (
    Observer("istio-metrics", count_requests, connections=False),
    Observer("access-log", log_exchanges, is_log=True),
    Observer("traces", make_trace_observer, connections=False, is_log=True),
    Observer("recorder", lambda context: context.record, is_log=True),
)
