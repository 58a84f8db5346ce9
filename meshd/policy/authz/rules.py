"""Compiles the rules of an AuthorizationPolicy, and each of their fields, to functions. Pure.

A field is one line of a source, an operation or a condition. It is compiled once to a test for a subject (a request
or a TCP connection). On request it also returns the compared values. So explanations use the same tests as the proxy.

A missing identity, host or header never matches a positive field, and always matches its ``not`` variant (Istio).

Clients can write a host, a method or a header in several ways. Fields that deny (``values`` of DENY, ``not_values``
of ALLOW) recognize all of them. Fields that allow recognize only the form that Envoy recognizes.
For paths, this needs ``Operation.all_spellings``.

The same holds for rewrites: a rule that denies also matches the aliases of a request (``aliases.py``), and a rule that
allows must exclude none of them.
"""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import cache, partial
from typing import Final, TypeVar

import attrs

from meshd.errors import ConfigError
from meshd.net.http.headers import UNDERSCORED, NameGroups, RequestHead
from meshd.policy.authz import attributes
from meshd.policy.authz.aliases import all_aliases, header_policy_aliases, path_aliases
from meshd.policy.authz.attributes import Subject, accounts_of, compile_accounts
from meshd.policy.authz.hosts import host_keys
from meshd.policy.authz.index import (
    MAX_LINEAR_SCAN,
    NO_KEYS,
    Entry,
    Key,
    Keys,
    always,
    common_required_values,
    find_first,
    key_of_several,
)
from meshd.policy.cidr import compile_blocks
from meshd.protocol.snapshot.filters import AuthorizationPolicy, AuthorizationRule, Condition, Operation, Source
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import (
    HEAD_ATTRIBUTES,
    Predicate,
    compile_any,
    compile_values,
    describe,
    host_of,
    text,
)
from meshd.protocol.snapshot.spellings import (
    canonical_host,
    describe_expression,
    has_all_spellings,
    host_pattern,
    names_port,
    names_spelling,
    page_names,
    path_pattern,
    path_readings,
)
from meshd.request.exchange import Exchange
from meshd.text import format_count

Test = Callable[[Subject], object]
Reader = Callable[[Subject], bytes]
Aliases = Callable[[Subject], Sequence[Subject]]
T = TypeVar("T")

_MAX_VALUES_SHOWN: Final = 3
"""The maximum number of values in a message."""

_URL_FIELDS: Final = ("host", "path")

HEADER_KEY: Final = re.compile(r"request\.headers\[([!#$%&'*+\-.^_`|~0-9A-Za-z]+)\]")
CONDITION_KEYS: Final = (
    "request.headers[NAME]",
    "source.ip",
    "remote.ip",
    "source.namespace",
    "source.principal",
    "destination.ip",
    "destination.port",
    "connection.sni",
)


@attrs.frozen(eq=False)
class Field:
    """One compiled field. ``test`` already includes a negation."""

    name: str
    expected: str
    test: Test
    read: Reader
    keys: Keys = NO_KEYS
    """See ``index.Entry``. Empty if more than a few exact values can match."""

    def explain_mismatch(self, subject: Subject) -> str:
        """The failed comparison."""
        value = self.read(subject)
        return (
            f"{self.name}: {self.expected} != {text(value)!r}"
            if value
            else f"{self.name}: {self.expected}, but it is absent"
        )


def source_fields(source: Source) -> Iterable[Field]:
    """The fields for the caller."""
    yield from _strings("source principal", attributes.principal, source.principals, source.not_principals)
    yield from _strings(
        "source service account", attributes.principal, source.service_accounts, source.not_service_accounts
    )
    yield from _strings("source trust domain", attributes.principal, source.trust_domains, source.not_trust_domains)
    yield from _strings("source namespace", attributes.namespace, source.namespaces, source.not_namespaces)
    yield from _blocks("source ip", attributes.source_ip, source.ip_blocks, source.not_ip_blocks)
    yield from _blocks("remote ip", attributes.remote_ip, source.remote_ip_blocks, source.not_remote_ip_blocks)
    if source.request_principals or source.not_request_principals:
        read = _request_principal()
        yield from _claims("request principal", read, source.request_principals, source.not_request_principals)


def operation_fields(operation: Operation, *, http: bool, denies: bool) -> Iterable[Field]:
    """The fields for the request; without ``http`` only those that TCP connections have."""
    yield from _ports("destination port", operation.ports, operation.not_ports)
    if http:
        yield from _hosts(operation.hosts, operation.not_hosts, denies=denies)
        yield from _methods(operation.methods, operation.not_methods, denies=denies)
        yield from _paths(operation, denies=denies)
        if operation.confines_paths:
            yield Field("path", "without '..'", _has_known_page, attributes.path)


def _has_known_page(subject: Subject) -> bool:
    return page_names(subject.request.target) is not None


def _paths(operation: Operation, *, denies: bool) -> Iterable[Field]:
    paths, not_paths = operation.paths, operation.not_paths
    if not operation.all_spellings:
        yield from _strings("path", attributes.path, paths, not_paths)
    elif denies:
        if paths:
            yield _denied_paths(paths)
        if not_paths:
            yield _not_all_readings(not_paths)
    else:
        yield from _strings("path", attributes.path, paths, ())
        if not_paths:
            denied = _denied_paths(not_paths)
            yield Field("path", f"not {denied.expected}", _negate(denied.test), attributes.path)


def _denied_paths(values: tuple[StringMatch, ...]) -> Field:
    literal = tuple([each for each in values if names_spelling(each)])
    if not literal:
        return _any_reading(values)
    tests = [_text_test(attributes.path, compile_any(literal))]
    if pages := tuple([each for each in values if each not in literal]):
        tests.append(_any_reading(pages).test)
    return Field("path", _format_values(values, describe), _any(tests), attributes.path)


def _scope_fields(operation: Operation) -> Iterable[Field]:
    """The same for a scope, which covers all spellings of a host and a path."""
    yield from _ports("destination port", operation.ports, operation.not_ports)
    if operation.hosts:
        hosts = tuple([host_pattern(each) for each in operation.hosts])
        test = _text_test(_canonical_host, compile_any(hosts))
        yield Field("host", _format_values(hosts, _describe), test, _canonical_host, host_keys(hosts))
    if operation.not_hosts:
        # Routing knows fewer spellings than servers do, so the others may lead to another host.
        yield from _hosts((), tuple([each for each in operation.not_hosts if names_port(each)]), denies=True)
        not_hosts = tuple([host_pattern(each) for each in operation.not_hosts if not names_port(each)])
        yield from _strings("host", attributes.host_without_port, (), not_hosts)
    yield from _methods(operation.methods, operation.not_methods, denies=True)
    if operation.paths:
        yield _any_reading(operation.paths)
    if operation.not_paths:
        yield _not_all_readings(operation.not_paths)


def _literal_aliases(subject: Subject) -> Sequence[Subject]:
    """A literal policy ignores the rewrites that Istio also has, so that it decides as there."""
    if isinstance(subject, Exchange) and subject.earlier_urls:
        return header_policy_aliases(subject)
    return ()


def _or_any_alias(fields: Sequence[Field], aliases: Aliases) -> tuple[Field, ...]:
    """The fields of an operation, which also match if one alias satisfies all those for the host and the path."""
    matches_url = _all([field.test for field in fields if field.name in _URL_FIELDS])
    return tuple([_widened(field, matches_url, aliases) if field.name in _URL_FIELDS else field for field in fields])


def _widened(field: Field, matches_url: Test, aliases: Aliases) -> Field:
    matches = field.test

    def test(subject: Subject) -> object:
        return matches(subject) or ((others := aliases(subject)) and any(map(matches_url, others)))

    keys = {_key_with_aliases(key, aliases): values for key, values in field.keys.items()}
    return Field(field.name, field.expected, test, field.read, keys)


@cache
def _key_with_aliases(key: Key, aliases: Aliases) -> Key:
    """It is cached, because an index needs the same function for all its rules."""

    def read(subject: Subject) -> Hashable:
        others = aliases(subject)
        return key_of_several(key, (subject, *others)) if others else key(subject)

    return read


def _for_each_alias(field: Field, aliases: Aliases) -> Field:
    matches = field.test

    def test(subject: Subject) -> object:
        return matches(subject) and all(map(matches, aliases(subject)))

    def read(subject: Subject) -> bytes:
        excluded = [field.read(each) for each in (subject, *aliases(subject)) if not matches(each)]
        return min(excluded, default=b"")

    return Field(field.name, field.expected, test, read)


def _request_fields(operation: Operation, aliases: Aliases, *, denies: bool) -> tuple[Field, ...]:
    if operation.all_spellings:
        aliases = path_aliases
    if denies:
        return _or_any_alias(list(operation_fields(operation, http=True, denies=True)), aliases)
    fields = list(operation_fields(attrs.evolve(operation, not_hosts=(), not_paths=()), http=True, denies=False))
    exclusions = Operation(
        not_hosts=operation.not_hosts, not_paths=operation.not_paths, all_spellings=operation.all_spellings
    )
    fields += [_for_each_alias(field, aliases) for field in operation_fields(exclusions, http=True, denies=False)]
    return tuple(fields)


def _canonical_host(subject: Subject) -> bytes:
    return canonical_host(subject.request.authority)


def _path_key(subject: Subject) -> bytes | None:
    pages = page_names(subject.request.target)
    return pages[0] if pages is not None and len(pages) == 1 else None


def _any_reading(values: tuple[StringMatch, ...]) -> Field:
    patterns = [path_pattern(each, lower=True) for each in values]
    exact = frozenset(
        [each.value.encode().removesuffix(b"/") + b"/" for each in patterns if each.kind is MatchKind.EXACT]
    )
    prefixes = tuple([each.value.encode() for each in patterns if each.kind is MatchKind.PREFIX])
    others = [each for each in patterns if each.kind not in (MatchKind.EXACT, MatchKind.PREFIX)]
    holds = compile_any(others) if others else None

    def test(subject: Subject) -> object:
        pages = page_names(subject.request.target)
        if pages is None:
            return True
        for page in pages:
            if page in exact or page.startswith(prefixes) or (holds is not None and (holds(page[:-1]) or holds(page))):
                return True
        return False

    keys: Keys = NO_KEYS if prefixes or others else {_path_key: exact}
    return Field("path", _format_values(values, describe), test, attributes.path, keys)


def _not_all_readings(values: tuple[StringMatch, ...]) -> Field:
    holds, holds_decoded = compile_any(values), compile_any([path_pattern(each, lower=False) for each in values])

    def test(subject: Subject) -> object:
        path = attributes.path(subject)
        readings = path_readings(path) if holds(path) else None
        return readings is None or not all(map(holds_decoded, readings))

    return Field("path", f"not {_format_values(values, describe)}", test, attributes.path)


def condition_fields(condition: Condition, *, denies: bool) -> Iterable[Field]:
    """The fields of an entry in ``when``.

    Raises:
        ConfigError: the key is unknown.
    """
    key, values, not_values = condition.key, condition.values, condition.not_values
    texts = [match.value for match in values], [match.value for match in not_values]
    header = HEADER_KEY.fullmatch(key)
    if header is not None:
        name = header[1].lower()
        if name in HEAD_ATTRIBUTES:
            yield from pseudo_header_fields(attrs.evolve(condition, key=name), denies=denies)
        else:
            yield from _headers(name, values, not_values, denies=denies)
    elif key in _IP_KEYS:
        yield from _blocks(key, _IP_KEYS[key], *texts)
    elif key in _TEXT_KEYS:
        yield from _strings(key, _TEXT_KEYS[key], values, not_values)
    elif key == "destination.port":
        yield from _ports(key, [_port(value) for value in texts[0]], [_port(value) for value in texts[1]])
    else:
        raise ConfigError(
            f"condition key {key!r} is not supported; the supported keys are {', '.join(CONDITION_KEYS)}",
            path="when.key",
        )


def pseudo_header_fields(condition: Condition, *, denies: bool) -> Iterable[Field]:
    """A condition for a part of the request head that Envoy treats as a header."""
    name, values, not_values = condition.key, condition.values, condition.not_values
    if name == ":method":
        yield from _methods(values, not_values, denies=denies)
    elif name in {":authority", "host"}:
        yield from _hosts(values, not_values, denies=denies)
    else:
        yield from _strings(f"header {name}", _pseudo_header_reader(name), values, not_values)


_IP_KEYS: Final = {
    "source.ip": attributes.source_ip,
    "remote.ip": attributes.remote_ip,
    "destination.ip": attributes.destination_ip,
}
_TEXT_KEYS: Final = {
    "source.namespace": attributes.namespace,
    "source.principal": attributes.principal,
    "connection.sni": attributes.server_name,
}


def _pseudo_header_reader(name: str) -> Reader:
    read = HEAD_ATTRIBUTES[name]
    return lambda subject: read(subject.request)


def _exact_keys(read: Reader, values: tuple[StringMatch, ...]) -> Keys:
    """The values, if all of them need an exact match."""
    if any(match.kind is not MatchKind.EXACT or match.ignore_case for match in values):
        return {}
    return {read: frozenset(match.value.encode() for match in values)}


def _compile_matches(read: Reader, values: tuple[StringMatch, ...]) -> tuple[Predicate, Keys]:
    if read is attributes.principal and (accounts := accounts_of(values)):
        return compile_accounts(values, accounts), {attributes.account: accounts}
    return compile_any(values), _exact_keys(read, values)


def _strings(
    name: str, read: Reader, values: tuple[StringMatch, ...], not_values: tuple[StringMatch, ...]
) -> Iterable[Field]:
    if values:
        holds, keys = _compile_matches(read, values)
        yield Field(name, _format_values(values, _describe), _text_test(read, holds), read, keys)
    if not_values:
        test = _negate(_text_test(read, _compile_matches(read, not_values)[0]))
        yield Field(name, f"not {_format_values(not_values, _describe)}", test, read)


def _describe(match: StringMatch) -> str:
    return describe_expression(match) or describe(match)


def _text_test(read: Reader, holds: Callable[[bytes], object]) -> Test:
    return lambda subject: (value := read(subject)) and holds(value)


def _hosts(values: tuple[StringMatch, ...], not_values: tuple[StringMatch, ...], *, denies: bool) -> Iterable[Field]:
    """Compares the whole authority (Istio). A field that denies a host denies it with every port."""

    def compile_test(matches: tuple[StringMatch, ...], *, all_forms: bool) -> Test:
        holds = compile_any(StringMatch(match.kind, match.value.lower()) for match in matches)
        if not all_forms:
            return lambda subject: (value := attributes.host(subject).lower()) and holds(value)
        return lambda subject: (value := attributes.host(subject).lower()) and (holds(value) or holds(host_of(value)))

    if values:
        test = compile_test(values, all_forms=denies)
        yield Field("host", _format_values(values, describe), test, attributes.host, host_keys(values))
    if not_values:
        test = _negate(compile_test(not_values, all_forms=not denies))
        yield Field("host", f"not {_format_values(not_values, describe)}", test, attributes.host)


def _methods(values: tuple[StringMatch, ...], not_values: tuple[StringMatch, ...], *, denies: bool) -> Iterable[Field]:
    """Compares the method, and the method in headers that override it."""

    def compile_test(matches: tuple[StringMatch, ...], *, all_forms: bool) -> Test:
        holds = compile_any(map(upper_case, matches) if all_forms else matches)

        def any_matches(subject: Subject) -> object:
            request = subject.request
            # Envoy accepts "post", and some servers read it as POST.
            return holds(request.method.upper()) or (
                request.headers.has_any(_OVERRIDE_NAMES) and any(map(holds, method_override_values(request)))
            )

        def all_match(subject: Subject) -> object:
            request = subject.request
            return holds(request.method) and (
                not request.headers.has_any(_OVERRIDE_NAMES) or all(map(holds, method_override_values(request)))
            )

        return any_matches if all_forms else all_match

    if values:
        keys = {} if denies else _exact_keys(attributes.method, values)
        test = compile_test(values, all_forms=denies)
        yield Field("method", _format_values(values, describe), test, _all_methods, keys)
    if not_values:
        test = _negate(compile_test(not_values, all_forms=not denies))
        yield Field("method", f"not {_format_values(not_values, describe)}", test, _all_methods)


def upper_case(match: StringMatch) -> StringMatch:
    """A denied method as it is compared."""
    return StringMatch(match.kind, match.value.upper())


def equivalent_names(name: str) -> tuple[str, ...]:
    """All names of one header in CGI, WSGI and similar interfaces, which treat ``x_user`` as ``x-user``."""
    first, *rest = re.split("[-_]", name)
    return tuple(map("".join, itertools.product((first,), *((f"-{each}", f"_{each}") for each in rest))))


OVERRIDES: Final = tuple(
    equivalent.encode()
    for name in ("x-http-method-override", "x-http-method", "x-method-override")
    for equivalent in equivalent_names(name)
)
"""Headers with which many frameworks override the method of a request."""
_OVERRIDE_NAMES: Final = NameGroups(b"|".join(OVERRIDES))


def _all_methods(subject: Subject) -> bytes:
    return b", ".join((subject.request.method, *method_override_values(subject.request)))


def method_override_values(request: RequestHead) -> Iterable[bytes]:
    """The methods with which headers override that of the request."""
    for name in OVERRIDES:
        for value in request.headers.get_all(name):
            # Express takes the first member of a list.
            yield from filter(None, [member.strip().upper() for member in value.split(b",")])


def _blocks(
    name: str, read: Callable[[Subject], str], blocks: Sequence[str], not_blocks: Sequence[str]
) -> Iterable[Field]:
    def read_text(subject: Subject) -> bytes:
        return read(subject).encode()

    if blocks:
        inside = compile_blocks(blocks)
        yield Field(name, f"in {_format_values(blocks)}", lambda subject: inside(read(subject)), read_text)
    if not_blocks:
        excluded = compile_blocks(not_blocks)
        yield Field(
            name, f"not in {_format_values(not_blocks)}", lambda subject: not excluded(read(subject)), read_text
        )


def _ports(name: str, ports: Sequence[int], not_ports: Sequence[int]) -> Iterable[Field]:
    def read_text(subject: Subject) -> bytes:
        return b"%d" % subject.connection.destination_port

    if ports:
        allowed = frozenset(ports)
        test: Test = lambda subject: subject.connection.destination_port in allowed  # noqa: E731
        yield Field(name, _format_values(ports), test, read_text, {attributes.destination_port: allowed})
    if not_ports:
        excluded = frozenset(not_ports)
        expected = f"not {_format_values(not_ports)}"
        yield Field(name, expected, lambda subject: subject.connection.destination_port not in excluded, read_text)


def _headers(
    name: str, values: tuple[StringMatch, ...], not_values: tuple[StringMatch, ...], *, denies: bool
) -> Iterable[Field]:
    """Compares a header.

    A field that denies a value also finds it in comma-separated lists, and under names that servers treat as equal.
    """
    encoded = name.encode()
    # Only few policies compare headers.
    from meshd.masking import MASK, is_secret_if_compared, mask_header

    title, is_secret = f"header {name}", is_secret_if_compared(name)

    def read(subject: Subject) -> bytes:
        """The value for a reason, which clients and viewers see."""
        value = b",".join(subject.request.headers.get_all(encoded)).decode("latin-1")
        return mask_header(name, value, (name,) if is_secret else ()).encode("latin-1")

    def show(match: StringMatch) -> str:
        return describe(attrs.evolve(match, value=MASK) if is_secret else match)

    def compile_test(matches: tuple[StringMatch, ...], *, all_forms: bool) -> Test:
        predicate = compile_any(matches)
        if not all_forms:
            holds = compile_values(predicate)
            return lambda subject: (found := subject.request.headers.get_all(encoded)) and holds(found)
        member_matches, hyphenated = _compile_list_values(predicate), encoded.replace(b"_", b"-")

        def any_form_matches(subject: Subject) -> object:
            headers = subject.request.headers
            found = headers.get_all(encoded)
            if hyphenated != encoded or headers.has_any(UNDERSCORED):
                # CGI, WSGI and similar interfaces treat ``x_user`` as ``x-user``.
                found = [value for other, value in headers.items() if other.replace(b"_", b"-") == hyphenated]
            return found and member_matches(found)

        return any_form_matches

    if values:
        yield Field(title, _format_values(values, show), compile_test(values, all_forms=denies), read)
    if not_values:
        test = _negate(compile_test(not_values, all_forms=not denies))
        yield Field(title, f"not {_format_values(not_values, show)}", test, read)


def _compile_list_values(holds: Callable[[bytes], object]) -> Callable[[list[bytes]], object]:
    """The same as ``compile_values``, but also for the members of a comma-separated value (RFC 9110, section 5.6.1)."""
    whole = compile_values(holds)

    def test(values: list[bytes]) -> object:
        return whole(values) or any(
            holds(member.strip(b" \t")) for value in values if b"," in value for member in value.split(b",")
        )

    return test


def _request_principal() -> Callable[[Subject], list[bytes]]:
    # Only few proxies verify tokens.
    from meshd.protocol.snapshot.claims import claims_of, principal

    return lambda subject: principal(claims_of(subject.request))


def claim_fields(condition: Condition) -> Iterable[Field]:
    """The fields for a condition on a verified token."""
    from meshd.protocol.snapshot.claims import claim_path, claims_of, texts

    path = claim_path(condition.key.removeprefix("request.auth.claims"))
    read = _request_principal() if not path else lambda subject: texts(claims_of(subject.request), path)
    return _claims(condition.key, read, condition.values, condition.not_values)


def _claims(
    name: str,
    read: Callable[[Subject], list[bytes]],
    values: tuple[StringMatch, ...],
    not_values: tuple[StringMatch, ...],
) -> Iterable[Field]:
    """A field with several possible values, of which one must match."""

    def read_text(subject: Subject) -> bytes:
        return b", ".join(read(subject)).replace(b"\0", b"/")

    def compile_test(matches: tuple[StringMatch, ...]) -> Test:
        holds = compile_any(matches)
        return lambda subject: any(map(holds, read(subject)))

    if values:
        yield Field(name, _format_values(values, describe), compile_test(values), read_text)
    if not_values:
        yield Field(name, f"not {_format_values(not_values, describe)}", _negate(compile_test(not_values)), read_text)


def _port(value: str) -> int:
    if not (value.isascii() and value.isdigit()) or int(value) > 65535:
        raise ConfigError(f"{value!r} is not a port; expected a number from 1 to 65535", path="when.values")
    return int(value)


def _format_values(items: Sequence[T], show: Callable[[T], str] = str) -> str:
    shown = " or ".join([show(each) for each in items[:_MAX_VALUES_SHOWN]])
    return f"{shown} (and {len(items) - _MAX_VALUES_SHOWN} more)" if len(items) > _MAX_VALUES_SHOWN else shown


def _negate(test: Test) -> Test:
    return lambda subject: not test(subject)


# Authorization rules, compiled from their fields.

NEVER_MATCHES: Final = "no request can match this rule: the workload verifies no tokens, or the port does not use HTTP"
"""The reason for a rule that the compiler has marked as impossible."""
_IMPOSSIBLE: Final = (Operation(ports=(0,)),)
"""The compiler's form for such a rule."""
_HTTP_FIELDS: Final = frozenset(("hosts", "not_hosts", "methods", "not_methods", "paths", "not_paths"))


@attrs.frozen(eq=False)
class Rule:
    """One compiled rule: one of the sources, one of the operations, and all conditions must match."""

    name: str
    """The name, such as ``ns[default]-policy[reviews]-rule[0]``."""
    policy: str
    index: int
    test: Test
    alternatives: tuple[tuple[tuple[Field, ...], ...], ...]
    """For each part its alternatives; each alternative is a list of fields that must all match."""
    is_impossible: bool = False
    """The compiler has found that no request can match."""
    literal: Callable[[], Rule] | None = None
    """Returns the same rule without the flags for paths in ``Operation``, if it has one."""

    def spelling_note(self, subject: Subject) -> str:
        """The end of a denial's reason, if a literal comparison of the path would have had another result."""
        if self.literal is None or bool(self.literal().test(subject)) == bool(self.test(subject)):
            return ""
        return (
            f"; {self.policy} also applies to the equivalent URLs and rewrites of a path:"
            ' to compare paths literally, give it the annotation meshd.dev/all-spellings: "false"'
        )

    @property
    def keys(self) -> Keys:
        """The values that a matching request must have."""
        keys: dict[Key, frozenset[Hashable]] = {}
        for part in self.alternatives:
            keys.update(common_required_values(map(_keys, part)))
        return keys

    @property
    def entry(self) -> Entry[Rule]:
        """The entry of this rule in a search."""
        return self, self.test, self.keys

    def explain_mismatch(self, subject: Subject) -> str:
        """The first field that failed, from the first part without a matching alternative; "" if the rule matches."""
        if self.is_impossible:
            return NEVER_MATCHES
        for part in self.alternatives:
            failures = [_first_failure(fields, subject) for fields in part]
            if all(failures):
                more = f" (and {format_count(len(failures) - 1, 'alternative')})" if failures[1:] else ""
                return f"{failures[0]}{more}"
        return ""

    def explain_match(self) -> str:
        """The conditions of the rule as text, for requests that it matched."""
        conditions = [
            field.name + " " + field.expected for part in self.alternatives for fields in part for field in fields
        ]
        return ", ".join(conditions[:4]) or "everything"


def _keys(fields: tuple[Field, ...]) -> Keys:
    return {key: values for field in fields for key, values in field.keys.items()}


def _first_failure(fields: tuple[Field, ...], subject: Subject) -> str:
    return next((field.explain_mismatch(subject) for field in fields if not field.test(subject)), "")


def compile_rule(rule: AuthorizationRule, policy: str, index: int, *, http: bool, denies: bool) -> Rule:
    """Compile one rule. Without ``http``, HTTP fields are left out, so the rule matches more.

    ``denies``: the rule denies requests, so it must recognize all forms of a value.

    Raises:
        ConfigError: an address block, a port, a key or an expression is invalid.
    """
    parts: list[tuple[tuple[Field, ...], ...]] = []
    if rule.sources:
        parts.append(tuple(tuple(source_fields(source)) for source in rule.sources))
    if rule.operations and http:
        aliases: Aliases = all_aliases if has_all_spellings(rule) else _literal_aliases
        parts.append(tuple([_request_fields(each, aliases, denies=denies) for each in rule.operations]))
    elif rule.operations:
        parts.append(tuple([tuple(operation_fields(each, http=False, denies=denies)) for each in rule.operations]))
    conditions = [condition for condition in rule.conditions if http or not is_http_key(condition.key)]
    parts += [(tuple(condition_fields(condition, denies=denies)),) for condition in conditions]
    if http:
        parts += [(tuple(claim_fields(condition)),) for condition in rule.claims]
        parts += [(tuple(pseudo_header_fields(condition, denies=denies)),) for condition in rule.pseudo_headers]
    tests = [_any_of(part) for part in parts]
    is_impossible = rule.operations == _IMPOSSIBLE
    literal = None
    if http and any(map(_has_path_flags, rule.operations)):
        literal = cache(partial(_compile_literal_rule, rule, denies=denies))
    return Rule(f"{policy}-rule[{index}]", policy, index, _all(tests), tuple(parts), is_impossible, literal)


def _has_path_flags(operation: Operation) -> bool:
    return operation.all_spellings or operation.confines_paths


def _compile_literal_rule(rule: AuthorizationRule, *, denies: bool) -> Rule:
    operations = tuple([attrs.evolve(each, all_spellings=False, confines_paths=False) for each in rule.operations])
    return compile_rule(attrs.evolve(rule, operations=operations), "", 0, http=True, denies=denies)


def compile_scope(rule: AuthorizationRule, policy: str, index: int) -> Rule:
    """Compile the ``from``, ``to`` and ``when`` of a protection or a limit. Raises as ``compile_rule``."""
    parts = compile_rule(attrs.evolve(rule, operations=()), policy, index, http=True, denies=True).alternatives
    if rule.operations:
        operations = [_or_any_alias(list(_scope_fields(each)), all_aliases) for each in rule.operations]
        parts = (tuple(operations), *parts)
    test = _all([_any_of(part) for part in parts])
    return Rule(f"{policy}-rule[{index}]", policy, index, test, parts, rule.operations == _IMPOSSIBLE)


def compile_rules(policies: Iterable[AuthorizationPolicy], *, http: bool, denies: bool) -> tuple[Rule, ...]:
    """The rules of several policies in their order.

    Args:
        policies: Policies with the same action.
        http: Whether the proxy reads HTTP requests.
        denies: Whether the policies deny matching requests. Otherwise, rules that need more than a TCP connection has
            are left out without ``http``.

    Raises:
        ConfigError: a rule is invalid.
    """
    return tuple(
        compile_rule(rule, policy.name, index, http=http, denies=denies)
        for policy in policies
        for index, rule in enumerate(policy.rules)
        if http or denies or not needs_http(rule)
    )


def _any_of(part: tuple[tuple[Field, ...], ...]) -> Test:
    """A test that is true if one of the alternatives matches."""
    tests = [_all([field.test for field in fields]) for fields in part]
    if len(tests) <= MAX_LINEAR_SCAN:
        return _any(tests)
    return find_first([(True, test, _keys(fields)) for test, fields in zip(tests, part, strict=True)])


def needs_http(rule: AuthorizationRule) -> bool:
    """Tell whether the rule uses a field that only HTTP has."""
    return (
        any(getattr(operation, name) for operation in rule.operations for name in _HTTP_FIELDS)
        or any(is_http_key(condition.key) for condition in rule.conditions)
        or any(source.request_principals or source.not_request_principals for source in rule.sources)
        or bool(rule.claims or rule.pseudo_headers)
    )


def is_http_key(key: str) -> bool:
    """Tell whether the condition key needs an HTTP request."""
    return key.startswith("request.")


def _all(tests: list[Test]) -> Test:
    match tests:
        case []:
            return always
        case [only]:
            return only
        case [first, second]:
            return lambda subject: first(subject) and second(subject)
    return lambda subject: all(test(subject) for test in tests)


def _any(tests: list[Test]) -> Test:
    match tests:
        case [only]:
            return only
        case [first, second]:
            return lambda subject: first(subject) or second(subject)
    return lambda subject: any(test(subject) for test in tests)
