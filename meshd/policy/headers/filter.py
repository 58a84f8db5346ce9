"""The filter for HeaderPolicy resources, which edits headers first in a request and last in its response. Pure.

This module also has the list of the headers that a HeaderPolicy cannot edit.

Each change of a request head has a fixed cost. Therefore consecutive rules are evaluated together if none reads what
an earlier one changes. The combined changes are computed once for each set of matching conditions, and then cached.

Each condition is one bit of a number. ``Batch`` reads each part of a request once and keeps the bits of the
conditions that it satisfies. Exact values need one lookup; other conditions are tested one by one.

A changed path is normalized like that of a new request, so all later filters see the same path as the application. A
value from the request becomes exactly one segment, one parameter or one host name in the new path or host; it is
encoded if necessary. If the value is missing or invalid (``..``, a host with a space), the rule is skipped.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import reduce
from typing import Final
from urllib.parse import quote_from_bytes

import attrs

from meshd.caches import put_or_reset
from meshd.errors import ConfigError
from meshd.net.http.headers import Headers, NameGroups, RequestHead, ResponseHead
from meshd.net.http.paths import normalizer
from meshd.policy.authz.hosts import host_keys
from meshd.policy.authz.index import (
    MAX_LINEAR_SCAN,
    NO_KEYS,
    Candidates,
    Keys,
    common_required_values,
    find_candidates,
    next_candidate,
)
from meshd.policy.headers.edits import (
    FRAMING,
    RequestEdit,
    ResponseEdit,
    ResponseEdits,
    SelectedPages,
    check_host,
    compile_request_policy,
    compile_response,
)
from meshd.policy.matchers import RequestPredicate, compile_conditions
from meshd.policy.rewrites import check_path, compile_prefix, redirector
from meshd.protocol.snapshot.filters import HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.matches import HeaderMatch, HeaderOperations, MatchKind, Recorder, Step, StringMatch
from meshd.protocol.snapshot.matching import (
    HEAD_ATTRIBUTES,
    Predicate,
    compile_header,
    compile_string,
    describe_route_match,
    mismatch_reason,
    text,
)
from meshd.protocol.snapshot.regex import substitute
from meshd.protocol.snapshot.route import RouteMatch
from meshd.request.exchange import Exchange, Reply
from meshd.telemetry.logs.operators import HEADER_OPERATORS, Value, parse_format
from meshd.text import format_count

_FRAMING_REASON: Final = "controls the message format or the connection, which each proxy decides for itself"
_REQUEST_HEADER_REASONS: Final[Mapping[str, str]] = {
    "host": "is the host of the request; use rewrite: {authority: ...} instead",
    ":authority": "is the host of the request; use rewrite: {authority: ...} instead",
    "x-forwarded-client-cert": "contains the identity of the caller, which only the certificate of the connection can prove",
    "x-forwarded-for": "contains the client's address for the next proxy, and policies use it (remoteIpBlocks); "
    "set numTrustedProxies to accept it at a gateway",
    "x-forwarded-proto": "contains the scheme for the next proxy, and routes use it; "
    "set numTrustedProxies to accept it at a gateway",
    "x-request-id": "identifies the request in logs and traces",
}
_PREFIX_REASONS: Final[Mapping[str, str]] = {
    "x-meshd-": "carries messages between the proxies of the mesh",
    "x-envoy-": "carries data about retries, limits and workloads between proxies",
}
_REMOVABLE_HEADERS: Final = frozenset({"x-envoy-upstream-service-time", "x-envoy-decorator-operation"})
"""Response headers without an effect; operators often remove them for external clients."""


def immutable_header_reason(name: str, *, request: bool) -> str:
    """The reason why a header of requests (or of responses) cannot be changed; "" if it can."""
    name = name.strip().lower()
    if name in FRAMING:
        return _FRAMING_REASON
    if request and name in _REQUEST_HEADER_REASONS:
        return _REQUEST_HEADER_REASONS[name]
    if not request and name in _REMOVABLE_HEADERS:
        return ""
    return next((reason for prefix, reason in _PREFIX_REASONS.items() if name.startswith(prefix)), "")


# Combines the header changes of several rules into one.

MAX_CACHED_EDITS: Final = 256
"""The maximum number of cached sets of conditions. Beyond it, the whole cache is cleared."""

Edits = tuple[RequestEdit | None, ResponseEdit | None]
"""The changes of the request and of its response."""
Bits = int
Matches = Sequence[tuple[Bits, RouteMatch]]


@attrs.frozen(eq=False)
class _ExactConditions:
    """Conditions for exact values: the bits of all of them, and the bits that each value satisfies."""

    mask: Bits
    satisfied: Mapping[bytes, Bits]

    @classmethod
    def of(cls, matches: Iterable[tuple[Bits, StringMatch]]) -> _ExactConditions:
        mask, satisfied = 0, dict[bytes, Bits]()
        for bit, match in matches:
            if _is_exact(match):
                mask |= bit
                satisfied[match.value.encode()] = satisfied.get(match.value.encode(), 0) | bit
        return cls(mask, satisfied)


def _is_exact(match: StringMatch) -> bool:
    return match.kind is MatchKind.EXACT and not match.ignore_case


class Batch:
    """Rules that are evaluated together."""

    __slots__ = (
        "_all_bits",
        "_cache",
        "_exact_paths",
        "_headers",
        "_paths",
        "_read",
        "_rest",
        "_rule_indexes",
        "_rules",
    )

    def __init__(self, rules: Iterable[HeaderRule]) -> None:
        self._rules = tuple(rules)
        alternatives = [
            (index, match) for index, rule in enumerate(self._rules) for match in rule.matches or (RouteMatch(),)
        ]
        self._rule_indexes = tuple(index for index, _ in alternatives)
        self._all_bits = (1 << len(alternatives)) - 1
        matches = [(1 << bit, match) for bit, (_, match) in enumerate(alternatives)]
        paths = [(bit, match.path) for bit, match in matches if match.path is not None]
        self._exact_paths = _ExactConditions.of(paths)
        self._paths = tuple(_distinct_predicates((bit, path) for bit, path in paths if not _is_exact(path)))
        names = sorted(
            {each.name for _, match in matches for each in match.headers if each.name not in HEAD_ATTRIBUTES}
        )
        self._read = _reader(names)
        self._headers = tuple(_HeaderConditions.of(name, matches) for name in names)
        self._rest = tuple(_other_conditions(matches))
        self._cache: dict[Bits, Edits] = {}

    def edits_for(self, head: RequestHead) -> Edits:
        """The changes of all rules that match a request."""
        candidates = self._all_bits
        exact = self._exact_paths
        if exact.mask or self._paths:
            path = head.target.partition(b"?")[0]
            if exact.mask:
                candidates &= exact.satisfied.get(path, 0) | ~exact.mask
            for bits, holds in self._paths:
                if not holds(path):
                    candidates &= ~bits
        if self._headers:
            headers = head.headers
            values = self._read(headers)
            for index, header in enumerate(self._headers, 1):
                if candidates & header.mask:
                    candidates &= header.satisfied(values.get(index), headers)
        for bits, all_hold in self._rest:
            if candidates & bits and not all_hold(head):
                candidates &= ~bits
        cached = self._cache.get(candidates)
        return self._combine(candidates) if cached is None else cached

    def _combine(self, matching: Bits) -> Edits:
        rules = [
            self._rules[index]
            for index in dict.fromkeys(index for bit, index in enumerate(self._rule_indexes) if matching >> bit & 1)
        ]
        request = reduce(merge_header_operations, (rule.request for rule in rules), HeaderOperations())
        response = reduce(merge_header_operations, (rule.response for rule in rules), HeaderOperations())
        edits = _compile_request(request), compile_response(response)
        return put_or_reset(self._cache, matching, edits, MAX_CACHED_EDITS)


def _compile_request(operations: HeaderOperations) -> RequestEdit | None:
    """``set`` includes ``remove``: the application trusts the header, so no value of the client may remain."""
    removed = (*operations.remove, *(name for name, _ in operations.set))
    return compile_request_policy(attrs.evolve(operations, remove=removed))


def _distinct_predicates(matches: Iterable[tuple[Bits, StringMatch]]) -> Iterator[tuple[Bits, Predicate]]:
    """Each different comparison once, with the bits of all conditions that need it."""
    bits: dict[StringMatch, Bits] = {}
    for bit, match in matches:
        bits[match] = bits.get(match, 0) | bit
    return ((mask, compile_string(match)) for match, mask in bits.items())


def _other_conditions(matches: Matches) -> Iterator[tuple[Bits, RequestPredicate]]:
    """The conditions that are neither for the path nor for a header, each once."""
    bits: dict[RouteMatch, Bits] = {}
    for bit, match in matches:
        headers = tuple(each for each in match.headers if each.name in HEAD_ATTRIBUTES)
        rest = attrs.evolve(match, path=None, headers=headers)
        bits[rest] = bits.get(rest, 0) | bit
    for rest, mask in bits.items():
        holds = compile_conditions(rest)
        if holds is not None:
            yield mask, holds


def _reader(names: Sequence[str]) -> Callable[[Headers], Mapping[int, bytes]]:
    """A function that reads several headers in one search. It returns the values by the position of their names, from 1."""
    groups = NameGroups(b"|".join(b"(%b)" % re.escape(name.encode()) for name in names))
    return lambda headers: headers.sort(groups)


@attrs.frozen(eq=False)
class _HeaderConditions:
    """All conditions for one header."""

    name: bytes
    mask: Bits
    exact: _ExactConditions
    others: tuple[tuple[Bits, Callable[[Headers], object]], ...]

    @classmethod
    def of(cls, name: str, matches: Matches) -> _HeaderConditions:
        matching = [(bit, each) for bit, match in matches for each in match.headers if each.name == name]
        exact = [(bit, each.match) for bit, each in matching if _is_exact_header(each)]
        others = tuple((bit, compile_header(each)) for bit, each in matching if not _is_exact_header(each))
        return cls(name.encode(), sum({bit for bit, _ in matching}), _ExactConditions.of(exact), others)

    def satisfied(self, value: bytes | None, headers: Headers) -> Bits:
        """The bits of all conditions except those that the value (None if it is missing) does not satisfy."""
        exact = self.exact
        candidates = -1
        if exact.mask:
            mask = 0 if value is None else exact.satisfied.get(value, 0)
            if value is not None and b"," in value:
                # Several lines count as one value joined by commas, and each of them also counts alone.
                for each in headers.get_all(self.name):
                    mask |= exact.satisfied.get(each, 0)
            candidates = mask | ~exact.mask
        for bits, holds in self.others:
            if not holds(headers):
                candidates &= ~bits
        return candidates


def _is_exact_header(match: HeaderMatch) -> bool:
    return _is_exact(match.match) and not match.invert and not match.treat_missing_as_empty


def merge_header_operations(first: HeaderOperations, second: HeaderOperations) -> HeaderOperations:
    """Two changes as one; the second comes after the first."""
    replaced = {name for name, _ in second.set}.union(second.remove)
    return HeaderOperations(
        remove=tuple(dict.fromkeys((*first.remove, *second.remove))),
        set=(*(each for each in first.set if each[0] not in replaced), *second.set),
        add=(*(each for each in first.add if each[0] not in replaced), *second.add),
    )


def is_independent_rule(rule: HeaderRule, written: set[str], response_headers: set[str]) -> bool:
    """Tell whether a rule reads none of the headers that earlier rules change, and always replaces the values that it sets."""
    if written and any("%" in value for _, value in (*rule.request.set, *rule.request.add)):
        return False
    if not response_headers.isdisjoint(_conditional_headers(rule.response)):
        return False
    return written.isdisjoint(header.name for match in rule.matches for header in match.headers)


def _written_headers(operations: HeaderOperations) -> Iterable[str]:
    return (name for _, names in _edited_names(operations) for name in names)


def _conditional_headers(operations: HeaderOperations) -> Iterable[str]:
    """The response headers that keep their old value if the new one is empty."""
    return (name for name, value in operations.set if "%" in value or not value.strip())


# The filter.

OPERATOR: Final = re.compile(r"%[A-Z][A-Z0-9_]{2,}(?:\([^)]*\))?(?::[0-9]+)?%")
"""The syntax of operators in a path. A % can also start an encoded character, so no operator's name may begin with two
hexadecimal digits."""
_HOST = re.compile(rb"[A-Za-z0-9\-._~\[\]:]+")
"""The valid characters of a host from a request: a name or an address, with or without a port."""
_DOTS = frozenset((b"", b".", b".."))

Template = Callable[[Exchange], bytes | None]
"""Creates a text for one request; None if the request lacks a value."""


def _split_format(template: str) -> list[bytes | Value]:
    """The literal parts and the operators of a format."""
    parts: list[bytes | Value] = []
    end = 0
    for match in OPERATOR.finditer(template):
        parts.append(template[end : match.start()].encode())
        parts += [part for part in parse_format(match[0], HEADER_OPERATORS) if not isinstance(part, str)]
        end = match.end()
    return [piece for piece in (*parts, template[end:].encode()) if piece != b""]


def _read(value: Value, exchange: Exchange) -> bytes:
    result = value(exchange, 0.0, 0.0)
    return b"" if result is None else str(result).encode("utf-8", "surrogateescape")


def compile_path(template: str) -> Template:
    """Compile a path, possibly with a query. Each operator stands for one segment or one parameter.

    Raises:
        ConfigError: an operator is unknown, or a character is not valid in a path.
    """
    check_path(OPERATOR.sub("", template))
    pieces = _split_format(template)
    if len(pieces) == 1 and isinstance(pieces[0], bytes):
        whole = pieces[0]
        return lambda _: whole

    def render(exchange: Exchange) -> bytes | None:
        path = b""
        for piece in pieces:
            if isinstance(piece, bytes):
                path += piece
                continue
            value = _read(piece, exchange)
            if value in _DOTS and b"?" not in path:
                return None
            path += quote_from_bytes(value, safe="").encode()
        return path

    return render


def compile_host(template: str) -> Template:
    """Compile a host, with or without a port.

    Raises:
        ConfigError: an operator is unknown, or a character is not valid in a host.
    """
    literal = OPERATOR.sub("", template)
    if "%" in literal:
        raise ConfigError(f"the host {template!r} has a % without an operator such as %REQ(x-tenant)%")
    check_host(literal)
    pieces = _split_format(template)

    def render(exchange: Exchange) -> bytes | None:
        values = [piece if isinstance(piece, bytes) else _read(piece, exchange) for piece in pieces]
        host = b"".join(values)
        return host if all(values) and _HOST.fullmatch(host) else None

    return render


def _compile_target(rule: HeaderRule, match: RouteMatch) -> Template | None:
    """The new path with its query; None if it does not change."""
    if rule.regex is not None:
        check_path(rule.regex[1])
        replace = substitute(*rule.regex)
        return lambda exchange: _with_query(replace(exchange.request.path), exchange.request)
    if not rule.path and not rule.prefix:
        return None
    new_path = compile_path(rule.path or rule.prefix)
    rest = compile_prefix(match, "") if rule.prefix else None

    def render(exchange: Exchange) -> bytes | None:
        path = new_path(exchange)
        if path is None:
            return None
        request = exchange.request
        return _with_query(path if rest is None else path + rest(request.path), request)

    return render


def _with_query(path: bytes, request: RequestHead) -> bytes:
    """Add the query of the request, unless the new path has its own."""
    query = request.query
    path = path if path[:1] == b"/" else b"/" + path
    return path + b"?" + query if query and b"?" not in path else path


@attrs.frozen(eq=False)
class _Match:
    """One match of a rule with its new path."""

    match: RouteMatch
    path: Predicate | None
    """The condition for the path; None for any path."""
    rest: RequestPredicate | None
    """The other conditions; None if there are none."""
    target: Template | None

    @classmethod
    def of(cls, rule: HeaderRule, match: RouteMatch) -> _Match:
        path = None if match.path is None else compile_string(match.path)
        return cls(match, path, compile_conditions(match), _compile_target(rule, match))


def _host_keys(match: RouteMatch) -> Keys:
    return NO_KEYS if match.authority is None else host_keys((match.authority,))


class _Rule:
    """One compiled rule."""

    __slots__ = (
        "_edit",
        "_host",
        "_normalize",
        "_pages",
        "_redirect",
        "edit_response",
        "keys",
        "matches",
        "specification",
    )

    def __init__(self, specification: HeaderRule, normalize: Callable[[bytes], bytes]) -> None:
        self.specification = specification
        self.matches = tuple(_Match.of(specification, match) for match in specification.matches or (RouteMatch(),))
        self.keys = common_required_values([_host_keys(each.match) for each in self.matches])
        self.edit_response = compile_response(specification.response)
        self._edit = _compile_request(specification.request)
        self._host = compile_host(specification.host) if specification.host else None
        self._redirect = None if specification.redirect is None else redirector(RouteMatch(), specification.redirect)
        self._normalize = normalize
        page = specification.error_page
        self._pages = {} if page is None else dict.fromkeys(page.statuses, page.html.encode())

    @property
    def edits_only_headers(self) -> bool:
        if self.specification.compression is not None or self._pages:
            return False
        return self._host is None and self._redirect is None and all(matched.target is None for matched in self.matches)

    def first_match(self, head: RequestHead) -> _Match | None:
        path = head.target.partition(b"?")[0]
        for matched in self.matches:
            if (matched.path is None or matched.path(path)) and (matched.rest is None or matched.rest(head)):
                return matched
        return None

    def apply(self, matched: _Match, exchange: Exchange) -> Reply | bool:
        """Apply a rule to a request. Return False if the request lacks a value for the new path or host."""
        head = exchange.request
        url = b"%b://%b%b" % (head.scheme, head.authority, head.target) if self._redirect is not None else b""
        target = head.target
        if matched.target is not None and target[:1] == b"/":
            rendered = matched.target(exchange)
            if rendered is None:
                return False
            target = self._normalize(rendered)
        host = head.authority
        if self._host is not None:
            rendered = self._host(exchange)
            if rendered is None:
                return False
            host = rendered
        if self.specification.compression is not None:
            exchange.set_state(self.specification.compression)
        if self._pages:
            exchange.set_state(SelectedPages((exchange.get_state(SelectedPages) or {}) | self._pages))
        if self._edit is not None:
            self._edit(exchange, head)
        if host != head.authority or target != head.target:
            exchange.earlier_urls += ((head.authority, head.target),)
        if host != head.authority:
            head.headers.set(b"x-envoy-original-host", head.authority)
            head.authority = host
        if target != head.target:
            head.headers.set(b"x-envoy-original-path", head.target)
            exchange.original_path = exchange.original_path or head.target
            head.target = target
        if self._redirect is None:
            return True
        reply = self._redirect(exchange)
        # A redirect to the same URL would never end.
        return True if reply.headers == ((b"location", url),) else reply


class HeaderRules:
    """The head filter."""

    __slots__ = ("_candidates", "_reroutes", "_rules", "_steps", "decides_only")

    def __init__(self, specification: HeaderPolicies) -> None:
        """Raises ConfigError if a rule is invalid."""
        normalize = normalizer(specification.path_normalization)
        self._rules = tuple(_compile_rule(rule, normalize) for rule in specification.rules)
        has_many_sites = sum(bool(rule.keys) for rule in self._rules) > MAX_LINEAR_SCAN
        self._steps = tuple(_steps(self._rules, has_many_sites=has_many_sites))
        keys = [NO_KEYS if isinstance(step, Batch) else step.keys for step in self._steps]
        self._candidates = find_candidates(keys) if has_many_sites else None
        self._reroutes = specification.reroute
        self.decides_only = all(rule.edit_response is None for rule in self._rules)
        """``response`` does nothing, so the filter chain does not need to call it (``proxy/compiler.py``)."""

    def request(self, exchange: Exchange) -> Reply | None:
        edits = ResponseEdits()
        exchange.set_state(edits)
        changed = False
        for step in self._steps if self._candidates is None else self._steps_of_site(self._candidates, exchange):
            if isinstance(step, Batch):
                edit, edit_response = step.edits_for(exchange.request)
                if edit is not None:
                    edit(exchange, exchange.request)
                    changed = True
                if edit_response is not None:
                    edits.append(edit_response)
                continue
            matched = step.first_match(exchange.request)
            applied = matched is not None and step.apply(matched, exchange)
            if applied is False:
                continue
            changed = True
            if step.edit_response is not None:
                edits.append(step.edit_response)
            if isinstance(applied, Reply):
                return applied
        if changed and self._reroutes:
            exchange.reroute = True
        return None

    def _steps_of_site(self, candidates: Candidates, exchange: Exchange) -> Iterator[Batch | _Rule]:
        """Each step can rewrite the host, and so select other later steps."""
        position = next_candidate(candidates(exchange), 0)
        while position is not None:
            yield self._steps[position]
            position = next_candidate(candidates(exchange), position + 1)

    def response(self, exchange: Exchange, response: ResponseHead) -> None:
        for edit in exchange.get_state(ResponseEdits) or ():
            edit(exchange, response)

    def explain(self, exchange: Exchange, record: Recorder) -> Reply | None:
        """The same as ``request``, but one rule after the other, with a report about each to a recorder."""
        head = exchange.request
        for rule in self._rules:
            matched = rule.first_match(head)
            if matched is None:
                mismatches = [mismatch_reason(each.match, head) for each in rule.matches]
                more = (
                    f" (and {format_count(len(mismatches) - 1, 'other match', 'other matches')})"
                    if mismatches[1:]
                    else ""
                )
                _record_step(record, rule, f"{mismatches[0]}{more}", matched=False)
                continue
            number = rule.matches.index(matched) if rule.specification.matches else -1
            path, host = head.target, head.authority
            applied = rule.apply(matched, exchange)
            if applied is False:
                _record_step(
                    record, rule, "the request lacks a value for the new path or host", matched=False, match=number
                )
                continue
            changes = list(_describe_edits(rule.specification))
            for before, after in ((path, head.target), (host, head.authority)):
                if before != after:
                    changes.append(f"{text(before)} becomes {text(after)}")
            reason = f"{describe_route_match(matched.match)}: {'; '.join(changes) or 'nothing changes'}"
            _record_step(record, rule, reason, matched=True, match=number)
            if isinstance(applied, Reply):
                return applied
            exchange.reroute = exchange.reroute or self._reroutes
        return None


def _steps(rules: Iterable[_Rule], *, has_many_sites: bool) -> Iterator[Batch | _Rule]:
    """Combine rules that change only headers into as few batches as possible; the others remain single.

    With ``has_many_sites``, so do the rules for hosts, because a batch would test each host.
    """
    batch: list[HeaderRule] = []
    request: set[str] = set()
    response: set[str] = set()
    for rule in rules:
        is_batched = rule.edits_only_headers and not (has_many_sites and rule.keys)
        if batch and not (is_batched and is_independent_rule(rule.specification, request, response)):
            yield Batch(batch)
            batch, request, response = [], set(), set()
        if is_batched:
            batch.append(rule.specification)
            request.update(_written_headers(rule.specification.request))
            response.update(_written_headers(rule.specification.response))
        else:
            yield rule
    if batch:
        yield Batch(batch)


def _record_step(record: Recorder, rule: _Rule, reason: str, *, matched: bool, match: int = -1) -> None:
    record(
        Step("filter", rule.specification.rule, matched, reason, rule.specification.resource, "header-policy", match)
    )


def _describe_edits(rule: HeaderRule) -> Iterable[str]:
    for side, operations in (("", rule.request), (" in the response", rule.response)):
        for verb, names in _edited_names(operations):
            if names:
                yield f"{verb} {', '.join(names)}{side}"
    if rule.compression is not None:
        yield "compresses the response"
    if rule.error_page is not None:
        yield f"has a page for the errors {', '.join(map(str, rule.error_page.statuses))}"


def _edited_names(operations: HeaderOperations) -> Iterable[tuple[str, list[str]]]:
    yield "removes", [*operations.remove]
    yield "sets", [name for name, _ in operations.set]
    yield "adds", [name for name, _ in operations.add]


def _compile_rule(rule: HeaderRule, normalize: Callable[[bytes], bytes]) -> _Rule:
    try:
        return _Rule(rule, normalize)
    except ConfigError as error:
        raise ConfigError(error.message, origin=rule.resource, path=f"spec.rules[{rule.rule}]") from error
