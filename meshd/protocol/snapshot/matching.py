"""Selects the virtual host and the route for a request, and compiles string and header matches to functions. Pure.

The selection is simple rather than fast. The proxy compiles the same rules (``proxy/http/router.py``), and a property
test compares the two. Each function has an optional *recorder*, which gets every step: the candidate, whether it
matched, and otherwise the condition that failed with its values. ``meshd explain`` runs this code to show the
reasons.

A request is any object with ``method``, ``target``, ``authority``, ``scheme`` and ``headers.get_all``, such as
``RequestHead`` in ``net/http/headers.py``. Its target is already normalized (``net/http/validation.py``).
Source of the rules: Envoy 1.40.

A proxy compiles the string and header matches once for each snapshot. A predicate takes bytes or headers; only the
truth of its result counts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from operator import attrgetter
from typing import Final, Protocol

import attrs

from meshd.protocol.snapshot.listener import HttpManager
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, QueryMatch, Recorder, Step, StringMatch
from meshd.protocol.snapshot.regex import MatchLimitError, full_match
from meshd.protocol.snapshot.route import Route, RouteMatch, RouteTable, VirtualHost

HTTP_PROXY_TABLE: Final = "http_proxy"
"""Istio's name for the route table of all hosts and ports without their own table."""
LOGIN_SCHEMES: Final = "ntlm|negotiate|nego2|kerberos"
"""The schemes with which servers of Windows authenticate a connection."""


class HeaderList(Protocol):
    """The methods of headers that the matching needs."""

    def get_all(self, name: bytes) -> list[bytes]: ...


class Request(Protocol):
    """The attributes of a request that the matching needs."""

    @property
    def method(self) -> bytes: ...
    @property
    def target(self) -> bytes: ...
    @property
    def authority(self) -> bytes: ...
    @property
    def scheme(self) -> bytes: ...
    @property
    def headers(self) -> HeaderList: ...
    @property
    def upgrade(self) -> bytes: ...
    @property
    def length(self) -> int | None: ...


_EXACT: Final = (4, 0)
"""The rank of a domain without a wildcard."""
MAX_HOSTS_COMPARED: Final = 64
MAX_PORTS_SHOWN: Final = 8
MAX_HOSTS_SHOWN: Final = 3
"""The maximum number of hosts in one reason."""
SIMILAR_PREFIX: Final = 4
"""Names whose first letters are equal count as similar; this is the number of letters."""


@attrs.frozen
class NoRoute:
    """Nothing matched; ``reason`` is one sentence."""

    reason: str
    has_hint: bool = False
    """Whether the reason says how to correct the request."""


class _SingleValue:
    """One value with the interface of a list of headers."""

    __slots__ = ("_value",)

    def __init__(self, value: bytes) -> None:
        self._value = value

    def get_all(self, _name: bytes) -> list[bytes]:
        return [self._value] if self._value else []


HEAD_ATTRIBUTES: Final[Mapping[str, Callable[[Request], bytes]]] = {
    ":method": lambda request: request.method,
    ":path": lambda request: request.target,
    ":authority": lambda request: request.authority,
    ":scheme": lambda request: request.scheme,
    "host": lambda request: request.authority,
    "upgrade": lambda request: request.upgrade,
    "content-length": lambda request: b"%d" % request.length if request.length else b"",
}
"""Headers that a request head has as attributes; b"" stands for a missing one. Matches use them as any other header."""


def headers_for(name: str) -> Callable[[Request], HeaderList]:
    """Return a function that reads a header from a request."""
    read = HEAD_ATTRIBUTES.get(name)
    if read is None:
        return attrgetter("headers")
    return lambda request: _SingleValue(read(request))


DECODED: Final = b"\0"
"""Marks a path whose dot segments and repeated slashes count. No client can send it."""


@lru_cache(maxsize=1)
def decoded_path(path: bytes) -> bytes:
    """The path without percent-codes, dot segments and repeated slashes. All routes of a request need the same one."""
    if b"%" not in path and b"//" not in path and b"/." not in path:
        return path.removeprefix(DECODED)
    # Few proxies need this module.
    from urllib.parse import unquote_to_bytes

    if path.startswith(DECODED):
        return unquote_to_bytes(path[1:])
    segments = unquote_to_bytes(path).split(b"/")
    resolved: list[bytes] = []
    for segment in segments:
        if segment == b"..":
            del resolved[-1:]
        elif segment not in (b"", b"."):
            resolved.append(segment)
    if segments[-1] in (b"", b".", b".."):
        resolved.append(b"")
    return b"/" + b"/".join(resolved)


def host_of(authority: bytes) -> bytes:
    """The host of an authority in lower case, without the port, with brackets."""
    host, colon, port = authority.rpartition(b":")
    if colon and (not port or port.isdigit()) and (b":" not in host or host.endswith(b"]")):
        return host.lower()
    return authority.lower()


def strip_trailing_dot(authority: bytes) -> bytes:
    """An authority without the dot at the end of its host. The dot only marks a complete name (RFC 1034, section 3.1).

    So routes, policies, server names and backends see only one form. (Envoy's ``strip_trailing_host_dot``.)
    """
    host, colon, port = authority.partition(b".:")
    if colon:
        return b"%b:%b" % (host, port) if host else authority
    return authority.removesuffix(b".") or authority


def port_of(authority: bytes) -> bytes:
    """The port of an authority; b"" if it has none."""
    host = host_of(authority)
    return authority[len(host) + 1 :]


def select_virtual_host(table: RouteTable, authority: bytes, record: Recorder | None = None) -> VirtualHost | None:
    """The virtual host for an authority. The order is: exact name, longest ``*.suffix``, longest ``prefix.*``, ``*``."""
    host = host_of(authority)
    best: VirtualHost | None = None
    best_rank = (0, 0)
    best_domain = ""
    for virtual_host in table.virtual_hosts:
        for domain in virtual_host.domains:
            rank = _domain_rank(domain.lower().encode(), host)
            if rank > best_rank:
                best, best_rank, best_domain = virtual_host, rank, domain
    if record is not None:
        name = text(host)
        if best is None:
            record(Step("virtual_host", -1, matched=False, because=f"{table.name} has no virtual host for {name!r}"))
        else:
            reason = f"host {name!r} {'is' if best_rank == _EXACT else 'matches'} {best_domain!r}"
            index = table.virtual_hosts.index(best)
            record(Step("virtual_host", index, matched=True, because=reason, name=best.name))
    return best


def _domain_rank(domain: bytes, host: bytes) -> tuple[int, int]:
    """(kind, length), the rank of a domain; (0, 0) for no match. A wildcard stands for at least one byte."""
    if domain == b"*":
        return (1, 0)
    if domain.startswith(b"*") and len(host) >= len(domain) and host.endswith(domain[1:]):
        return (3, len(domain))
    if domain.endswith(b"*") and len(host) >= len(domain) and host.startswith(domain[:-1]):
        return (2, len(domain))
    return _EXACT if domain == host else (0, 0)


def no_virtual_host_reason(table: RouteTable, authority: bytes) -> str:
    """The reason why a route table has no virtual host for a host.

    It contains similar names, because most such hosts are typing errors. Clients can cause this as often as they
    want, so only the first virtual hosts of a large table are compared.
    """
    host = text(host_of(authority))
    names = [each.domains[0] for each in table.virtual_hosts[:MAX_HOSTS_COMPARED] if each.domains]
    start, end = host[:SIMILAR_PREFIX].lower(), host.partition(".")[2].lower()
    similar = [name for name in names if name[:SIMILAR_PREFIX] == start or (end and name.partition(".")[2] == end)]
    others = len(table.virtual_hosts) - MAX_HOSTS_SHOWN
    more = f" and {others} more" if others > 0 else ""
    hint = (
        f"similar hosts are {', '.join(similar[:MAX_HOSTS_SHOWN])}"
        if similar
        else f"its hosts are {', '.join(names[:MAX_HOSTS_SHOWN])}{more}"
    )
    return f"route table {table.name} has no virtual host for {host!r}; {hint if names else 'it is empty'}"


def select_route_in(
    virtual_host: VirtualHost, request: Request, record: Recorder | None = None
) -> tuple[VirtualHost, Route] | NoRoute:
    """The first route of a virtual host that matches."""
    for index, route in enumerate(virtual_host.routes):
        try:
            mismatch = mismatch_reason(route.match, request)
        except MatchLimitError as error:
            return NoRoute(str(error), has_hint=True)
        if record is not None:
            reason = mismatch or describe_route_match(route.match)
            record(Step("route", index, not mismatch, reason, route.origin.resource, route.name))
        if not mismatch:
            return virtual_host, route
    return NoRoute(no_route_reason(len(virtual_host.routes), virtual_host.name))


def no_route_reason(routes: int, virtual_host: str) -> str:
    """The reason why no route of a virtual host matches. The caller may append the properties of the request."""
    if not routes:
        # Only gateways have such virtual hosts.
        return f"no VirtualService for port {virtual_host.rpartition(':')[2]} of this Gateway matches"
    if routes == 1:
        return f"the only route of virtual host {virtual_host} does not match"
    return f"none of the {routes} routes of virtual host {virtual_host} matches"


def mismatch_reason(match: RouteMatch, request: Request) -> str:
    """The first condition that fails, with its values; "" if all conditions are true."""
    path, _, query = request.target.partition(b"?")
    for name, expected, value in (
        ("uri", match.path, path),
        ("method", match.method, request.method),
        ("authority", match.authority, request.authority),
        ("scheme", match.scheme, request.scheme),
    ):
        if expected is not None and not compile_string(expected)(value):
            return f"{name}: {describe(expected)} != {text(value)!r}"
    for header in match.headers:
        headers = headers_for(header.name)(request)
        if not compile_header(header)(headers):
            return _header_failure(header, headers)
    for parameter in match.query:
        actual = query_value(query, parameter.name.encode())
        if actual is None:
            return f"query parameter {parameter.name}: {_describe_named(parameter)}, but it is absent"
        if not compile_string(parameter.match)(actual):
            return f"query parameter {parameter.name}: {_describe_named(parameter)} != {_quote(parameter.name, actual)}"
    return next(filter(None, (_claim_failure(claim, request) for claim in match.claims)), "")


def _claim_failure(claim: HeaderMatch, request: Request) -> str:
    """The reason why a claim of the verified token does not match; "" if it matches."""
    # Only few proxies choose routes by tokens.
    from meshd.protocol.snapshot.claims import claim_path, claims_of, texts

    values = texts(claims_of(request), claim_path(claim.name))
    if any(map(compile_string(claim.match), values)) != claim.invert:
        return ""
    actual = repr(text(b", ".join(values))) if values else "absent"
    return f"claim {claim.name}: {'not ' if claim.invert else ''}{describe(claim.match)}, but it is {actual}"


def describe_route_match(match: RouteMatch) -> str:
    """The conditions of a route that matched."""
    named = [("uri", match.path), ("method", match.method), ("authority", match.authority), ("scheme", match.scheme)]
    parts = [f"{name} {describe(expected)}" for name, expected in named if expected is not None]
    parts += [f"header {each.name} {'not ' if each.invert else ''}{_describe_named(each)}" for each in match.headers]
    parts += [f"query parameter {each.name} {_describe_named(each)}" for each in match.query]
    parts += [f"claim {each.name} {'not ' if each.invert else ''}{describe(each.match)}" for each in match.claims]
    return ", ".join(parts) or "matches every request"


def _header_failure(header: HeaderMatch, headers: HeaderList) -> str:
    values = headers.get_all(header.name.encode())
    actual = _quote(header.name, b",".join(values)) if values else "absent"
    if header.invert:
        return f"header {header.name}: not {_describe_named(header)}, but it is {actual}"
    if not values:
        return f"header {header.name}: {_describe_named(header)}, but it is absent"
    return f"header {header.name}: {_describe_named(header)} != {actual}"


def _describe_named(condition: HeaderMatch | QueryMatch) -> str:
    return describe(attrs.evolve(condition.match, value=_mask(condition.name, condition.match.value)))


def _quote(name: str, value: bytes) -> str:
    return repr(_mask(name, text(value)))


def _mask(name: str, value: str) -> str:
    # Only explanations need this module.
    from meshd.masking import mask_header

    return mask_header(name, value)


def describe(match: StringMatch) -> str:
    """A condition in the form of explanations: ``exact 'jason'``."""
    kind = match.kind.value.replace("_", " ")
    if match.kind in {MatchKind.PRESENT, MatchKind.NON_EMPTY}:
        return kind
    return f"{kind} {match.value!r}{' (any case)' if match.ignore_case else ''}"


def text(value: bytes) -> str:
    """Bytes from a client for a message: invalid UTF-8 is escaped, and the length is limited."""
    text = value[:256].decode("utf-8", "backslashreplace")
    return text + "..." if len(value) > 256 else text


def query_value(query: bytes, name: bytes) -> bytes | None:
    """The first value of a query parameter without decoding; b"" for ``name`` without ``=``."""
    for pair in query.split(b"&"):
        key, _, value = pair.partition(b"=")
        if key == name:
            return value
    return None


def select_table(tables: Mapping[str, RouteTable], manager: HttpManager, authority: bytes) -> RouteTable | NoRoute:
    """The route table of a filter chain. For an explicit outbound proxy, the port of the authority selects it.

    Without a port, it is the table ``80`` if this has the host in another domain than ``*``, or else the only table
    that does, or else ``80``. ``http_proxy`` is for everything without its own table.
    """
    if not manager.route_by_port:
        table = tables.get(manager.route_table)
        return table if table is not None else NoRoute(f"there is no route table {manager.route_table!r}")
    port = port_of(authority)
    fallback = tables.get(HTTP_PROXY_TABLE)
    if port:
        table = tables.get(port.decode("ascii", "replace"), fallback)
        return table if table is not None else NoRoute(_other_ports(tables, authority, port))
    candidates = tables_with_host(tables.values(), authority)
    for table in candidates:
        if table.name == "80" or len(candidates) == 1:
            return table
    if candidates:
        return NoRoute(ambiguous_port_reason(authority, candidates), has_hint=True)
    table = tables.get("80", fallback)
    return table if table is not None else NoRoute(f"the mesh has no service {text(host_of(authority))!r}")


def _other_ports(tables: Mapping[str, RouteTable], authority: bytes, port: bytes) -> str:
    """The reason why a port has no route table, with the ports of the host, or else all ports."""
    with_host = [table.name for table in tables_with_host(tables.values(), authority)]
    listed = with_host or sorted((name for name in tables if name.isdigit()), key=int)
    more = ", ..." if len(listed) > MAX_PORTS_SHOWN else ""
    where = f"{text(host_of(authority))} has the ports" if with_host else "the known ports are"
    hint = f"; {where} {', '.join(listed[:MAX_PORTS_SHOWN])}{more}" if listed else ""
    return f"the mesh has no HTTP service on port {text(port)}{hint}"


def tables_with_host(tables: Iterable[RouteTable], authority: bytes) -> list[RouteTable]:
    """The tables of single ports that have a host in another domain than ``*``, sorted by port."""
    numbered = [table for table in tables if table.name.isdigit()]
    found = [(int(table.name), table) for table in numbered if _has_host(table, authority)]
    return [table for _, table in sorted(found, key=lambda item: item[0])]


def _has_host(table: RouteTable, authority: bytes) -> bool:
    virtual_host = select_virtual_host(table, authority)
    return virtual_host is not None and "*" not in virtual_host.domains


def ambiguous_port_reason(authority: bytes, tables: Iterable[RouteTable]) -> str:
    """The message for a host without a port, if several ports are possible."""
    host = text(host_of(authority))
    ports = [table.name for table in tables]
    return f"{host} has several ports ({', '.join(ports)}); add one of them, such as Host: {host}:{ports[0]}"


Predicate = Callable[[bytes], object]
HeaderPredicate = Callable[[HeaderList], object]


def compile_string(match: StringMatch) -> Predicate:
    """A predicate for bytes.

    Raises:
        ConfigError: the regular expression is not valid RE2.
    """
    if match.decoded:
        # Only gateways for ingress-nginx need this module.
        from meshd.protocol.snapshot.pcre import match_path

        is_regex = match.kind is MatchKind.REGEX
        plain = match_path(match.value) if is_regex else compile_string(attrs.evolve(match, decoded=False))
        return lambda value: plain(decoded_path(value))
    expected = match.value.encode()
    if match.kind is MatchKind.REGEX:
        return full_match(match.value)
    if match.ignore_case:
        case_sensitive = compile_string(StringMatch(match.kind, expected.lower().decode()))
        return lambda value: case_sensitive(value.lower())
    match match.kind:
        case MatchKind.EXACT:
            return expected.__eq__
        case MatchKind.PREFIX:
            return lambda value: value.startswith(expected)
        case MatchKind.SUFFIX:
            return lambda value: value.endswith(expected)
        case MatchKind.PRESENT:
            return lambda _value: True
        case MatchKind.NON_EMPTY:
            return bool
    stem = expected.rstrip(b"/")
    below = stem + b"/"
    return lambda value: value == stem or value.startswith(below)


def compile_any(matches: Iterable[StringMatch]) -> Predicate:
    """A predicate that is true if one of the conditions matches. Exact values need one lookup, and prefixes and suffixes one for each length.

    Raises:
        ConfigError: a regular expression is not valid RE2.
    """
    exact: set[bytes] = set()
    affixes: dict[tuple[MatchKind, int], set[bytes]] = {}
    others: list[Predicate] = []
    for match in matches:
        value = match.value.encode()
        if match.kind is MatchKind.EXACT and not match.ignore_case:
            exact.add(value)
        elif match.kind in (MatchKind.PREFIX, MatchKind.SUFFIX) and value and not (match.ignore_case or match.decoded):
            affixes.setdefault((match.kind, len(value)), set()).add(value)
        else:
            others.append(compile_string(match))
    others += [_compile_affixes(kind, size, values) for (kind, size), values in affixes.items()]
    if not others:
        if len(exact) == 1:
            return next(iter(exact)).__eq__
        return frozenset(exact).__contains__
    if len(others) == 1 and not exact:
        return others[0]
    exact_set = frozenset(exact)

    # A loop, because the generator of ``any`` would need as much time as the conditions.
    def one_holds(value: bytes) -> bool:
        if value in exact_set:
            return True
        for holds in others:
            if holds(value):
                return True
        return False

    return one_holds


def _compile_affixes(kind: MatchKind, size: int, values: set[bytes]) -> Predicate:
    if kind is MatchKind.PREFIX:
        return lambda value: value[:size] in values
    return lambda value: value[-size:] in values


def compile_values(holds: Predicate) -> Callable[[list[bytes]], object]:
    """A predicate for the values of a repeated header: one of them must match, or all joined by ``,``."""

    def any_value(values: list[bytes]) -> object:
        if len(values) == 1:
            return holds(values[0])
        return any(holds(value) for value in values) or holds(b",".join(values))

    return any_value


def compile_header(match: HeaderMatch) -> HeaderPredicate:
    """A predicate for headers.

    Raises:
        ConfigError: the regular expression is not valid RE2.
    """
    name = match.name.encode()
    if match.match.kind is MatchKind.PRESENT:
        if match.invert:
            return lambda headers: not headers.get_all(name)
        return lambda headers: headers.get_all(name)
    any_value = compile_values(compile_string(match.match))
    missing = match.invert
    if match.treat_missing_as_empty:
        missing = bool(any_value([b""])) != match.invert
    invert = match.invert

    def holds(headers: HeaderList) -> object:
        values = headers.get_all(name)
        if not values:
            return missing
        return not any_value(values) if invert else any_value(values)

    return holds
