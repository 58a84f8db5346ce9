"""Marks the protections that a proxy before format 10 enforces only in part, so that ``meshd check`` names it. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.protocol.snapshot.chains import has_rewriting_filters, protects_only_requests
from meshd.protocol.snapshot.filters import HeaderPolicies, Scoped
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.protections import covers_route_rewrites, reads_url
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import Forward, RouteTable

COMPLETE_SINCE: Final = 10


def with_needed_checks(snapshot: Snapshot, *, envoy: bool) -> Snapshot:
    """A proxy's own part with ``needs_aliases`` and ``needs_first_line`` in its listeners."""
    tables = {each.name: each for each in snapshot.route_tables}

    def marked(listener: Listener) -> Listener:
        managers = [each.http for each in listener.every_chain if each.http is not None and each.http.filters]
        needs_aliases = any(_needs_aliases(each, tables.get(each.route_table)) for each in managers)
        # Envoy accepts only HTTP at such a port.
        needs_first_line = not envoy and any(_needs_first_line(listener, each) for each in listener.chains)
        return attrs.evolve(listener, needs_aliases=needs_aliases, needs_first_line=needs_first_line)

    return attrs.evolve(snapshot, listeners=tuple(map(marked, snapshot.listeners)))


def _needs_aliases(http: HttpManager, table: RouteTable | None) -> bool:
    for each in http.filters:
        if isinstance(each, HeaderPolicies) and _policies_rewrite(each):
            return any(map(reads_url, http.filters))
    if has_rewriting_filters(http) and any(isinstance(each, Scoped) and reads_url(each) for each in http.filters):
        return True
    return table is not None and any(map(covers_route_rewrites, http.filters)) and _routes_rewrite(table)


def _policies_rewrite(policies: HeaderPolicies) -> bool:
    return any(rule.prefix or rule.path or rule.regex or rule.host for rule in policies.rules if rule.redirect is None)


def _routes_rewrite(table: RouteTable) -> bool:
    actions = (route.action for host in table.virtual_hosts for route in host.routes)
    return any(each.rewrite.changes_path or each.new_hosts for each in actions if isinstance(each, Forward))


def _needs_first_line(listener: Listener, chain: FilterChain) -> bool:
    port = chain.match.destination_port
    # Each sidecar has chains without a port, also if its application has declared all of its ports.
    if listener.direction is not Direction.INBOUND or chain.http is None or not port:
        return False
    accepts_tcp = any(each.tcp is not None and each.match.destination_port == port for each in listener.chains)
    return accepts_tcp and protects_only_requests(chain.http, port)
