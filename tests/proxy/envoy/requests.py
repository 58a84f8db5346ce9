"""Requests that a route table may care about: some that its routes ask for, and some that just miss."""

from __future__ import annotations

from collections.abc import Iterator

from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.regex import full_match
from meshd.protocol.snapshot.route import Route, RouteMatch, RouteTable, VirtualHost
from tests.proxy.envoy.asking import Ask

GUESSES = ("", "a", "/", "/a", "/a/b", "/v1/a", "/users/7/orders", "GET", "user=jason", "a;user=jason;b", "7", "jason")
"""What expressions of tests and samples may take."""
METHODS = ("GET", "POST", "PUT", "DELETE", "OPTIONS", "HEAD")


def values(match: StringMatch) -> Iterator[str]:
    """Strings at which a comparison succeeds or nearly does."""
    value = match.value
    yield value
    if match.kind is MatchKind.REGEX:
        holds = full_match(value)
        yield from (each for each in GUESSES if holds(each.encode()))
        return
    yield f"{value}x"
    if value.startswith("/"):
        yield from (f"{value.rstrip('/')}/x", f"{value.rstrip('/')}//x", value.rstrip("/"), value.upper())


def asks(table: RouteTable, *, ports: tuple[str, ...] = ("",)) -> Iterator[Ask]:
    """Requests for every virtual host and route of a table."""
    for host in table.virtual_hosts:
        for ask in _of(host):
            yield from (Ask(ask.target, f"{ask.host}{port}", ask.method, ask.headers) for port in ports)


def _of(host: VirtualHost) -> Iterator[Ask]:
    names = dict.fromkeys(domain.replace("*", "a") for domain in host.domains)
    yield from (Ask("/unknown?q=1", name) for name in names)
    first = next(iter(names), "a")
    for route in host.routes:
        yield from _asked_for(route, first)


def _asked_for(route: Route, host: str) -> Iterator[Ask]:
    match = route.match
    paths = [each for each in values(match.path) if each.startswith("/")] if match.path is not None else []
    method = next((each for each in METHODS if match.method and _takes(match.method, each)), "GET")
    headers = tuple((each.name, _value(each)) for each in match.headers if not each.invert and each.name[:1] != ":")
    query = "&".join(f"{each.name}={next(values(each.match), '')}" for each in match.query)
    for path in (*paths, "/"):
        yield Ask(f"{path}?{query}" if query else path, host, method, headers)
        yield Ask(f"{path}?z=1", host, method, headers)
    path = paths[0] if paths else "/"
    if match != RouteMatch(path=match.path):
        yield Ask(path, host)
        yield from (Ask(path, host, each, headers) for each in METHODS)
        yield from (Ask(path, host, method, (*headers, (each.name, _value(each)))) for each in match.headers)


def _takes(match: StringMatch, value: str) -> bool:
    return match.value == value if match.kind is MatchKind.EXACT else match.kind is MatchKind.REGEX


def _value(header: HeaderMatch) -> str:
    found = [each for each in values(header.match) if each]
    return found[-1] if header.match.kind is MatchKind.REGEX and found else (found or ["x"])[0]
