"""Patches of listeners, filter chains and their filters. Pure. Source: Istio's ``listener_patch.go``."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final

from meshd.envoy.filters.reasons import add_reasons
from meshd.envoy.http import follow_trusted_hops
from meshd.envoy.listeners import HTTP10, SNIFFED
from meshd.envoy.patches import anchors
from meshd.envoy.patches.attempt import INSERTIONS, MERGES, PatchAttempt, edit_list, refusal_name, value_of
from meshd.envoy.patches.merge import merge, merge_extension, messages, unpack_typed
from meshd.envoy.patches.places import ChainPlace, ListenerPlace
from meshd.envoy.values import Json, extension, get, key_of
from meshd.protocol.snapshot.envoy import MANAGER, TCP_PROXY, EnvoyPatch, current_name
from meshd.protocol.snapshot.matches import Direction

_LISTENER_PARTS: Final = ("LISTENER", "LISTENER_FILTER")
_CHAIN_PARTS: Final = ("FILTER_CHAIN", "NETWORK_FILTER", "HTTP_FILTER")
APPLY_TO: Final = (*_LISTENER_PARTS, *_CHAIN_PARTS)
_DEFAULT: Final = "default_filter_chain"

PlacedChain = tuple[Json, ChainPlace]


def patch_listener(listener: Json, place: ListenerPlace, chains: Sequence[PlacedChain], attempt: PatchAttempt) -> bool:
    """Change a listener. ``chains`` are all its filter chains. Returns False if a patch removes it."""
    if place.direction is Direction.GATEWAY and _gets_proxy_protocol(place, attempt):
        # As at Istio's gateways, a client must not avoid the header by waiting for the timeout.
        listener["continue_on_listener_filters_timeout"] = False
    for patch in attempt.active("LISTENER", place.direction):
        if place.matches(patch.listener, whole=True):
            if patch.operation == "REMOVE":
                return False
            if patch.operation in MERGES:
                merge(listener, value_of(patch), replace_lists=patch.operation != "MERGE")

    def selected(part: str) -> list[EnvoyPatch]:
        return [each for each in attempt.active(part, place.direction) if place.matches(each.listener)]

    _patch_filters(
        messages(listener, "listener_filters"),
        selected("LISTENER_FILTER"),
        lambda patch: patch.listener.listener_filter,
        attempt,
    )
    closing = [each for each in attempt.closing(APPLY_TO, place.direction) if _closes(each, place)]
    patches = [each for part in _CHAIN_PARTS for each in selected(part)]
    for chain, chain_place in chains:
        # A chain without filters refuses connections that would loop.
        if not chain["filters"]:
            continue
        _refuse_http10(chain, place.direction, attempt)
        if _patch_chain(chain, [each for each in patches if chain_place.matches(each.listener)], attempt):
            _renew_reasons(chain, place.direction)
            _close_chain(chain, (each for each in closing if _closes_chain(each, chain_place)))
        elif chain is listener.get(_DEFAULT):
            del listener[_DEFAULT]
        else:
            listener["filter_chains"] = [each for each in listener["filter_chains"] if each is not chain]
    added = (value_of(each) for each in selected("FILTER_CHAIN") if each.operation == "ADD")
    messages(listener, "filter_chains").extend(added)
    return True


def _renew_reasons(chain: Json, direction: Direction) -> None:
    """Envoy uses only the first mapper that matches a reply, so those of patches need the header too."""
    for manager in messages(chain, "filters"):
        if current_name(manager.get("name")) == MANAGER:
            add_reasons(_settings(manager), direction)


def _gets_proxy_protocol(place: ListenerPlace, attempt: PatchAttempt) -> bool:
    patches = (each for part in _LISTENER_PARTS for each in attempt.active(part, place.direction))
    return any("proxy_protocol" in each.value and place.matches(each.listener) for each in patches)


def _refuse_http10(chain: Json, direction: Direction, attempt: PatchAttempt) -> None:
    """After protocol detection, HTTP/1.0 would go to a chain for TCP and bypass the patches for requests."""
    protocols = get(chain, "filter_chain_match", "application_protocols") or []
    parts = (*APPLY_TO, "ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE")
    if SNIFFED.intersection(protocols) and HTTP10 not in protocols and attempt.protecting(parts, direction):
        protocols.append(HTTP10)


def _patch_chain(chain: Json, patches: list[EnvoyPatch], attempt: PatchAttempt) -> bool:
    """Returns False if a patch removes the chain."""
    for patch in patches:
        if patch.apply_to == "FILTER_CHAIN" and patch.operation == "REMOVE":
            return False
        if patch.apply_to == "FILTER_CHAIN" and patch.operation in MERGES:
            value = value_of(patch)
            socket, current = get(value, "transport_socket"), get(chain, "transport_socket")
            same = isinstance(socket, dict) and isinstance(current, dict) and socket.get("name") == current.get("name")
            if same and merge_extension(current, socket):
                del value[key_of(value, "transport_socket")]
            merge(chain, value, replace_lists=patch.operation != "MERGE")
    filters = messages(chain, "filters")
    if not filters:
        return True
    absent_filter = TCP_PROXY if any(each.get("name") == MANAGER for each in filters) else MANAGER
    network = [each for each in patches if each.apply_to == "NETWORK_FILTER" and _network_anchor(each) != absent_filter]
    original_managers = [each for each in filters if each.get("name") == MANAGER]
    for manager in original_managers:
        anchors.add_http_anchors(messages(_settings(manager), "http_filters"))
    anchors.add_network_anchors(filters)
    _patch_filters(filters, network, _network_anchor, attempt)
    anchors.remove_anchors(filters)
    http = [each for each in patches if each.apply_to == "HTTP_FILTER"]
    for manager in filters:
        settings = _settings(manager)
        if current_name(manager.get("name")) == MANAGER or any(manager is each for each in original_managers):
            http_filters = messages(settings, "http_filters")
            for patch in http:
                if _network_anchor(patch) not in {"", MANAGER}:
                    attempt.record(patch, f"the filter {_network_anchor(patch)}", found=False)
            follow_trusted_hops(settings)
            inside = [each for each in http if _network_anchor(each) in {"", MANAGER}]
            _patch_filters(http_filters, inside, lambda patch: patch.listener.http_filter, attempt)
            anchors.remove_anchors(http_filters)
    return True


def _settings(entry: Json) -> Json:
    """The settings of a filter, which the caller may change."""
    settings = unpack_typed(get(entry, "typed_config"))
    if settings and not anchors.is_placeholder(entry) and current_name(entry.get("name")) == MANAGER:
        entry[key_of(entry, "typed_config")] = settings
    return settings


def _network_anchor(patch: EnvoyPatch) -> str:
    return current_name(patch.listener.filter)


def _patch_filters(
    filters: list[Json], patches: list[EnvoyPatch], anchor_of: Callable[[EnvoyPatch], str], attempt: PatchAttempt
) -> None:
    """As in Istio, merges come last, so they also change the filters that later patches insert."""
    for patch in sorted(patches, key=lambda each: each.operation in MERGES):
        anchor = current_name(anchor_of(patch))
        if patch.operation in MERGES:
            named = [each for each in filters if anchor in {"", current_name(each.get("name"))}]
            found = any([_merge_filter(each, patch) for each in named])  # noqa: C419 - each one must be merged
        elif patch.phase and patch.operation == "ADD":
            names = [each.get("name") for each in filters]
            anchor = anchors.phase_name(patch.phase)
            if found := anchor in names:
                filters.insert(names.index(anchor), value_of(patch))
        else:
            found = edit_list(filters, patch, _is_named(anchor) if anchor else None)
        if patch.operation != "REMOVE":
            same = " with the same type" if patch.operation in MERGES else ""
            attempt.record(patch, f"{f'the filter {anchor}' if anchor else 'a filter'}{same}", found=found)


def _is_named(name: str) -> Callable[[Json], bool]:
    return lambda entry: current_name(entry.get("name")) == name


def _merge_filter(entry: Json, patch: EnvoyPatch) -> bool:
    value = value_of(patch)
    new = unpack_typed(get(value, "typed_config"))
    if not merge_extension(entry, value):
        return False
    if get(new, "server_name") and get(new, "server_header_transformation") is None:
        # Istio overwrites the server header by default, and meshd forwards it.
        get(entry, "typed_config").pop("server_header_transformation", None)
    return True


def _closes(patch: EnvoyPatch, place: ListenerPlace) -> bool:
    whole = patch.apply_to == "LISTENER"
    return place.matches(patch.listener, whole=whole) and not (whole and patch.operation in INSERTIONS)


def _closes_chain(patch: EnvoyPatch, place: ChainPlace) -> bool:
    whole = patch.apply_to in _LISTENER_PARTS or (patch.apply_to == "FILTER_CHAIN" and patch.operation == "ADD")
    return whole or place.matches(patch.listener)


def _close_chain(chain: Json, patches: Iterable[EnvoyPatch]) -> None:
    """Refuse the requests of a chain for HTTP with 403, and close the connections of other chains."""
    managers = [each for each in messages(chain, "filters") if current_name(each.get("name")) == MANAGER]
    for patch in patches:
        if not managers and patch.apply_to != "HTTP_FILTER" and _network_anchor(patch) != MANAGER:
            chain["filters"] = []
        elif managers and (patch.apply_to == "HTTP_FILTER" or _network_anchor(patch) != TCP_PROXY):
            name = refusal_name(patch)
            everything = {"permissions": [{"any": True}], "principals": [{"any": True}]}
            rules = {"action": "DENY", "policies": {name: everything}}
            refusal = extension(name, "envoy.extensions.filters.http.rbac.v3.RBAC", rules=rules)
            messages(_settings(managers[0]), "http_filters").insert(0, refusal)
            return
