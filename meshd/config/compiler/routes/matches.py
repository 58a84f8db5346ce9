"""Match conditions of VirtualServices: whether a rule applies to a proxy, and which requests it matches. Pure.

Source: Istio's ``pilot/pkg/networking/core/route/route.go`` (``TranslateRouteMatch``, ``sourceMatchHTTP``).
"""

from __future__ import annotations

import attrs

from meshd.config.kinds.fields import StringMatch as ApiMatch
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, L4MatchAttributes, TLSMatchAttributes
from meshd.config.model.hosts import MESH, gateway_name
from meshd.config.model.replacement import (
    replaced_namespace,
    selects_labels,
)
from meshd.config.validation.matches import CLAIM_PREFIX
from meshd.protocol.snapshot.claims import claim_path
from meshd.protocol.snapshot.matches import HeaderMatch, MatchKind, StringMatch
from meshd.protocol.snapshot.route import QueryMatch, RouteMatch

ANY_PATH = StringMatch(MatchKind.PREFIX, "/")


@attrs.frozen
class MatchContext:
    """The properties of the proxy that rules can use.

    ``gateways`` is ``("mesh",)`` for a sidecar, else the gateway's ``ns/name``.
    """

    port: int
    gateways: tuple[str, ...]
    namespace: str
    labels: tuple[tuple[str, str], ...]


SourceMatchFields = HTTPMatchRequest | TLSMatchAttributes | L4MatchAttributes
"""The matches of http, tls and tcp rules, which have the same fields for the port and the source."""


def match_applies(match: SourceMatchFields, owner: str, context: MatchContext) -> bool:
    """Whether a match applies to this proxy and port. If it names gateways, only they count."""
    if match.port and match.port != context.port:
        return False
    if match.gateways:
        return any(gateway_name(name, owner) in context.gateways for name in match.gateways)
    return _is_source(match, context)


def connection_match_applies(match: SourceMatchFields, owner: str, context: MatchContext) -> bool:
    """Whether a match of a tls or tcp rule applies.

    Unlike in http rules, the gateways are checked in addition to the other fields, and for a gateway the labels of
    the proxy do not count.
    """
    if match.port not in {0, context.port}:
        return False
    if match.gateways and not any(gateway_name(name, owner) in context.gateways for name in match.gateways):
        return False
    return context.gateways != (MESH,) or _is_source(match, context)


def _is_source(match: SourceMatchFields, context: MatchContext) -> bool:
    labels = dict(context.labels)
    in_namespace = match.sourceNamespace in {"", context.namespace, replaced_namespace(context.namespace, labels)}
    return in_namespace and selects_labels(match.sourceLabels.items(), labels)


def string_match(match: ApiMatch, *, ignore_case: bool = False) -> StringMatch:
    """One comparison; ``{}`` and ``regex: "*"`` check for presence."""
    if match.presence:
        return StringMatch(MatchKind.PRESENT)
    if match.exact is not None:
        return StringMatch(MatchKind.EXACT, match.exact, ignore_case)
    if match.prefix is not None:
        kind = MatchKind.PATH_PREFIX if match.segments else MatchKind.PREFIX
        return StringMatch(kind, match.prefix, ignore_case)
    return StringMatch(MatchKind.REGEX, match.regex or "")


def route_match(match: HTTPMatchRequest, *, tokens: bool = False) -> RouteMatch | None:
    """The conditions on a request; None if the match can never apply.

    Args:
        match: The match.
        tokens: Whether requests can have claims of a verified token, which is only so at gateways.
    """
    if not tokens and any(name.lower().startswith(CLAIM_PREFIX) for name in match.headers):
        return None
    claims = []
    headers = []
    for conditions, invert in ((match.headers, False), (match.withoutHeaders, True)):
        for name, each in sorted(conditions.items()):
            if name.lower().startswith(CLAIM_PREFIX):
                claims.append(_claim(name, each, invert=invert))
            else:
                as_empty = invert and not each.presence
                headers.append(HeaderMatch(name.lower(), string_match(each), invert, treat_missing_as_empty=as_empty))
    return RouteMatch(
        path=None if match.uri is None else _path_match(match.uri, ignore_case=match.ignoreUriCase),
        method=_optional_match(match.method),
        authority=_optional_match(match.authority),
        scheme=_optional_match(match.scheme),
        headers=tuple(headers),
        query=tuple(QueryMatch(name, string_match(each)) for name, each in sorted(match.queryParams.items())),
        claims=tuple(claims) if tokens else (),
    )


def _claim(name: str, match: ApiMatch, *, invert: bool) -> HeaderMatch:
    """The condition for a claim. Its name gets the form ``[a][b]``, also if the rule has ``.a.b``."""
    path = "".join(f"[{part}]" for part in claim_path(name[len(CLAIM_PREFIX) :]))
    return HeaderMatch(path, string_match(match), invert=invert)


def _optional_match(match: ApiMatch | None) -> StringMatch | None:
    return None if match is None else string_match(match)


def _path_match(match: ApiMatch, *, ignore_case: bool) -> StringMatch | None:
    compared = string_match(match, ignore_case=ignore_case)
    return None if compared.kind is MatchKind.PRESENT else compared


def catches_all(match: RouteMatch) -> bool:
    """True if the match applies to every request, so that no later rule is ever used."""
    path = match.path or ANY_PATH
    any_path = path.value == (".*" if path.kind is MatchKind.REGEX else "/") and path.kind is not MatchKind.EXACT
    return any_path and attrs.evolve(match, path=None) == RouteMatch()
