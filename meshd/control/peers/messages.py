"""The messages between the control planes of a cluster. Pure values.

During an upgrade, the peer has another release. So both sides ignore members that they do not know.
"""

from __future__ import annotations

from typing import Final

import attrs

from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.calls import RecordedCalls
from meshd.protocol.messages.graph import Signals
from meshd.protocol.messages.operator import GraphNode
from meshd.protocol.messages.reports import NO_EJECTIONS, Ejections
from meshd.protocol.snapshot.limits import Allowance, Lease, LeaseReport

EXCHANGE_PATH: Final = "/v1/peer/exchange"
LEND_PATH: Final = "/v1/peer/leases"


@attrs.frozen
class PeerProxy:
    """A proxy that is registered at a control plane."""

    spiffe_id: str
    workload: Workload
    labels: tuple[tuple[str, str], ...] = ()
    """The labels of its scope, which follow those of its pod."""
    connected: bool = True
    counts_calls: bool = False
    ejections: Ejections = NO_EJECTIONS
    is_starting: bool = False
    """Whether its application still has time to start."""


@attrs.frozen
class GraphReport:
    """A proxy's report for the service graph, and when its control plane received it."""

    spiffe_id: str
    node: str
    reporter: GraphNode
    signals: Signals
    at: float


@attrs.frozen
class ExchangeRequest:
    """The reports of the sender's proxies since its last request."""

    known: str = ""
    """The version of the receiver's proxies that the sender has."""
    graph: tuple[GraphReport, ...] = ()
    calls: tuple[RecordedCalls, ...] = ()
    is_current: bool = False
    """Whether the sender follows the store and the shared state."""


@attrs.frozen
class ExchangeResponse:
    """The receiver's proxies. They are left out if the sender has this version."""

    version: str
    proxies: tuple[PeerProxy, ...] = ()


@attrs.frozen
class LendRequest:
    """A proxy's request for a shared limit, which its control plane has checked."""

    allowance: Allowance
    reports: tuple[LeaseReport, ...] = attrs.field(default=(), metadata={"key": "asks"})


@attrs.frozen
class LendResponse:
    """One lease for each report."""

    leases: tuple[Lease, ...] = ()
