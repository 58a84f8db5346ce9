"""The export of spans and access logs to collectors in the network.

``sender.py`` sends the data in batches, in the background. ``otlp.py`` creates the gRPC calls,
and has the common part of spans and logs in OpenTelemetry's protocol. ``logs.py`` exports access logs.
These modules are loaded only when a collector is configured.
"""
