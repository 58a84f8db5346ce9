"""The wording of names, times and figures in the lines about incidents. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from meshd.control.graph.builder import HOUR, UNKNOWN_CALLERS, UNKNOWN_HOSTS, WAITING, duration_quantile
from meshd.control.guards.verdict import percent
from meshd.control.health.incidents.measures import LATENCY_FACTOR, Comparison, Kind
from meshd.control.instances.instance import Instance, clock_text, short_names
from meshd.durations import describe_milliseconds
from meshd.protocol.messages.operator import GraphNode
from meshd.protocol.messages.outcomes import HANG_TIME
from meshd.text import format_count

MANY_WAITING: Final = 5
_MESH_HOST: Final = re.compile(r"([^.]+)\.([^.]+)\.svc\.[^ ]+")
_PLAIN_NAMES: Final = {UNKNOWN_CALLERS: "clients without a proxy", UNKNOWN_HOSTS: "hosts without a ServiceEntry"}
_QUANTILES: Final = ((0.5, "median"), (0.9, "p90"), (0.99, "p99"))
_VERBS: Final = {
    Kind.FAILED: ("have failed", "failed"),
    Kind.HANGING: (f"have had no response for {HANG_TIME:g} s", f"had no response for {HANG_TIME:g} s"),
    Kind.GIVEN_UP: ("have been given up by their clients", "were given up by their clients"),
    Kind.REJECTED: ("have had a 4xx status", "had a 4xx status"),
    Kind.REDIRECTED: ("have been redirected", "were redirected"),
    Kind.EARLY_END: ("have ended before a second response", "ended before a second response"),
    Kind.SERVER_END: ("have ended right after a message of the server", "ended right after a message of the server"),
}


class Headline(NamedTuple):
    """What got worse, in the words for an incident that continues and for one that has ended."""

    present: str
    past: str
    before: str = ""
    """The usual figure; "" if there is none."""


def service_name(node: GraphNode) -> str:
    """Return the name by which an operator knows the service of a workload."""
    if node in _PLAIN_NAMES:
        return _PLAIN_NAMES[node]
    name, namespace = short_name(node)
    return name if namespace in ("", "default") else f"{name}.{namespace}"


def name_of(service: str) -> str:
    """The same for the host of a service, or the ID of a workload without one."""
    namespace, slash, workload = service.partition("/")
    if slash:
        return service_name(GraphNode(service, workload, namespace, ""))
    return service_name(GraphNode(service, service, "", "", service))


def short_name(node: GraphNode) -> tuple[str, str]:
    """Return the name of the service of a workload, and its namespace; "" for a host outside the mesh."""
    if host := _MESH_HOST.fullmatch(node.service):
        return host[1], host[2]
    return (node.service, "") if node.service else (node.name, node.namespace)


def instance_text(instance: Instance, siblings: Sequence[Instance], now: float) -> str:
    """Return an instance with the facts that tell it from the others."""
    name, machine = short_names(siblings)[instance.id], instance.machine
    facts = [instance.version] if instance.version else []
    if machine not in name and any(other.machine != machine for other in siblings):
        facts.append(machine)
    if instance.started > now - HOUR:
        facts.append(f"{'restarted' if instance.restarts else 'started'} {clock_text(instance.started)}")
    return f"{name} ({', '.join(facts)})" if facts else name


def duration_text(milliseconds: float) -> str:
    """Return a duration with two digits. Its bucket is not more precise."""
    return describe_milliseconds(_two_digits(milliseconds))


def rate_text(per_second: float) -> str:
    """Return a rate with two digits."""
    return f"{_two_digits(per_second):,g}/s"


def _two_digits(number: float) -> float:
    return float(f"{number:.2g}")


def headline(comparison: Comparison, *, is_tcp: bool) -> Headline:
    """Return the main figure of an incident."""
    usual, recent, kind = comparison.usual, comparison.recent, comparison.measure.kind
    if kind is Kind.STALLED:
        count = max(1, round(comparison.calls.per_second(comparison.calls[WAITING])))
        requests, verb = format_count(count, "request"), "has" if count == 1 else "have"
        return Headline(f"{requests} {verb} been waiting for a response", f"{requests} waited for a response")
    if kind is Kind.MISSING:
        calls = f"{percent(recent.value)} of its usual calls"
        return Headline(f"{calls} have been missing", f"{calls} were missing")
    if kind is Kind.SLOW:
        if found := latency_headline(comparison, is_tcp=is_tcp):
            return found
        limit = duration_text(comparison.measure.limit_ms)
        verbs = (f"have taken more than {limit}", f"took more than {limit}")
        noun = "responses" if is_tcp else "requests"
    else:
        verbs = _VERBS[kind]
        noun = "connections" if is_tcp else "requests"
    present, past = (f"{percent(recent.value)} of {noun} {verb}" for verb in verbs)
    return Headline(present, past, percent(usual.value) if usual.is_known else "unknown")


def latency_headline(comparison: Comparison, *, is_tcp: bool) -> Headline | None:
    """Return the lowest quantile that is much higher than usual, or the connections that still wait."""
    usual, calls = comparison.usual_calls, comparison.calls
    waiting, usually_waiting = (round(each.per_second(each[WAITING])) for each in (calls, usual))
    by_quantile = _quantile_headline(comparison, "wait for a response" if is_tcp else "latency")
    # The quantiles have only the waits that have ended.
    if not is_tcp or waiting - usually_waiting < (MANY_WAITING if by_quantile else 1):
        return by_quantile
    connections = format_count(waiting, "connection")
    present, past = ("has been", "was") if waiting == 1 else ("have been", "were")
    return Headline(
        f"{connections} {present} waiting for a response",
        f"{connections} {past} waiting for a response",
        str(usually_waiting),
    )


def _quantile_headline(comparison: Comparison, noun: str) -> Headline | None:
    for share, name in _QUANTILES:
        before, after = (duration_quantile(each.counters, share) for each in (comparison.usual_calls, comparison.calls))
        if before and after >= max(LATENCY_FACTOR * before, comparison.measure.limit_ms):
            subject, figure = f"the {name} {noun}", duration_text(after)
            return Headline(f"{subject} has been {figure}", f"{subject} was {figure}", duration_text(before))
    return None
