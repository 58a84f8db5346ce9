"""Moves the HTTP filters of inbound and gateway listeners into resources of their own (ECDS). Pure.

A connection keeps the filter chain with which it began, so a policy inside of a listener reaches only new connections.
A filter that Envoy requests separately applies to the next request on every connection. The filter ``filter_chain``
lets one such resource contain any number of filters. Each chain also gets its own copy of its route table, which selects
these filters (``slots.py``).

This is the last step of a translation, so EnvoyFilters still find every filter in its listener.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from itertools import groupby
from typing import Any

import attrs

from meshd.envoy.context import EnvoySockets
from meshd.envoy.listeners import ACCEPTED_CLIENTS
from meshd.envoy.resources import LISTENERS, Key, Resource, discovery_response, encode_resource
from meshd.envoy.routes.fallback import NO_ROUTE, with_fallback_routes
from meshd.envoy.routes.hosts import CORRECTIONS
from meshd.envoy.sans import SERIAL
from meshd.envoy.slots import FILTER_CHAIN, GUARD, ROUTE_SETTINGS, SLOTS, SeparatedChain, Table, slot_name
from meshd.envoy.values import METADATA_NAMESPACE, Json, get, key_of, typed
from meshd.envoy.withdrawals import CLIENT_STATE_FILTER
from meshd.protocol.snapshot.envoy import EnvoyPatch


@attrs.frozen
class Separation:
    """All resources except clusters and secrets. Those of ``chains`` still need a slot."""

    others: Mapping[Key, Resource]
    chains: tuple[SeparatedChain, ...] = ()


@attrs.frozen
class _MovedFilters:
    """A ``SeparatedChain`` without its table, which changes more often."""

    table_name: str
    source: str | Table
    """The name of the table to copy, or the one that a patch has put into the listener."""
    listener: str
    groups: Mapping[str, list[Json]]


@attrs.frozen
class _SeparatedListeners:
    response: Resource
    chains: tuple[_MovedFilters, ...]
    copied_tables: frozenset[Key]
    """Envoy does not request these, because all their chains have a copy."""


@attrs.define(eq=False)
class FilterSeparator:
    """Separates one translation after another. Unchanged listeners and tables are not decoded again."""

    _sockets: EnvoySockets
    _listeners: tuple[object, _SeparatedListeners] | None = attrs.field(default=None, init=False)
    _tables: dict[str, Table] = attrs.field(factory=dict, init=False)
    """By the version of their resource."""

    def separate(
        self, resources: Mapping[Key, Resource], generations: Mapping[str, int], disabled: Collection[str]
    ) -> Separation:
        """Take the filters out of the listeners.

        Args:
            resources: The listeners, tables and endpoints, with all patches.
            generations: The names of the listeners that can have policies. Another number makes Envoy drain their HTTP
                connections.
            disabled: The filters that some routes disable. They stay in their listener.
        """
        table_names = {name for kind, name in resources if kind == "routes"}
        inputs = resources[LISTENERS].version, table_names, generations, disabled
        if self._listeners is None or self._listeners[0] != inputs:
            separated = _separate_listeners(resources[LISTENERS], table_names, generations, self._sockets, disabled)
            self._listeners = inputs, separated
        listeners = self._listeners[1]
        before, self._tables = self._tables, {}
        chains = []
        for moved in listeners.chains:
            table = moved.source
            if isinstance(table, str):
                table = self._decode_table(resources["routes", table], before)
            chains.append(SeparatedChain(moved.table_name, table, moved.listener, moved.groups))
        others = {key: resource for key, resource in resources.items() if key not in listeners.copied_tables}
        others[LISTENERS] = listeners.response
        return Separation(others, tuple(chains))

    def _decode_table(self, resource: Resource, before: Mapping[str, Table]) -> Table:
        table = self._tables.get(resource.version) or before.get(resource.version)
        if table is None:
            table = _table(json.loads(resource.body)["resources"][0])
        self._tables[resource.version] = table
        return table


def disabled_filters(patches: Iterable[EnvoyPatch]) -> frozenset[str]:
    """The names of the filters that these patches disable for a route or a virtual host."""
    values = (json.loads(patch.value) for patch in patches if ROUTE_SETTINGS in patch.value)
    return frozenset(name for value in values for name in _disabled_in(value))


def _disabled_in(value: Any) -> Iterator[str]:
    for parent in _objects(value if isinstance(value, list) else [value]):
        for name, child in parent.items():
            is_setting = isinstance(child, dict) and str(child.get("@type")).endswith(ROUTE_SETTINGS)
            if is_setting and child.get("disabled"):
                yield name
            yield from _disabled_in(child)


def listener_of(name: str) -> str:
    """The listener that uses the filters with this name."""
    return name.rpartition("/")[0]


def _table(configuration: Json) -> Table:
    fields = with_fallback_routes(configuration)
    fields.pop("@type", None)
    fields.pop("name", None)
    settings = fields.pop(key_of(fields, "typed_per_filter_config"), None)
    return Table(json.dumps(fields, separators=(",", ":")).encode(), settings if isinstance(settings, dict) else {})


def _separate_listeners(
    listeners: Resource,
    table_names: Collection[str],
    generations: Mapping[str, int],
    sockets: EnvoySockets,
    disabled: Collection[str],
) -> _SeparatedListeners:
    decoded: list[Json] = json.loads(listeners.body)["resources"]
    moved: list[_MovedFilters] = []
    shared_tables = set()
    for listener in decoded:
        name = str(listener.get("name"))
        chains = _objects(listener.get("filter_chains")) + _objects([listener.get("default_filter_chain")])
        for chain, identity in zip(chains, _identities(chains), strict=True):
            for manager in _managers(chain):
                source = _table_source(manager, table_names)
                if source is not None and name in generations:
                    moved.append(_move_filters(manager, source, name, identity, sockets, disabled=disabled))
                elif isinstance(source, str):
                    shared_tables.add(source)
                _add_generation(chain, generations.get(name, 0))
    sources = {chain.source for chain in moved if isinstance(chain.source, str)}
    response = discovery_response("listeners", (encode_resource("listeners", listener) for listener in decoded))
    return _SeparatedListeners(response, tuple(moved), frozenset(("routes", name) for name in sources - shared_tables))


def _objects(value: Any) -> list[Json]:
    """A patch can put a value of any type into a listener. Envoy then rejects it."""
    return [each for each in value if isinstance(each, dict)] if isinstance(value, list) else []


def _managers(chain: Json) -> list[Json]:
    settings = _objects([network_filter.get("typed_config") for network_filter in _objects(chain.get("filters"))])
    return [each for each in settings if _objects(each.get("http_filters"))]


def _table_source(manager: Json, table_names: Collection[str]) -> str | Table | None:
    """None if a patch has chosen routes that meshd does not send. The filters then stay in the listener."""
    inline = get(manager, "route_config")
    if isinstance(inline, dict):
        return _table(inline)
    name = str(get(manager, "rds", "route_config_name"))
    return name if name in table_names else None


def _identities(chains: list[Json]) -> list[str]:
    """What distinguishes each chain in its listener. A gateway's server keeps it when its hosts change."""
    identities = []
    for chain in chains:
        match = chain.get("filter_chain_match")
        if isinstance(match, dict) and match.get("server_names"):
            match = match | {"server_names": True}
        identities.append(json.dumps([chain.get("name"), match, _connection_checks(chain)]))
    counts = Counter(identities)
    for index, chain in enumerate(chains):
        if counts[identities[index]] > 1:
            identities[index] += json.dumps(chain.get("filter_chain_match"))
    return identities


def _connection_checks(chain: Json) -> list[object]:
    """Envoy checks a connection only once. So it must not get the routes that were added together with another check.

    Bans and revocations are no such change: their filters are left out, and routes refuse the former clients.
    """
    accepted_clients = get(chain, "metadata", "filter_metadata", METADATA_NAMESPACE, ACCEPTED_CLIENTS)
    requires_certificate = get(chain, "transport_socket", "typed_config", "require_client_certificate")
    filters = [each for each in _objects(chain.get("filters"))[:-1] if not _follows_revocations(each)]
    return [accepted_clients, bool(requires_certificate), filters]


def _follows_revocations(network_filter: Json) -> bool:
    return network_filter.get("name") == CLIENT_STATE_FILTER or SERIAL in json.dumps(network_filter)


def _add_generation(chain: Json, generation: int) -> None:
    if not generation:
        return
    for metadata in _objects([chain.setdefault("metadata", {})]):
        for namespaces in _objects([metadata.setdefault("filter_metadata", {})]):
            for own in _objects([namespaces.setdefault(METADATA_NAMESPACE, {})]):
                own["generation"] = generation


def _move_filters(
    manager: Json, source: str | Table, listener: str, chain: str, sockets: EnvoySockets, *, disabled: Collection[str]
) -> _MovedFilters:
    """Replace the filters of a connection manager by slots, and its table by a copy."""
    filters = _objects(manager["http_filters"])
    names = [each.get("name") for each in filters]
    # The filters from this one on are the same for all policies.
    end = names.index(CORRECTIONS["name"]) if CORRECTIONS["name"] in names else len(filters) - 1
    runs = groupby(filters[:end], lambda each: _is_movable(each, disabled))
    groups = [(is_movable, [*group]) for is_movable, group in runs]
    # Older connections keep the filters of their listener. So they must not get routes or filters that rely on others.
    division = [None if is_movable else group for is_movable, group in groups]
    table = source.partition("@")[0] if isinstance(source, str) else "inline"
    digest = hashlib.sha256(json.dumps([chain, table, division, names[end:]]).encode()).hexdigest()[:12]
    moved: dict[str, list[Json]] = {}
    remaining = [GUARD, NO_ROUTE]
    for index, (is_movable, group) in enumerate(groups):
        if is_movable:
            name = f"{listener}/{digest}-{index}"
            moved[name] = group
            remaining += [_empty_slot(slot_name(name, slot), sockets) for slot in SLOTS]
        else:
            remaining += group
    manager["http_filters"] = [*remaining, *filters[end:]]
    for upgrade in _objects(get(manager, "upgrade_configs")):
        # An upgrade with filters of its own begins with a copy of the chain's (``patches/upgrades.py``).
        own = _objects(upgrade.get("filters"))
        if own:
            upgrade["filters"] = [*remaining, *own[end:]] if own[:end] == filters[:end] else [*remaining, *own]
    table_name = f"{table}@{listener}/{digest}"
    manager.pop(key_of(manager, "route_config"), None)
    manager[key_of(manager, "rds")] = {
        "config_source": sockets.source("rds", table_name),
        "route_config_name": table_name,
    }
    return _MovedFilters(table_name, source, listener, moved)


def _empty_slot(name: str, sockets: EnvoySockets) -> Json:
    source = {"config_source": sockets.source("ecds", name), "type_urls": [typed(FILTER_CHAIN)["@type"]]}
    return {"name": name, "config_discovery": source, "disabled": True}


def _is_movable(http_filter: Json, disabled: Collection[str]) -> bool:
    """Inside of ``filter_chain``, a filter can be neither disabled, nor optional, nor another ``filter_chain``."""
    if str(http_filter.get("name")) in disabled:
        return False
    settings = http_filter.get("typed_config")
    is_plain = http_filter.keys() == {"name", "typed_config"} and isinstance(settings, dict)
    return is_plain and not str(http_filter["typed_config"].get("@type")).endswith(FILTER_CHAIN)
