"""Replaces a route that the proxy cannot compile by one that refuses its requests, so that all other routes work.

Validation should find every such problem. A proxy imports this module only when validation has missed one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TypeAlias

import attrs

from meshd.errors import ConfigError
from meshd.net.owners import Owner, report_bug
from meshd.protocol.snapshot.route import DirectResponse, Route, RouteMatch, RouteTable, VirtualHost

Compile: TypeAlias = Callable[[VirtualHost], object]


def isolate_tables(
    tables: Iterable[RouteTable], compile_host: Compile
) -> tuple[tuple[RouteTable, ...], tuple[ConfigError, ...]]:
    """The tables with ``isolate_routes`` applied to each virtual host, and all errors."""
    isolated: list[RouteTable] = []
    errors: list[ConfigError] = []
    for table in tables:
        results = [isolate_routes(host, compile_host) for host in table.virtual_hosts]
        isolated.append(attrs.evolve(table, virtual_hosts=tuple(host for host, _ in results)))
        errors.extend(error for _, found in results for error in found)
    return tuple(isolated), tuple(errors)


def isolate_routes(host: VirtualHost, compile_host: Compile) -> tuple[VirtualHost, tuple[ConfigError, ...]]:
    """The virtual host with a refusal in place of each route for which ``compile_host`` fails, and the errors."""
    routes: list[Route] = []
    errors: list[ConfigError] = []
    for route in host.routes:
        error = _try_route(host, route, compile_host)
        if error is None:
            routes.append(route)
            continue
        errors.append(error)
        action = DirectResponse(503, reason=f"the proxy cannot load this route: {error}")
        refusal = Route(route.name, route.match, action, origin=route.origin)
        if _try_route(host, refusal, compile_host) is not None:
            # The condition is the invalid part. Later routes must not get the requests that it would have matched.
            refusal = attrs.evolve(refusal, match=RouteMatch())
        routes.append(refusal)
    return attrs.evolve(host, routes=tuple(routes)), tuple(errors)


def _try_route(host: VirtualHost, route: Route, compile_host: Compile) -> ConfigError | None:
    try:
        compile_host(attrs.evolve(host, routes=(route,)))
    except ConfigError as error:
        message = error.message
    except Exception as error:  # noqa: BLE001 - a bug refuses one route and nothing else
        report_bug(error, Owner.RESOURCE, f"a route of {host.name}")
        message = f"internal error: {type(error).__name__}"
    else:
        return None
    origin = route.origin
    if not origin.resource:
        return ConfigError(message, origin=f"virtual host {host.name}")
    return ConfigError(message, origin=origin.resource, path=f"rule {origin.rule}")
