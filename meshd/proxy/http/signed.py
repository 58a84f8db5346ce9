"""Forwards the URL of a signed request as its client has written it, where this opens nothing. Pure.

Routes and policies always see the normalized URL. A server may read another spelling differently, and anybody can
claim a signature. So the server gets the client's spelling only if no decision of this proxy depends on that.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING
from urllib.parse import unquote_to_bytes

from meshd.net.http.headers import RequestHead
from meshd.net.http.signatures import SignedUrl
from meshd.protocol.snapshot.matches import Direction, MatchKind, StringMatch

if TYPE_CHECKING:
    from meshd.protocol.snapshot.filters import FilterSpec
    from meshd.proxy.http.request import ProxyExchange


def compared_url_parts(specifications: Iterable[FilterSpec]) -> frozenset[str]:
    """The parts of a URL by which some filters may decide: "host" and "path"."""
    if not specifications:
        return frozenset()
    # Many proxies have no filters and need not load these modules.
    from meshd.protocol.snapshot.protections import url_parts_of

    return frozenset(part for each in specifications for part in url_parts_of(each))


def with_signed_url(exchange: ProxyExchange, url: SignedUrl, head: RequestHead) -> RequestHead:
    """The head for the server. A part that the configuration has rewritten stays so."""
    if exchange.entry is None:
        return head
    compared = exchange.manager.compared_url_parts() | compared_url_parts(exchange.entry.route.filters)
    head = head.copy()
    # At a gateway, the host decides which sites of a server are public.
    is_gateway = exchange.connection.direction is Direction.GATEWAY
    if head.authority == url.authority and "host" not in compared and not is_gateway:
        head.authority = url.received_authority
    if head.target == url.target and "path" not in compared and _may_keep_path(exchange, url):
        head.target = url.received_target
    return head


def _may_keep_path(exchange: ProxyExchange, url: SignedUrl) -> bool:
    entry = exchange.entry
    if entry is None or exchange.manager.http.path_normalization != "BASE":
        return False
    covers_all_paths = entry.is_alone and entry.route.match.path in (None, StringMatch(MatchKind.PREFIX, "/"))
    if unquote_to_bytes(url.received_target) != unquote_to_bytes(url.target):
        # The path has a dot segment or a backslash. Their removal protects a server from its clients.
        return covers_all_paths and exchange.connection.direction is Direction.OUTBOUND
    received = exchange.request.copy()
    received.authority, received.target = url.authority, url.received_target
    return covers_all_paths or exchange.manager.select(received) is entry
