"""Finds the hop of a request that failed deepest in the chain of calls, or else the slowest one. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from meshd.cli.tap.text import Conclusion
from meshd.durations import describe_milliseconds
from meshd.protocol.snapshot.names import SPECIAL, cluster_text
from meshd.telemetry.calls.hops import Hop, HopNode, build_tree, has_failed

_FORWARDED: Final = "via_upstream"
"""The detail of a response that the proxy has only forwarded."""


def find_conclusions(hops: Sequence[Hop]) -> list[Conclusion]:
    """The deepest failed hop, or else the slowest one. ``hops`` are in order."""
    nodes = build_tree(hops)
    slowest = max(nodes, key=_own_ms)
    failed = [node for node in nodes if has_failed(node.record)]
    if not failed:
        return [_describe_slowest(slowest)]
    deepest = max(failed, key=_failure_rank)
    if any(child.hop.ended > deepest.hop.ended for child in deepest.children):
        # It ended while it waited for a call, which succeeded too late.
        return [_describe_failure(deepest), _describe_slowest(slowest)]
    return [_describe_failure(deepest)]


def _failure_rank(node: HopNode) -> tuple[bool, int, float]:
    """A failure that reached the client comes before a deeper one that an application or a retry has handled."""
    path = list(node.path_to_root())
    has_reached_client = all(has_failed(caller.record) for caller in path)
    return has_reached_client, len(path), node.hop.ended


def _own_ms(node: HopNode) -> float:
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


def _place(node: HopNode) -> str:
    record, proxy = node.record, node.hop.proxy
    if node.is_inbound:
        return f"{node.number}, {proxy}, instance {record['local']}"
    service = record["authority"] or record["local"]
    if record["cluster"] and record["cluster"] not in SPECIAL:
        service = cluster_text(record["cluster"])
    instance = f", instance {record['host']}" if record["host"] else ""
    return f"{node.number}, from {proxy} to {service}{instance}"


def _describe_failure(node: HopNode) -> Conclusion:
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


def _describe_slowest(node: HopNode) -> Conclusion:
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
