"""The proxies that stopped renewing without unregistering: after a crash, a network failure or a power failure.

They stay in the list for operators, and stay the last choice of callers, until they return, are removed, or a day has
passed, also after a restart of the control plane. An injected proxy stays only as long as its pod.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path

import attrs
import trio

from meshd.config.model.hosts import matches_proxy_name
from meshd.config.model.proxy import ProxyAttributes
from meshd.control.autosave import Write, encode_json, save_on_change
from meshd.control.registry.pods import is_injected
from meshd.control.registry.status import Node, NodeKey, loopback_place, status_row, workload_of
from meshd.control.registry.targets import Target, proxy_targets
from meshd.control.sources.sidecars.workloads import Workload
from meshd.control.state.files import load_or_set_aside
from meshd.disk import files
from meshd.protocol.messages.operator import GraphNode
from meshd.protocol.messages.proxy import NodeStatus, SilentNode
from meshd.units import HOURS, MIB

RETENTION_PERIOD = 24 * HOURS
MAX_SILENT_PROXIES = 1000
"""Beyond this number the proxy that has been silent for the longest time is removed."""
MAX_FILE_SIZE = 64 * MIB
NO_WORKLOAD = GraphNode("", "", "", "")
"""Migration of data: the entries in a file of format 2 have no workload."""


@attrs.frozen
class SilentProxy:
    """One entry of the file."""

    spiffe_id: str
    since: float
    node: NodeStatus
    workload: GraphNode = NO_WORKLOAD
    endpoint: tuple[Workload, ...] = ()
    """Its last registration, if callers could reach it."""
    injected: tuple[Workload, ...] = ()
    """Its last registration, if it was injected into a pod."""
    noticed: float = 0.0
    """When the control plane began to miss it. After a sleep of the machine, this is long after ``since``."""
    targets: tuple[Target, ...] = ()
    """Where Prometheus has found it."""
    labels: tuple[tuple[str, str], ...] = ()
    """Those by which resources select it."""
    current_until: float = 0.0
    """It has every change before this time; 0 if that is ``since``."""
    local_place: tuple[tuple[str, int], ...] = ()
    """Where it has accepted calls, if that was on the control plane's machine."""
    is_remote: bool = False
    """Whether it has connected from another machine."""
    tunnel_end: tuple[Workload, ...] = ()
    """Its last registration, if it is no endpoint, but has or takes tunnels. They work without a control plane."""

    @property
    def scope(self) -> ProxyAttributes | None:
        """Enough of its scope to tell which resources select it; None if its labels were not stored."""
        if not self.labels:
            return None
        is_gateway = self.node.kind == "gateway"
        return ProxyAttributes(
            kind="gateway" if is_gateway else "sidecar", namespace=self.node.namespace, labels=self.labels
        )

    @property
    def listed_since(self) -> float:
        return self.noticed or self.since


class SilentNodes:
    """Remembers silent proxies.

    Args:
        path: The file for the list, in a private directory.
        wall_clock: Seconds since the epoch.
    """

    def __init__(self, path: Path, wall_clock: Callable[[], float]) -> None:
        self._path = path
        self._wall_clock = wall_clock
        # The proxy that has been silent for the longest time is first.
        self._silent: dict[NodeKey, SilentProxy] = {}
        self.loaded_trust_domains: frozenset[str] = frozenset()
        """Those of the proxies from the previous process."""
        self._changed = trio.Event()
        self.on_change: Callable[[], None] = lambda: None

    def __iter__(self) -> Iterator[SilentProxy]:
        return iter(self._silent.values())

    def get(self, key: NodeKey) -> SilentProxy | None:
        """Return a silent proxy."""
        return self._silent.get(key)

    @property
    def endpoints(self) -> dict[NodeKey, Workload]:
        """The last registrations of the silent proxies that may still carry calls, the longest silent first."""
        return {key: last for key, each in self._silent.items() for last in each.endpoint or each.tunnel_end}

    @property
    def injected(self) -> dict[NodeKey, Workload]:
        """The last registrations of the silent proxies that were injected into pods."""
        return {key: last for key, each in self._silent.items() for last in each.injected}

    @property
    def rows(self) -> tuple[SilentNode, ...]:
        """The silent proxies of the last day, for ``proxy-status``."""
        oldest = self._wall_clock() - RETENTION_PERIOD
        return tuple(SilentNode(each.node, each.since) for each in self._silent.values() if each.listed_since > oldest)

    @property
    def workloads(self) -> tuple[GraphNode, ...]:
        """The workloads of the silent proxies, for the service graph."""
        oldest = self._wall_clock() - RETENTION_PERIOD
        workloads = (each.workload for each in self._silent.values() if each.listed_since > oldest)
        return tuple(each for each in workloads if each != NO_WORKLOAD)

    @property
    def targets(self) -> tuple[Target, ...]:
        """The silent proxies for Prometheus, which alerts about them. The one that was seen last is first."""
        return tuple(target for each in reversed(self._silent.values()) for target in each.targets)

    def load(self) -> None:
        """Restore the list of the previous process."""
        saved = load_or_set_aside(self._path, tuple[SilentProxy, ...], MAX_FILE_SIZE) or ()
        self._silent = {NodeKey(each.spiffe_id, each.node.name): _migrated(each) for each in saved}
        self.loaded_trust_domains = frozenset(key.trust_domain for key in self._silent)
        self._prune()

    def note(self, node: Node, since: float) -> None:
        """Add a proxy that has not sent a request since this time (seconds since the epoch)."""
        if node.workload.is_intercept:
            # Nobody misses a closed laptop. Its lease has ended.
            self.on_change()
            return
        # Use the version that it ran last. No configuration is compiled for it any more.
        last = status_row(node, node.status.applied if node.status is not None else "")
        workload = attrs.evolve(node.workload, silent=True)
        is_tunnel_end = workload.takes_tunnels or (workload.registration.tunnel and not workload.serves)
        self._silent.pop(node.key, None)
        self._silent[node.key] = SilentProxy(
            node.key.spiffe_id,
            since,
            attrs.evolve(last, published="", healthy=False),
            workload_of(node),
            (workload,) if workload.serves else (),
            (node.workload,) if is_injected(node.workload) else (),
            self._wall_clock(),
            tuple(proxy_targets((node,))),
            node.scope.labels,
            min(since, node.current_until(trio.current_time(), self._wall_clock())),
            (node.local_place,) if node.local_place else (),
            is_remote=not node.is_local,
            tunnel_end=(workload,) if is_tunnel_end else (),
        )
        self._prune()
        self._notify()

    def expire(self) -> None:
        """Remove the proxies that have been silent for a day."""
        if self._prune():
            self._notify()

    def _prune(self) -> bool:
        before = len(self._silent)
        oldest = self._wall_clock() - RETENTION_PERIOD
        for key, each in tuple(self._silent.items()):
            if each.listed_since <= oldest or len(self._silent) > MAX_SILENT_PROXIES:
                del self._silent[key]
        return len(self._silent) != before

    def drop(self, key: NodeKey) -> None:
        """Remove a proxy that has returned or unregistered, or whose pod is gone."""
        if self._silent.pop(key, None) is not None:
            self._notify()

    def keep_containers(self, machine: str, containers: Iterable[str]) -> None:
        """Remove the proxies of a Docker machine's other containers. They cannot unregister while its agent is stopped."""
        # The name of such a proxy is SERVICE-VERSION.CONTAINER.MACHINE.PORT, without underscores. A version may have dots.
        suffix = f".{machine}".replace("_", "-")
        present = tuple(f".{each}{suffix}".replace("_", "-") for each in containers)
        for key, proxy in tuple(self._silent.items()):
            name = key.name.rpartition(".")[0]
            workload = f"{proxy.node.service}-{proxy.workload.version}"
            is_container = name.endswith(suffix) and "." in name.removesuffix(suffix).removeprefix(workload)
            if is_container and not name.endswith(present):
                self.drop(key)

    def forget(self, name: str, namespace: str, *, by_pod: bool = False) -> tuple[str, ...]:
        """Remove the proxies that match a name.

        Args:
            name: The name of a proxy, as ``proxy-status`` shows it, or of its workload or service.
            namespace: The namespace for a name without one.
            by_pod: Whether the name of a pod or machine counts too.

        Returns:
            Their names with their namespaces.
        """
        silent = self._silent
        keys = [key for key, each in silent.items() if matches_proxy_name(each.node, name, namespace, by_pod=by_pod)]
        nodes = [silent.pop(key).node for key in keys]
        if nodes:
            self._notify()
        return tuple(f"{node.name}.{node.namespace}" for node in nodes)

    async def run(self) -> None:
        """Write the file shortly after every change, until cancelled."""
        await save_on_change(lambda: self._changed, self._prepare_save, "silent nodes")

    def _notify(self) -> None:
        self._changed.set()
        self._changed = trio.Event()
        self.on_change()

    def _prepare_save(self) -> Write:
        return partial(files.write, self._path, encode_json(tuple[SilentProxy, ...], tuple(self._silent.values())))


def _migrated(proxy: SilentProxy) -> SilentProxy:
    """Migration of data: up to format 13, only its registration tells what selects a proxy, and where it has run."""
    if proxy.labels or not proxy.endpoint:
        return proxy
    workload = proxy.endpoint[0]
    place = loopback_place(workload)
    # A pod may have had other labels than its registration.
    return attrs.evolve(proxy, labels=() if proxy.injected else workload.labels, local_place=(place,) if place else ())
