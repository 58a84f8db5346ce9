"""Route tables, strategies for them and for requests, and the rules for matches in their simplest form.

The tests compare the compiled matches and the router with these rules.
"""

from __future__ import annotations

from hypothesis import strategies as st

from meshd.net.http.headers import Headers, RequestHead
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, Recorder, StringMatch
from meshd.protocol.snapshot.matching import (
    HeaderList,
    NoRoute,
    Request,
    decoded_path,
    no_virtual_host_reason,
    select_route_in,
    select_virtual_host,
)
from meshd.protocol.snapshot.regex import full_match
from meshd.protocol.snapshot.route import (
    Forward,
    QueryMatch,
    Route,
    RouteMatch,
    RouteTable,
    VirtualHost,
    WeightedCluster,
)


def exact(value: str) -> StringMatch:
    return StringMatch(MatchKind.EXACT, value)


def prefix(value: str) -> StringMatch:
    return StringMatch(MatchKind.PREFIX, value)


def route(name: str, match: RouteMatch | None = None, **changes: object) -> Route:
    action = changes.pop("action", Forward((WeightedCluster(name),)))
    return Route(name, match or RouteMatch(), action, **changes)  # type: ignore[arg-type]


def table(*routes: Route, domains: tuple[str, ...] = ("*",), name: str = "http.80", **changes: object) -> RouteTable:
    return RouteTable(name, (VirtualHost("all", domains, routes, **changes),))  # type: ignore[arg-type]


_WORDS = st.sampled_from(["", "a", "b", "ab", "A", "/a", "/a/", "/a/b", "/", "/A", "a,b", "x.y"])
_KINDS = st.sampled_from([kind for kind in MatchKind if kind is not MatchKind.REGEX])
MATCHES = st.builds(StringMatch, _KINDS, _WORDS, st.booleans()) | st.sampled_from(
    [StringMatch(MatchKind.REGEX, pattern) for pattern in ("a.*", "/a|/b", ".*", "[ab]+(,b)?", "")]
)
NAMES = st.sampled_from(["end-user", "x", "cookie"])
HEADER_MATCHES = st.builds(HeaderMatch, NAMES, MATCHES, st.booleans(), st.booleans())
ROUTE_MATCHES = st.builds(
    RouteMatch,
    path=st.none() | MATCHES,
    method=st.none() | MATCHES,
    authority=st.none() | MATCHES,
    scheme=st.none() | MATCHES,
    headers=st.lists(HEADER_MATCHES, max_size=2).map(tuple),
    query=st.lists(st.builds(QueryMatch, st.sampled_from(["q", "r"]), MATCHES), max_size=1).map(tuple),
    claims=st.lists(st.builds(HeaderMatch, st.sampled_from(["[a]", "[b][a]"]), MATCHES, st.booleans()), max_size=1).map(
        tuple
    ),
)
HOSTS = st.sampled_from(
    [
        "a.b.c",
        "b.c",
        ".b.c",
        "a.b",
        "A.B.c",
        "c",
        "x.a.b.c",
        "a.b.c:80",
        "a.b:",
        "[::1]:80",
        "[::1]",
        "",
        "a.b.c.",
        "*.b.c",
    ]
)
DOMAINS = st.sampled_from(["*", "a.b.c", "*.b.c", "*.c", "a.*", "a.b.*", "[::1]", "b.c", "*b.c", "c", "*.", "a.b.c."])
LINES = st.lists(st.tuples(NAMES.map(str.encode), _WORDS.map(str.encode)), max_size=3)
CLAIMS = st.dictionaries(
    st.sampled_from(["a", "b"]),
    _WORDS | st.lists(_WORDS, max_size=2) | st.just(1) | st.fixed_dictionaries({"a": _WORDS}),
)


def _request(
    method: str, target: str, host: str, lines: list[tuple[bytes, bytes]], scheme: str, claims: dict[str, object] | None
) -> RequestHead:
    head = RequestHead(method.encode(), target.encode(), host.encode(), Headers.of(lines), scheme=scheme.encode())
    if claims is not None:
        head.claims = claims
    return head


REQUESTS = st.builds(
    _request,
    _WORDS,
    st.builds("".join, st.tuples(_WORDS, st.sampled_from(["", "?", "?q", "?q=a", "?r=b&q=&q=a", "?q=/a"]))),
    HOSTS | _WORDS,
    LINES,
    st.sampled_from(["http", "https", "a"]),
    st.none() | CLAIMS,
)


@st.composite
def tables(draw: st.DrawFn) -> RouteTable:
    """A table whose virtual hosts may quarrel about domains, with routes named uniquely."""
    hosts = []
    for index in range(draw(st.integers(1, 3))):
        matches = draw(st.lists(ROUTE_MATCHES, max_size=4))
        routes = tuple(route(f"{index}.{number}", match) for number, match in enumerate(matches))
        domains = tuple(draw(st.lists(DOMAINS, min_size=1, max_size=3)))
        hosts.append(VirtualHost(f"host-{index}", domains, routes))
    return RouteTable(draw(st.sampled_from(["80", "9080", "http_proxy"])), tuple(hosts))


def match_string(match: StringMatch, value: bytes) -> bool:
    """Tell whether the value matches."""
    if match.decoded:
        value = decoded_path(value)
    wanted = match.value.encode()
    if match.ignore_case and match.kind is not MatchKind.REGEX:
        wanted, value = wanted.lower(), value.lower()
    match match.kind:
        case MatchKind.EXACT:
            return value == wanted
        case MatchKind.PREFIX:
            return value.startswith(wanted)
        case MatchKind.SUFFIX:
            return value.endswith(wanted)
        case MatchKind.REGEX:
            return bool(full_match(match.value)(value))
        case MatchKind.PRESENT:
            return True
        case MatchKind.NON_EMPTY:
            return bool(value)
        case MatchKind.PATH_PREFIX:
            stem = wanted.rstrip(b"/")
            return value == stem or value.startswith(stem + b"/")


def match_values(match: StringMatch, values: list[bytes]) -> bool:
    """Tell whether a repeated header matches: with one of its values, or with all of them joined by ``,``."""
    return any(match_string(match, value) for value in values) or match_string(match, b",".join(values))


def match_header(match: HeaderMatch, headers: HeaderList) -> bool:
    """Tell whether the header of the request matches."""
    values = headers.get_all(match.name.encode())
    if not values and match.treat_missing_as_empty and match.match.kind is not MatchKind.PRESENT:
        values = [b""]
    return (bool(values) and match_values(match.match, values)) != match.invert


def select_route(
    table: RouteTable, request: Request, record: Recorder | None = None
) -> tuple[VirtualHost, Route] | NoRoute:
    """The virtual host of the authority, and its first route that matches.

    The caller must check ``VirtualHost.require_tls`` before any route.
    """
    virtual_host = select_virtual_host(table, request.authority, record)
    if virtual_host is None:
        return NoRoute(no_virtual_host_reason(table, request.authority))
    return select_route_in(virtual_host, request, record)
