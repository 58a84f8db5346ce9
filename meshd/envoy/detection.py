"""Keeps requests from passing an inbound port without a declared protocol as TCP. Pure.

Such a port has a filter chain for HTTP and one for TCP. Envoy selects one of them before it reads decrypted data, so it
must believe the caller's sidecar, which sends HTTP/1.0 and the requests of slow clients as TCP. A client without TLS can
wait until the detection ends. No filter of Envoy finds a request later, as ``proxy/downstream/dispatch.py`` does.

So if a policy works only for requests, the connections of the TCP chain also get the chain for HTTP. Other protocols
then need a declaration. Without such a policy, the supervisor looks for forged headers (``filters/inbound.py``).
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.envoy.filters.substitutes import resources_of
from meshd.protocol.snapshot.chains import ConnectionProperties, protects_only_requests, request_filters, select_chain
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.envoy import MANAGER, EnvoyPatch, current_name
from meshd.protocol.snapshot.filters import AccessLists, FilterSpec, HeaderPolicies
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction, HeaderOperations
from meshd.protocol.snapshot.names import HTTP1_OFFER
from meshd.protocol.snapshot.tracing import Tracing

_REQUEST_PARTS: Final = ("HTTP_FILTER", "ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE")


def detected_chain(listener: Listener, chain: FilterChain) -> FilterChain | None:
    """The chain that gets the connections of a TCP chain if they are detected as HTTP; None if there is none."""
    if listener.direction is not Direction.INBOUND or chain.tcp is None:
        return None
    protocols = ("http/1.1",) if chain.tls is None else HTTP1_OFFER
    match = chain.match
    found = select_chain(
        listener, ConnectionProperties(match.destination_port, "", match.transport_protocol, protocols)
    )
    return found if found is not None and found.http is not None and found.tls == chain.tls else None


def may_carry_requests(listener: Listener, chain: FilterChain) -> bool:
    """Whether a TCP chain belongs to an inbound port without a declared protocol, also one that no service has."""
    port = chain.match.destination_port
    if listener.direction is not Direction.INBOUND or chain.tcp is None:
        return False
    return any(other.http is not None for other in listener.chains_by_port.get(port, ()))


def checks_requests(chain: FilterChain) -> bool:
    """Whether a chain for HTTP has a policy that the chain for TCP cannot enforce."""
    return chain.http is not None and any(map(_protects, request_filters(chain.http)))


def report_only_http(chain: FilterChain, report: ReportDifference, patches: Iterable[EnvoyPatch] = ()) -> None:
    """Report the policies and patches for which this HTTP chain replaces one for TCP."""
    port = chain.match.destination_port
    # Every sidecar has the chains for ports without a service.
    if not port or chain.http is None:
        return
    resources = [patch.resource for patch in patches if patches_check_requests([patch], port)]
    # With other protections, meshd's own proxy refuses TCP too.
    if not protects_only_requests(chain.http, port):
        for spec in filter(_protects, request_filters(chain.http)):
            resources += resources_of(spec)
    for resource in resources:
        problem = f"to enforce it, Envoy accepts only HTTP at port {port}, which has no declared protocol"
        report(Difference(problem, "declare the port as http or tcp, in its service or with --protocol", resource))


def _protects(spec: FilterSpec) -> bool:
    if isinstance(spec, AccessLists):
        return any(each.by.startswith("request.") for each in spec.lists)
    if isinstance(spec, HeaderPolicies):
        # A change may remove a header that a client has forged.
        return any(rule.request != HeaderOperations() for rule in spec.rules)
    return not isinstance(spec, Tracing)


def patches_check_requests(patches: Iterable[EnvoyPatch], port: int) -> bool:
    """The same for the patches of an inbound port."""
    return any(
        each.protects
        and Direction.INBOUND in each.directions
        and (each.apply_to in _REQUEST_PARTS or current_name(each.listener.filter) == MANAGER)
        and {each.listener.port, each.listener.destination_port, each.routes.port} <= {0, port}
        for each in patches
    )
