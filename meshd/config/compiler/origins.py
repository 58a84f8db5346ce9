"""Finds the resources of listeners, filter chains and clusters. Snapshots do not name them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import cached_property
from typing import Final

import attrs

from meshd.config.compiler.policies.selection import policies_for_workload
from meshd.config.compiler.servers import GatewayServerOnPort, servers_of
from meshd.config.compiler.usage import Part
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.networking.entries import ServiceEntry
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.routing.rules import DestinationRules
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.route import VirtualHost
from meshd.units import KIB

MAX_PLAIN_CLUSTER_SIZE: Final = 4 * KIB
"""The size of a larger cluster comes from its DestinationRule."""


@attrs.frozen(eq=False)
class Origins:
    """The resources of one mesh, as in ``Gateway shop/public``."""

    mesh: Mesh
    documents: Iterable[Document]

    @cached_property
    def _rules(self) -> DestinationRules:
        return DestinationRules(self.mesh)

    @cached_property
    def _entries(self) -> Mapping[tuple[str, str], str]:
        entries = [each for each in self.documents if isinstance(each.resource, ServiceEntry)]
        entries.sort(key=lambda each: len(each.resource.ports) * max(1, len(each.resource.endpoints)))
        return {(host, each.namespace): str(each) for each in entries for host in each.resource.hosts}

    def of_report(self, part: str, scope: ProxyAttributes) -> str:
        """The resource of a part that a proxy reports, such as ``listener NAME``. Unknown parts keep their names."""
        if part.startswith("issuer "):
            return self._of_issuer(part.removeprefix("issuer "), scope) or part
        kind, _, name = part.rpartition(" ")
        if kind == "cluster":
            return self._of_cluster(name, scope, by_rule=True) or part
        if kind not in {"listener", "filter chain"}:
            return part
        if scope.kind != GATEWAY:
            # An outbound chain has the name of its cluster.
            return self._of_cluster(name, scope, by_rule=False) or part
        for each in servers_of(self.mesh.gateways, scope, targets_of(self.mesh, scope)):
            if name in {each.table, *(names.listener(bind, each.port) for bind in (each.server.bind, each.address[0]))}:
                return _gateway_of(each)
        return part

    def of_size(self, scope: ProxyAttributes, part: Part, weight: int) -> str:
        """The resource that gives a part its weight; "" if there is no single one."""
        match part:
            case Cluster():
                return self._of_cluster(part.name, scope, by_rule=weight > MAX_PLAIN_CLUSTER_SIZE)
            case EndpointGroup():
                return self._of_cluster(part.cluster, scope, by_rule=False)
            case VirtualHost() | Listener():
                return self._of_cluster(names.outbound_cluster(0, "", part.service), scope, by_rule=False)
        return part

    def _of_issuer(self, issuer: str, scope: ProxyAttributes) -> str:
        policies = self.mesh.request_authentications
        selected = policies_for_workload(policies, scope.namespace, scope.labels, self.mesh.root_namespace)
        # The others may be attached to the proxy with ``targetRefs``.
        for policy in (*selected, *(policy for policy in policies if policy.namespace == scope.namespace)):
            if any(rule.issuer == issuer for rule in policy.resource.jwtRules):
                return str(policy)
        return ""

    def _of_cluster(self, name: str, scope: ProxyAttributes, *, by_rule: bool) -> str:
        parts = names.parse_cluster_name(name)
        if parts is None or (service := self.mesh.named_service(parts.host, scope.namespace)) is None:
            return ""
        for rule in self._rules.find(service, scope.namespace, scope.labels) if by_rule or parts.subset else ():
            spec = rule.resource
            if any(each.name == parts.subset for each in spec.subsets) if parts.subset else spec.trafficPolicy:
                return str(rule)
        if service.registry:
            return f"Service {service.namespace}/{service.name}"
        return self._entries.get((service.host, service.namespace), "")


def _gateway_of(server: GatewayServerOnPort) -> str:
    parent = server.gateway.parent
    return str(server.gateway) if parent is None else f"Gateway {parent.namespace}/{parent.name}"
