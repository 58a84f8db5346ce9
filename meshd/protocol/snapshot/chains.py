"""Selects the listener and the filter chain for a connection. Pure.

The selection has only this implementation: both the proxy and ``meshd explain`` use it. Its functions have an
optional recorder for the steps of a decision.

Source of the rules: Envoy 1.40.
"""

from __future__ import annotations

import ipaddress
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Final

import attrs

from meshd.protocol.snapshot.addresses import OUTBOUND, VIRTUAL_PREFIX, canonical_ip
from meshd.protocol.snapshot.instances import parse_instance_name
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction, HeaderOperations, Recorder, Step
from meshd.protocol.snapshot.names import VIRTUAL_INBOUND, VIRTUAL_OUTBOUND

if TYPE_CHECKING:
    from meshd.protocol.snapshot.filters import FilterSpec

Chains = tuple[FilterChain, ...]

VIRTUAL_OUTBOUND_IPV6: Final = "virtualOutbound-ipv6"
"""A copy of ``virtualOutbound`` at ``::1``, which a sidecar adds itself."""


def select_listener(
    listeners: Iterable[Listener], host: str, port: int, of_service: Listener | None = None
) -> Listener | None:
    """The listener for a captured connection: the one of the address, the service, the port, or ``virtualOutbound``.

    Args:
        listeners: The listeners of a snapshot.
        host: The IP address to which the client connected; "" if it is unknown.
        port: The port to which it connected.
        of_service: The listener of the service that this address names, if it has the port.
    """
    fallback: Listener | None = None
    of_port: Listener | None = None
    for listener in listeners:
        if listener.service or (listener.direction is Direction.INBOUND and listener.name != VIRTUAL_INBOUND):
            continue
        if listener.port == port and (not listener.host or is_any_address(listener.host)):
            of_port = of_port or listener
        elif listener.port == port and same_ip(listener.host, host):
            return listener
        if listener.name == VIRTUAL_OUTBOUND:
            fallback = listener
    # A virtual address with a wrong port must not lead to the service that has all other addresses at that port.
    if of_port is not None and host.startswith(VIRTUAL_PREFIX) and whole_port_owner(of_port):
        of_port = None
    return of_service or of_port or fallback


def whole_port_owner(listener: Listener) -> str:
    """The service that gets all unnamed connections at the listener of a port; "" if there is none."""
    chains = (each for each in listener.every_chain[-1:] if each.match == FilterChainMatch())
    return next((each.name.rpartition("|")[2] for each in chains if each.name.startswith(OUTBOUND)), "")


def service_listeners_by_address(
    listeners: Iterable[Listener], virtual: Mapping[str, str]
) -> dict[tuple[str, int], Listener]:
    """The listeners of services by IP address and port. ``virtual``: the virtual addresses by host."""
    of_services = [each for each in listeners if each.service]
    by_virtual = {(virtual[each.service], each.port): each for each in of_services if each.service in virtual}
    return by_virtual | {(address, each.port): each for each in of_services for address in each.addresses}


def kept_addresses(listeners: Iterable[Listener]) -> dict[str, str] | None:
    """``Listener.kept_addresses`` by host; None if the proxy answers no DNS queries."""
    return next((dict(each.kept_addresses) for each in listeners if each.kept_addresses is not None), None)


def is_any_address(host: str) -> bool:
    """Tell whether the address stands for all interfaces."""
    return host in {"0.0.0.0", "::"}  # noqa: S104 - compared, not bound


def same_ip(ip: str, other: str) -> bool:
    """Tell whether two IP literals mean the same address, even if they are written differently."""
    return ip == other or canonical_ip(ip) == canonical_ip(other) != ""


@attrs.frozen
class ConnectionProperties:
    """The properties of a connection that decide about its filter chain.

    ``transport_protocol`` is ``tls`` or ``raw_buffer``. ``application_protocols`` are the ALPN protocols in the
    client's order, or the protocol that the proxy detected.
    """

    destination_port: int = 0
    server_name: str = ""
    transport_protocol: str = "raw_buffer"
    application_protocols: tuple[str, ...] = ()
    destination_ip: str = ""
    """The address to which the client connected; "" if it is unknown. Then no filter chain for certain addresses
    matches."""


def select_chain(
    listener: Listener, connection: ConnectionProperties, record: Recorder | None = None
) -> FilterChain | None:
    """The filter chain for a connection; None if the proxy must close the connection.

    The criteria have Envoy's order: destination port, destination address (longest prefix), server name (exact, then
    longest suffix), transport protocol, application protocols. Each step keeps only the most specific filter chains,
    and later steps never return to the others. For example, if a port has its own filter chains, its connections
    never get a filter chain without a port. So a plaintext connection to a STRICT port matches no filter chain,
    instead of a less strict one. If no filter chain remains, the default one of the listener applies. If several
    remain, none applies, because the choice would be ambiguous; Envoy rejects such a listener.
    """
    chains = listener.chains
    if record is None:
        chains = listener.chains_by_port.get(connection.destination_port) or listener.chains_by_port.get(0, ())
    for narrow, describe in _STEPS:
        narrowed = narrow(chains, connection)
        if not narrowed:
            if record is not None:
                default = listener.default_chain
                reason = f"no {'other ' if default is not None else ''}filter chain is for {describe(connection)}"
                name = default.name if default is not None else ""
                record(Step("chain", -1, matched=default is not None, because=reason, name=name))
            return listener.default_chain
        if record is not None:
            for chain in chains:
                if chain not in narrowed:
                    detail = f"is for {describe_match(chain.match)}, not {describe(connection)}"
                    index = listener.chains.index(chain)
                    record(Step("chain", index, matched=False, because=detail, name=chain.name))
        chains = narrowed
    if len(chains) > 1:
        if record is not None:
            names = ", ".join(chain.name for chain in chains)
            detail = f"{len(chains)} filter chains match equally well ({names}), so the proxy cannot choose one"
            record(Step("chain", -1, matched=False, because=detail))
        return None
    chosen = chains[0]
    if record is not None:
        index = listener.chains.index(chosen)
        record(Step("chain", index, matched=True, because=describe_connection(connection), name=chosen.name))
    return chosen


def request_filters(http: HttpManager) -> list[FilterSpec]:
    """The filters of a chain for HTTP, except for authorization, which also works for a chain for TCP."""
    if not http.filters:
        return []
    # Only proxies with filters need this module.
    from meshd.protocol.snapshot.filters import Authorization

    return [each for each in http.filters if not isinstance(each, Authorization)]


def has_rewriting_filters(http: HttpManager) -> bool:
    """Whether ingress-nginx, an EnvoyFilter or a Mixer rule may change the host, path or route of a request."""
    from meshd.protocol.snapshot.filters import InsertedFilter
    from meshd.protocol.snapshot.mixer_rules import MixerRules

    return http.records_headers or any(isinstance(each, InsertedFilter | MixerRules) for each in http.filters)


def protects_only_requests(http: HttpManager, port: int) -> bool:
    """Whether a port has a protection that a chain for TCP cannot enforce, such as a Password. 0 is any port."""
    if not http.filters:
        return False
    from meshd.protocol.snapshot.filters import Adapter, InsertedFilter, Scoped

    for each in http.filters:
        if isinstance(each, Adapter | InsertedFilter):
            return True
        if isinstance(each, Scoped) and (not port or each.rule.includes_port(port)):
            return True
    return False


def sets_request_headers(http: HttpManager) -> bool:
    """Whether a policy may give the application headers that a client must not choose, such as the claims of a token."""
    if not http.filters:
        return False
    from meshd.protocol.snapshot.filters import ExternalAuthorization, HeaderPolicies, TokenRules
    from meshd.protocol.snapshot.mixer_rules import MixerRules

    for spec in http.filters:
        if isinstance(spec, ExternalAuthorization | MixerRules):
            return True
        if isinstance(spec, TokenRules) and any(rule.payload_header or rule.claim_headers for rule in spec.rules):
            return True
        if isinstance(spec, HeaderPolicies) and any(rule.request != HeaderOperations() for rule in spec.rules):
            return True
    return False


def other_owner(listener: Listener, chain: FilterChain, host: str) -> FilterChain | None:
    """The filter chain of another server that has this host name; None if ``chain`` itself has it, or no server.

    The server name of a TLS connection decides about its filter chain. A request for a host of another server on this
    connection would get the wrong policies. For example, the other server may require client certificates (RFC 9110
    section 15.5.20).

    Args:
        listener: A listener of a gateway.
        chain: The filter chain of the connection; it terminates TLS.
        host: The host of a request in lower case, without its port.
    """
    if chain.tls is None or not host:
        return None
    connection = ConnectionProperties(listener.port, host.removesuffix("."), transport_protocol="tls")
    owner = select_chain(listener, connection)
    return None if owner is chain else owner


def needs_inspection(listener: Listener, destination_port: int) -> bool:
    """Tell whether the first bytes of the connection decide about its filter chain."""
    return any(
        chain.match.server_names or chain.match.transport_protocol or chain.match.application_protocols
        for chain in _by_port(listener.chains, ConnectionProperties(destination_port))
    )


def server_first_ports(listener: Listener) -> frozenset[int]:
    """The inbound ports that are declared as TCP, and accept both TLS and plain text.

    The proxy must wait for a TLS handshake there, but a client without a sidecar may wait for the server.
    """
    if listener.direction is not Direction.INBOUND:
        return frozenset()
    ports = {chain.match.destination_port for chain in listener.chains}
    ports -= {chain.match.destination_port for chain in listener.chains if chain.http is not None}
    return frozenset(
        port
        for port in ports
        if needs_inspection(listener, port)
        and (chain_without_data := select_chain(listener, ConnectionProperties(port))) is not None
        and chain_without_data.tls is None
    )


def terminates_tls(listener: Listener, destination_port: int) -> bool:
    """Tell whether the proxy terminates TLS for some connections to this port."""
    default = () if listener.default_chain is None else (listener.default_chain,)
    chains = (*_by_port(listener.chains, ConnectionProperties(destination_port)), *default)
    return any(chain.tls is not None for chain in chains)


def describe_connection(connection: ConnectionProperties) -> str:
    """The properties of a connection as text for explanations."""
    address = f"[{connection.destination_ip}]" if ":" in connection.destination_ip else connection.destination_ip
    parts = [f"to {address}:{connection.destination_port}" if address else f"port {connection.destination_port}"]
    parts.append(TRANSPORTS.get(connection.transport_protocol, connection.transport_protocol))
    if connection.server_name:
        parts.append(f"server name {connection.server_name!r}")
    if connection.application_protocols:
        parts.append(f"protocol {', '.join(connection.application_protocols)}")
    return ", ".join(parts)


def describe_match(match: FilterChainMatch) -> str:
    """The conditions of a filter chain as text."""
    parts = [f"port {match.destination_port}"] if match.destination_port else []
    if match.prefix_ranges:
        parts.append(_format_names(match.prefix_ranges))
    if match.server_names:
        parts.append(f"server name {_format_names(match.server_names)}")
    if match.transport_protocol:
        parts.append(TRANSPORTS.get(match.transport_protocol, match.transport_protocol))
    if match.application_protocols:
        parts.append(f"protocol {_format_names(match.application_protocols)}")
    return ", ".join(parts) or "anything else"


TRANSPORTS: Final = {"tls": "TLS", "raw_buffer": "plaintext"}


def _format_names(names: tuple[str, ...]) -> str:
    return " or ".join(names[:3]) + (f" (and {len(names) - 3} more)" if len(names) > 3 else "")


def _by_port(chains: Chains, connection: ConnectionProperties) -> Chains:
    port = connection.destination_port
    exact = tuple(chain for chain in chains if chain.match.destination_port == port != 0)
    return exact or tuple(chain for chain in chains if not chain.match.destination_port)


def _by_address(chains: Chains, connection: ConnectionProperties) -> Chains:
    if not any(chain.match.prefix_ranges for chain in chains):
        return chains
    best: list[FilterChain] = []
    longest = -1
    for chain in chains:
        length = _longest_prefix_length(chain.match.prefix_ranges, connection.destination_ip)
        if length > longest:
            best, longest = [chain], length
        elif length == longest >= 0:
            best.append(chain)
    return tuple(best) or tuple(chain for chain in chains if not chain.match.prefix_ranges)


def _longest_prefix_length(ranges: tuple[str, ...], host: str) -> int:
    """The length of the longest range that contains an address; -1 if none does."""
    if not ranges or not host:
        return -1
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return -1
    networks = (ipaddress.ip_network(each, strict=False) for each in ranges)
    return max((each.prefixlen for each in networks if each.version == address.version and address in each), default=-1)


def chains_for_server_name(chains: Chains, server_name: str) -> Chains:
    """The filter chains with the most specific server name that matches; those without a condition if none matches."""
    name = server_name.lower()
    candidates = [name] if name else []
    if (instance_name := parse_instance_name(name)) is not None:
        candidates.append(instance_name.service_name)
    labels = name.split(".")
    candidates += ["*." + ".".join(labels[index:]) for index in range(1, len(labels))]
    for candidate in candidates:
        matching = tuple(chain for chain in chains if candidate in chain.match.server_names)
        if matching:
            return matching
    return tuple(chain for chain in chains if not chain.match.server_names or "*" in chain.match.server_names)


def _by_transport(chains: Chains, connection: ConnectionProperties) -> Chains:
    exact = tuple(chain for chain in chains if chain.match.transport_protocol == connection.transport_protocol)
    return exact or tuple(chain for chain in chains if not chain.match.transport_protocol)


def _by_application(chains: Chains, connection: ConnectionProperties) -> Chains:
    for protocol in connection.application_protocols:
        matching = tuple(chain for chain in chains if protocol in chain.match.application_protocols)
        if matching:
            return matching
    return tuple(chain for chain in chains if not chain.match.application_protocols)


_STEPS: Final[
    tuple[tuple[Callable[[Chains, ConnectionProperties], Chains], Callable[[ConnectionProperties], str]], ...]
] = (
    (_by_port, lambda connection: f"destination port {connection.destination_port}"),
    (_by_address, lambda connection: f"destination address {connection.destination_ip or 'unknown'}"),
    (
        lambda chains, connection: chains_for_server_name(chains, connection.server_name),
        lambda connection: f"server name {connection.server_name!r}" if connection.server_name else "no server name",
    ),
    (_by_transport, lambda connection: TRANSPORTS.get(connection.transport_protocol, connection.transport_protocol)),
    (_by_application, lambda connection: f"protocol {', '.join(connection.application_protocols) or 'unknown'}"),
)
"""Each step, with the text for the property that it compares."""


def wildcards_of(name: str) -> list[str]:
    """The wildcards of whole labels that cover a server name."""
    labels = name.split(".")
    return [".".join(("*", *labels[index:])) for index in range(1, len(labels) + 1)]
