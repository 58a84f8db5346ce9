"""The chain of calls of one request, from the records of the proxies that it has passed. Pure.

Records do not name their callers, so the chain is rebuilt from their proxies, URLs and times. The clocks of two machines
can differ. Therefore the URL counts first between two proxies, and only durations are subtracted there.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.errors import ResponseFlag

Record = Mapping[str, Any]
"""A request in the form of ``telemetry/recorder/json.py``."""

_HARMLESS_FLAGS: Final = frozenset({ResponseFlag.DELAY_INJECTED.value, ResponseFlag.DOWNSTREAM_TERMINATION.value})
"""With a good status, these are no failure: a client may end a stream at any time."""


@attrs.frozen
class Hop:
    """A proxy's record of a request."""

    proxy: str
    record: Record

    @property
    def started(self) -> float:
        """Seconds since the epoch."""
        return self.ended - float(self.record["duration_ms"]) / 1000

    @property
    def ended(self) -> float:
        """Seconds since the epoch."""
        return float(self.record["ended"])


@attrs.define(eq=False)
class HopNode:
    """A hop in the tree of calls."""

    number: int
    hop: Hop
    parent: HopNode | None = None
    children: list[HopNode] = attrs.Factory(list)

    @property
    def record(self) -> Record:
        return self.hop.record

    @property
    def is_inbound(self) -> bool:
        return bool(self.record["direction"] == "inbound")

    @property
    def lacks_sender(self) -> bool:
        """Whether it came with mutual TLS from a proxy whose record is missing."""
        return bool(self.record["mtls"]) and self.is_inbound and self.parent is None

    @property
    def lacks_receiver(self) -> bool:
        """Whether it went with mutual TLS to a proxy whose record is missing."""
        return bool(self.record["upstream_mtls"]) and not self.is_inbound and not self.children

    def descendants(self) -> Iterator[HopNode]:
        """Yield this hop, and then each of its calls with all that follows from it."""
        waiting = [self]
        while waiting:
            node = waiting.pop()
            yield node
            waiting += sorted(node.children, key=lambda child: child.number, reverse=True)

    def path_to_root(self) -> Iterator[HopNode]:
        node: HopNode | None = self
        while node is not None:
            yield node
            node = node.parent


def has_gap(hops: Sequence[Hop]) -> bool:
    """Whether a hop has used mutual TLS with a proxy whose record is missing."""
    return any(node.lacks_sender or node.lacks_receiver for node in build_tree(hops))


def build_tree(hops: Sequence[Hop]) -> list[HopNode]:
    """Return a node for each hop, with its caller and its calls. ``hops`` are in the order of their starts."""
    nodes = [HopNode(number, hop) for number, hop in enumerate(hops, 1)]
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


def _find_received(call: HopNode, others: Sequence[HopNode]) -> HopNode | None:
    """The request for which an application has made this call."""
    received = [other for other in others if other.is_inbound and other.hop.proxy == call.hop.proxy]
    earlier = [other for other in received if other.hop.started <= call.hop.started]
    return max(earlier, key=lambda other: (other.hop.ended >= call.hop.started, other.hop.started), default=None)


def _find_sender(received: HopNode, others: Sequence[HopNode]) -> HopNode | None:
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


def has_failed(record: Record) -> bool:
    """Whether a request or connection had no good result."""
    if not record["method"]:
        return bool(record["flags"] or record["reason"])
    is_good = 0 < record["status"] < 400 and record["grpc_status"] <= 0
    return not is_good or not _HARMLESS_FLAGS.issuperset(record["flags"])
