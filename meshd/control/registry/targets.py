"""The proxies and control planes as targets of Prometheus' HTTP service discovery. Pure.

In the address of a target, an empty host means all addresses of the control plane's machine.

Source: Prometheus' "Writing HTTP Service Discovery".
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress

import attrs

from meshd.config.model.proxy import peer_of
from meshd.control.peers.table import Peer
from meshd.control.registry.status import Node
from meshd.errors import ConfigError
from meshd.net.address import Address, is_ip_literal, is_loopback, is_private_address, is_wildcard_host
from meshd.protocol.messages.admin import CONTROL_JOB, METRICS, RELAY
from meshd.protocol.messages.proxy import CONTROL_NAMESPACE, Registration
from meshd.protocol.snapshot.instances import is_machine_local

RELAYED = ":0"
"""The address of a proxy whose metrics the control plane relays. It is stored in the shared state."""


@attrs.frozen
class Target:
    """A page with metrics, and the labels for its series."""

    address: str
    name: str
    kind: str
    """``sidecar``, ``gateway`` or ``control``."""
    service: str
    namespace: str
    version: str = ""

    @property
    def full_name(self) -> str:
        """The name of its proxy in the whole mesh."""
        return f"{self.name}.{self.namespace}"


@attrs.frozen
class Relay:
    """Where one Prometheus reads the relayed metrics."""

    address: str
    path_of: Callable[[str], str]
    """Gets the full name of a proxy."""


def locate_metrics(registration: Registration, bound: str, caller: str, *, is_private: bool = False) -> Registration:
    """Return the registration with an address for Prometheus that is valid on the control plane's machine, or none.

    Args:
        registration: The registration of a proxy.
        bound: The address at which the proxy listens, or ``RELAY``; "" if it has none.
        caller: The address from which the proxy connects; "" if it runs on this machine.
        is_private: Whether the proxy refuses clients with public addresses.
    """
    if bound == RELAY or (bound and registration.tunnel):
        return attrs.evolve(registration, metrics=RELAYED)
    # Python refuses to convert a port with thousands of digits.
    with suppress(ConfigError, ValueError):
        address = Address.parse(bound)
        if is_wildcard_host(address.host):
            host = registration.address if _is_routable(registration.address) else caller
            if is_private and caller and not is_private_address(host):
                # Prometheus would call a public address from its own public one.
                return attrs.evolve(registration, metrics=RELAYED)
            return attrs.evolve(registration, metrics=str(Address(host, address.port)))
        # Here, the loopback address of another machine belongs to another process.
        if _is_routable(address.host) or (not caller and is_ip_literal(address.host)):
            return attrs.evolve(registration, metrics=str(address))
    return attrs.evolve(registration, metrics="")


def _is_routable(host: str) -> bool:
    """Whether a host is an IP address that means the same on all machines. A name could resolve to any other one."""
    return is_ip_literal(host) and not is_machine_local(host)


def proxy_targets(nodes: Iterable[Node]) -> Iterator[Target]:
    """Yield the proxies that have registered an address for their metrics."""
    for node in nodes:
        scope, registration = node.scope, node.workload.registration
        if registration.metrics:
            peer = peer_of(dict(scope.labels), workload=scope.name, namespace=scope.namespace, principal="")
            service = registration.service or peer.app or registration.group or scope.service_account
            yield Target(registration.metrics, node.key.name, registration.kind, service, scope.namespace, peer.version)


def control_targets(local: Peer, others: Iterable[Peer]) -> Iterator[Target]:
    """Yield the control planes whose consoles this machine can reach."""
    for peer in (local, *others):
        if not peer.console:
            continue
        address = Address.parse(peer.console)
        is_here = peer.name.rpartition(":")[0] == local.name.rpartition(":")[0]
        if is_wildcard_host(address.host):
            address = Address("" if is_here else Address.parse(peer.address).host, address.port)
        if is_here or not is_loopback(address.host):
            yield Target(str(address), peer.name, "control", CONTROL_JOB, CONTROL_NAMESPACE)


def encode_targets(targets: Iterable[Target], reached: str, relay: Relay, *, is_local: bool) -> bytes:
    """Return the response for one Prometheus.

    Args:
        targets: If several have one address, the first one counts: a new proxy may have the port of a crashed one.
        reached: The address at which Prometheus has reached the control plane.
        relay: For the targets without an address of their own.
        is_local: Whether Prometheus runs on the control plane's machine.
    """
    groups: dict[str, dict[str, object]] = {}
    for target in targets:
        labels = _labels(target)
        if target.address == RELAYED:
            name = target.full_name
            labels |= {"instance": name, "relayed": "true", "__metrics_path__": relay.path_of(name)}
            groups.setdefault(name, {"targets": [relay.address], "labels": labels})
            continue
        address = Address.parse(target.address)
        if is_local or not is_loopback(address.host):
            instance = str(Address(address.host or reached, address.port))
            groups.setdefault(instance, {"targets": [instance], "labels": labels})
    return json.dumps([groups[instance] for instance in sorted(groups)]).encode()


def _labels(target: Target) -> dict[str, str]:
    labels = {"service": target.service, "namespace": target.namespace, "version": target.version}
    if target.kind == "control":
        labels |= {"job": CONTROL_JOB, "__metrics_path__": "/metrics"}
    else:
        labels |= {"proxy": target.name, "__metrics_path__": METRICS}
    return {name: value for name, value in labels.items() if value}
