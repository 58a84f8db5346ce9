"""Closes the ways around a gateway's protection that lead through the port of a container, and reports the others.

The node agent reports the published ports that stay open (``features/docker/capture/problems.py``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import attrs

from meshd.analysis.analyzers.meshd.protections import UNPROTECTED_WAY
from meshd.analysis.analyzers.suppression import without_suppressed_findings
from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.protections.coverage import CompiledProxies, Coverage
from meshd.analysis.protections.exposure import admits_anybody, gateway_only_ports, protected_endpoints
from meshd.config.compiler.policies.authn import peer_authentications_for
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.replacement import selects_labels
from meshd.config.model.resource import selector_labels
from meshd.config.yaml.document import Document
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node
from meshd.control.store.waiting import any_deleted
from meshd.grouping import grouped
from meshd.net.address import is_loopback
from meshd.net.owners import Contained, Owner
from meshd.protocol.messages.docker import BEHIND_PASSWORD
from meshd.protocol.snapshot.root import Snapshot
from meshd.text import first_names

_Protected = tuple[int, str, str]
"""The port of an endpoint, a path, and the protection that a gateway has for it."""
_PLAINTEXT = (
    "the sidecar accepts plaintext; set `mode: STRICT` in a PeerAuthentication, or on the gateway's machine use "
    "--inbound 127.0.0.1:PORT"
)
_OPENED_PORT = (
    "the container accepts plaintext from other machines; remove the port from portLevelMtls, or set its mode to STRICT"
)
_OPEN_APPLICATION = "the application listens on the network; let it listen only on 127.0.0.1"


def may_close_ports(mesh: Mesh) -> bool:
    """Whether it has any resource that can ask for a login."""
    return bool(mesh.extensions or mesh.authorization_policies)


@attrs.define(eq=False)
class ContainerPorts:
    """Decides ``Mesh.gateway_only_ports``. Docker may publish any port of a container."""

    _nodes: Nodes
    _compiled: CompiledProxies | None = attrs.field(default=None, init=False)
    _ports: frozenset[tuple[str, str, int]] = attrs.field(default=frozenset(), init=False)

    def close(self, mesh: Mesh, documents: Sequence[Document]) -> Mesh:
        """The mesh in which the containers behind a gateway's protection refuse the plaintext of other machines."""
        workloads = self._nodes.endpoints
        has_containers = self._ports or any(workload.registration.ports for workload in workloads)
        if not has_containers or not may_close_ports(mesh):
            self._compiled, self._ports = None, frozenset()
            return mesh
        # A stopped container keeps its ports, so that its successor is never open.
        processes = {
            (workload.namespace, workload.registration.service)
            for workload in workloads
            if workload.registration.inbound_port and not workload.registration.ports
        }
        proxies = tuple(node.scope for node in self._nodes.local_and_remote)
        with Contained(Owner.JOB, "analysis"):
            config = MeshConfiguration(tuple(documents), mesh, complete=True, proxies=proxies)
            coverage = Coverage(config, self._compiled)
            self._ports = frozenset(port for port in gateway_only_ports(coverage) if port[:2] not in processes)
            self._compiled = coverage.compiled
        return attrs.evolve(mesh, gateway_only_ports=self._ports)


async def exposure_findings(
    publisher: Publisher[Any, ProxyAttributes], nodes: Nodes, documents: Sequence[Document]
) -> tuple[Finding, ...]:
    """The errors of the protections that clients can bypass at the sidecars of this control plane."""
    gateways = {node.scope: node for node in nodes.local_and_remote if node.scope.kind == GATEWAY}
    await publisher.catch_up(gateways)
    by_host: dict[str, set[_Protected]] = {}
    for gateway in gateways.values():
        for (host, port), paths in protected_endpoints(_halves(publisher, gateway)).items():
            by_host.setdefault(host, set()).update((port, path, name) for path, name in paths.items())
    sidecars = [node for node in nodes if node.workload.address in by_host]
    await publisher.catch_up(node.scope for node in sidecars)
    protected = _protected_at(sidecars, by_host)
    places = grouped(place for node, its in protected for place in _open_places(publisher, node, its))
    if not places:
        return ()
    resources = {resource for resource, _ in places}
    protections = {str(document.key): document for document in documents if str(document.key) in resources}
    findings = [
        _bypass_finding(protections[resource], cause, listed, publisher.mesh)
        for (resource, cause), listed in sorted(places.items())
        if resource in protections
    ]
    return without_suppressed_findings(findings, protections.values())


def _protected_at(
    sidecars: Sequence[Node], by_host: Mapping[str, set[_Protected]]
) -> Iterator[tuple[Node, list[_Protected]]]:
    """Sidecars can share the address of their machine. The port of a container leads to no other one."""
    taken = {(node.workload.address, port) for node in sidecars for port in _container_ports(node)}
    for node in sidecars:
        address, own = node.workload.address, _container_ports(node)
        yield node, [each for each in by_host[address] if each[0] in own or (address, each[0]) not in taken]


def _container_ports(node: Node) -> dict[int, int]:
    """The ports of the application, by those to which callers connect."""
    return {port.inbound_port or port.number: port.number for port in node.workload.registration.ports}


def _bypass_finding(protection: Document, cause: str, ports: Sequence[tuple[Node, int]], mesh: Mesh | None) -> Finding:
    names = sorted({f"port {port} of {node.full_name}" for node, port in ports})
    message = f"requests can bypass this policy at {first_names(names)}: {cause}"
    finding = Finding(UNPROTECTED_WAY.code, Level.ERROR, message, str(protection.key), protection.origin)
    if cause == _OPEN_APPLICATION or mesh is None:
        return finding
    deciding = (name for node, _ in ports for name in _peer_authentications(mesh, node.scope))
    return attrs.evolve(finding, opened_by=tuple(dict.fromkeys(deciding)))


def _peer_authentications(mesh: Mesh, scope: ProxyAttributes) -> Iterator[str]:
    for policy in peer_authentications_for(mesh.peer_authentications, scope.namespace, mesh.root_namespace):
        if selects_labels(selector_labels(policy.resource).items(), dict(scope.labels)):
            yield str(policy)
    for namespace in (scope.namespace, mesh.root_namespace):
        yield any_deleted(f"PeerAuthentication {namespace}/")


def _open_places(
    publisher: Publisher[Any, ProxyAttributes], node: Node, protected: Iterable[_Protected]
) -> Iterator[tuple[tuple[str, str], tuple[Node, int]]]:
    """Each protection that a sidecar leaves open, with the cause, and the port."""
    registration = node.workload.registration
    if registration.ports:
        yield from _open_container_ports(publisher, node, protected)
        return
    if not registration.inbound_port:
        return
    is_reachable = registration.anywhere or not is_loopback(registration.address)
    for port, path, name in protected:
        # A captured workload has the ports of its application, and no other sidecar has its address.
        if registration.app_port and port != registration.inbound_port:
            continue
        if is_reachable and admits_anybody(_halves(publisher, node), registration.app_port or port, path):
            yield (name, _PLAINTEXT), (node, port)
        if node.has_open_application:
            yield (name, _OPEN_APPLICATION), (node, registration.app_port)


def _open_container_ports(
    publisher: Publisher[Any, ProxyAttributes], node: Node, protected: Iterable[_Protected]
) -> Iterator[tuple[tuple[str, str], tuple[Node, int]]]:
    """``ContainerPorts`` has closed these ports, unless a PeerAuthentication opens them."""
    if BEHIND_PASSWORD in node.scope.labels:
        # Its agent reports this, and nobody could hide a finding about the Password of a label.
        return
    numbers = _container_ports(node)
    for port, path, name in protected:
        if port in numbers and admits_anybody(_halves(publisher, node), numbers[port], path):
            yield (name, _OPENED_PORT), (node, numbers[port])


def _halves(publisher: Publisher[Any, ProxyAttributes], node: Node) -> tuple[Snapshot, ...]:
    published = publisher.usable(node.scope)
    return () if published is None else published.halves
