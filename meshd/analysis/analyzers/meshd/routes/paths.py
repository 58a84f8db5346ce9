"""Paths and regular expressions in routes: prefixes, rewrites and expressions with an unexpected meaning. Pure.

All results are cautious: uncertain properties are not reported.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.meshd.routes.regex import RegexParts, has_bare_dot, split_regex
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRoute, VirtualService
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.model.codes import Code
from meshd.config.yaml.document import Document, Path
from meshd.grouping import first_positions

PREFIX_WITHIN_WORD: Final = Code(
    "MD0012",
    "PrefixWithinWord",
    Level.INFO,
    "A prefix such as /api also matches /apix, because a prefix need not end at a slash.",
    "Match exact /api and prefix /api/ instead.",
)
REWRITE_JOINS_BADLY: Final = Code(
    "MD0013",
    "RewriteJoinsBadly",
    Level.WARNING,
    "A rewrite replaces a prefix that has a trailing slash with one that has none, or the reverse. The resulting paths have two "
    "slashes or lack one.",
    "Use a trailing slash in both or in neither. If necessary, match the exact path separately.",
)
NEVER_MATCHES: Final = Code(
    "MD0014",
    "NeverMatches",
    Level.WARNING,
    "No request has the path of this match: it does not begin with a slash, or it contains a query.",
    "Write the path from its first slash up to the question mark. Match queries with queryParams.",
)
REGEX_ANCHORS: Final = Code(
    "MD0015",
    "RegexMisunderstood",
    Level.WARNING,
    "A regular expression must match the whole text, but this one looks like a search for a part of it. Or a dot in a "
    "host matches any character.",
    'Add ".*" where other text may precede or follow, and write "\\." for a dot.',
)
REGEX_NOT_NEEDED: Final = Code(
    "MD0016",
    "RegexNotNeeded",
    Level.INFO,
    "A regular expression does the same as exact or prefix.",
    "Use exact or prefix. They are faster and easier to read.",
)
REGEX_LARGE: Final = Code(
    "MD0017",
    "RegexLarge",
    Level.INFO,
    "A regular expression compiles to a very large program, and every request that reaches this rule must run it.",
    "Use smaller repetitions, or several prefixes.",
)


LARGE_PROGRAM_SIZE: Final = 1000
"""Instructions of RE2, about forty times those of an ordinary expression.

A request may have to run all of them.
"""


@analyzer(
    "meshd.RoutePaths",
    "prefixes, rewrites and regular expressions match what their author probably expects",
    PREFIX_WITHIN_WORD,
    REWRITE_JOINS_BADLY,
    NEVER_MATCHES,
    REGEX_ANCHORS,
    REGEX_NOT_NEEDED,
    REGEX_LARGE,
)
@for_each(VirtualService)
def check_route_paths(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Checks how the rules of VirtualServices compare and rewrite paths."""
    service: VirtualService = document.resource
    prefixes = _PrefixIndex(service.http)
    for index, route in enumerate(service.http):
        path: Path = ("spec", "http", index)
        for match_path, match in with_paths(route.match, *path, "match"):
            yield from _check_regexes(match, match_path)
            yield from _check_literal_path(match, match_path)
            yield from _check_prefix(prefixes, match, index, match_path)
        yield from _check_rewrite(route, path)


class _PrefixIndex:
    """The prefixes and actions of all rules, to find the effect of a later rule on a path. It never changes."""

    def __init__(self, routes: tuple[HTTPRoute, ...]) -> None:
        self._actions = [attrs.evolve(route, name="", match=()) for route in routes]
        self._first: dict[str, int] = {}
        self._rules: dict[str, list[int]] = {}
        for index, route in enumerate(routes):
            for prefix in _prefixes(route):
                self._first.setdefault(prefix, index)
                self._rules.setdefault(prefix, []).append(index)

    def has_slash_variant(self, prefix: str, index: int) -> bool:
        """Whether this rule or an earlier one also has the prefix with a slash.

        The author is then aware of the difference.
        """
        return self._first.get(f"{prefix}/", index + 1) <= index

    def would_differ(self, prefix: str, index: int) -> bool:
        """Whether a later rule matches longer words than ``prefix`` and has another action for them."""
        beginnings = (prefix[:length] for length in range(len(prefix) + 1))
        last = [rules[-1] for each in beginnings if (rules := self._rules.get(each)) and rules[-1] > index]
        return any(self._actions[each] != self._actions[index] for each in last)


def _prefixes(route: HTTPRoute) -> set[str]:
    """The path prefixes that a rule matches; "" means every path."""
    if not route.match:
        return {""}
    prefixes = (("" if match.uri is None else match.uri.prefix) for match in route.match)
    return {prefix for prefix in prefixes if prefix is not None}


def _check_prefix(prefixes: _PrefixIndex, match: HTTPMatchRequest, index: int, path: Path) -> Iterator[Problem]:
    """Finds prefixes that end within a word, if another rule would handle the longer words differently."""
    prefix = match.uri.prefix if match.uri is not None else None
    if not prefix or not prefix[-1].isalnum() or prefixes.has_slash_variant(prefix, index):
        return
    if prefixes.would_differ(prefix, index):
        yield PREFIX_WITHIN_WORD.problem(
            (*path, "uri", "prefix"),
            f'the prefix "{prefix}" also matches "{prefix}x", which a later rule would handle differently, '
            f'because a prefix need not end at a slash; to exclude it, match exact "{prefix}" and prefix '
            f'"{prefix}/"',
            at_value=True,
        )


def _check_rewrite(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    """Finds rewrites in which only one side ends with a slash: ``/a/x`` becomes ``//x``, or ``/bx``."""
    new = route.rewrite.uri if route.rewrite is not None else ""
    if not new:
        return
    prefixes = [match.uri.prefix if match.uri is not None else None for match in route.match] or [None]
    first = first_positions(prefixes)
    for index, (prefix, match) in enumerate(zip(prefixes, route.match or (None,), strict=True)):
        if match is not None and match.uri is not None and prefix is None:
            continue  # The rewrite replaces the whole path.
        old = prefix or "/"
        if old.endswith("/") == new.endswith("/"):
            continue
        if not old.endswith("/") and first.get(f"{old}/", index) < index:
            continue  # An earlier match already includes every path with a slash after the prefix.
        sample = f"{old}x" if old.endswith("/") else f"{old}/x"
        hint = f'write the rewrite as "{new}/"'
        if new.endswith("/"):
            hint = f'write the prefix as "{old}/", after a match of exact "{old}" if you need it'
        yield REWRITE_JOINS_BADLY.problem(
            (*path, "rewrite", "uri"),
            f'"{sample}" becomes "{new}{sample[len(old) :]}", because "{new}" replaces exactly "{old}"; {hint}',
            at_value=True,
        )
        return


def _check_literal_path(match: HTTPMatchRequest, path: Path) -> Iterator[Problem]:
    """Finds paths that no request has."""
    uri = match.uri
    for name, value in (("exact", uri.exact), ("prefix", uri.prefix)) if uri is not None else ():
        if not value:
            continue
        uri_path = (*path, "uri", name)
        if not value.startswith("/") and value != "*":
            yield NEVER_MATCHES.problem(
                uri_path, f'"{value}" matches no request: paths begin with a slash, as in "/{value}"', at_value=True
            )
        elif "?" in value:
            yield NEVER_MATCHES.problem(
                uri_path,
                f'"{value}" matches no request: the path excludes the query string; use queryParams',
                at_value=True,
            )


def _check_regexes(match: HTTPMatchRequest, path: Path) -> Iterator[Problem]:
    fields = (("uri", match.uri), ("authority", match.authority), ("scheme", match.scheme), ("method", match.method))
    for name, value in fields:
        if value is not None and value.regex:
            yield from _check_regex(value, (*path, name, "regex"), name)
    for field in ("headers", "withoutHeaders", "queryParams"):
        for name, value in getattr(match, field).items():
            if value.regex:
                yield from _check_regex(value, (*path, field, name, "regex"), field)


def _check_regex(value: StringMatch, path: Path, field: str) -> Iterator[Problem]:
    pattern = value.regex or ""
    parts = split_regex(pattern)
    if field == "uri" and parts.literal and not parts.literal.startswith("/"):
        yield NEVER_MATCHES.problem(
            path,
            f'"{pattern}" matches no path: it must match the whole path, which begins with a slash; write '
            f'".*{pattern}" for paths that end with it, or begin it with "/"',
            at_value=True,
        )
    elif _looks_like_search(pattern):
        yield REGEX_ANCHORS.problem(
            path,
            f'"{pattern}" must match the whole text, not a part of it, so it only matches "{parts.literal}"; '
            'add ".*" where other text may precede or follow, or use exact',
            at_value=True,
        )
    elif _is_plain(parts, pattern):
        alternative = f'exact: "{parts.literal}"' if parts.exact else f'prefix: "{parts.literal}"'
        yield REGEX_NOT_NEEDED.problem(
            path, f'"{pattern}" does the same as {alternative}, which is faster: use that', at_value=True
        )
    elif field == "authority" and has_bare_dot(pattern):
        yield REGEX_ANCHORS.problem(
            path,
            f'in "{pattern}", "." matches any character, so other hosts match, too: write it as "\\."',
            at_value=True,
        )
    size = _program_size(pattern)
    if size > LARGE_PROGRAM_SIZE:
        yield REGEX_LARGE.problem(
            path,
            f"the expression compiles to {size} instructions, and every request that reaches this rule must "
            "run them: use fewer or smaller repetitions, or prefix and exact",
            at_value=True,
        )


def _looks_like_search(pattern: str) -> bool:
    """Whether it has an anchor on only one side and otherwise only letters, as in an expression for a search."""
    begins, ends = pattern.startswith("^"), pattern.endswith("$") and not pattern.endswith("\\$")
    return begins != ends and split_regex(pattern).exact and split_regex(pattern).literal != ""


def _is_plain(parts: RegexParts, pattern: str) -> bool:
    return bool(parts.literal) and (parts.exact or parts.prefix) and pattern != "*"


def _program_size(pattern: str) -> int:
    """The size of its program in RE2; 0 if it is invalid or certainly small."""
    if "{" not in pattern and len(pattern) < 200:
        return 0
    import re2

    options = re2.Options()
    options.log_errors = False
    try:
        return int(re2.compile(pattern.encode(), options).programsize)
    except re2.error:
        return 0
