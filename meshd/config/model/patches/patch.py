"""The patches of an EnvoyFilter, and their order for a proxy. Pure.

Source: Istio's ``pilot/pkg/model/envoyfilter.go``, and ``EnvoyFilters`` in ``push_context.go``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import look_up, look_up_list, look_up_text
from meshd.config.model.unsupported.envoy_filters import ADD_OPERATIONS, directions_of, traffic_of
from meshd.config.model.unsupported.parts import Traffic
from meshd.config.yaml.document import Document, Path
from meshd.protocol.snapshot.envoy import ROUTER, current_name
from meshd.protocol.snapshot.filters import Authorization, ExternalAuthorization, GrpcWeb, TokenRules
from meshd.protocol.snapshot.matches import Direction
from meshd.text import printable

ISTIO_FILTERS: Final[tuple[tuple[str, type | None, str], ...]] = (
    ("istio.metadata_exchange", None, "external-authorization"),
    # This filter evaluates the rules of CUSTOM policies.
    ("envoy.filters.http.rbac", ExternalAuthorization, "external-authorization"),
    ("envoy.filters.http.ext_authz", ExternalAuthorization, "external-authorization"),
    ("envoy.filters.http.jwt_authn", TokenRules, "tokens"),
    ("istio_authn", None, "authorization"),
    ("envoy.filters.http.rbac", Authorization, "authorization"),
    ("envoy.filters.http.grpc_web", GrpcWeb, "grpc-web"),
    ("envoy.filters.http.grpc_stats", None, "fault"),
    ("istio.alpn", None, "fault"),
    ("envoy.filters.http.fault", None, "fault"),
    ("envoy.filters.http.cors", None, "cors"),
    ("istio.stats", None, "router"),
    (ROUTER, None, "router"),
)
"""Istio's HTTP filters: the name, the type of meshd's filter (None if Istio always has the filter), and the position
of a filter that is inserted before it."""
ISTIO_NAMES: Final = frozenset(name for name, _, _ in ISTIO_FILTERS)
MAX_VERSION_EXPRESSION: Final = 1024
"""Characters (ISTIO-SECURITY-2026-006)."""
_UNSUPPORTED_CONDITIONS: Final = {
    ("proxy", "metadata"): "a condition for the metadata of a proxy",
    ("listener", "filterChain", "transportSocket"): "a condition for the transport socket",
}


@attrs.frozen(cache_hash=True)
class Patch:
    """One entry of ``configPatches``. ``document.origin_of(patch.path)`` has its file and line."""

    resource: str
    """The resource, such as ``EnvoyFilter default/login``."""
    index: int
    apply_to: str
    operation: str
    value: Any
    """``patch.value`` as frozen plain data."""
    match: Any
    """Also frozen plain data."""
    directions: frozenset[Direction]
    traffic: Traffic
    filter_class: str = ""

    @property
    def path(self) -> Path:
        """The position in its document."""
        return ("spec", "configPatches", self.index)

    @property
    def adds(self) -> bool:
        """Whether the value is a new part."""
        return self.operation in ADD_OPERATIONS

    @property
    def summary(self) -> str:
        """Its operation in words, such as "adds the HTTP filter login"."""
        verb = "adds" if self.adds else {"REMOVE": "removes", "REPLACE": "replaces"}.get(self.operation, "changes")
        part = self.apply_to.lower().replace("_", " ").replace("http", "HTTP")
        name = look_up_text(self.value, "name") if self.adds else self.http_filter or self.network_filter
        return f"{verb} the {part} {printable(name)}" if name else f"{verb} {part}s"

    @property
    def network_filter(self) -> str:
        """The network filter that the match names; "" for none."""
        return current_name(look_up_text(self.match, "listener", "filterChain", "filter", "name"))

    @property
    def http_filter(self) -> str:
        """The HTTP filter that the match names; "" for none."""
        return current_name(look_up_text(self.match, "listener", "filterChain", "filter", "subFilter", "name"))

    @property
    def is_for_waypoint(self) -> bool:
        """Whether the match selects waypoints."""
        return look_up(self.match, "context") == "WAYPOINT" or look_up(self.match, "waypoint") is not None

    @property
    def proxy_version(self) -> str:
        """The expression for the versions of Istio; "" for all. As in Istio, one that is too long does not count."""
        expression = look_up_text(self.match, "proxy", "proxyVersion")
        return expression if len(expression) <= MAX_VERSION_EXPRESSION else ""

    @property
    def unsupported_condition(self) -> tuple[Path, str] | None:
        """The position and the description of a condition that meshd cannot evaluate."""
        unsupported = ((path, what) for path, what in _UNSUPPORTED_CONDITIONS.items() if look_up(self.match, *path))
        return next((((*self.path, "match", *path), what) for path, what in unsupported), None)


def patches_of(document: Document) -> Iterator[Patch]:
    """The patches of an EnvoyFilter in their order."""
    for index, each in enumerate(look_up_list(document.resource.get("spec", "configPatches"))):
        yield Patch(
            str(document.key),
            index,
            apply_to=look_up_text(each, "applyTo"),
            operation=look_up_text(each, "patch", "operation"),
            value=look_up(each, "patch", "value"),
            match=look_up(each, "match"),
            directions=directions_of(each),
            traffic=traffic_of(each),
            filter_class=look_up_text(each, "patch", "filterClass"),
        )


def rank(document: Document, root_namespace: str) -> tuple[Any, ...]:
    """The sort key of EnvoyFilters: the priority, then the root namespace, then the age and the name."""
    priority = document.resource.get("spec", "priority")
    age = (document.creation_timestamp or "~", f"{document.name}.{document.namespace}")
    return (priority if type(priority) is int else 0, document.namespace != root_namespace, *age)
