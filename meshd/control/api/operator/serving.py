"""Collects what the proxies should serve, and which of them do, for ``meshd check``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any, NamedTuple

from meshd.config.kinds.fields import Map
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME, GATEWAY_SERVICE
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.replacement import (
    selects_labels,
)
from meshd.config.model.secrets import acme_grants, may_have_key, split_secret_name
from meshd.control.api.proxy.handlers import SecretLookup
from meshd.control.api.served_certs import ServingProxy
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node
from meshd.grouping import grouped
from meshd.protocol.messages.proxy import GatewayNode
from meshd.protocol.snapshot.root import ACME_CERTIFICATE
from meshd.text import first_names


def serving_proxies(
    publisher: Publisher[Any, ProxyAttributes], secrets: SecretLookup, connected: Iterable[Node]
) -> Iterator[ServingProxy]:
    """Yield those of the connected proxies that have certificates for clients outside the mesh."""
    mesh = publisher.mesh
    granted = (
        acme_grants(mesh.gateways, mesh.root_namespace, mesh.ordered_certificates.owners)
        if isinstance(mesh, Mesh) and mesh.ordered_certificates
        else ()
    )
    for node in connected:
        # A proxy without a configuration serves nothing, and has a line of its own.
        is_serving = node.status is not None and node.status.applied
        published = publisher.usable(node.scope) if is_serving else None
        if published is not None and published.servers:
            namespace, account = node.workload.namespace, node.workload.service_account
            automatic = (name for each in published.servers for name in each.names if name.startswith(ACME_CERTIFICATE))
            denied = {name for name in automatic if not may_have_key(namespace, account, name, granted)}
            for name, version in published.secrets.items():
                # Only --secret-rbac leaves out the version of a Secret that exists.
                secret = None if version else secrets(node.scope, name)
                if secret is not None and not secret.key:
                    denied.add(name)
            yield ServingProxy(
                node.full_name,
                published.servers,
                partial(secrets, node.scope),
                partial(_secret_name, namespace),
                node.certificates.rows,
                namespace=namespace,
                delivered=frozenset(published.secrets),
                denied=frozenset(denied),
            )


def gateway_nodes(nodes: Iterable[Node]) -> Iterator[GatewayNode]:
    """Yield the gateways among the proxies."""
    for node in nodes:
        if node.scope.kind == GATEWAY:
            labels = tuple(map("=".join, node.scope.labels))
            yield GatewayNode(*node.row_key, labels, node.workload.registration.listen_ports)


class UnservedGateways(NamedTuple):
    """The Gateways that select no proxy of the mesh."""

    descriptions: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()


def unserved_gateways(mesh: object, nodes: Nodes) -> UnservedGateways:
    """Describe the Gateways that select no proxy."""
    if not isinstance(mesh, Mesh):
        return UnservedGateways()
    proxies = [dict(node.scope.labels) for node in nodes.local_and_remote if node.scope.kind == GATEWAY]
    names = {labels[GATEWAY_NAME] for labels in proxies if GATEWAY_NAME in labels}
    by_selector = grouped(
        (
            Map({GATEWAY_NAME: each.parent.name})
            if each.parent is not None and each.parent.is_dedicated
            else each.resource.selector,
            each,
        )
        for each in mesh.gateways
        if GATEWAY_SERVICE not in each.annotations and (each.parent is None or each.parent.name not in names)
    )
    # The gateway in a pod may belong to another mesh.
    pods = (each.labels for each in nodes.documents if each.kind == "Pod")
    unserved = [each for each in by_selector if not any(selects_labels(each.items(), labels) for labels in proxies)]
    for labels in pods if unserved else ():
        unserved = [each for each in unserved if not selects_labels(each.items(), labels)]
    descriptions, ports = [], set[int]()
    for selector in unserved:
        gateways = by_selector[selector]
        labels_text = " ".join(map("=".join, sorted(selector.items()))) or "any labels"
        descriptions.append(f"{first_names(sorted(set(map(str, gateways))), 1)}: {labels_text}")
        ports.update(server.port.number for gateway in gateways for server in gateway.resource.servers)
    return UnservedGateways(tuple(descriptions), tuple(sorted(ports)))


def _secret_name(namespace: str, name: str) -> str:
    """Return the namespace and name of a Secret for operators."""
    return "/".join(split_secret_name(name, namespace) or (name,))
