"""The names and ports that Istio would give to listeners, filter chains and route tables, and the tests for them. Pure.

A gateway of Istio listens on 8080 for a server at port 80, and meshd may listen on any port. A patch may name each one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.envoy.listeners import WILDCARD_HOST, is_capturing
from meshd.protocol.snapshot.envoy import ISTIO_PORTS, ListenerCondition, RouteCondition
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.names import parse_cluster_name

ISTIO_INBOUND_PORT: Final = 15006


@attrs.frozen
class ChainPlace:
    """A filter chain, as the conditions of patches see it."""

    ports: frozenset[int]
    names: tuple[str, ...] = ()
    server_names: tuple[str, ...] = ()
    transport: str = ""
    protocols: tuple[str, ...] = ()

    def matches(self, condition: ListenerCondition) -> bool:
        """Whether a patch for its listener selects it."""
        return (
            {condition.port, condition.destination_port} <= {0, *self.ports}
            and condition.chain in {"", *self.names}
            and condition.server_name in {"", *self.server_names}
            and condition.transport in {"", self.transport}
            and set(condition.protocols) <= set(self.protocols)
        )


@attrs.frozen
class ListenerPlace:
    """A listener. ``virtual``: its filter chains have the ports, as in ``virtualInbound``."""

    direction: Direction
    names: frozenset[str]
    ports: frozenset[int]
    virtual: bool = False

    def matches(self, condition: ListenerCondition, *, whole: bool = False) -> bool:
        """Whether a patch selects it. ``whole``: the patch changes the listener itself."""
        return condition.name in {"", *self.names} and (
            condition.port in {0, *self.ports} or (self.virtual and not whole)
        )


@attrs.frozen
class TablePlace:
    """A route table, or one virtual host of an explicit proxy."""

    direction: Direction
    name: str
    ports: frozenset[int]

    def matches(self, condition: RouteCondition) -> bool:
        """Whether a patch selects it."""
        names = {"", self.name}
        if self.name.startswith("http."):
            names |= {f"http.{port}" for port in self.ports}
        elif not self.name:
            names |= set(map(str, self.ports))
        namespace, _, gateway = condition.gateway.partition("/")
        # Istio reads the port name and the Gateway from the name of the table, and only at gateways.
        at_gateway = self.direction is Direction.GATEWAY
        return (
            condition.port in {0, *self.ports}
            and condition.table in names
            and not (at_gateway and condition.port_name and f".{condition.port_name}." not in self.name)
            and not (at_gateway and condition.gateway and f".{gateway}.{namespace}." not in f"{self.name}.")
        )


def listener_place(listener: Listener, listeners: Iterable[Listener]) -> ListenerPlace:
    """The place of one of the ``listeners`` of a snapshot."""
    ports = {listener.port, *listener.server_ports}
    if listener.direction is Direction.GATEWAY:
        ports |= {ISTIO_PORTS[each] for each in ports & ISTIO_PORTS.keys()} - {each.port for each in listeners}
    elif listener.direction is Direction.INBOUND:
        ports |= {ISTIO_INBOUND_PORT} if is_capturing(listener) else {listener.default_destination_port}
    elif not is_capturing(listener):
        # A port of ``--bind`` stands for the port of its service.
        ports |= {port for chain in listener.every_chain for port in _service_ports(chain)}
    # In Istio, the listener of the port has the calls that one for a service gets here.
    host = "" if listener.service else listener.host
    names = {listener.name, *(f"{host or WILDCARD_HOST}_{port}" for port in ports)}
    return ListenerPlace(
        listener.direction, frozenset(names), frozenset(ports), listener.direction is Direction.INBOUND
    )


def _service_ports(chain: FilterChain) -> Iterable[int]:
    if chain.http is not None:
        return ports_in_name(chain.http.route_table)
    names = (parse_cluster_name(name) for name, _ in (chain.tcp.clusters if chain.tcp is not None else ()))
    return [port for each in names if each is not None for port in ports_in_name(each.port)]


def chain_place(listener: ListenerPlace, chain: FilterChain, port: int = 0) -> ChainPlace:
    """The place of a filter chain. ``port`` is the application's port for which it stands, if it names none."""
    match = chain.match
    return ChainPlace(
        frozenset({match.destination_port or port}) if listener.virtual else listener.ports,
        chain.patch_names,
        match.server_names,
        match.transport_protocol or ("tls" if chain.tls is not None or match.server_names else ""),
        match.application_protocols,
    )


def ports_in_name(name: str) -> frozenset[int]:
    """The port of a sidecar's route table or of a domain: ``9080``, ``reviews:9080`` or ``inbound|9080||``."""
    port = name.removeprefix("inbound|").rstrip("|").rpartition(":")[2]
    return frozenset({int(port)} if port.isdecimal() else ())
