"""Sends the same requests to a real Envoy with generated routes and to meshd's router.

Every cluster is one server that tells what it has got. What each proxy adds to any request is left out.
"""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import attrs

from meshd.envoy.filters.chain import SESSION_FILTER
from meshd.net.http.headers import Headers, RequestHead, ResponseHead
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.regex import full_match
from meshd.protocol.snapshot.route import Forward, Route, RouteMatch, RouteTable, VirtualHost
from meshd.proxy.http.router import RouteEntry, Selector, Target
from meshd.request.exchange import Reply
from tests.support.builders.envoy import FILTERS, ROUTER, http_listener, static_cluster
from tests.support.builders.exchanges import gateway_exchange
from tests.support.servers.envoy import real_envoy
from tests.support.system.http import Handler, ThreadedServer

ADDED = frozenset(
    (
        # Envoy tells of another host only where a route asks for it.
        "x-envoy-original-host",
        *("host", "x-forwarded-proto", "x-request-id", "x-envoy-attempt-count", "x-envoy-expected-rq-timeout-ms"),
        *("content-length", "server", "date", "x-envoy-upstream-service-time", "content-type", "connection"),
        "x-envoy-retry-by-caller",
    )
)
REPORT_HEADERS = {"x-cluster": "%UPSTREAM_CLUSTER_RAW%", "x-route": "%ROUTE_NAME%"}
"""What Envoy tells of its choice."""

SESSIONS = {"name": SESSION_FILTER, "typed_config": {"@type": f"{FILTERS}.http.stateful_session.v3.StatefulSession"}}
GUESSES = ("", "a", "/", "/a", "/a/b", "/v1/a", "/users/7/orders", "GET", "user=jason", "a;user=jason;b", "7", "jason")
"""What expressions of tests and samples may take."""
METHODS = ("GET", "POST", "PUT", "DELETE", "OPTIONS", "HEAD")


@attrs.frozen
class Ask:
    """One request."""

    target: str = "/"
    host: str = "a"
    method: str = "GET"
    headers: tuple[tuple[str, str], ...] = ()


@attrs.frozen
class Seen:
    """What became of it. A header is a name and its value, in no order."""

    status: int
    route: str = ""
    cluster: str = ""
    location: str = ""
    body: str = ""
    answered: tuple[tuple[str, str], ...] = ()
    got: tuple[tuple[str, str], ...] = ()
    """The request as its server got it, the first line as ``:method`` and so on."""


class _EchoHandler(Handler):
    """Answers with what it was asked."""

    protocol_version = "HTTP/1.1"
    wbufsize = -1

    def answer(self) -> None:
        self.read_body()
        # ``path`` has fewer slashes at its beginning than were sent.
        pseudo_headers = [
            (":method", self.command),
            (":path", self.requestline.split()[1]),
            (":authority", self.headers["host"]),
        ]
        body = json.dumps([*pseudo_headers, *self.headers.items()]).encode()
        self.send_response(200)
        self.send_header("x-teller", "1")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(b"" if self.command == "HEAD" else body)

    do_GET = do_POST = do_PUT = do_DELETE = do_OPTIONS = do_HEAD = answer


@contextmanager
def asked(
    folder: Path, configurations: Mapping[str, dict[str, Any]], filters: Sequence[dict[str, Any]] = (SESSIONS,)
) -> Iterator[dict[str, http.client.HTTPConnection]]:
    """An Envoy with a listener for each route configuration; gives connections to them by name."""
    reported = [{"header": {"key": name, "value": value}} for name, value in REPORT_HEADERS.items()]
    listeners = [
        http_listener(
            name, [], route_config={**each, "response_headers_to_add": reported}, http_filters=[*filters, ROUTER]
        )
        for name, each in configurations.items()
    ]
    with ThreadedServer(_EchoHandler) as server:
        clusters = [static_cluster(name, server.server_port) for name in sorted(_clusters(configurations.values()))]
        with real_envoy(folder, {"listeners": listeners, "clusters": clusters}) as ports, ExitStack() as stack:
            clients = {name: http.client.HTTPConnection("127.0.0.1", port, timeout=10) for name, port in ports.items()}
            yield {name: stack.enter_context(closing(each)) for name, each in clients.items()}


def _clusters(found: Iterable[Any]) -> set[str]:
    """Every cluster that a configuration speaks of."""
    names: set[str] = set()
    for each in found:
        for host in each["virtual_hosts"]:
            for action in (route.get("route", {}) for route in host["routes"]):
                names.update(name for name in (action.get("cluster"),) if name)
                names.update(one["name"] for one in action.get("weighted_clusters", {}).get("clusters", ()))
    return names


def by_envoy(connection: http.client.HTTPConnection, ask: Ask) -> Seen:
    """What Envoy does with a request."""
    connection.putrequest(ask.method, ask.target, skip_host=True, skip_accept_encoding=True)
    for name, value in (("host", ask.host), *ask.headers):
        connection.putheader(name, value)
    connection.endheaders()
    answer = connection.getresponse()
    body = answer.read()
    headers = [
        (name, value) for name, value in answer.getheaders() if name not in {*REPORT_HEADERS, "x-teller", "location"}
    ]
    reported = dict(answer.getheaders())
    forwarded = "x-teller" in reported
    return Seen(
        answer.status,
        reported.get("x-route", ""),
        reported["x-cluster"] if forwarded else "",
        reported.get("location", ""),
        "" if forwarded else body.decode(),
        _reported(headers),
        _reported(json.loads(body)) if forwarded and body else (),
    )


def by_meshd(select: Selector, ask: Ask, port: int, cluster: str) -> Seen:
    """What meshd's router does with it, when chance picks the same cluster as for Envoy."""
    lines = [(name.encode(), value.encode()) for name, value in ask.headers]
    head = RequestHead(ask.method.encode(), ask.target.encode(), ask.host.encode(), Headers.of(lines), scheme=b"http")
    entry = select(head)
    if isinstance(entry, Reply):
        return _replied(entry)
    seen = gateway_exchange(head, destination_port=port)
    seen.virtual_host = entry.virtual_host
    answer = ResponseHead(200, Headers(), length=None)
    if entry.forward is None:
        reply = entry.reply(seen)
        entry.edit_response(seen, answer)
        return attrs.evolve(_replied(reply), route=entry.route.name, answered=_plain(answer.headers))
    target = _target(entry, entry.forward, cluster)
    seen.cluster = target.cluster
    target.edit_request(seen, head)
    target.edit_response(seen, answer)
    pseudo_headers = [(":method", head.method), (":path", head.target), (":authority", head.authority)]
    got = [(name, value.decode()) for name, value in pseudo_headers]
    return Seen(
        200,
        entry.route.name,
        target.cluster,
        answered=_plain(answer.headers),
        got=tuple(sorted((*got, *_plain(head.headers)))) if ask.method != "HEAD" else (),
    )


def _target(entry: RouteEntry, forward: Forward, cluster: str) -> Target:
    for target, weighted in zip(entry.targets, forward.clusters, strict=True):
        if target.cluster == cluster and (weighted.weight or len(entry.targets) == 1):
            return target
    return entry.targets[0]


def _replied(reply: Reply) -> Seen:
    headers = {name.decode(): value.decode() for name, value in reply.headers}
    return Seen(reply.status, location=headers.get("location", ""), body=reply.body.decode())


def _reported(lines: Sequence[Sequence[str]]) -> tuple[tuple[str, str], ...]:
    path = next((value for name, value in lines if name == ":path"), "")
    # Envoy speaks of a rewrite even where it changes nothing.
    idle = ("x-envoy-original-path", path)
    return tuple(
        sorted(
            (name.lower(), value.strip())
            for name, value in lines
            if name.lower() not in ADDED and (name, value) != idle
        )
    )


def _plain(headers: Headers) -> tuple[tuple[str, str], ...]:
    return _reported([(name.decode(), value.decode()) for name, value in headers.items()])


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
