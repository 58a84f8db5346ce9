"""The interface for what differs between a sidecar and a gateway."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple, Protocol

from meshd.app.proxy.applier import SnapshotRole
from meshd.app.proxy.parts import ProxyParts
from meshd.app.proxy.sources.abc import SnapshotSource
from meshd.app.settings import ListenAddress
from meshd.net.abc import Listener, Network
from meshd.net.address import Address
from meshd.proxy.addresses import Bindings
from meshd.proxy.admin.server import Action
from meshd.proxy.flags import Limits
from meshd.proxy.own_path import OwnPath
from meshd.telemetry.metrics.prometheus import Registry

Job = Callable[[], Awaitable[object]]
"""A background task. It is started again after a bug (``run_job``)."""


class ReservedPorts(NamedTuple):
    """The ports for traffic that flags define. They are bound before the first snapshot arrives."""

    bindings: Bindings
    """Which listener of a snapshot gets which of them."""
    listeners: Mapping[Address, Listener]


class IstioAgentAddresses(NamedTuple):
    """The addresses for the pages that scripts request from Istio's agent."""

    local: ListenAddress = ListenAddress(None)
    public: ListenAddress = ListenAddress(None)
    """For the pages that change nothing. Other machines can reach it."""


class RolePages(NamedTuple):
    """The additional pages of the admin port and of the health port."""

    admin: Mapping[str, Action]
    health: Mapping[str, Action]


class Tunnels(Protocol):
    """The end of tunnels in a proxy with ``--tunnel`` or ``--tunnels``: see ``tunnels.py``."""

    async def drain(self, seconds: float) -> None:
        """Take no new callers, and wait at most so long for the connections that the data plane does not have."""
        ...


class Role(SnapshotRole, Protocol):
    """``SidecarRole`` or ``GatewayRole``."""

    @property
    def limits(self) -> Limits:
        """The default limits."""
        ...

    @property
    def reserved(self) -> ReservedPorts:
        """The ports that it has bound."""
        ...

    @property
    def node(self) -> str:
        """The name of this proxy in `meshd proxy-status`, without the namespace."""
        ...

    @property
    def state(self) -> Path:
        """The state directory. It may not exist yet."""
        ...

    @property
    def istio_agent_addresses(self) -> IstioAgentAddresses:
        """Where it stands in for Istio's agent."""
        ...

    @property
    def merges_metrics(self) -> bool:
        """Whether the health port has a page with the metrics of both the proxy and the application."""
        ...

    @property
    def tunnels(self) -> Tunnels | None:
        """None without the flag."""
        ...

    def wrap_network(self, network: Network) -> Network:
        """The network on which the engine opens its connections."""
        ...

    def create_own_path(self, registry: Registry) -> OwnPath | None:
        """The tunnel through which its calls go, if it has one."""
        ...

    def create_source(self, parts: ProxyParts) -> SnapshotSource:
        """The source of snapshots.

        Raises:
            StartError, ConfigError: there is none.
        """
        ...

    def create_pages(self, parts: ProxyParts, metrics: Action, admin_ports: Collection[int]) -> RolePages:
        """Its pages. ``metrics`` is the proxy's own page with metrics."""
        ...

    def create_jobs(self, parts: ProxyParts) -> Sequence[Job]:
        """Its background tasks. This may bind further ports.

        Raises:
            StartError: an address is not available.
        """
        ...

    def application_unready_reason(self) -> str:
        """Why the application beside the proxy cannot handle requests, or ""."""
        ...

    def explain_idle_port(self, waiting_for: str) -> str:
        """The text for clients of a port that no snapshot uses. ``waiting_for``: why there is no snapshot, or ""."""
        ...

    def describe(self, addresses: Mapping[str, Address]) -> dict[str, str]:
        """The addresses of the listeners, for the log line about readiness."""
        ...
