"""Tells visitors apart without a cookie. Pure."""

from __future__ import annotations

from meshd.request.exchange import Exchange


def visitor_of(exchange: Exchange) -> bytes:
    """The address and the user agent of a request. A client can choose both, so they must permit nothing."""
    headers = exchange.request.headers
    # Behind a CDN or a load balancer, only this header tells visitors apart.
    forwarded = (headers.get(b"x-forwarded-for") or b"").partition(b",")[0]
    return b"%b %b" % (forwarded or exchange.connection.peer.host.encode(), headers.get(b"user-agent") or b"")
