"""Paths and regular expressions in routes: prefixes, rewrites and expressions with an unexpected meaning. Pure.

All results are cautious: uncertain properties are not reported.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRoute, VirtualService
from meshd.config.kinds.problems import Problem
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Path

# Derives properties of a regular expression from its text, without running it.

_META = frozenset(".[]()*+?{}|^$\\")
_QUANTIFIERS = frozenset("*+?{")


@attrs.frozen
class RegexParts:
    """An expression that must match the whole text.

    ``literal`` is the beginning of every matching text. ``rest`` is the expression after it, "" if there is none.
    """

    literal: str
    rest: str

    @property
    def exact(self) -> bool:
        """Whether it matches only one text, the literal."""
        return not self.rest

    @property
    def prefix(self) -> bool:
        """Whether it matches every text that begins with the literal."""
        return self.rest == ".*"


def split_regex(pattern: str) -> RegexParts:
    """Splits an expression into its literal beginning and the rest."""
    text = pattern.removeprefix("^")
    if text.endswith("$") and not text.endswith("\\$"):
        text = text[:-1]
    if has_alternatives(text):
        return RegexParts("", text)
    literal: list[str] = []
    at = 0
    while at < len(text):
        character, width = _literal_at(text, at)
        if not width:
            break
        literal.append(character)
        at += width
    if at < len(text) and text[at] in _QUANTIFIERS and literal:
        # The quantifier applies to the last character, which may then be absent.
        at -= 1 if text[at - 2 : at - 1] != "\\" else 2
        literal.pop()
    return RegexParts("".join(literal), text[at:])


def _literal_at(text: str, at: int) -> tuple[str, int]:
    """The literal character at a position, and its width in the expression; 0 if there is none."""
    character = text[at]
    if character == "\\":
        escaped = text[at + 1 : at + 2]
        # Letters and digits after a backslash are classes, anchors and groups.
        return (escaped, 2) if escaped and not escaped.isalnum() else ("", 0)
    return ("", 0) if character in _META else (character, 1)


def has_alternatives(text: str) -> bool:
    """Whether the whole expression is an alternative (``a|b``), or a part that matters for its beginning."""
    depth = 0
    for character in _outside_classes(text):
        if character == "(":
            depth += 1
        elif character == ")":
            depth -= 1
        elif character == "|" and depth == 0:
            return True
    return False


def has_bare_dot(text: str) -> bool:
    """Whether a ``.`` between two letters or digits matches any character, as in ``example.com``."""
    plain = [*_outside_classes(text), ""]
    return any(
        here == "." and before.isalnum() and after.isalnum()
        for before, here, after in zip(plain, plain[1:], plain[2:], strict=False)
    )


def _outside_classes(text: str) -> list[str]:
    """The literal characters and operators: those that are neither escaped nor inside ``[...]``.

    An escaped character or a class is one empty item.
    """
    found: list[str] = []
    at = 0
    while at < len(text):
        character = text[at]
        if character == "\\":
            found.append("")
            at += 2
        elif character == "[":
            found.append("")
            at = _class_end(text, at)
        else:
            found.append(character)
            at += 1
    return found


def _class_end(text: str, start: int) -> int:
    """The end of the class that begins at ``start``."""
    at = start + 1
    if text[at : at + 1] == "^":
        at += 1
    if text[at : at + 1] == "]":
        at += 1
    while at < len(text) and text[at] != "]":
        at += 2 if text[at] == "\\" else 1
    return at + 1


# Finds paths in routes whose effect may differ from the intention: prefixes, rewrites, regular expressions.

PREFIX_WITHIN_WORD: Final = "MD0012"
REWRITE_JOINS_BADLY: Final = "MD0013"
NEVER_MATCHES: Final = "MD0014"
REGEX_ANCHORS: Final = "MD0015"
REGEX_NOT_NEEDED: Final = "MD0016"
REGEX_LARGE: Final = "MD0017"

LARGE_PROGRAM: Final = 1000
"""Instructions of RE2, about forty times those of an ordinary expression.

A request may have to run all of them.
"""


def route_paths(facts: AnalyzerContext) -> Iterable[Finding]:
    """Checks how the rules of VirtualServices compare and rewrite paths."""
    for document in facts.all(VirtualService):
        service: VirtualService = document.resource
        yield from findings_of(document, _of_service(service))


def _of_service(service: VirtualService) -> Iterator[Problem]:
    elsewhere = _Elsewhere(service.http)
    for index, route in enumerate(service.http):
        here: Path = ("spec", "http", index)
        for at, match in enumerate(route.match):
            yield from _regexes(match, (*here, "match", at))
            yield from _plain_path(match, (*here, "match", at))
            yield from _prefix(elsewhere, match, index, (*here, "match", at))
        yield from _rewrite(route, here)


class _Elsewhere:
    """The prefixes and actions of all rules, to find the effect of a later rule on a path. It never changes."""

    def __init__(self, routes: tuple[HTTPRoute, ...]) -> None:
        self._actions = [attrs.evolve(route, name="", match=()) for route in routes]
        self._first: dict[str, int] = {}
        self._last: dict[str, list[int]] = {}
        for index, route in enumerate(routes):
            for prefix in _prefixes(route):
                self._first.setdefault(prefix, index)
                self._last.setdefault(prefix, []).append(index)

    def knows_slash(self, prefix: str, index: int) -> bool:
        """Whether this rule or an earlier one also has the prefix with a slash.

        The author is then aware of the difference.
        """
        return self._first.get(f"{prefix}/", index + 1) <= index

    def would_differ(self, prefix: str, index: int) -> bool:
        """Whether a later rule matches longer words than ``prefix`` and has another action for them."""
        beginnings = (prefix[:length] for length in range(len(prefix) + 1))
        last = [rules[-1] for each in beginnings if (rules := self._last.get(each)) and rules[-1] > index]
        return any(self._actions[each] != self._actions[index] for each in last)


def _prefixes(route: HTTPRoute) -> set[str]:
    """The path prefixes that a rule matches; "" means every path."""
    if not route.match:
        return {""}
    taken = (("" if match.uri is None else match.uri.prefix) for match in route.match)
    return {prefix for prefix in taken if prefix is not None}


def _prefix(elsewhere: _Elsewhere, match: HTTPMatchRequest, index: int, path: Path) -> Iterator[Problem]:
    """Finds prefixes that end within a word, if another rule would handle the longer words differently."""
    prefix = match.uri.prefix if match.uri is not None else None
    if not prefix or not prefix[-1].isalnum() or elsewhere.knows_slash(prefix, index):
        return
    if elsewhere.would_differ(prefix, index):
        yield meshd_problem(
            PREFIX_WITHIN_WORD,
            (*path, "uri", "prefix"),
            f'the prefix "{prefix}" also matches "{prefix}x", which a later rule would handle differently, '
            f'because a prefix need not end at a slash; to exclude it, match exact "{prefix}" and prefix '
            f'"{prefix}/"',
            at_value=True,
        )


def _rewrite(route: HTTPRoute, path: Path) -> Iterator[Problem]:
    """Finds rewrites in which only one side ends with a slash: ``/a/x`` becomes ``//x``, or ``/bx``."""
    new = route.rewrite.uri if route.rewrite is not None else ""
    if not new:
        return
    prefixes = [match.uri.prefix if match.uri is not None else None for match in route.match] or [None]
    for at, (prefix, match) in enumerate(zip(prefixes, route.match or (None,), strict=True)):
        if match is not None and match.uri is not None and prefix is None:
            continue  # The rewrite replaces the whole path.
        old = prefix or "/"
        if old.endswith("/") == new.endswith("/"):
            continue
        if not old.endswith("/") and f"{old}/" in [each for each in prefixes[:at] if each]:
            continue  # An earlier match already includes every path with a slash after the prefix.
        sample = f"{old}x" if old.endswith("/") else f"{old}/x"
        remedy = (f'write the prefix as "{old}/"' if new.endswith("/") else f'write the rewrite as "{new}/"') + (
            f', after a match of exact "{old}" if you need it' if new.endswith("/") else ""
        )
        yield meshd_problem(
            REWRITE_JOINS_BADLY,
            (*path, "rewrite", "uri"),
            f'"{sample}" becomes "{new}{sample[len(old) :]}", because "{new}" replaces exactly "{old}"; {remedy}',
            at_value=True,
        )
        return


def _plain_path(match: HTTPMatchRequest, path: Path) -> Iterator[Problem]:
    """Finds paths that no request has."""
    uri = match.uri
    for name, value in (("exact", uri.exact), ("prefix", uri.prefix)) if uri is not None else ():
        if not value:
            continue
        here = (*path, "uri", name)
        if not value.startswith("/") and value != "*":
            yield meshd_problem(
                NEVER_MATCHES,
                here,
                f'"{value}" matches no request: paths begin with a slash, as in "/{value}"',
                at_value=True,
            )
        elif "?" in value:
            yield meshd_problem(
                NEVER_MATCHES,
                here,
                f'"{value}" matches no request: the compared path ends before the "?"; use queryParams',
                at_value=True,
            )


def _regexes(match: HTTPMatchRequest, path: Path) -> Iterator[Problem]:
    singles = (("uri", match.uri), ("authority", match.authority), ("scheme", match.scheme), ("method", match.method))
    for name, value in singles:
        if value is not None and value.regex:
            yield from _regex(value, (*path, name, "regex"), name)
    for field in ("headers", "withoutHeaders", "queryParams"):
        for name, value in getattr(match, field).items():
            if value.regex:
                yield from _regex(value, (*path, field, name, "regex"), field)


def _regex(value: StringMatch, path: Path, field: str) -> Iterator[Problem]:
    pattern = value.regex or ""
    shape = split_regex(pattern)
    if field == "uri" and shape.literal and not shape.literal.startswith("/"):
        yield meshd_problem(
            NEVER_MATCHES,
            path,
            f'"{pattern}" matches no path: it must match the whole path, which begins with a slash; write '
            f'".*{pattern}" for paths that end with it, or begin it with "/"',
            at_value=True,
        )
    elif _thinks_of_searching(pattern):
        yield meshd_problem(
            REGEX_ANCHORS,
            path,
            f'"{pattern}" must match the whole text, not a part of it, so it only matches "{shape.literal}"; '
            'add ".*" where other text may precede or follow, or use exact',
            at_value=True,
        )
    elif _is_plain(shape, pattern):
        better = f'exact: "{shape.literal}"' if shape.exact else f'prefix: "{shape.literal}"'
        yield meshd_problem(
            REGEX_NOT_NEEDED, path, f'"{pattern}" does the same as {better}, which is faster: use that', at_value=True
        )
    elif field == "authority" and has_bare_dot(pattern):
        yield meshd_problem(
            REGEX_ANCHORS,
            path,
            f'in "{pattern}", "." matches any character, so other hosts match, too: write it as "\\."',
            at_value=True,
        )
    size = _program_size(pattern)
    if size > LARGE_PROGRAM:
        yield meshd_problem(
            REGEX_LARGE,
            path,
            f"the expression compiles to {size} instructions, and every request that reaches this rule must "
            "run them: use fewer or smaller repetitions, or prefix and exact",
            at_value=True,
        )


def _thinks_of_searching(pattern: str) -> bool:
    """Whether it has an anchor on only one side and otherwise only letters, as in an expression for a search."""
    begins, ends = pattern.startswith("^"), pattern.endswith("$") and not pattern.endswith("\\$")
    return begins != ends and split_regex(pattern).exact and split_regex(pattern).literal != ""


def _is_plain(shape: RegexParts, pattern: str) -> bool:
    return bool(shape.literal) and (shape.exact or shape.prefix) and pattern != "*"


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
