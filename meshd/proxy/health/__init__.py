"""Health checks of the application beside a sidecar, as its WorkloadGroup configures them.

``thresholds.py`` decides, and ``probes.py`` sends probes over the network or runs commands. Only
sidecars with a configured probe load this package. ``app/proxy/health.py`` checks whether the
application's port accepts connections.
"""
