"""Pairs the route table of a filter chain with its HTTP filters, which Envoy loads separately. Pure.

A request uses one version of the table from its start to its end. So the table decides which filters it gets:

* The chain has two slots for its filters, and both are disabled. The table enables one.
* The filters in a slot begin with a lock, which responds with 503. The table replaces the lock that it names by a filter
  without effect.

If a change replaces both resources, the filters go into the free slot with a new lock. A request then gets the routes and
the policies of one configuration, or 503, in whatever order Envoy loads them.

If a change replaces only one resource, and Envoy has acknowledged all of them, that update is already atomic. It keeps
the slot and the lock, so Envoy need not parse a large table for a new policy, or load keys and modules for a new route.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cached_property
from typing import Final

import attrs

from meshd.envoy.resources import FILTERS, Key, Resource, discovery_response, encode_resource
from meshd.envoy.values import HEADER_MUTATION, Json, extension, typed

SLOTS: Final = ("a", "b")
FILTER_CHAIN: Final = "envoy.extensions.filters.http.filter_chain.v3.FilterChainConfig"
ROUTE_SETTINGS: Final = "envoy.config.route.v3.FilterConfig"
_LOCK: Final = "meshd.lock"
_GUARD: Final = "meshd.guard"
_EVERYTHING: Final = {"permissions": [{"any": True}], "principals": [{"any": True}]}
GUARD: Final = extension(
    _GUARD,
    "envoy.extensions.filters.http.rbac.v3.RBAC",
    rules={"action": "DENY", "policies": {"no-route": _EVERYTHING}},
)
"""The first filter of a chain, which each table disables.

Envoy finds the settings of a table only through a route. A request without one, such as CONNECT, gets neither slot, and
a filter that stays in the listener could still give it a route.
"""
_WITHOUT_GUARD: Final = {_GUARD: typed(ROUTE_SETTINGS, disabled=True)}

AcknowledgedVersion = Callable[[Key], str]
"""The version of a resource that Envoy has acknowledged; "" if it has since been sent another one."""


@attrs.frozen
class Table:
    """A route configuration that several chains can copy without encoding it again."""

    fields: bytes = attrs.field(repr=False)
    """A JSON object with all fields except the name and the settings of filters."""
    filter_settings: Json
    """Its ``typed_per_filter_config``, from patches."""


@attrs.frozen
class SeparatedChain:
    """The parts of a filter chain that are outside of its listener."""

    table_name: str
    table: Table
    listener: str
    groups: Mapping[str, list[Json]]
    """The filters, by the common part of the names of their slots. Filters that stay in the listener divide them."""


@attrs.frozen
class Placement:
    """The resources of a chain, for one slot and lock."""

    chain: SeparatedChain
    slot: str
    lock: str
    table: Resource
    filters: Mapping[Key, Resource]
    previous_slot: str
    """The slot that requests use until Envoy has this table."""

    @property
    def table_key(self) -> Key:
        """The key of ``table``."""
        return "routes", self.chain.table_name

    @cached_property
    def free_slots(self) -> dict[Key, Resource]:
        """The other slots, without filters. No table lifts their lock."""
        names = [slot_name(group, _other(self.slot)) for group in self.chain.groups]
        return {(FILTERS, name): _locked_filters(name, _LOCK, []) for name in names}


def slot_name(group: str, slot: str) -> str:
    """The name of a filter and of its resource. The semicolon ends the name in Envoy's statistics."""
    return f"{group}{slot};"


def place(chain: SeparatedChain, before: Placement | None, acknowledged: AcknowledgedVersion, serial: int) -> Placement:
    """Choose the slot and the lock for the next version of a chain.

    Args:
        chain: The new version.
        before: The last placement of the chain, which Envoy may have loaded in part.
        acknowledged: What Envoy has.
        serial: A number that no earlier configuration of this Envoy has had.
    """
    if before is None:
        return _in_free_slot(chain, SLOTS[1], serial)
    if before.chain == chain:
        return before
    if acknowledged(before.table_key) != before.table.version:
        return _in_free_slot(chain, before.previous_slot, serial)
    has_filters = all(acknowledged(key) == resource.version for key, resource in before.filters.items())
    changed_groups = [name for name, filters in chain.groups.items() if filters != before.chain.groups[name]]
    has_same_table = chain.table == before.chain.table
    if has_filters and not changed_groups:
        table = _selecting_table(chain, before.slot, before.lock)
        return attrs.evolve(before, chain=chain, table=table, previous_slot=before.slot)
    if has_filters and has_same_table and len(changed_groups) == 1:
        filters = _filled_slots(chain, before.slot, before.lock)
        return attrs.evolve(before, chain=chain, filters=filters, previous_slot=before.slot)
    return _in_free_slot(chain, before.slot, serial)


def refusing_table(name: str) -> Resource:
    """The table for the draining connections of a removed chain, which lacks a new policy."""
    route = {"name": "outdated", "match": {"prefix": ""}, "direct_response": {"status": 503}}
    host = {"name": "outdated", "domains": ["*"], "routes": [route]}
    table = {"name": name, "virtual_hosts": [host], "typed_per_filter_config": _WITHOUT_GUARD}
    return discovery_response("routes", [encode_resource("routes", table)])


def _other(slot: str) -> str:
    return SLOTS[1 - SLOTS.index(slot)]


def _in_free_slot(chain: SeparatedChain, used_slot: str, serial: int) -> Placement:
    slot = _other(used_slot)
    lock = f"{_LOCK}.{serial}"
    return Placement(
        chain, slot, lock, _selecting_table(chain, slot, lock), _filled_slots(chain, slot, lock), used_slot
    )


def _selecting_table(chain: SeparatedChain, slot: str, lock: str) -> Resource:
    # A filter in the settings of a route replaces the one with the same name.
    selection = typed(f"{FILTER_CHAIN}PerRoute", filter_chain={"filters": [extension(lock, HEADER_MUTATION)]})
    settings = chain.table.filter_settings | _WITHOUT_GUARD
    for group in chain.groups:
        settings[slot_name(group, slot)] = selection
    own_fields = encode_resource("routes", {"name": chain.table_name, "typed_per_filter_config": settings})
    joined = own_fields.removesuffix(b"}") + b"," + chain.table.fields.removeprefix(b"{")
    return discovery_response("routes", [joined])


def _filled_slots(chain: SeparatedChain, slot: str, lock: str) -> dict[Key, Resource]:
    resources: dict[Key, Resource] = {}
    for group, filters in chain.groups.items():
        name = slot_name(group, slot)
        resources[FILTERS, name] = _locked_filters(name, lock, filters)
    return resources


def _locked_filters(name: str, lock: str, filters: list[Json]) -> Resource:
    abort = {"http_status": 503, "percentage": {"numerator": 100}}
    refusal = extension(lock, "envoy.extensions.filters.http.fault.v3.HTTPFault", abort=abort)
    content = extension(name, FILTER_CHAIN, default_filter_chain={"filters": [refusal, *filters]})
    return discovery_response(FILTERS, [encode_resource(FILTERS, content)])
