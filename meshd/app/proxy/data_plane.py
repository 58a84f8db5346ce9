"""Selects what carries a proxy's traffic: its own engine, several workers, or an Envoy."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

import trio

from meshd.app.process.runtime import ProcessDependencies
from meshd.app.settings import ProxySettings
from meshd.net.abc import Network
from meshd.net.linux import require_linux
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.admin.server import Action, Page, Query
from meshd.proxy.engine import Engine
from meshd.proxy.limits import Readiness

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from meshd.app.proxy.sources.abc import Feed
    from meshd.protocol.messages.calls import ComparedNames, RecordedCalls


class DataPlane(Protocol):
    """The common interface of the processes that carry a proxy's traffic instead of its engine.

    A data plane runs, drains and reports its readiness like an engine. The proxy's engine checks configurations.
    """

    @property
    def count(self) -> int:
        """The number of processes or threads for traffic; 0 while it is not known."""
        ...

    @property
    def ready(self) -> Readiness:
        """Whether it serves, or why it does not."""
        ...

    def loading_filter(self) -> str:
        """See ``Engine.loading_filter``."""
        ...

    def pending_change(self) -> str:
        """Why it does not run the last adopted snapshot yet; "" if it does."""
        ...

    def pack(self, snapshot: Snapshot) -> Any:
        """Encode a snapshot.

        Raises:
            ConfigError: it cannot be encoded; nothing has changed.
        """
        ...

    def adopt(self, snapshot: Snapshot, packed: Any) -> None:
        """Run a snapshot that the engine has accepted."""
        ...

    async def wait_done(self) -> None:
        """Wait until the last adopted snapshot runs, but not longer than a limit."""
        ...

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle traffic until cancelled.

        Raises:
            StartError: it cannot start.
        """
        ...

    def expect_end(self) -> None:
        """The proxy is about to stop."""
        ...

    def stop_inbound(self) -> None:
        """See ``Engine.stop_inbound``."""
        ...

    async def drain(self) -> None:
        """Accept nothing new, and let active requests finish."""
        ...

    async def hand_over(self) -> None:
        """Drain while another process accepts in our place."""
        ...

    def set_level(self, level: str) -> None:
        """Set the log level."""
        ...

    def reopen_logs(self) -> None:
        """The log files were renamed: open them again."""
        ...

    def pages(self) -> dict[str, Action]:
        """Admin pages that the data plane serves, not the engine."""
        ...

    async def certificate_problems(self, chains: Mapping[str, str]) -> Mapping[str, str]:
        """Why its processes do not serve some of these certificates, which the proxy itself can use. Both are by name."""
        ...

    def count_calls(self, names: ComparedNames | None) -> None:
        """Begin to count the kinds of calls. ``names``: what to record of them; None to end."""
        ...

    async def kinds_of_calls(self) -> Sequence[RecordedCalls]:
        """The kinds of the calls since the last time."""
        ...

    async def requests(self, query: Query) -> Page:
        """The recorded requests; see ``Admin.requests``."""
        ...


def network_of(settings: ProxySettings, deps: ProcessDependencies) -> Network:
    """The network on which a proxy listens for its data plane.

    Raises:
        StartError: this system does not support it.
    """
    if settings.envoy:
        require_linux("--envoy", "where a supervisor can hold a port for another process; omit the flag")
        from meshd.app.envoy.ports import HeldNetwork

        return HeldNetwork(deps.network, deps.resources)
    from meshd.app.workers.supervisor import create_shared_network

    return create_shared_network(deps.resources, settings.workers)


def create_data_plane(
    settings: ProxySettings,
    engine: Engine,
    deps: ProcessDependencies,
    feed: Feed,
    *,
    network: Network,
    max_workers: int,
    on_differences: Callable[[frozenset[Difference]], None],
) -> DataPlane:
    """The data plane of a proxy. It has not started yet.

    Args:
        settings: The proxy's settings.
        engine: Checks configurations.
        deps: The environment of the process.
        feed: Has the certificates.
        network: The result of ``network_of``.
        max_workers: The maximum number of processes or threads.
        on_differences: Gets all resources that now have another effect than in the engine.

    Raises:
        StartError: it is not available.
    """
    if settings.envoy:
        from meshd.app.envoy.supervisor import EnvoyDataPlane

        return EnvoyDataPlane(engine, deps, settings, feed, max_workers, on_differences=on_differences)
    from meshd.app.workers.sockets import SharedNetwork
    from meshd.app.workers.supervisor import WorkerSupervisor

    assert isinstance(network, SharedNetwork)
    return WorkerSupervisor(engine, network, settings, feed, max_workers)
