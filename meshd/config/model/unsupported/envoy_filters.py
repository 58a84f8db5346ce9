"""The unsupported parts of EnvoyFilters, WasmPlugins and TrafficExtensions, with the traffic that they select. Pure.

A condition that meshd cannot evaluate counts as true: the version and metadata of a proxy, and the presence of the
filter beside which a patch inserts its own. Source: Istio's ``pilot/pkg/networking/core/envoyfilter`` and
``pilot/pkg/model/extensions.go``.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import look_up, look_up_list, look_up_map, look_up_port, look_up_text
from meshd.config.model.classification import classification, is_classifier
from meshd.config.model.unsupported.envoy_values import (
    disabled_filters,
    field,
    filter_protection,
    protection,
    script_protects,
)
from meshd.config.model.unsupported.parts import (
    ALL_DIRECTIONS,
    INBOUND,
    OUTBOUND,
    Chains,
    Clusters,
    Routes,
    Selection,
    Traffic,
    UnsupportedPart,
)
from meshd.config.model.unsupported.targets import Targets
from meshd.config.validation.fields import check_regex
from meshd.config.yaml.document import Document
from meshd.protocol.snapshot.matches import Direction, MatchKind, StringMatch

REPLACEMENT: Final = "an AuthorizationPolicy, an external authorizer or a Python filter"

_CONTEXTS: Final = {"SIDECAR_INBOUND": INBOUND, "SIDECAR_OUTBOUND": OUTBOUND, "GATEWAY": frozenset({Direction.GATEWAY})}
_MODES: Final = {"SERVER": INBOUND, "CLIENT": ALL_DIRECTIONS - INBOUND}
"""For Istio, a gateway is a client."""
_FILTERS: Final = ("HTTP_FILTER", "NETWORK_FILTER", "LISTENER_FILTER")
_ROUTES: Final = ("ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE")
ADD_OPERATIONS: Final = ("ADD", "INSERT_FIRST", "INSERT_BEFORE", "INSERT_AFTER")
_PATH_MATCH_KINDS: Final = {
    "prefix": MatchKind.PREFIX,
    "path": MatchKind.EXACT,
    "pathseparatedprefix": MatchKind.PATH_PREFIX,
}
_OTHER_FIELDS: Final = frozenset({"workloadSelector", "targetRefs", "priority"})
"""The fields of an EnvoyFilter besides its patches."""


def protecting_patches(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """The patches of an EnvoyFilter that protect, for a proxy that does not carry it out."""
    spec = document.resource.get("spec")
    patches = look_up_list(spec, "configPatches")
    has_content = any(each for name, each in look_up_map(spec).items() if name not in _OTHER_FIELDS)
    if document.stands_in and has_content and not patches:
        yield UnsupportedPart(("spec",), "the patches", selections=targets.select(document, ALL_DIRECTIONS, Chains()))
    discovered = {
        look_up_text(each, "patch", "value", "name"): look_up(each, "patch", "value")
        for each in patches
        if look_up(each, "applyTo") == "EXTENSION_CONFIG"
    }
    for index, patch in enumerate(patches):
        if what := _protection(patch, discovered):
            selections = targets.select(document, directions_of(patch), traffic_of(patch))
            name = look_up_text(patch, "patch", "value", "name") if _patched_part(patch) == "HTTP_FILTER" else ""
            yield UnsupportedPart(
                ("spec", "configPatches", index), what, selections=selections, filter=name, alternative=REPLACEMENT
            )


def exemptions(document: Document, targets: Targets) -> Iterator[tuple[str, Selection]]:
    """The routes on which an EnvoyFilter disables a filter, each with the name of the filter."""
    for patch in look_up_list(document.resource.get("spec", "configPatches")):
        # The filter stays enabled if meshd cannot tell whether the patch applies.
        certain = look_up(patch, "patch", "operation") == "MERGE" and not look_up(patch, "match", "proxy")
        if certain and _patched_part(patch) in _ROUTES and look_up(patch, "match", "context") != "WAYPOINT":
            for name in disabled_filters(look_up(patch, "patch", "value")):
                yield from ((name, each) for each in targets.select(document, directions_of(patch), traffic_of(patch)))


def _patched_part(patch: Any) -> str:
    """The type of the part that a patch changes."""
    return look_up_text(patch, "applyTo")


def _protection(patch: Any, discovered: Mapping[str, Any]) -> str:
    part, operation = _patched_part(patch), look_up(patch, "patch", "operation")
    value = look_up(patch, "patch", "value")
    if operation == "REMOVE":
        return "" if part in _FILTERS else f"the removal of a {part}"
    if part in ("EXTENSION_CONFIG", "BOOTSTRAP") or (part in ("CLUSTER", "LISTENER") and operation in ADD_OPERATIONS):
        # No traffic of meshd reaches these parts. A filter that uses them has its own patch.
        return ""
    if part not in _FILTERS and not (field(value, "name") and field(value, "typedconfig")):
        return protection(value)
    if field(value, "configdiscovery") is not None:
        value = discovered.get(look_up_text(field(value, "name")), value)
    matched = look_up(patch, "match", "listener", "filterChain", "filter")
    name = look_up(matched, "subFilter", "name") if part == "HTTP_FILTER" else look_up(matched, "name")
    return filter_protection(value, "" if operation in ADD_OPERATIONS else look_up_text(name))


def directions_of(patch: Any) -> frozenset[Direction]:
    """The directions of the context of a patch."""
    return _CONTEXTS.get(look_up_text(patch, "match", "context"), ALL_DIRECTIONS)


def traffic_of(patch: Any) -> Traffic:
    """The traffic that the match of a patch selects."""
    part, match = _patched_part(patch), look_up(patch, "match")
    added = look_up(patch, "patch", "value") if look_up(patch, "patch", "operation") in ADD_OPERATIONS else None
    if part in _ROUTES:
        return _routes(part, look_up(match, "routeConfiguration"), added)
    if part == "CLUSTER":
        name, service, subset = (look_up_text(match, "cluster", each) for each in ("name", "service", "subset"))
        return Clusters(name) if name else Clusters("", service, subset, look_up_port(match, "cluster", "portNumber"))
    listener = look_up(match, "listener")
    chains = Chains(look_up_port(listener, "portNumber"), look_up_text(listener, "name"))
    if part in ("LISTENER", "LISTENER_FILTER"):
        return chains
    if part == "FILTER_CHAIN" and added is not None:
        # The new chain takes connections from the others.
        return attrs.evolve(
            chains, port=chains.port or look_up_port(field(added, "filterchainmatch", "destinationport"))
        )
    chain = look_up(listener, "filterChain")
    neighbour = look_up_text(chain, "filter", "name") if part == "NETWORK_FILTER" else ""
    return attrs.evolve(
        chains,
        port=look_up_port(chain, "destinationPort") or chains.port,
        name=look_up_text(chain, "name"),
        server_name=look_up_text(chain, "sni").lower(),
        transport=look_up_text(chain, "transportProtocol"),
        protocols=tuple(filter(None, look_up_text(chain, "applicationProtocols").split(","))),
        http=not neighbour.endswith("_proxy"),
        tcp=part != "HTTP_FILTER" and not neighbour.endswith("http_connection_manager"),
    )


def _routes(part: str, match: Any, added: Any) -> Routes:
    routes = Routes(
        port=look_up_port(match, "portNumber"),
        table=look_up_text(match, "name"),
        port_name=look_up_text(match, "portName"),
        gateway=look_up_text(match, "gateway"),
    )
    if part == "ROUTE_CONFIGURATION":
        return routes
    if part == "VIRTUAL_HOST" and added is not None:
        return attrs.evolve(
            routes, new_domains=tuple(look_up_text(each).lower() for each in look_up_list(field(added, "domains")))
        )
    host = look_up(match, "vhost")
    routes = attrs.evolve(routes, virtual_host=look_up_text(host, "name"), domain=look_up_text(host, "domainName"))
    if part == "VIRTUAL_HOST":
        return routes
    if added is not None:
        return attrs.evolve(routes, new_path=_path(field(added, "match")))
    return attrs.evolve(routes, name=look_up_text(host, "route", "name"), action=look_up_text(host, "route", "action"))


def _path(match: Any) -> StringMatch:
    """The paths of a new route. Its other conditions count as true."""
    for name, kind in _PATH_MATCH_KINDS.items():
        if path := look_up_text(field(match, name)):
            return StringMatch(kind, path, ignore_case=field(match, "casesensitive") is False)
    pattern = look_up_text(field(match, "saferegex", "regex"))
    if pattern and not any(check_regex(pattern, ())):
        return StringMatch(MatchKind.REGEX, pattern)
    return StringMatch(MatchKind.PREFIX, "/")


def plugin_traffic(spec: Any) -> Iterator[tuple[frozenset[Direction], int]]:
    """The directions and the ports that a plugin selects; 0 means all ports."""
    for match in look_up_list(spec, "match") or (None,):
        for port in look_up_list(match, "ports") or (None,):
            yield _MODES.get(look_up_text(match, "mode"), ALL_DIRECTIONS), look_up_port(port, "number")


def unsupported_plugin(document: Document, targets: Targets) -> Iterator[UnsupportedPart]:
    """A WasmPlugin or a TrafficExtension. It protects, unless it is a harmless script or serves telemetry."""
    spec = document.resource.get("spec")
    if is_classifier(spec):
        try:
            classification(spec)
        except ValueError as error:
            yield UnsupportedPart(("spec",), str(error), protects=False)
        if any(each.traffic != Chains() for each in targets.select(document, ALL_DIRECTIONS, Chains())):
            yield UnsupportedPart(("spec",), "a classification at a waypoint", protects=False)
        return
    script = look_up(spec, "lua")
    if not script_protects(look_up_text(script, "inlineCode")):
        yield UnsupportedPart(("spec",), "the Lua script", protects=False)
        return
    tcp = "NETWORK" in (look_up(spec, "type"), look_up(spec, "wasm", "type"))
    selections: list[Selection] = []
    for directions, port in plugin_traffic(spec):
        selections += targets.select(document, directions, Chains(port, tcp=tcp))
    what = "the Wasm module" if script is None else "the Lua script"
    yield UnsupportedPart(("spec",), what, selections=tuple(selections), alternative=REPLACEMENT)
