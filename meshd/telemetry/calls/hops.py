"""The chain of calls of one request, from the records of the proxies that it has passed. Pure.

Records do not name their callers, so the chain is rebuilt from their proxies, URLs and times. The clocks of two machines
can differ. Therefore the URL counts first between two proxies, and only durations are subtracted there.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import attrs

from meshd.errors import ResponseFlag
from meshd.protocol.messages import outcomes
from meshd.protocol.messages.recorder import RecordedRequest

_HARMLESS_FLAGS: Final = frozenset({ResponseFlag.DELAY_INJECTED.value, ResponseFlag.DOWNSTREAM_TERMINATION.value})
"""With a good status, these are no failure: a client may end a stream at any time."""


@attrs.frozen
class Hop:
    """A proxy's record of a request."""

    proxy: str
    """The name for people."""
    record: RecordedRequest
    instance: str = ""
    """Distinguishes proxies with the same name."""

    @property
    def place(self) -> tuple[str, str]:
        """Identifies the proxy."""
        return self.proxy, self.instance


@attrs.define(eq=False)
class HopNode:
    """A hop in the tree of calls."""

    number: int
    hop: Hop
    parent: HopNode | None = None
    children: list[HopNode] = attrs.Factory(list)

    @property
    def record(self) -> RecordedRequest:
        return self.hop.record

    @property
    def is_inbound(self) -> bool:
        return self.record.is_inbound

    @property
    def lacks_sender(self) -> bool:
        """Whether it came with mutual TLS from a proxy whose record is missing."""
        return self.record.mtls and self.is_inbound and self.parent is None

    @property
    def lacks_receiver(self) -> bool:
        """Whether it went with mutual TLS to a proxy whose record is missing."""
        return self.record.upstream_mtls and not self.is_inbound and not self.children

    @property
    def has_gap(self) -> bool:
        return self.lacks_sender or self.lacks_receiver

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


def group_by_request(hops: Iterable[Hop], prefix: str) -> dict[str, list[Hop]]:
    """Group the results of a search by the request ID or trace ID that has the prefix. A whole ID excludes others."""
    by_id: dict[str, list[Hop]] = {}
    for hop in sorted(hops, key=lambda hop: hop.record.started):
        found_id = hop.record.id if hop.record.id.startswith(prefix) else hop.record.trace
        by_id.setdefault(found_id, []).append(hop)
    return {prefix: by_id[prefix]} if prefix in by_id else by_id


def build_tree(hops: Iterable[Hop]) -> list[HopNode]:
    """Return a numbered node for each hop. Each follows its caller, even if the clock of its machine is behind."""
    by_start = sorted(hops, key=lambda hop: (hop.record.started, hop.record.is_inbound))
    nodes = [HopNode(number, hop) for number, hop in enumerate(by_start, 1)]
    # Outbound hops come first, because their parents are certain, and rule out a cycle for the others.
    for node in sorted(nodes, key=lambda node: node.record.direction != "outbound"):
        others = [other for other in nodes if node not in other.path_to_root()]
        if node.record.direction == "outbound":
            node.parent = _find_received(node, others)
        else:
            node.parent = _find_sender(node, others)
        if node.parent is not None:
            node.parent.children.append(node)
    in_call_order = [node for root in nodes if root.parent is None for node in root.descendants()]
    for number, node in enumerate(in_call_order, 1):
        node.number = number
    return in_call_order


def _find_received(call: HopNode, others: Sequence[HopNode]) -> HopNode | None:
    """The request for which an application has made this call."""
    received = [other for other in others if other.is_inbound and other.hop.place == call.hop.place]
    earlier = [other for other in received if other.record.started <= call.record.started]
    return max(
        earlier, key=lambda other: (other.record.ended >= call.record.started, other.record.started), default=None
    )


def _find_sender(received: HopNode, others: Sequence[HopNode]) -> HopNode | None:
    """The hop that has sent this request."""
    record, started = received.record, received.record.started
    ranks = {}
    for other in others:
        if other.is_inbound or not other.record.host:
            continue
        # Only the two ends of a TCP connection share its ID.
        has_same_host = other.record.authority == record.authority or not record.method
        was_running = other.record.started <= started <= other.record.ended
        # A gateway forwards a request with its host, so only the time shows which of two gateways came first.
        if was_running or (has_same_host and received.is_inbound):
            has_same_path = other.record.sent_path == record.path
            ranks[other] = (has_same_host, has_same_path, was_running, -abs(started - other.record.started))
    return max(ranks, key=ranks.__getitem__, default=None)


def outcome_of(record: RecordedRequest) -> str:
    """Return the outcome by which the service graph and ``meshd check`` count a request or connection."""
    if record.method:
        return outcomes.request_outcome(record.status, record.grpc_status, record.flags)
    return outcomes.connection_outcome(record.flags, has_response=record.bytes_sent > 0)


def has_failed(record: RecordedRequest) -> bool:
    """Whether a request or connection had no good result. Unlike ``outcomes.FAILED``, this includes refusals."""
    if not record.method:
        return bool(record.flags or record.reason or record.failure)
    is_good = outcome_of(record) in (outcomes.GOOD, outcomes.REDIRECTED)
    return not is_good or not _HARMLESS_FLAGS.issuperset(record.flags)
