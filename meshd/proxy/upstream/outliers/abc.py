"""The interface of outlier detection that a cluster calls.

The implementation is loaded only for clusters that use it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from meshd.protocol.snapshot.cluster import OutlierDetection
from meshd.proxy.upstream.endpoint import ConsecutiveErrors, Host


class Watcher(Protocol):
    """Monitors the hosts of one cluster."""

    @property
    def settings(self) -> OutlierDetection:
        """The settings with which it was created."""
        ...

    def watch(self, hosts: Sequence[Host]) -> None:
        """Replace the hosts of the cluster."""
        ...

    def aborted(self, name: str) -> None:
        """The host with this address aborted a response that had begun."""
        ...

    def eject(self, name: str, errors: ConsecutiveErrors) -> None:
        """Another process of this proxy reports that a host fails."""
        ...

    def ejection_reason(self) -> str:
        """Why no host can be used. "" when none is ejected."""
        ...

    def end(self) -> None:
        """Stop, and allow requests to all hosts. If the cluster continues, the caller must call its ``rebalance``."""
        ...
