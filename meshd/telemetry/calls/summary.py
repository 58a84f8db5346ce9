"""Summarizes a request from the records of its hops, for ``meshd why`` and the console. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Final

import attrs

from meshd.durations import describe_milliseconds
from meshd.errors import ResponseFlag
from meshd.protocol.messages import outcomes
from meshd.protocol.messages.recorder import RecordedRequest
from meshd.protocol.snapshot.names import SPECIAL, cluster_text
from meshd.telemetry.calls.facts import flag_meaning, result_text, status_text
from meshd.telemetry.calls.hops import Hop, HopNode, build_tree, has_failed, outcome_of

_FORWARDED: Final = "via_upstream"
"""The detail of a response that the proxy has only forwarded."""


class Level(StrEnum):
    """How well a hop or a whole request went."""

    GOOD = "good"
    UNCERTAIN = "uncertain"
    """The known hops are good, but some records are missing."""
    FAIR = "fair"
    """A refusal, which may be intended, or a problem that did not reach the client."""
    BAD = "bad"


@attrs.frozen
class Conclusion:
    """The hop at which a request failed, or spent its time."""

    headline: str
    details: str


@attrs.frozen
class RequestSummary:
    """What became of a request."""

    nodes: tuple[HopNode, ...]
    """The hops in the order of the calls."""
    level: Level
    result: str
    """A sentence with the client's response."""
    decisions: tuple[str, ...]
    """A sentence for each proxy that changed or decided something."""
    conclusions: tuple[Conclusion, ...]
    """The deepest failed hop, or else the slowest one."""


def summarize_request(hops: Iterable[Hop], *, is_cut: bool = False) -> RequestSummary:
    """Summarize at least one hop, in any order. ``is_cut``: whether the proxies have more records of the request."""
    nodes = build_tree(hops)
    first = nodes[0].record
    decisions = tuple(_decisions(nodes))
    has_failed_hop = any(has_failed(node.record) for node in nodes)
    level = level_of(first)
    ending = status_text(first) if first.method else f"The connection {'failed' if has_failed(first) else 'ended'}"
    result = f"{ending} after {describe_milliseconds(first.duration_ms)}"
    if first.grpc_status > 0:
        result += f", with gRPC status {first.grpc_status}"
    if level is Level.GOOD and has_failed_hop:
        level = Level.FAIR
        result += ", but a later hop failed"
    elif level is Level.GOOD and decisions:
        level = Level.FAIR
    elif level is Level.GOOD and (is_cut or any(node.has_gap for node in nodes)):
        level = Level.UNCERTAIN
        result += ", but the records of some hops are missing"
    return RequestSummary(tuple(nodes), level, f"{result}.", decisions, tuple(_find_conclusions(nodes)))


def level_of(record: RecordedRequest) -> Level:
    """Return the level of one hop."""
    if not has_failed(record):
        return Level.GOOD
    return Level.BAD if outcome_of(record) == outcomes.FAILED else Level.FAIR


def _decisions(nodes: Sequence[HopNode]) -> Iterator[str]:
    for node in nodes:
        if _passes_failure_on(node):
            continue
        record, subject = node.record, f"Hop {node.number}, {node.hop.proxy},"
        sentence = record.reason or record.failure or (record.detail if record.answered_by else "")
        if sentence and not record.method:
            yield f"{subject} closed the connection: {sentence}"
        elif sentence:
            yield f"{subject} decided {result_text(record)}: {sentence}"
        elif record.tries:
            yield f"{subject} made {record.attempts} attempts."


def _passes_failure_on(node: HopNode) -> bool:
    """Whether an application has responded, at the first attempt, with the error of one of its own calls."""
    record = node.record
    if not node.is_inbound or record.detail != _FORWARDED or record.tries:
        return False
    return any(has_failed(child.record) and result_text(child.record) == result_text(record) for child in node.children)


def _find_conclusions(nodes: Sequence[HopNode]) -> list[Conclusion]:
    slowest = max(nodes, key=_own_ms)
    failed = [node for node in nodes if has_failed(node.record)]
    if not failed:
        return [_describe_slowest(slowest)]
    deepest = max(failed, key=_failure_rank)
    if any(child.record.ended > deepest.record.ended for child in deepest.children):
        # It ended while it waited for a call, which succeeded too late.
        return [_describe_failure(deepest), _describe_slowest(slowest)]
    return [_describe_failure(deepest)]


def _failure_rank(node: HopNode) -> tuple[bool, int, float]:
    """A failure that reached the client comes before a deeper one that an application or a retry has handled."""
    path = list(node.path_to_root())
    has_reached_client = all(has_failed(caller.record) for caller in path)
    return has_reached_client, len(path), node.record.ended


def _own_ms(node: HopNode) -> float:
    """The time of a hop in which none of its children ran."""
    waited = 0.0
    if node.is_inbound:
        # An application can make several calls at once.
        reached = node.record.started
        for child in sorted(node.children, key=lambda child: child.record.started):
            end = min(child.record.ended, node.record.ended)
            waited += max(0.0, end - max(child.record.started, reached)) * 1000
            reached = max(reached, end)
    else:
        waited = sum(child.record.duration_ms for child in node.children)
    return max(0.0, node.record.duration_ms - waited)


def _place(node: HopNode) -> str:
    record, proxy = node.record, node.hop.proxy
    if node.is_inbound:
        return f"{node.number}, {proxy}, instance {record.local}"
    service = record.authority or record.local
    if record.cluster and record.cluster not in SPECIAL:
        service = cluster_text(record.cluster)
    instance = f", instance {record.host}" if record.host else ""
    return f"{node.number}, from {proxy} to {service}{instance}"


def _describe_failure(node: HopNode) -> Conclusion:
    record = node.record
    server = "its application" if node.is_inbound else "this server"
    status = str(record.status)
    if record.grpc_status > 0:
        status = f"gRPC status {record.grpc_status}"
    duration = describe_milliseconds(record.duration_ms)
    if not record.method:
        result = f"the connection failed after {duration}"
    elif not record.status and record.host:
        result = f"{server} had not responded when the request ended after {duration}"
    elif not record.status:
        result = f"the request ended after {duration}, before the proxy had sent it"
    elif record.detail == _FORWARDED:
        result = f"{server} responded with {status} after {duration}"
    elif record.status < 400 and not record.answered_by and record.service_time_ms >= 0:
        result = f"the response broke off after {duration}"
    else:
        result = f"the proxy responded with {status} after {duration}"
    details = record.reason or record.failure
    if record.upstream_mtls and not node.is_inbound and not node.children:
        details = "; ".join(filter(None, (details, "the proxy of this instance returned no record of the request")))
    return Conclusion(f"Deepest failed hop: {_place(node)}: {result}.", details)


def _describe_slowest(node: HopNode) -> Conclusion:
    record = node.record
    headline = f"Slowest hop: {_place(node)}: {describe_milliseconds(_own_ms(node))} of its own."
    if ResponseFlag.DELAY_INJECTED in record.flags:
        details = flag_meaning(ResponseFlag.DELAY_INJECTED)
    elif node.is_inbound:
        details = "this includes any wait for calls without this request's ID, such as over TCP or HTTPS"
    elif node.children:
        details = "this time passed in the proxy or the network, or in attempts without a record"
    elif record.service_time_ms >= 0:
        details = f"this server responded in {describe_milliseconds(record.service_time_ms)}"
    else:
        details = ""
    return Conclusion(headline, details)
