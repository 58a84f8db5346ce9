"""Kubernetes clusters that join or leave while the control plane runs, and the metrics of all its sources."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import Final, NamedTuple

import attrs

from meshd.app.kubeconfig import KubeAccess, read_kubeconfig
from meshd.config.documents.source import Entry, ListedClusters, Source, SourceSet
from meshd.config.kinds.problems import MissingKind, MissingTarget
from meshd.config.model.discovery.clusters import RemoteCluster, remote_clusters
from meshd.config.model.discovery.localities import NETWORK
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document
from meshd.control.sources.gateway_dns import GatewayNames
from meshd.control.sources.merger import SourceMerger
from meshd.control.sources.supervisor import State, Supervisor
from meshd.errors import ConfigError
from meshd.incremental.persistent import difference
from meshd.telemetry.metrics.prometheus import Registry

logger = logging.getLogger(__name__)

CLUSTER_IDS = "cluster-ids"
"""The directory for the files of ``ClusterIdentity``."""

SOURCE_KINDS: Final = frozenset({"Secret", "Service", "Gateway", "ConfigMap"})
"""Kinds that may name a cluster, or a gateway whose name must be resolved."""


class SourceMetrics:
    """These metrics have a series for each source from the start until its removal."""

    def __init__(self, registry: Registry, supervisor: Supervisor) -> None:
        self.supervisor = supervisor
        self._objects = registry.gauge(
            "meshd_control_source_objects", "Number of valid resources in the last update of a source.", ("source",)
        )
        self._working = registry.gauge(
            "meshd_control_source_working", "1 while a source responds, else 0.", ("source",)
        )
        self._failures = registry.counter(
            "meshd_control_source_failures_total", "Number of failures of a source.", ("source",)
        )
        for name in supervisor.status:
            self.follow(name)

    def follow(self, name: str) -> None:
        """Add a source."""
        status = self.supervisor.status
        self._objects.labels(name).follow(lambda: status[name].objects)
        self._working.labels(name).follow(lambda: status[name].state is State.WORKING)
        self._failures.labels(name).follow(lambda: status[name].failures)

    def forget(self, name: str) -> None:
        """Remove a source."""
        for family in (self._objects, self._working, self._failures):
            family.forget(lambda labels: labels == (name,))


class Sources(NamedTuple):
    """The parts that manage the sources of a control plane."""

    store: str
    """The source whose Secrets name other clusters."""
    merger: SourceMerger
    supervisor: Supervisor
    metrics: SourceMetrics


def _may_change_sources(before: SourceSet | None, after: SourceSet) -> bool:
    """Whether the new set of a source may change the other sources."""
    if before is None or before.uncertain != after.uncertain:
        return True
    old, new = (
        [each for each in side if _may_name_sources(each)] for side in difference(before.entries, after.entries)
    )
    # Most resources stay the same when a store is read again.
    return old != new


def _may_name_sources(entry: Entry) -> bool:
    if entry.key is None or entry.key.kind not in SOURCE_KINDS:
        return False
    # Only the Services of gateways between networks count.
    return entry.key.kind != "Service" or entry.document is None or NETWORK in entry.document.labels


class _Listing(NamedTuple):
    """The fields of a ``SourceSet`` that say whether it has all objects of a cluster."""

    cluster: str | None = ""
    listed: bool = False


def _listed_clusters(sources: Mapping[str, _Listing]) -> set[str]:
    return {name for name, listing in sources.items() if listing.listed}


def source_name(cluster: str) -> str:
    """The name of a cluster's source."""
    return f"cluster {cluster}"


def cluster_access(cluster: RemoteCluster) -> KubeAccess:
    """The address of a cluster's API server.

    Raises:
        ConfigError: its kubeconfig is not valid.
    """
    try:
        return read_kubeconfig(cluster.kubeconfig, None)
    except ConfigError as error:
        raise ConfigError(f"{cluster.secret}, kubeconfig of {cluster.name}: {error}") from error


@attrs.define(eq=False)
class RemoteClusters:
    """Reads the resources of all sources, and adds or removes the sources that they name: clusters and gateway names."""

    home: str
    """The control plane's own cluster, which needs no Secret."""
    make: Callable[[str, Callable[[], KubeAccess]], Source]
    """Creates the source of a cluster by its name. The address may change later."""
    names: GatewayNames
    sources: Sources
    forget: Callable[[str], None]
    """Called for a cluster that has left, so that a new one may join with its name."""
    _joined: dict[str, RemoteCluster] = attrs.field(factory=dict, init=False)
    _sets: dict[str, SourceSet] = attrs.field(factory=dict, init=False)
    """The last set of each source."""
    _listed: dict[str, _Listing] = attrs.field(factory=dict, init=False)
    """The listing in the last set of each source."""
    _merged: dict[str, _Listing] = attrs.field(factory=dict, init=False)
    """The same for the sets that are in force."""

    def accept(self, incoming: SourceSet) -> None:
        """Handle the new resources of a source. At a start, the control plane waits for the sources that they add."""
        self.sources.merger.accept(incoming)
        self._listed[incoming.name] = _Listing(incoming.cluster, incoming.listed)
        if incoming.name == self.names.name:
            return
        before, self._sets[incoming.name] = self._sets.get(incoming.name), incoming
        if not _may_change_sources(before, incoming):
            return
        documents = self.sources.merger.in_force(incoming.name)
        if incoming.name == self.sources.store:
            self._update_clusters(documents)
        named = self.names.set_resources(incoming.name, documents)
        if named and self.names.name not in self.sources.supervisor.status:
            self._add(self.names)
        elif named and self.names.is_outdated:
            self.sources.merger.expect(self.names.name)

    def note_merge(self) -> bool:
        """Record that the last sets of all sources are in force. Return whether this may change ``listed``."""
        before, self._merged = self._merged, dict(self._listed)
        return _listed_clusters(before) != _listed_clusters(self._merged)

    def listed(self) -> ListedClusters:
        """The clusters whose present Pods and Services are in force."""
        names, complete = set(), True
        for name, status in self.sources.supervisor.status.items():
            # A source that has not responded yet may be a cluster.
            cluster, listed = self._merged.get(name, _Listing())
            if cluster is None:
                continue
            if listed and status.state is State.WORKING:
                names.add(cluster)
            else:
                complete = False
        return ListedClusters(frozenset(names), complete)

    def _add(self, source: Source) -> None:
        self.sources.merger.expect(source.name)
        self.sources.supervisor.add(source)
        self.sources.metrics.follow(source.name)

    def _remove(self, name: str) -> None:
        self.sources.supervisor.remove(name)
        self.sources.metrics.forget(name)
        self.sources.merger.leave(name)
        self.names.set_resources(name, ())
        self._sets.pop(name, None)
        self._listed.pop(name, None)

    def _update_clusters(self, documents: Iterable[Document]) -> None:
        """Handle the new resources of the store."""
        before = self._joined
        self._joined = {each.name: each for each in remote_clusters(documents, self.home)}
        for name in before.keys() - self._joined.keys():
            self._remove(source_name(name))
            self.forget(name)
            logger.info("a cluster has left the mesh", extra={"cluster": name})
        for name, cluster in self._joined.items():
            extra = {"cluster": name, "by": cluster.secret}
            if name not in before:
                self._add(self.make(name, partial(self._access, name)))
                logger.info("a cluster has joined the mesh", extra=extra)
            elif cluster.kubeconfig != before[name].kubeconfig:
                self.sources.supervisor.restart(source_name(name))
                logger.info("the access to a cluster has changed", extra=extra)

    @property
    def accesses(self) -> Mapping[str, Callable[[], KubeAccess]]:
        """The current address of each API server, by the cluster's name."""
        return {name: partial(self._access, name) for name in self._joined}

    def is_relevant(self, finding: Finding) -> bool:
        """Whether to keep a finding.

        No resource defines the name of the own cluster, but MeshNetworks may contain it.
        """
        return finding.missing != MissingTarget(MissingKind.CLUSTER, self.home)

    def _access(self, name: str) -> KubeAccess:
        if name not in self._joined:
            raise ConfigError(f"the cluster {name} has left the mesh")
        return cluster_access(self._joined[name])
