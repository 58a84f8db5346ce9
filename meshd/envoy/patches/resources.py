"""Applies all patches of a snapshot to its translation, and finds the resources that cannot be applied. Pure."""

from __future__ import annotations

import copy
import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

import attrs

from meshd.envoy.detection import detected_chain, patches_check_requests, report_only_http
from meshd.envoy.filters.counters import COUNTER_PREFIX
from meshd.envoy.listeners import MatchedFilterChain, addressed_listeners, matched_chains
from meshd.envoy.patches import listeners, routes
from meshd.envoy.patches.attempt import PatchAttempt
from meshd.envoy.patches.clusters import patch_clusters
from meshd.envoy.patches.extensions import Download, WasmModule, complete_patches
from meshd.envoy.patches.merge import messages
from meshd.envoy.patches.places import TablePlace, chain_place, listener_place, ports_in_name
from meshd.envoy.patches.upgrades import restrict_chain_upgrades, restrict_route_upgrades
from meshd.envoy.resources import FILTERS, LISTENERS, Resource, Resources, discovery_response, encode_resource
from meshd.envoy.values import Json, get
from meshd.errors import ConfigError
from meshd.protocol.snapshot.differences import Difference, ReportDifference
from meshd.protocol.snapshot.listener import FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot

APPLY_TO: Final = {
    "listeners": (*listeners.APPLY_TO, "EXTENSION_CONFIG"),
    FILTERS: (*listeners.APPLY_TO, "EXTENSION_CONFIG"),
    "routes": routes.APPLY_TO,
    "clusters": ("CLUSTER",),
}
"""The values of ``applyTo`` that change each kind of resources."""


@attrs.frozen
class PatchResult:
    """The result. ``problems`` has the reason for each resource whose patches are not applied."""

    resources: Resources
    problems: Mapping[str, str]


def apply_patches(
    resources: Resources,
    snapshot: Snapshot,
    report: ReportDifference,
    downloads: Mapping[WasmModule, Download],
    rejected: Mapping[str, str],
) -> PatchResult:
    """The resources with the patches of their snapshot.

    Args:
        resources: The translation of the snapshot.
        snapshot: The snapshot.
        report: Called for each patch without effect that does not affect security.
        downloads: The Wasm modules.
        rejected: The resources whose patches Envoy has rejected, with the reasons.

    Raises:
        ConfigError: A value of a patch has the wrong type.
    """
    try:
        return _apply_possible(resources, snapshot, report, downloads, dict(rejected))
    except (TypeError, AttributeError, KeyError) as error:
        # Only Envoy has the schema, so a value may have any type.
        raise ConfigError(f"a value has the wrong type ({error})") from error


def _apply_possible(
    resources: Resources,
    snapshot: Snapshot,
    report: ReportDifference,
    downloads: Mapping[WasmModule, Download],
    problems: dict[str, str],
) -> PatchResult:
    while True:
        patches, new_problems = complete_patches(snapshot.envoy.patches if snapshot.envoy else (), downloads, problems)
        if new_problems.keys() <= problems.keys():
            attempt = PatchAttempt(patches, problems)
            result = _apply(resources, snapshot, attempt, report)
            for patch, anchor in attempt.without_anchor():
                if patch.protects:
                    new_problems[patch.resource] = (
                        f"{patch.path} needs {anchor}, which does not exist: correct its match"
                    )
                else:
                    problem = f"{patch.path} has no effect in Envoy, because it needs {anchor}, which does not exist"
                    report(Difference(problem, "correct its match", patch.resource))
            if new_problems.keys() <= problems.keys():
                return PatchResult(result, problems)
        # Other patches may need those that have failed.
        problems = new_problems | problems


def _content(resource: Resource) -> list[Json]:
    resources: list[Json] = json.loads(resource.body)["resources"]
    return resources


def _apply(resources: Resources, snapshot: Snapshot, attempt: PatchAttempt, report: ReportDifference) -> Resources:
    clusters = {each.name: each for each in snapshot.clusters}
    tables: dict[str, tuple[TablePlace, bool]] = {}
    result: list[Json] = []
    unpatched = _content(resources.others[LISTENERS])
    # Envoy gets no listener whose address another one has.
    names = {listener["name"] for listener in unpatched}
    translated = tuple(each for each in addressed_listeners(snapshot) if each.name in names)
    # The listener of a service needs no server name, but its chain stands for the one that has it at the port.
    with_names = {
        one.name: one for each in translated if not each.bound for one in each.chains if one.match.server_names
    }
    for spec, listener in zip(translated, unpatched[: len(translated)], strict=True):
        place = listener_place(spec, translated)
        port = listener["address"]["socket_address"]["port_value"] if listener.get("bind_to_port", True) else 0
        specs = _close_bypasses(listener, spec, matched_chains(spec, port, clusters), attempt, report)
        specs += [(spec.default_chain, 0)] if spec.default_chain is not None else []
        chains = []
        for chain, (chain_spec, policy_port) in zip(_chains(listener), specs, strict=True):
            named = chain_spec if chain_spec.match.server_names else with_names.get(chain_spec.name, chain_spec)
            chains.append((chain, chain_place(place, named, policy_port)))
            tables |= {name: _table_place(spec, chain_spec, place.ports) for name in _table_names(chain)}
        if listeners.patch_listener(listener, place, chains, attempt):
            result.append(listener)
    gateway = any(each.direction is Direction.GATEWAY for each in snapshot.listeners) or any(
        Direction.GATEWAY in each.directions and Direction.OUTBOUND not in each.directions for each in attempt.patches
    )
    outbound = Direction.GATEWAY if gateway else Direction.OUTBOUND
    # Istio has no internal listeners for other networks or rate limits, so no patch means them.
    result += unpatched[len(translated) :]
    result += attempt.added("LISTENER", outbound)
    for chain in (chain for listener in result for chain in _chains(listener)):
        restrict_chain_upgrades(chain, report)
    others = {
        key: each for key, each in resources.others.items() if key[0] != "routes" or key[1].startswith(COUNTER_PREFIX)
    }
    others[LISTENERS] = discovery_response("listeners", (encode_resource("listeners", each) for each in result))
    # Envoy never requests the routes of a removed filter chain, so it would never confirm them.
    used = {name for listener in result for chain in _chains(listener) for name in _table_names(chain)}
    for name, (table_place, explicit) in tables.items():
        if name in used:
            (table,) = _content(resources.others["routes", name])
            routes.patch_table(table, table_place, attempt, explicit=explicit)
            restrict_route_upgrades(table, report)
            if explicit:
                routes.close_bypasses(table, attempt, report)
            others["routes", name] = discovery_response("routes", [encode_resource("routes", table | {"name": name})])
    patched = patch_clusters(resources.clusters, snapshot.telemetry.served, outbound, attempt)
    return attrs.evolve(resources, clusters=patched, others=others)


def _close_bypasses(
    listener: Json,
    spec: Listener,
    matched: Sequence[MatchedFilterChain],
    attempt: PatchAttempt,
    report: ReportDifference,
) -> list[tuple[FilterChain, int]]:
    """Give the filters for HTTP to each TCP chain at which requests could avoid a patch. Returns the chains with their ports."""
    specs, chains = [(each.chain, each.port) for each in matched], messages(listener, "filter_chains")
    for index, each in enumerate(matched):
        http, port = detected_chain(spec, each.chain), each.chain.match.destination_port or each.port
        if http is not None and not each.closed and patches_check_requests(attempt.patches, port):
            source = chains[specs.index((http, each.port))]
            chains[index] |= {"name": source["name"], "filters": copy.deepcopy(source["filters"])}
            specs[index] = http, each.port
            report_only_http(http, report, attempt.patches)
    return specs


def _chains(listener: Json) -> list[Json]:
    default = get(listener, "default_filter_chain")
    return [*messages(listener, "filter_chains"), *([default] if isinstance(default, dict) else [])]


def _table_names(chain: Json) -> Iterator[str]:
    names = (get(each, "typed_config", "rds", "route_config_name") for each in messages(chain, "filters"))
    return (each for each in names if isinstance(each, str))


def _table_place(listener: Listener, chain: FilterChain, ports: frozenset[int]) -> tuple[TablePlace, bool]:
    """The place of the routes of a chain, and whether they belong to an explicit proxy."""
    assert chain.http is not None
    name = chain.http.route_table
    if chain.http.route_by_port:
        return TablePlace(listener.direction, "", frozenset()), True
    table_ports = ports if listener.direction is Direction.GATEWAY else ports_in_name(name)
    return TablePlace(listener.direction, name, table_ports), False
