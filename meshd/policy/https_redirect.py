"""Sends the redirect to HTTPS before a filter can ask for a login, which the client would send in plaintext. Pure."""

from __future__ import annotations

from typing import NamedTuple

from meshd.net.http.headers import ResponseHead
from meshd.policy.authz.aliases import current_route
from meshd.policy.authz.index import find_first
from meshd.policy.authz.rules import compile_rules
from meshd.policy.rewrites import REDIRECT_STATUSES, redirector
from meshd.protocol.snapshot.filters import HttpsRedirect
from meshd.protocol.snapshot.matches import Redirect
from meshd.protocol.snapshot.route import Route
from meshd.request.exchange import Exchange, Reply


class MissingRoute(NamedTuple):
    """The state of an explained request without a route. The exchange of a proxy has ``no_route`` instead."""

    reply: Reply


def redirects_to_https(route: Route) -> bool:
    """Whether a route redirects to the same page with HTTPS."""
    action = route.action
    return (
        isinstance(action, Redirect) and action.scheme == "https" and not (action.host or action.path or action.prefix)
    )


def https_redirect(exchange: Exchange) -> Reply | None:
    """The redirect of a plaintext request to the same page with HTTPS, if its host or route has one."""
    if exchange.request.scheme == b"https":
        return None
    route = current_route(exchange)
    if route is None:
        missing = exchange.get_state(MissingRoute)
        reply: Reply | None = getattr(exchange, "no_route", None) if missing is None else missing.reply
        return reply if reply is not None and reply.status in REDIRECT_STATUSES else None
    if not redirects_to_https(route):
        return None
    assert isinstance(route.action, Redirect)
    return redirector(route.match, route.action)(exchange)


class HttpsRedirector:
    """The head filter before an external authorizer."""

    decides_only = True

    def __init__(self, specification: HttpsRedirect) -> None:
        rules = compile_rules(specification.policies, http=True, denies=True)
        self._find = find_first([rule.entry for rule in rules])

    def request(self, exchange: Exchange) -> Reply | None:
        reply = https_redirect(exchange)
        return reply if reply is not None and self._find(exchange) is not None else None

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        pass
