"""Distributed tracing: trace headers, sampling and spans.

``tracer.py`` decides at the beginning of a request, and sets the headers for the next host.
``spans.py`` creates spans from the finished exchange. ``telemetry/collectors/sender.py`` sends
them to the collector in batches, in the background. These modules are loaded only by proxies with tracing.
"""
