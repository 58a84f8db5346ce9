"""The counters that all kinds of limits share, with the policy as their label."""

from __future__ import annotations

from collections.abc import Callable

from meshd.telemetry.metrics.prometheus import Counter, Family, Registry


def policy_name(resource: str) -> str:
    """The name ``default/reviews`` in ``RateLimit default/reviews``."""
    return resource.partition(" ")[2]


def rate_limited_requests_counter(registry: Registry) -> Family[Counter]:
    """The counter of refused requests by policy."""
    return registry.counter(
        "meshd_rate_limited_requests_total", "Requests refused because a rate limit was reached (429).", ("policy",)
    )


def eviction_counter(resource: str, registry: Registry) -> Callable[[], None]:
    """A function that reports one count that a full table has lost while it still limited a client."""
    family = registry.counter(
        "meshd_limit_evictions_total",
        "Counts of clients that were lost because a limit had too many values.",
        ("policy",),
    )
    return lambda: family.labels(policy_name(resource)).inc()


def dry_run_requests_counter(registry: Registry) -> Family[Counter]:
    """The counter for limits in dry run, by policy and result."""
    return registry.counter(
        "meshd_rate_limit_dry_run_requests_total",
        "Requests that a RateLimit in dry run would have allowed or denied.",
        ("policy", "result"),
    )


def local_limit_counters(registry: Registry) -> dict[str, Family[Counter]]:
    """The counters of Envoy's local rate limit filter, with the prefix from Istio's documentation."""
    texts = {
        "enabled": "Requests that the filter for local rate limits has checked.",
        "ok": "Requests within all local rate limits.",
        "rate_limited": "Requests above a local rate limit, also in dry run.",
        "enforced": "Requests that a local rate limit has refused.",
    }
    return {
        name: registry.counter(f"envoy_http_local_rate_limiter_http_local_rate_limit_{name}", text)
        for name, text in texts.items()
    }
