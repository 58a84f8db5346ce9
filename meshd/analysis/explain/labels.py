"""Short texts for the matches and actions of routes, for tables. Pure."""

from __future__ import annotations

import attrs

from meshd.masking import mask_header
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, QueryMatch, Redirect, RouteMatch, StringMatch
from meshd.protocol.snapshot.route import DirectResponse, Forward, Route


def match_text(match: RouteMatch, *, values: bool = False) -> str:
    """The requests of a route: ``/api*, header end-user``; with ``values``, ``header end-user: jason``."""
    fields = (("", match.path), ("method ", match.method), ("authority ", match.authority), ("scheme ", match.scheme))
    parts = [f"{name}{_pattern_text(each)}" for name, each in fields if each is not None]
    parts += [
        f"{name} {each.name}{_value_text(each) if values else ''}"
        for name, conditions in (("header", match.headers), ("query", match.query))
        for each in conditions
    ]
    parts += [f"claim {each.name}" for each in match.claims]
    return ", ".join(parts) or "/*"


def _value_text(match: HeaderMatch | QueryMatch) -> str:
    negation = "not " if isinstance(match, HeaderMatch) and match.invert else ""
    masked = attrs.evolve(match.match, value=mask_header(match.name, match.match.value))
    return f": {negation}{_pattern_text(masked)}"


def _pattern_text(match: StringMatch) -> str:
    forms = {
        MatchKind.EXACT: "{}",
        MatchKind.PREFIX: "{}*",
        MatchKind.SUFFIX: "*{}",
        MatchKind.REGEX: "~{}",
        MatchKind.PATH_PREFIX: "{}/*",
    }
    return forms.get(match.kind, "*").format(match.value)


def action_text(route: Route) -> str:
    """The destinations of a route."""
    match route.action:
        case Forward(clusters=(only,)):
            return only.cluster
        case Forward(clusters=clusters):
            return ", ".join(f"{each.weight} {each.cluster}" for each in clusters)
        case Redirect(status=status):
            return f"redirect {status}"
        case DirectResponse(status=status):
            return f"answer {status}"
