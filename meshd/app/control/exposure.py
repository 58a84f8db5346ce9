"""Warns in ``meshd check`` if clients can reach a protected service around its gateway.

The node agent reports the published ports of containers (``features/docker/capture/problems.py``).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from meshd.analysis.protections.exposure import admits_anybody, protected_endpoints
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.control.health.lines import report
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node
from meshd.net.address import is_loopback
from meshd.protocol.messages.health import PROXIES, WARNING, Line
from meshd.protocol.snapshot.root import Snapshot


def check_exposure(
    publisher: Publisher[Any, ProxyAttributes], registry: Nodes, nodes: Sequence[Node]
) -> Iterator[Line]:
    """Check these sidecars against the gateways of all control planes."""
    gateways = {node.scope: node for node in registry.local_and_remote if node.scope.kind == GATEWAY}
    by_host: dict[str, set[tuple[int, str, str]]] = {}
    for gateway in gateways.values():
        for (host, port), paths in protected_endpoints(_halves(publisher, gateway)).items():
            by_host.setdefault(host, set()).update((port, path, name) for path, name in paths.items())
    sidecars, applications = set(), set()
    for node in nodes:
        registration = node.workload.registration
        if registration.ports or not registration.inbound_port:
            continue
        is_reachable = registration.anywhere or not is_loopback(registration.address)
        for port, path, name in by_host.get(node.workload.address, ()):
            # A captured workload has the ports of its application, and no other sidecar has its address.
            if registration.app_port and port != registration.inbound_port:
                continue
            if is_reachable and admits_anybody(_halves(publisher, node), registration.app_port or port, path):
                sidecars.add(f"{node.full_name}: port {port} bypasses {name}")
            if node.has_open_application:
                applications.add(f"{node.full_name}: port {registration.app_port} bypasses {name}")
    text = "some protected services can be reached around their gateway, because"
    hint = "set `mode: STRICT` in a PeerAuthentication; on the gateway's machine, --inbound 127.0.0.1:PORT is enough"
    yield from report(PROXIES, WARNING, f"{text} their sidecar accepts plaintext", sorted(sidecars), hint)
    hint = "let the application listen only on 127.0.0.1"
    yield from report(PROXIES, WARNING, f"{text} their application listens on the network", sorted(applications), hint)


def _halves(publisher: Publisher[Any, ProxyAttributes], node: Node) -> tuple[Snapshot, ...]:
    published = publisher.usable(node.scope)
    return () if published is None else published.halves
