"""Moves the HTTP filters of inbound and gateway listeners into resources of their own (ECDS). Pure.

A connection keeps the filter chain with which it began, so a policy inside of a listener reaches only new connections.
A filter that Envoy requests separately applies to the next request on every connection. The filter ``filter_chain``
lets one such resource contain any number of filters, which then change together.

This is the last step of a translation, so EnvoyFilters still find every filter in its listener.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any, Final

from meshd.envoy.context import EnvoySockets
from meshd.envoy.resources import FILTERS, LISTENERS, Key, Resource, discovery_response, encode_resource
from meshd.envoy.routes.hosts import CORRECTIONS
from meshd.envoy.values import METADATA_NAMESPACE, Json, extension, typed
from meshd.protocol.snapshot.envoy import EnvoyPatch

_FILTER_CHAIN: Final = "envoy.extensions.filters.http.filter_chain.v3.FilterChainConfig"
_ROUTE_SETTINGS: Final = "envoy.config.route.v3.FilterConfig"


def with_separate_filters(
    listeners: Resource, generations: Mapping[str, int], sockets: EnvoySockets, disabled: Collection[str]
) -> dict[Key, Resource]:
    """The listeners, and the resources with their filters.

    Args:
        listeners: The response with all listeners.
        generations: The names of those that can have policies. Another number makes Envoy drain their HTTP connections.
        sockets: The source of the resources.
        disabled: The filters that some routes disable. They stay in their listener.
    """
    resources: dict[Key, Resource] = {}
    decoded: list[Json] = json.loads(listeners.body)["resources"]
    for listener in decoded:
        name = listener.get("name")
        if not isinstance(name, str) or name not in generations:
            continue
        for chain in _objects(listener.get("filter_chains")) + _objects([listener.get("default_filter_chain")]):
            for manager in _managers(chain):
                resources |= _separate(manager, name, _identity(chain), sockets, disabled)
                _add_generation(chain, generations[name])
    resources[LISTENERS] = discovery_response("listeners", (encode_resource("listeners", each) for each in decoded))
    return resources


def disabled_filters(patches: Iterable[EnvoyPatch]) -> frozenset[str]:
    """The names of the filters that these patches disable for a route or a virtual host."""
    values = (json.loads(patch.value) for patch in patches if _ROUTE_SETTINGS in patch.value)
    return frozenset(name for value in values for name in _disabled_in(value))


def _disabled_in(value: Any) -> Iterator[str]:
    for parent in _objects(value if isinstance(value, list) else [value]):
        for name, child in parent.items():
            is_setting = isinstance(child, dict) and str(child.get("@type")).endswith(_ROUTE_SETTINGS)
            if is_setting and child.get("disabled"):
                yield name
            yield from _disabled_in(child)


def listener_of(name: str) -> str:
    """The listener that uses the resource with this name."""
    return name.rpartition("/")[0]


def refusing_filters(name: str) -> Resource:
    """The content of a resource that only draining connections still use, and that lacks a new policy."""
    abort = {"http_status": 503, "percentage": {"numerator": 100}}
    return _resource(
        name, [extension("meshd.outdated", "envoy.extensions.filters.http.fault.v3.HTTPFault", abort=abort)]
    )


def _resource(name: str, filters: list[Json]) -> Resource:
    content = extension(name, _FILTER_CHAIN, default_filter_chain={"filters": filters})
    return discovery_response(FILTERS, [encode_resource(FILTERS, content)])


def _objects(value: Any) -> list[Json]:
    """A patch can put a value of any type into a listener. Envoy then rejects it."""
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def _managers(chain: Json) -> list[Json]:
    settings = _objects([network_filter.get("typed_config") for network_filter in _objects(chain.get("filters"))])
    return [each for each in settings if _objects(each.get("http_filters"))]


def _identity(chain: Json) -> object:
    """What distinguishes a chain in its listener. A gateway's server keeps it when its hosts change."""
    match = chain.get("filter_chain_match")
    if isinstance(match, dict) and match.get("server_names"):
        match = match | {"server_names": True}
    return chain.get("name"), match


def _add_generation(chain: Json, generation: int) -> None:
    if not generation:
        return
    for metadata in _objects([chain.setdefault("metadata", {})]):
        for namespaces in _objects([metadata.setdefault("filter_metadata", {})]):
            namespaces[METADATA_NAMESPACE] = {"generation": generation}


def _separate(
    manager: Json, listener: str, chain: object, sockets: EnvoySockets, disabled: Collection[str]
) -> dict[Key, Resource]:
    """Replace the filters of a connection manager by references, and return the resources for these."""
    filters = _objects(manager["http_filters"])
    names = [each.get("name") for each in filters]
    # The filters from this one on are the same for all policies.
    end = names.index(CORRECTIONS["name"]) if CORRECTIONS["name"] in names else len(filters) - 1
    runs = groupby(filters[:end], lambda each: _is_movable(each, disabled))
    groups = [(is_movable, [*group]) for is_movable, group in runs]
    # Older connections must not get resources that were made for another division: a filter could be in neither part.
    division = [None if is_movable else [each.get("name") for each in group] for is_movable, group in groups]
    digest = hashlib.sha256(json.dumps([chain, division, names[end:]]).encode()).hexdigest()[:12]
    resources: dict[Key, Resource] = {}
    remaining: list[Json] = []
    for index, (is_movable, group) in enumerate(groups):
        if not is_movable:
            remaining += group
            continue
        # The semicolon ends the name in Envoy's statistics.
        name = f"{listener}/{digest}-{index};"
        resources[FILTERS, name] = _resource(name, group)
        source = {"config_source": sockets.source("ecds", name), "type_urls": [typed(_FILTER_CHAIN)["@type"]]}
        remaining.append({"name": name, "config_discovery": source})
    manager["http_filters"] = [*remaining, *filters[end:]]
    return resources


def _is_movable(http_filter: Json, disabled: Collection[str]) -> bool:
    """Inside of ``filter_chain``, a filter can be neither disabled, nor optional, nor another ``filter_chain``."""
    if str(http_filter.get("name")) in disabled:
        return False
    settings = http_filter.get("typed_config")
    is_plain = http_filter.keys() == {"name", "typed_config"} and isinstance(settings, dict)
    return is_plain and not str(http_filter["typed_config"].get("@type")).endswith(_FILTER_CHAIN)
