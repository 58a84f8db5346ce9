"""Finds the hop of a request that failed deepest in the chain of calls, or else the slowest one. Pure.

Records do not name their callers, so the chain is rebuilt from their proxies, URLs and times. The clocks of two machines
can differ. Therefore the URL counts first between two proxies, and only durations are subtracted there.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import attrs

from meshd.cli.tap.text import Conclusion, Hop, Record
from meshd.durations import describe_milliseconds
from meshd.errors import ResponseFlag
from meshd.protocol.snapshot.names import SPECIAL, cluster_text

_HARMLESS_FLAGS: Final = frozenset({ResponseFlag.DELAY_INJECTED.value, ResponseFlag.DOWNSTREAM_TERMINATION.value})
"""With a good status, these are no failure: a client may end a stream at any time."""
_FORWARDED: Final = "via_upstream"
"""The detail of a response that the proxy has only forwarded."""


@attrs.define(eq=False)
class _Node:
    """A hop in the tree of calls."""

    number: int
    hop: Hop
    parent: _Node | None = None
    children: list[_Node] = attrs.Factory(list)

    @property
    def record(self) -> Record:
        return self.hop.record

    @property
    def is_inbound(self) -> bool:
        return bool(self.record["direction"] == "inbound")

    def path_to_root(self) -> Iterator[_Node]:
        node: _Node | None = self
        while node is not None:
            yield node
            node = node.parent


def find_conclusions(hops: Sequence[Hop]) -> list[Conclusion]:
    """The deepest failed hop, or else the slowest one. ``hops`` are in order."""
    nodes = _build_tree(hops)
    slowest = max(nodes, key=_own_ms)
    failed = [node for node in nodes if _has_failed(node.record)]
    if not failed:
        return [_describe_slowest(slowest)]
    deepest = max(failed, key=_failure_rank)
    if any(child.hop.ended > deepest.hop.ended for child in deepest.children):
        # It ended while it waited for a call, which succeeded too late.
        return [_describe_failure(deepest), _describe_slowest(slowest)]
    return [_describe_failure(deepest)]


def has_gap(hops: Sequence[Hop]) -> bool:
    """Whether a hop has used mutual TLS with a proxy whose record is missing."""
    nodes = _build_tree(hops)
    lacks_receiver = any(node.record["upstream_mtls"] and not node.is_inbound and not node.children for node in nodes)
    return lacks_receiver or any(node.record["mtls"] and node.is_inbound and node.parent is None for node in nodes)


def _build_tree(hops: Sequence[Hop]) -> list[_Node]:
    nodes = [_Node(number, hop) for number, hop in enumerate(hops, 1)]
    # Outbound hops come first, because their parents are certain, and rule out a cycle for the others.
    for node in sorted(nodes, key=lambda node: node.record["direction"] != "outbound"):
        others = [other for other in nodes if node not in other.path_to_root()]
        if node.record["direction"] == "outbound":
            node.parent = _find_received(node, others)
        else:
            node.parent = _find_sender(node, others)
        if node.parent is not None:
            node.parent.children.append(node)
    return nodes


def _find_received(call: _Node, others: Sequence[_Node]) -> _Node | None:
    """The request for which an application has made this call."""
    received = [other for other in others if other.is_inbound and other.hop.proxy == call.hop.proxy]
    earlier = [other for other in received if other.hop.started <= call.hop.started]
    return max(earlier, key=lambda other: (other.hop.ended >= call.hop.started, other.hop.started), default=None)


def _find_sender(received: _Node, others: Sequence[_Node]) -> _Node | None:
    """The hop that has sent this request."""
    record, started = received.record, received.hop.started
    ranks = {}
    for other in others:
        if other.is_inbound or not other.record["host"]:
            continue
        # Only the two ends of a TCP connection share its ID.
        has_same_host = other.record["authority"] == record["authority"] or not record["method"]
        was_running = other.hop.started <= started <= other.hop.ended
        # A gateway forwards a request with its host, so only the time shows which of two gateways came first.
        if was_running or (has_same_host and received.is_inbound):
            has_same_path = other.record["sent_path"] == record["path"]
            ranks[other] = (has_same_host, has_same_path, was_running, -abs(started - other.hop.started))
    return max(ranks, key=ranks.__getitem__, default=None)


def _has_failed(record: Record) -> bool:
    if not record["method"]:
        return bool(record["flags"] or record["reason"])
    is_good = 0 < record["status"] < 400 and record["grpc_status"] <= 0
    return not is_good or not _HARMLESS_FLAGS.issuperset(record["flags"])


def _failure_rank(node: _Node) -> tuple[bool, int, float]:
    """A failure that reached the client comes before a deeper one that an application or a retry has handled."""
    path = list(node.path_to_root())
    has_reached_client = all(_has_failed(caller.record) for caller in path)
    return has_reached_client, len(path), node.hop.ended


def _own_ms(node: _Node) -> float:
    """The time of a hop in which none of its children ran."""
    waited = 0.0
    if node.is_inbound:
        # An application can make several calls at once.
        reached = node.hop.started
        for child in sorted(node.children, key=lambda child: child.hop.started):
            end = min(child.hop.ended, node.hop.ended)
            waited += max(0.0, end - max(child.hop.started, reached)) * 1000
            reached = max(reached, end)
    else:
        waited = sum(child.record["duration_ms"] for child in node.children)
    return max(0.0, float(node.record["duration_ms"]) - waited)


def _place(node: _Node) -> str:
    record, proxy = node.record, node.hop.proxy
    if node.is_inbound:
        return f"{node.number}, {proxy}, instance {record['local']}"
    service = record["authority"] or record["local"]
    if record["cluster"] and record["cluster"] not in SPECIAL:
        service = cluster_text(record["cluster"])
    instance = f", instance {record['host']}" if record["host"] else ""
    return f"{node.number}, from {proxy} to {service}{instance}"


def _describe_failure(node: _Node) -> Conclusion:
    record = node.record
    server = "its application" if node.is_inbound else "this server"
    status = str(record["status"])
    if record["grpc_status"] > 0:
        status = f"gRPC status {record['grpc_status']}"
    duration = describe_milliseconds(record["duration_ms"])
    if not record["method"]:
        result = f"the connection failed after {duration}"
    elif not record["status"] and record["host"]:
        result = f"{server} had not responded when the request ended after {duration}"
    elif not record["status"]:
        result = f"the request ended after {duration}, before the proxy had sent it"
    elif record["detail"] == _FORWARDED:
        result = f"{server} responded with {status} after {duration}"
    elif record["status"] < 400 and not record["answered_by"] and record["service_time_ms"] >= 0:
        result = f"the response broke off after {duration}"
    else:
        result = f"the proxy responded with {status} after {duration}"
    details = record["reason"] or record["failure"]
    if record["upstream_mtls"] and not node.is_inbound and not node.children:
        details = "; ".join(filter(None, (details, "the proxy of this instance returned no record of the request")))
    return Conclusion(f"Deepest failed hop: {_place(node)}: {result}.", details)


def _describe_slowest(node: _Node) -> Conclusion:
    record = node.record
    headline = f"Slowest hop: {_place(node)}: {describe_milliseconds(_own_ms(node))} of its own."
    if node.is_inbound:
        details = "this includes any wait for calls without this request's ID, such as over TCP or HTTPS"
    elif node.children:
        details = "this time passed in the proxy or the network, or in attempts without a record"
    elif record["service_time_ms"] >= 0:
        details = f"this server responded in {describe_milliseconds(record['service_time_ms'])}"
    else:
        details = ""
    return Conclusion(headline, details)
