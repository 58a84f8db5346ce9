"""Permissions and principals of Envoy's RBAC: matchers for paths, hosts, methods, headers and token claims. Pure.

Envoy's filter for tokens (``jwt_authn``) writes their payload into a request's metadata. A claim is a
text or a list of texts, of which one must match.

ALLOW rules compare as Envoy does. DENY rules match as much as in meshd's own proxy
(``policy/authz/rules.py``): if a host, method or header has several spellings, DENY rules match all of them.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final, TypeVar

import attrs

from meshd.envoy.values import Json, regex_matcher, string_match_regex, string_matcher
from meshd.errors import ConfigError
from meshd.policy.authz.rules import OVERRIDES, equivalent_names, upper_case
from meshd.policy.metadata import TOKENS_NAME
from meshd.protocol.snapshot.claims import claim_path
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.matching import HEAD_ATTRIBUTES, compile_any

T = TypeVar("T")

ANY: Final[Json] = {"any": True}
MAX_NAME_PARTS: Final = 8
"""Envoy needs one matcher for each spelling of a header name. Each further part doubles their number."""


@attrs.frozen
class RbacMatchers:
    """The tests for operations (permissions) or for callers (principals), with their names for and, or and not."""

    members: str
    negation: str

    def all_of(self, tests: Sequence[Json]) -> Json:
        """Matches if all do; without any, always."""
        return self._combine("and", tests) if tests else ANY

    def any_of(self, tests: Sequence[Json]) -> Json:
        """Matches if one does; without any, never."""
        return self._combine("or", tests) if tests else self.never

    def negate(self, test: Json) -> Json:
        """Matches if the other does not."""
        return {self.negation: test}

    @property
    def never(self) -> Json:
        """Never matches."""
        return self.negate(ANY)

    def any_value(self, test: Callable[[T], Json]) -> Callable[[Sequence[T], bool], Json]:
        """A test for lists of values, of which one must match; see ``field_tests``."""
        return lambda values, _denies: self.any_of([test(value) for value in values])

    def field_tests(
        self, test: Callable[[Sequence[T], bool], Json], values: Sequence[T], not_values: Sequence[T], *, denies: bool
    ) -> Iterator[Json]:
        """A field and its ``not`` counterpart.

        Args:
            test: Creates a test for values. It also gets ``denies``.
            values: One of them must match.
            not_values: None of them may match.
            denies: Whether the rule denies matching requests.
        """
        if values:
            yield test(values, denies)
        if not_values:
            yield self.negate(test(not_values, not denies))

    def _combine(self, word: str, tests: Sequence[Json]) -> Json:
        return tests[0] if len(tests) == 1 else {f"{word}_{self.members}": {self.members: list(tests)}}


PERMISSIONS: Final = RbacMatchers("rules", "not_rule")
PRINCIPALS: Final = RbacMatchers("ids", "not_id")


PAYLOAD: Final = "payload"
"""The key of the payload in the metadata of that filter (Istio's name)."""

_ANYTHING: Final = StringMatch(MatchKind.NON_EMPTY)
_NO_SLASH: Final = "[^/]*"


def claim_principal(path: Sequence[str], match: StringMatch) -> Json:
    """A principal for requests whose token has this value."""
    text = {"string_match": string_matcher(match)}
    matcher = {
        "filter": TOKENS_NAME,
        "path": [{"key": each} for each in (PAYLOAD, *path)],
        "value": {"or_match": {"value_matchers": [text, {"list_match": {"one_of": text}}]}},
    }
    return {"sourced_metadata": {"metadata_matcher": matcher}}


def request_principal(match: StringMatch) -> Json:
    """``ISSUER/SUBJECT``, which ``protocol/snapshot/claims.py`` compares as one text, and Envoy as two."""
    issuer, subject = _split_principal(match)
    return PRINCIPALS.all_of([claim_principal(("iss",), issuer), claim_principal(("sub",), subject)])


def _split_principal(match: StringMatch) -> tuple[StringMatch, StringMatch]:
    """Splits a pattern as ``config/compiler/policies/authn.py`` does: at the last slash, with a star at either end."""
    issuer, slash, subject = match.value.rpartition("/")
    match match.kind:
        case MatchKind.EXACT:
            return StringMatch(MatchKind.EXACT, issuer), StringMatch(MatchKind.EXACT, subject)
        case MatchKind.SUFFIX if slash:
            return StringMatch(MatchKind.SUFFIX, issuer) if issuer else _ANYTHING, StringMatch(MatchKind.EXACT, subject)
        case MatchKind.SUFFIX:
            return _ANYTHING, match
        case MatchKind.PREFIX:
            return match, _ANYTHING
        case MatchKind.REGEX:
            # ISSUER/BEGINNING[^/]*: the star also stands for the slash of the last part.
            issuer, _, subject = match.value.removesuffix(_NO_SLASH).rpartition("/")
            return StringMatch(MatchKind.REGEX, issuer), StringMatch(MatchKind.REGEX, f"{subject}.*")
    return _ANYTHING, _ANYTHING


def condition(key: str, match: StringMatch) -> Json:
    """One value of ``request.auth.principal`` or ``request.auth.claims[a][b]``."""
    path = claim_path(key.removeprefix("request.auth.claims"))
    return claim_principal(path, match) if path else request_principal(match)


# In HTTP/2, Envoy keeps the spaces around a value, which the server then removes.
_MEMBERS_BEFORE: Final = r"(?:.*,)?[ \t]*"
_MEMBERS_AFTER: Final = r"[ \t]*(?:,.*)?"
_PORT: Final = "(?::[0-9]*)?"


def any_member(match: StringMatch) -> Json:
    """A ``StringMatcher`` for a header's value, and for lists with such a member (RFC 9110, section 5.6.1)."""
    return regex_matcher(f"{_MEMBERS_BEFORE}{string_match_regex(match)}{_MEMBERS_AFTER}", ignore_case=match.ignore_case)


def any_port(match: StringMatch) -> Json:
    """A ``StringMatcher`` for a host with any port."""
    return regex_matcher(f"{string_match_regex(match)}{_PORT}", ignore_case=True)


def any_word(values: Iterable[str]) -> Json:
    """A ``StringMatcher`` for lists that contain one of some words, in any spelling."""
    return regex_matcher(f"{_MEMBERS_BEFORE}(?:{'|'.join(map(re.escape, values))}){_MEMBERS_AFTER}", ignore_case=True)


Values = Sequence[StringMatch]

METHODS: Final = tuple(
    "ACL BIND CHECKOUT CONNECT COPY DELETE GET HEAD LINK LOCK M-SEARCH MERGE MKACTIVITY MKCALENDAR MKCOL MOVE NOTIFY "  # noqa: SIM905
    "OPTIONS PATCH POST PROPFIND PROPPATCH PURGE PUT QUERY REBIND REPORT SEARCH SOURCE SUBSCRIBE TRACE UNBIND UNLINK "
    "UNLOCK UNSUBSCRIBE".split()
)
"""The methods that servers know (Node.js). A header cannot request another one."""
_OVERRIDES: Final = tuple(name.decode() for name in OVERRIDES)


def paths(values: Values, _denies: bool) -> Json:  # noqa: FBT001 - see RbacMatchers.field_tests
    """The path without the query."""
    return PERMISSIONS.any_of([{"url_path": {"path": string_matcher(each)}} for each in values])


def hosts(values: Values, denies: bool) -> Json:  # noqa: FBT001
    """Compares the whole authority (Istio). A DENY rule for a host also applies to the host with any port."""
    matcher = any_port if denies else _ignore_case_matcher
    return PERMISSIONS.any_of([_header(":authority", matcher(each)) for each in values])


def _ignore_case_matcher(match: StringMatch) -> Json:
    return string_matcher(StringMatch(match.kind, match.value, ignore_case=True))


def methods(values: Values, denies: bool) -> Json:  # noqa: FBT001
    """Compares the method, and the method from a header that the application may use instead."""
    if denies:
        # In HTTP/2, Envoy accepts "post", and some servers read it as POST.
        denied = [*map(upper_case, values)]
        direct = [_header(":method", _ignore_case_matcher(each)) for each in denied]
        matching = [each for each in METHODS if _matches(denied, each)]
        return PERMISSIONS.any_of(direct + _override_matchers(matching))
    others = [each for each in METHODS if not _matches(values, each)]
    any_direct = PERMISSIONS.any_of([_header(":method", string_matcher(each)) for each in values])
    return (
        PERMISSIONS.all_of([any_direct, PERMISSIONS.negate(PERMISSIONS.any_of(_override_matchers(others)))])
        if others
        else any_direct
    )


def _matches(values: Values, method: str) -> bool:
    return bool(compile_any(values)(method.encode()))


def _override_matchers(wanted: Sequence[str]) -> list[Json]:
    matcher = any_word(wanted)
    return [_header(name, matcher) for name in _OVERRIDES] if wanted else []


def header(name: str) -> Callable[[Values, bool], Json]:
    """A header by its name in lower case. In Envoy, parts of the request line are headers, too (``:path``)."""
    if name == ":method":
        return methods
    if name in {":authority", "host"}:
        return hosts

    def test(values: Values, denies: bool) -> Json:  # noqa: FBT001
        # Other headers may be repeated, may be lists, and may have names that servers treat as equal.
        any_spelling = denies and name not in HEAD_ATTRIBUTES
        names = _equivalent_names(name) if any_spelling else (name,)
        matcher = any_member if any_spelling else string_matcher
        return PERMISSIONS.any_of([_header(each, _value(value, matcher)) for each in names for value in values])

    return test


def _value(match: StringMatch, matcher: Callable[[StringMatch], Json]) -> Json | None:
    return None if match.kind is MatchKind.PRESENT else matcher(match)


def _header(name: str, matcher: Json | None) -> Json:
    """With ``matcher`` None, the header must exist, but may be empty."""
    return {"header": {"name": name, **({"present_match": True} if matcher is None else {"string_match": matcher})}}


def _equivalent_names(name: str) -> tuple[str, ...]:
    if len(re.split("[-_]", name)) > MAX_NAME_PARTS:
        raise ConfigError(
            f"Envoy cannot deny all equivalent names of the header {name}: use a name with at most {MAX_NAME_PARTS} parts"
        )
    return equivalent_names(name)
