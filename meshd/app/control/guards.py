"""Connects the guards of changes with the parts of a control plane."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

import attrs

from meshd.analysis.traffic.changes import ChangedResources
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import routed_hosts
from meshd.config.yaml.document import Document
from meshd.control.api.context import ApiContext
from meshd.control.graph.builder import report_interval
from meshd.control.registry.status import workload_of
from meshd.control.releases.guards import ChangeGuards
from meshd.control.releases.rises import Scope
from meshd.control.sources.sidecars.workloads import ORIGIN
from meshd.protocol.messages.calls import CallKind

GUARDS_DIRECTORY: Final = "guards"
CONNECTION_KINDS: Final = frozenset({"Gateway", "ListenerSet", "PeerAuthentication", "Secret"})
"""The kinds that decide whether a client can connect."""


def with_guards(context: ApiContext) -> ApiContext:
    """Return the parts of the API with the guards."""
    assert context.changer is not None
    guards = ChangeGuards(
        context.changer,
        context.graph,
        context.authority.state / GUARDS_DIRECTORY,
        context.wall_clock,
        name=lambda: context.peers.local().name,
        interval=lambda: report_interval(len(context.nodes)),
        scope_of=partial(_scope_of, context),
    )
    return attrs.evolve(context, guards=guards)


def _scope_of(context: ApiContext, old: Sequence[Document], new: Sequence[Document]) -> Scope:
    mesh = context.publisher.mesh
    if not isinstance(mesh, Mesh):
        return Scope(everything=True)
    before, after = ([each for each in side if each.origin != ORIGIN] for side in (old, new))
    changed = ChangedResources.between(before, after, mesh.root_namespace)
    connections = any(each.kind in CONNECTION_KINDS for each in changed.resources)
    if changed.everything:
        return Scope(everything=True, connections=connections)
    called = {node.service for node in context.graph.nodes.values() if node.service in mesh.by_host}
    hosts = {host for host in called if changed.may_affect(CallKind(host, 0), mesh)}
    hosts.update(changed.hosts, *map(_destinations, changed.resources))
    callers = {
        workload_of(node).id
        for namespace, labels in changed.workloads
        for node in context.nodes.local_and_remote
        if node.scope.namespace == namespace and selects(labels, dict(node.scope.labels))
    }
    return Scope(hosts=tuple(sorted(hosts)), callers=tuple(sorted(callers)), connections=connections)


def _destinations(document: Document) -> set[str]:
    rule = document.resource
    return routed_hosts(NamedResource.of(document, rule)) if isinstance(rule, VirtualService) else set()
