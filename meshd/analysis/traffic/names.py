"""The names of callers, services and destinations for people. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from meshd.protocol.messages.calls import CallKind, RecordedCalls
from meshd.protocol.snapshot.names import parse_cluster_name
from meshd.request.exchange import namespace_of
from meshd.text import first_names


def count_text(count: int, noun: str) -> str:
    """``1 kind``, ``84 kinds``."""
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def call_label(calls: Iterable[RecordedCalls]) -> str:
    """Calls between two workloads: ``page → reviews DELETE /reviews/*``."""
    kinds = [each.kind for each in calls]
    methods = first_names(dict.fromkeys(kind.method or "TCP" for kind in kinds))
    paths = first_names(dict.fromkeys(kind.path for kind in kinds if kind.path))
    return " ".join(filter(None, (f"{short_caller(kinds[0])} → {short_service(kinds[0].service)}", methods, paths)))


def calls_text(calls: Sequence[RecordedCalls], count: int = 0) -> str:
    """The number of calls, with the most frequent ones as examples. ``count``: if only a part of them is meant."""
    examples = dict.fromkeys(call_label([each]) for each in sorted(calls, key=lambda each: -each.count))
    return f"{count_text(count or sum(each.count for each in calls), 'call')} ({first_names(examples)})"


def short_service(host: str) -> str:
    """``reviews`` for a service in the namespace ``default``, ``reviews.shop`` for others; other hosts unchanged."""
    name, found, _ = host.partition(".svc.")
    return name.removesuffix(".default") if found else host


def short_caller(kind: CallKind) -> str:
    """The name of a caller for people."""
    if kind.gateway:
        return f"gateway {kind.gateway}"
    namespace, account = namespace_of(kind.caller), kind.caller.rpartition("/")[2]
    if not kind.caller:
        return "a client without an identity"
    return account if namespace in {"default", ""} else f"{namespace}/{account}"


def destination_name(cluster: str, service: str) -> str:
    """A cluster in the words of operators: the subset, or the other service."""
    parts = parse_cluster_name(cluster)
    if parts is None or not parts.host:
        return cluster
    name = short_service(parts.host) if parts.host != service or not parts.subset else ""
    return " ".join(filter(None, (name, parts.subset)))
