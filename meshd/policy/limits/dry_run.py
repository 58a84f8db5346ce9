"""Rate limits in dry run (istio.io/dry-run): they count requests and refuse none. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from meshd.exchange import Exchange
from meshd.policy.limits.headers import ENVOY_NAME
from meshd.policy.limits.rules import CompiledLimit, Limits, dry_run_log_metadata, dry_run_requests_counter, policy_name
from meshd.telemetry.metrics.prometheus import Registry


class DryRunLimits:
    """All limits of a proxy in dry run."""

    def __init__(self, meters: Iterable[CompiledLimit], registry: Registry) -> None:
        # Each resource is evaluated alone, because the dry run of one can end before that of the others.
        documents: dict[str, list[CompiledLimit]] = {}
        for meter in meters:
            documents.setdefault(policy_name(meter.limit.resource), []).append(meter)
        self._documents = tuple((name, Limits(found)) for name, found in documents.items())
        self._counted = dry_run_requests_counter(registry)

    def judge(self, exchange: Exchange) -> None:
        """Count a request that no active limit refuses, and add the result to the access log."""
        refusing = []
        for name, limits in self._documents:
            full = limits.admit(exchange) is not None
            self._counted.labels(name, "denied" if full else "allowed").inc()
            if full:
                refusing.append(name)
        exchange.note({ENVOY_NAME: dry_run_log_metadata(refusing)})
