"""Envoy is told of filter chains so that it takes the one that meshd takes."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import product

import attrs
import pytest

from meshd.envoy.context import EnvoySockets, TranslationContext
from meshd.envoy.filters.admission import Admission
from meshd.envoy.filters.rbac import ConnectionOrigin
from meshd.envoy.http import FilterChainContext
from meshd.envoy.listeners import is_capturing, matched_chains, tcp_filters
from meshd.errors import ConfigError
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.cluster import Cluster, ConnectionLimits, Discovery
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from tests.support.builders.configurations import golden_snapshot

BOUND = 31006
"""Where listeners are really bound."""
PROTOCOLS = ((), ("http/1.1",), ("h2c",), ("istio-http/1.1", "istio"), ("istio",), ("h2", "http/1.1"), ("smtp",))
CASES = ("inbound-permissive", "inbound-strict-but-one-port", "egress-proxy", "gateway-tls", "connection-rules")


def connections(listener: Listener) -> Iterator[ConnectionProperties]:
    """Everything that its chains could tell apart."""
    ports = {chain.match.destination_port for chain in listener.chains} - {0}
    names = {name.replace("*", "one") for chain in listener.chains for name in chain.match.server_names}
    for port, name, protocols in product((*ports, 4711), (*names, ""), PROTOCOLS):
        yield ConnectionProperties(port, name, "tls", protocols, "10.0.0.1")
        yield ConnectionProperties(port, "", "raw_buffer", protocols[:1], "10.0.0.1")


def chosen(listener: Listener, properties: ConnectionProperties, clusters: dict[str, Cluster]) -> FilterChain | None:
    """By Envoy, whose rules for choosing are meshd's."""
    placed = matched_chains(listener, BOUND, clusters)
    translated = attrs.evolve(listener, chains=tuple(attrs.evolve(each.chain, match=each.match) for each in placed))
    found = select_chain(translated, properties)
    by_identity = {id(one): each for one, each in zip(translated.chains, placed, strict=True)}
    if found is None or found is listener.default_chain:
        return found
    return None if by_identity[id(found)].closed else by_identity[id(found)].chain


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize("case", CASES)
def test_the_same_chain_is_taken(case: str) -> None:
    snapshot = golden_snapshot(case)
    clusters = {each.name: each for each in snapshot.clusters}
    for listener in snapshot.listeners:
        if not listener.bound:
            continue
        meant = listener.default_destination_port or listener.port
        for properties in connections(listener):
            captured = is_capturing(listener) and properties.destination_port != BOUND
            if captured:
                assert chosen(listener, properties, clusters) is select_chain(listener, properties), properties
            direct = attrs.evolve(properties, destination_port=BOUND)
            expected = select_chain(listener, attrs.evolve(properties, destination_port=meant))
            found = chosen(listener, direct, clusters)
            circle = expected is not None and expected.tcp is not None and "Passthrough" in str(expected.tcp.clusters)
            assert found is (None if circle and is_capturing(listener) else expected), properties


def listener_of(*chains: FilterChain) -> Listener:
    return Listener("a", 80, Direction.GATEWAY, chains)


def test_twins_are_refused_by_name() -> None:
    tcp = TcpProxy((("a", 1),))
    one = FilterChain("one", FilterChainMatch(server_names=("a.example", "b.example")), tcp=tcp)
    other = FilterChain("other", FilterChainMatch(server_names=("b.example",)), tcp=tcp)
    with pytest.raises(ConfigError, match=re.escape("one and other both match server name b.example")):
        matched_chains(listener_of(one, other), BOUND, {"a": Cluster("a", Discovery.ENDPOINTS)})


@pytest.mark.parametrize(
    ("direction", "is_configured", "timeout"),
    [(Direction.OUTBOUND, False, "0s"), (Direction.OUTBOUND, True, "3600s"), (Direction.GATEWAY, False, "3600s")],
)
def test_only_a_gateway_closes_idle_tcp_connections_by_default(direction, is_configured, timeout) -> None:
    cluster = Cluster("c", limits=ConnectionLimits(names_default_idle_timeout=is_configured))
    context = TranslationContext(EnvoySockets("/run"), print, clusters={"c": cluster})
    (proxy,) = tcp_filters(
        TcpProxy.to("c"), FilterChainContext("a", direction, ConnectionOrigin()), context, Admission()
    )
    assert proxy["typed_config"]["idle_timeout"] == timeout
