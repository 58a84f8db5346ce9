"""The aliases of a request: its hosts and paths before and after the rewrites of one proxy. Pure.

The author of a protection may think of the client's URL or of the application's, so a rule that protects tests both.
It also tests each host with each path, as in the public host with the application's path.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import lru_cache
from itertools import product
from typing import Final, NamedTuple

import attrs

from meshd.net.http.headers import RequestHead
from meshd.policy.authz.attributes import Subject
from meshd.policy.rewrites import compile_rewrite
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import Forward, Route
from meshd.request.exchange import ConnectionInfo, Exchange

MAX_CACHED_REWRITES: Final = 1024
"""With more routes that rewrite paths, some requests compile their rewrite again."""

_cached_rewrite: Final = lru_cache(maxsize=MAX_CACHED_REWRITES)(compile_rewrite)


@attrs.frozen
class _Alias:
    """A ``Subject`` for the tests of hosts and paths. It has no headers."""

    connection: ConnectionInfo
    request: RequestHead
    remote_host: str = ""


class _UrlBeforeFilters(NamedTuple):
    authority: bytes
    target: bytes


class _KnownAliases(NamedTuple):
    """A gateway with many sites tests many scopes for the same request."""

    inputs: tuple[object, ...]
    aliases: Sequence[Subject]


def remember_url(exchange: Exchange) -> None:
    """Keep the host and path before a script or an authorizer can change them."""
    if exchange.get_state(_UrlBeforeFilters) is None:
        exchange.set_state(_UrlBeforeFilters(exchange.request.authority, exchange.request.target))


def copy_aliases(exchange: Exchange, copy: Exchange) -> None:
    """Give the copy of a request its earlier hosts and paths."""
    copy.earlier_urls = exchange.earlier_urls
    if (first := exchange.get_state(_UrlBeforeFilters)) is not None:
        copy.set_state(first)


def current_route(exchange: Exchange) -> Route | None:
    """The route after the changes of earlier filters."""
    # Outbound filters belong to a route, whose action must notice the change itself.
    if exchange.reroute and exchange.connection.direction is not Direction.OUTBOUND:
        exchange.update_route()
    return exchange.route


def header_policy_aliases(exchange: Exchange) -> Sequence[Subject]:
    """The request before each rewrite of a HeaderPolicy."""
    return _combine(exchange, exchange.earlier_urls)


def all_aliases(subject: Subject) -> Sequence[Subject]:
    """The request before the rewrites of all filters, and as its route will forward it."""
    if not isinstance(subject, Exchange):
        return ()
    head = subject.request
    route = current_route(subject)
    inputs = (route, head.authority, head.target)
    known = subject.get_state(_KnownAliases)
    if known is None or known.inputs != inputs:
        urls = [*subject.earlier_urls, *_forwarded_urls(route, head)]
        if (first := subject.get_state(_UrlBeforeFilters)) is not None:
            urls.append(first)
        known = _KnownAliases(inputs, _combine(subject, urls))
        subject.set_state(known)
    return known.aliases


def path_aliases(subject: Subject) -> Sequence[Subject]:
    """The same, but with only the hosts of ``header_policy_aliases``."""
    if not isinstance(subject, Exchange):
        return ()
    route = current_route(subject) if subject.reroute else subject.route
    changes_path = route is not None and isinstance(route.action, Forward) and route.action.rewrite.changes_path
    if not changes_path and not subject.earlier_urls and subject.get_state(_UrlBeforeFilters) is None:
        return ()
    hosts = {subject.request.authority, *(authority for authority, _ in subject.earlier_urls)}
    return [alias for alias in all_aliases(subject) if alias.request.authority in hosts]


def _forwarded_urls(route: Route | None, head: RequestHead) -> list[tuple[bytes, bytes]]:
    if route is None or not isinstance(route.action, Forward):
        return []
    urls = [(host.encode(), head.target) for host in route.action.new_hosts]
    if route.action.rewrite.changes_path:
        rewrite = _cached_rewrite(route.match, route.action.rewrite)
        assert rewrite is not None
        urls.append((head.authority, rewrite(head.target)))
    return urls


def _combine(exchange: Exchange, urls: Collection[tuple[bytes, bytes]]) -> Sequence[Subject]:
    if not urls:
        return ()
    head = exchange.request
    authorities, targets = zip((head.authority, head.target), *urls, strict=True)
    pairs = set(product(authorities, targets))
    pairs.remove((head.authority, head.target))
    return [_Alias(exchange.connection, RequestHead(head.method, target, authority)) for authority, target in pairs]
