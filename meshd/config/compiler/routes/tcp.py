"""Compiles the `tls` and `tcp` rules of VirtualServices to filter chains. Pure.

Source: Istio's ``pilot/pkg/networking/core/tls.go``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from meshd.config.compiler.routes.http import BoundVirtualService
from meshd.config.compiler.routes.matches import connection_match_applies
from meshd.config.kinds.networking.virtual_service import L4MatchAttributes, RouteDestination, TLSMatchAttributes
from meshd.config.model.hosts import cidr
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, TcpProxy
from meshd.protocol.snapshot.route import Origin

ANY_ADDRESS_BLOCKS: Final = frozenset({"0.0.0.0/0", "::/0"})


def tls_routes(bound: BoundVirtualService) -> Iterator[tuple[TLSMatchAttributes, TcpProxy]]:
    """The matches of the tls rules that apply to this proxy and port, in order, each with its destinations."""
    for index, tls in enumerate(bound.rule.resource.tls):
        for number, match in enumerate(tls.match):
            if tls.route and _applies(bound, match):
                yield match, _proxy(bound, tls.route, "tls", index, number)


def tcp_route(bound: BoundVirtualService) -> TcpProxy | None:
    """The first tcp rule that applies to this proxy and port."""
    for index, tcp in enumerate(bound.rule.resource.tcp):
        if tcp.route and (not tcp.match or any(_applies(bound, match) for match in tcp.match)):
            return _proxy(bound, tcp.route, "tcp", index)
    return None


def _proxy(
    bound: BoundVirtualService, routed: tuple[RouteDestination, ...], section: str, index: int, match: int = -1
) -> TcpProxy:
    """The destinations of a rule, which is given by its section, its index and its match."""
    weighted = [each for each in routed if each.weight > 0] if len(routed) > 1 else []
    return TcpProxy(
        tuple((bound.cluster(each.destination), each.weight or 1) for each in weighted or routed),
        origin=Origin(str(bound.rule), index, match, section),
        missing=bound.missing(routed),
    )


def _applies(bound: BoundVirtualService, match: TLSMatchAttributes | L4MatchAttributes) -> bool:
    return connection_match_applies(match, bound.rule.namespace, bound.match_context)


def tls_chains(
    rules: tuple[BoundVirtualService, ...], cluster: str, ranges: tuple[str, ...], sni_hosts: tuple[str, ...]
) -> tuple[FilterChain, ...]:
    """TLS that a sidecar forwards: by the tls rules of the service's VirtualServices, else to the service.

    Args:
        rules: The VirtualServices whose hosts overlap with the service's, in order.
        cluster: The cluster of the service.
        ranges: Its CIDRs; () if it has addresses or none.
        sni_hosts: Its server names, if the address alone does not identify it, else ().
    """
    chains: dict[FilterChainMatch, FilterChain] = {}
    for bound in rules:
        if bound.refusal:
            chain_match = connection_match(sni_hosts, ranges)
            chains.setdefault(chain_match, FilterChain(cluster, chain_match, tcp=TcpProxy.to("", bound.refusal)))
            break
        for match, proxy in tls_routes(bound):
            chain_match = connection_match(match.sniHosts, match.destinationSubnets or ranges)
            chains.setdefault(chain_match, FilterChain(f"{cluster}-tls-{len(chains)}", chain_match, tcp=proxy))
    if not chains:
        return (FilterChain(cluster, connection_match(sni_hosts, ranges), tcp=TcpProxy.to(cluster)),)
    return tuple(chains.values())


def tcp_chains(
    rules: tuple[BoundVirtualService, ...], cluster: str, ranges: tuple[str, ...]
) -> tuple[FilterChain, ...]:
    """Bytes that a sidecar forwards: by the tcp rules up to the first one for any address, else to the service."""
    chains: dict[FilterChainMatch, FilterChain] = {}
    any_address = connection_match((), ranges)
    for bound in rules:
        if bound.refusal:
            return (*chains.values(), FilterChain(cluster, any_address, tcp=TcpProxy.to("", bound.refusal)))
        for index, tcp in enumerate(bound.rule.resource.tcp):
            matches = [match for match in tcp.match if _applies(bound, match)]
            if not tcp.route or (tcp.match and not matches):
                continue
            has_subnets = all(match.destinationSubnets for match in matches)
            subnets = [each for match in matches for each in match.destinationSubnets] if has_subnets else []
            chain_match = connection_match((), tuple(subnets)) if subnets else any_address
            name = f"{cluster}-tcp-{len(chains)}" if subnets else cluster
            chains.setdefault(chain_match, FilterChain(name, chain_match, tcp=_proxy(bound, tcp.route, "tcp", index)))
            if chain_match == any_address:
                return tuple(chains.values())
    chains.setdefault(any_address, FilterChain(cluster, any_address, tcp=TcpProxy.to(cluster)))
    return tuple(chains.values())


def connection_match(server_names: tuple[str, ...], ranges: tuple[str, ...]) -> FilterChainMatch:
    """Server names and address ranges in canonical form.

    ``*`` among the names matches any name, and connections without one.
    """
    return FilterChainMatch(
        server_names=() if "*" in server_names else tuple(sorted({name.lower() for name in server_names})),
        prefix_ranges=tuple(sorted({cidr(each) for each in ranges} - ANY_ADDRESS_BLOCKS)),
    )
