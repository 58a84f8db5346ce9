"""Metrics of every meshd process: its version, its configuration, its certificate and its bugs."""

from __future__ import annotations

from collections.abc import Callable

from meshd.certs.expiry import warning_start
from meshd.net.owners import process_problems
from meshd.telemetry.metrics.prometheus import Registry


class ProcessMetrics:
    """The metrics about the process itself."""

    def __init__(self, registry: Registry, *, version: str) -> None:
        """``version`` is the version of meshd."""
        self._registry = registry
        build = registry.gauge("meshd_build_info", "Always 1. The label contains the version of meshd.", ("version",))
        build.labels(version).set(1)
        istio = registry.gauge(
            "istio_build", "The same as meshd_build_info, for Istio's dashboards.", ("component", "tag")
        )
        istio.labels("proxy", version).set(1)
        self._config = registry.gauge(
            "meshd_config_version",
            "Always 1. The label contains the version of the current configuration.",
            ("version",),
        )
        self._expiry = registry.gauge(
            "meshd_cert_expiry_timestamp_seconds", "When the current certificate expires, in seconds since the epoch."
        )
        self._warning = registry.gauge(
            "meshd_cert_warning_timestamp_seconds",
            "When meshd begins to warn that the current certificate expires, in seconds since the epoch.",
        )
        self._rejected = registry.counter(
            "meshd_config_rejected_total", "Configurations that were rejected, completely or in part."
        ).labels()

    def config(self, version: str) -> None:
        """The current configuration has changed."""
        self._config.clear()
        self._config.labels(version).set(1)

    def follow_certificate(self, validity: Callable[[], tuple[float, float] | None]) -> None:
        """Read the start and the end of the current certificate (seconds since the epoch) whenever the metrics are read.

        The series do not exist until the first result other than None.
        """

        def collect() -> None:
            times = validity()
            if times is not None:
                self._expiry.labels().set(times[1])
                self._warning.labels().set(warning_start(*times))

        self._registry.add_collector(collect)

    def rejected(self) -> None:
        """A configuration was rejected."""
        self._rejected.inc()


def count_bugs(registry: Registry) -> None:
    """Add the counters for the bugs and the lost log lines of this process."""
    bugs = registry.counter("meshd_bugs_total", "Unexpected exceptions. Each one is a bug in meshd.").labels()
    process_problems().on_bug.append(lambda _error: bugs.inc())
    lost = registry.counter("meshd_log_lines_dropped_total", "Log lines that could not be written.", ("log",))
    process_problems().on_lost_lines.append(lambda log, count: lost.labels(log).inc(count))
