"""Compiles the filter ExternalAuth of an HTTPRoute to the external authorizer of a route. Pure.

Source: ``HTTPExternalAuthFilter`` in ``apis/v1/httproute_types.go`` of the Gateway API.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.config.kinds.gateway_api.references import (
    CONTROL_HEADERS,
    ExternalAuthProtocol,
    GRPCAuthConfig,
    HTTPAuthConfig,
    HTTPExternalAuthFilter,
)
from meshd.protocol.snapshot.filters import ExternalAuthorization, RouteAuthorization
from meshd.protocol.snapshot.matches import HeaderOperations, MatchKind, StringMatch
from meshd.protocol.snapshot.names import is_editable_header
from meshd.text import exclusion_regex

CHECK_TIMEOUT: Final = 10.0
"""The filter has no field for it. This is the default of Envoy Gateway."""

_NOT_COPIED: Final = frozenset({*CONTROL_HEADERS, ":*", "content-type", "content-encoding", "x-envoy-*", "x-meshd-*"})
"""These headers describe the authorizer's response itself. In the request, they would damage its body or its route."""
_ALL_HEADERS: Final = (StringMatch(MatchKind.REGEX, exclusion_regex(_NOT_COPIED)),)


def compile_route_authorization(
    settings: HTTPExternalAuthFilter, edits: HeaderOperations, *, resource: str, host: str, cluster: str
) -> RouteAuthorization:
    """The filter of a route. ``edits`` change the request before the check."""
    max_body_size = 0 if settings.forwardBody is None else settings.forwardBody.maxSize or 0
    authorization = ExternalAuthorization(
        host, (), cluster=cluster, host=host, timeout=CHECK_TIMEOUT, max_body_size=max_body_size, resource=resource
    )
    if settings.protocol is ExternalAuthProtocol.GRPC:
        sent = _name_matches((settings.grpc or GRPCAuthConfig()).allowedHeaders)
        return RouteAuthorization(attrs.evolve(authorization, grpc=True, request_headers=sent), edits)
    http = settings.http or HTTPAuthConfig()
    prefix = (http.path or "").lstrip("/")
    copied = _name_matches(each for each in http.allowedResponseHeaders if each.lower() not in CONTROL_HEADERS)
    # Since 1.7.1, the API copies nothing without a list. Clients could then forge the headers that an application trusts.
    authorization = attrs.evolve(
        authorization,
        path_prefix=prefix and f"/{prefix}",
        request_headers=_name_matches(http.allowedHeaders),
        upstream_headers=copied if http.allowedResponseHeaders else _ALL_HEADERS,
    )
    # The application trusts these headers. So a client must not set one that the authorizer neither sees nor replaces.
    seen = {"authorization", *map(str.lower, http.allowedHeaders), *edits.remove}
    forged = (each.value for each in copied if each.value not in seen and is_editable_header(each.value))
    return RouteAuthorization(authorization, attrs.evolve(edits, remove=(*edits.remove, *forged)))


def _name_matches(names: Iterable[str]) -> tuple[StringMatch, ...]:
    return tuple(StringMatch(MatchKind.EXACT, each) for each in dict.fromkeys(map(str.lower, names)))
