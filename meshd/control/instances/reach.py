"""Finds the instances that report to the control plane, but to which their callers cannot connect. Pure.

Times are those of trio's clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from meshd.control.instances.instance import address_text
from meshd.control.registry.status import Node
from meshd.grouping import grouped
from meshd.protocol.messages.reports import FAILED_CONNECT_TTL

SETTLING_TIME: Final = 5.0
"""An attempt that fails so soon after the return of a proxy may have begun before it."""
QUIET_TIME: Final = 60.0
"""An instance that has served a call so shortly before a failure, or after it, has callers that reach it."""
UNREACHABLE_HINT: Final = (
    "if its machine is behind NAT, start its sidecar with --tunnel (in Compose: MESHD_TUNNEL=true); "
    "otherwise open this port in the firewall, or correct --advertise (MESHD_ADDRESS)"
)


class FailedConnect(NamedTuple):
    """The last failure of one caller."""

    at: float
    cause: str
    caller: Node


def failed_connects(callers: Iterable[Node], now: float) -> Mapping[str, Sequence[FailedConnect]]:
    """Return the recent failures by the address of the endpoint."""
    failures = (
        (row.address, FailedConnect(node.reported_at - row.seconds, row.problem, node))
        for node in callers
        for row in node.failed_connects.rows
    )
    return grouped((address, each) for address, each in failures if each.at > now - FAILED_CONNECT_TTL)


def unreachable_reason(node: Node, failures: Mapping[str, Sequence[FailedConnect]], served_at: float) -> str:
    """Return why no caller reaches a proxy, or "". ``served_at``: when it has last reported a call of the mesh."""
    if not failures or node.pod is not None:
        return ""
    since = max(node.connected_since + SETTLING_TIME, served_at + QUIET_TIME)
    for address in (address_text(*each.place) for each in node.workload.by_port()):
        for failure in failures.get(address, ()):
            # A caller that was not connected itself may have lost its own network.
            is_recent = failure.at > max(since, failure.caller.connected_since)
            # Within one machine, a failure has other causes, such as a closed port of a container.
            if is_recent and failure.caller.source_host != node.source_host:
                return f"no caller can connect to {address} (from {failure.caller.full_name}: {failure.cause})"
    return ""
