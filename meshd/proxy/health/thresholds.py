"""Decides whether an application is healthy, by the number of successive successes or failures. Pure.

Source: Kubernetes' readiness probes, as Istio's agent runs them (``pkg/istio-agent/health``).
"""

from __future__ import annotations

from meshd.protocol.snapshot.root import Probe


class HealthState:
    """The result of the probes so far. Created for one ``Probe``."""

    __slots__ = ("_contrary_results", "_failure_threshold", "_success_threshold", "healthy")

    def __init__(self, probe: Probe, *, healthy: bool) -> None:
        self.healthy = healthy
        self._success_threshold, self._failure_threshold = max(probe.successes, 1), max(probe.failures, 1)
        self._contrary_results = 0
        """The number of consecutive results that contradict ``healthy``."""

    def count(self, *, succeeded: bool) -> bool:
        """Add the result of a probe. Return whether the decision has changed."""
        if succeeded is self.healthy:
            self._contrary_results = 0
            return False
        self._contrary_results += 1
        if self._contrary_results < (self._success_threshold if succeeded else self._failure_threshold):
            return False
        self.healthy, self._contrary_results = succeeded, 0
        return True
