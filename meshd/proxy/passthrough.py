"""Finds the endpoint for a request or connection to a host outside the mesh.

For a captured connection, the endpoint is its original destination. Without capture, the endpoint is the host in the
request, such as ``Host: example.com:8080`` at the outbound port; this module resolves the name. It refuses
destinations that are this proxy, because such requests would run in an endless loop.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Protocol

import trio

from meshd.errors import ConfigError, ConnectionLost, ResponseFlag, UpstreamError, no_healthy_upstream_error
from meshd.net.abc import DnsUnavailable
from meshd.net.address import Address, is_loopback
from meshd.protocol.snapshot.addresses import canonical_ip
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matches import Direction
from meshd.proxy.addresses import parse_authority_address
from meshd.proxy.config import CompiledSnapshot
from meshd.proxy.dns.records import similar_services_hint
from meshd.proxy.http.request import ProxyExchange
from meshd.proxy.runtime import Runtime
from meshd.proxy.upstream.cluster import PassthroughUpstream, Upstream
from meshd.proxy.upstream.endpoint import Host
from meshd.proxy.upstream.inbound import capture_source
from meshd.request.exchange import ConnectionInfo


class RoutedExchange(Protocol):
    """A request or a TCP connection that needs a host."""

    connection: ConnectionInfo
    runtime: Runtime
    config: CompiledSnapshot


def connection_destination(connection: ConnectionInfo) -> Address:
    """The destination of a connection. Inbound connections without capture go to the application of this proxy."""
    if connection.direction is Direction.INBOUND and not connection.captured:
        return Address("127.0.0.1", connection.destination_port)
    return connection.local


def application_host(exchange: RoutedExchange, upstream: PassthroughUpstream) -> Host:
    """The host for a declared port of the application (``Cluster.captured_port``), at the address that the caller used.

    Raises:
        UpstreamError: as for ``host_at``.
    """
    called = exchange.connection.local.host
    host = upstream.called.get(called)
    if host is None:
        host = host_at(exchange, upstream, Address(called, upstream.cluster.port))
        if not is_loopback(called):
            upstream.called[called] = host
    return host


def host_at(exchange: RoutedExchange, upstream: PassthroughUpstream, address: Address) -> Host:
    """The host at an IP address, for one connection of a client.

    Captured inbound connections continue from a special source address. By this address the kernel's rules recognise
    that they are already inbound. No other connection may reach applications that listen only on loopback.

    Raises:
        UpstreamError: the address is this proxy or a virtual address (UH), or too many destinations are in use (UO).
    """
    connection = exchange.connection
    is_own = exchange.runtime.listen_addresses.is_own
    inbound = upstream.cluster.captured_port or (connection.captured and connection.direction is Direction.INBOUND)
    # The kernel redirects a packet before it checks the destination, so another machine can name a loopback address.
    if inbound and is_loopback(address.host) and not is_loopback(connection.peer.host):
        raise no_healthy_upstream_error(f"only local processes may connect to {address}")
    # A wildcard listener of this proxy receives connections to all addresses of this machine.
    if is_own(address) or (inbound and is_own(Address("127.0.0.1", address.port))):
        hint = "" if connection.captured else "; without capture, the proxy does not know the client's destination"
        raise no_healthy_upstream_error(f"{address} is this proxy itself{hint}")
    if reason := exchange.config.virtual_address_reason(address):
        raise no_healthy_upstream_error(reason)
    return upstream.host_for(address, connection, capture_source(address.host) if inbound else "")


def resolved_host(exchange: RoutedExchange, upstream: PassthroughUpstream, addresses: Sequence[str], port: int) -> Host:
    """The host for a resolved name. When its address is unreachable, an address of the other family may work.

    Raises:
        UpstreamError: as for ``host_at``.
    """
    first, *others = (Address(each, port) for each in addresses)
    host = host_at(exchange, upstream, first)
    if not host.fallbacks.issubset(addresses):
        upstream.forget_host(host)
        host = host_at(exchange, upstream, first)
    is_own = exchange.runtime.listen_addresses.is_own
    other_family = [each for each in others if (":" in each.host) != (":" in first.host) and not is_own(each)]
    host.dial = (lambda: (first, *other_family)) if other_family else None
    return host


def requested_address(exchange: ProxyExchange, cluster: Cluster) -> Address:
    """The address that a request asks for.

    Clusters that resolve names always use the authority. Its default port is that of TLS when the proxy starts TLS itself.

    Raises:
        UpstreamError: the authority of the request is not an address.
    """
    connection = exchange.connection
    if not cluster.dynamic_dns and (connection.captured or connection.direction is Direction.INBOUND):
        return connection_destination(connection)
    try:
        target = parse_authority_address(exchange.request)
    except ConfigError as error:
        raise no_healthy_upstream_error(str(error)) from error
    if cluster.dynamic_dns and cluster.tls is not None and b":" not in exchange.request.authority.rpartition(b"]")[2]:
        return Address(target.host, 443)
    return target


async def host_for_server_name(exchange: RoutedExchange, upstream: PassthroughUpstream) -> Host:
    """The host for the server name in a client's TLS handshake, for clusters that resolve names.

    Raises:
        UpstreamError: the handshake has no server name (UH), or DNS does not know the name (DF).
    """
    name = exchange.connection.server_name
    if not name:
        raise no_healthy_upstream_error(
            "the client's TLS handshake has no server name (SNI), which the proxy needs to find the destination"
        )
    return await _host_for_name(exchange, upstream, Address(name, upstream.cluster.port))


async def host_for_connection(exchange: RoutedExchange, upstream: PassthroughUpstream) -> Host:
    """The host at the original destination of a connection.

    Raises:
        UpstreamError: as for ``host_at``, or DNS does not know the external host of a virtual address (DF).
    """
    destination = connection_destination(exchange.connection)
    if name := _external_name(exchange, destination):
        return await _host_for_name(exchange, upstream, Address(name, destination.port))
    return host_at(exchange, upstream, destination)


def _external_name(exchange: RoutedExchange, destination: Address) -> str:
    if exchange.connection.direction is not Direction.OUTBOUND:
        return ""
    return exchange.config.external_name(destination)


def dns_error(exchange: RoutedExchange, cause: str, *, is_unavailable: bool) -> UpstreamError:
    """The error for a name without an address. ``is_unavailable``: DNS did not say that the name does not exist."""
    hint = "check the name, and the DNS servers in /etc/resolv.conf" if is_unavailable else None
    intercepts = exchange.config.intercepts
    if intercepts is not None and (namespace := intercepts.only_namespace):
        # It knows no services of other namespaces, so it has asked DNS for them.
        hint = f"an intercept can call only the services of the namespace {namespace}, and hosts outside the mesh"
    return UpstreamError("dns resolution failure", ResponseFlag.DNS_FAILURE, cause=cause, hint=hint)


async def _host_for_name(exchange: RoutedExchange, upstream: PassthroughUpstream, target: Address) -> Host:
    name = target.host
    cause = "the name has no address"
    is_unavailable = False
    timeout = upstream.cluster.limits.connect_timeout
    with trio.move_on_after(timeout) as scope:
        try:
            if addresses := await exchange.runtime.resolver.resolve(name):
                return resolved_host(exchange, upstream, addresses, target.port)
        except ConnectionLost as error:
            cause = str(error)
            is_unavailable = isinstance(error, DnsUnavailable)
    if scope.cancelled_caught:
        cause = f"DNS did not answer within {timeout:g} s"
        is_unavailable = True
    raise dns_error(exchange, f"{name}: {cause}", is_unavailable=is_unavailable)


async def passthrough_host(exchange: ProxyExchange, upstream: PassthroughUpstream) -> Host:
    """The host for an exchange whose destination is in the request.

    Raises:
        UpstreamError: the name is unknown (DF), or the destination is this proxy or a service of the mesh (UH).
    """
    if upstream.cluster.captured_port:
        return application_host(exchange, upstream)
    target = requested_address(exchange, upstream.cluster)
    if name := _external_name(exchange, target):
        return resolved_host(exchange, upstream, await _resolve(exchange, name, upstream), target.port)
    ip = canonical_ip(target.host)
    if not ip:
        if cause := exchange.config.wrong_port_reason(target):
            raise no_healthy_upstream_error(cause)
        addresses = await _resolve(exchange, target.host, upstream)
        return resolved_host(exchange, upstream, addresses, target.port)
    return host_at(exchange, upstream, Address(ip, target.port))


@contextmanager
def cancelled_with(exchange: ProxyExchange, timeout: float = math.inf) -> Iterator[None]:
    """Cancel the block after ``timeout`` seconds, or when the exchange fails. Then its failure is raised."""
    with trio.move_on_after(timeout) as scope:
        outer = exchange.scope
        exchange.scope = scope
        try:
            yield
        finally:
            exchange.scope = outer
    if exchange.failure is not None:
        raise exchange.failure


async def wait_for_dns_resolution(exchange: ProxyExchange, upstream: Upstream) -> None:
    """Wait until a cluster has resolved its names for the first time. The end of the exchange ends the wait."""
    with cancelled_with(exchange):
        await upstream.wait_ready()


async def _resolve(exchange: ProxyExchange, name: str, upstream: PassthroughUpstream) -> tuple[str, ...]:
    timeout = upstream.cluster.limits.connect_timeout
    addresses: tuple[str, ...] = ()
    cause = f"DNS did not answer within {timeout:g} s"
    is_unavailable = True
    with cancelled_with(exchange, timeout):
        try:
            addresses = await exchange.runtime.resolver.resolve(name)
            cause = "the name has no address"
            is_unavailable = False
        except ConnectionLost as error:
            cause = str(error)
            is_unavailable = isinstance(error, DnsUnavailable)
    if not addresses:
        cause = f"{name}: {cause}{similar_services_hint(exchange.config.clusters_like(name), name)}"
        raise dns_error(exchange, cause, is_unavailable=is_unavailable)
    return addresses
