"""Istio's merge of protocol buffers, for their JSON form. Pure.

Lists grow, messages are merged, and the entries of a map are replaced. Zero, false and an empty text do not replace a
value. meshd does not have Envoy's schema, so tables name the maps and the alternatives (``oneof``). Envoy rejects a
message with two alternatives, so a missing entry has no silent effect. Source: Istio's ``pkg/proto/merge``.
"""

from __future__ import annotations

from typing import Any, Final

from meshd.envoy.values import Json, get, key_of, normalize_field

TYPE: Final = "@type"


def _name_set(text: str) -> frozenset[str]:
    return frozenset(map(normalize_field, text.split()))


_MAPS: Final = _name_set(
    "typed_per_filter_config typed_extension_protocol_options filter_metadata typed_filter_metadata providers "
    "requirement_map policies source_codes context_extensions key_values"
)
_DESTINATIONS: Final = (
    "cluster cluster_header weighted_clusters cluster_specifier_plugin inline_cluster_specifier_plugin"
)
_ALTERNATIVES: Final = tuple(
    map(
        _name_set,
        (
            "route redirect direct_response non_forwarding_action",
            _DESTINATIONS,
            "prefix path safe_regex connect_matcher path_separated_prefix path_match_policy",
            "host_rewrite_literal auto_host_rewrite host_rewrite_header host_rewrite_path_regex host_rewrite",
            "https_redirect scheme_redirect",
            "path_redirect prefix_rewrite regex_rewrite",
            "rds route_config scoped_routes",
            "type cluster_type",
            "ring_hash_lb_config maglev_lb_config original_dst_lb_config least_request_lb_config round_robin_lb_config",
            "zone_aware_lb_config locality_weighted_lb_config",
            "explicit_http_config use_downstream_protocol_config auto_config",
            "validation_context validation_context_sds_secret_config combined_validation_context",
            "filename inline_bytes inline_string environment_variable",
            "text_format json_format text_format_source",
            "grpc_service http_service",
            "envoy_grpc google_grpc",
            "socket_address pipe envoy_internal_address",
        ),
    )
)


def messages(message: Json, name: str) -> list[Json]:
    """A list of messages that the caller may change. Other values stay in it, so that Envoy reports them."""
    items = message.setdefault(key_of(message, name), [])
    return items if isinstance(items, list) and all(isinstance(each, dict) for each in items) else []


def has_destination(action: Any) -> bool:
    """Whether the ``route`` of a route names where requests go."""
    return any(get(action, name) is not None for name in _DESTINATIONS.split())


def merge(target: Json, patch: Json, *, replace_lists: bool = False) -> None:
    """Merge a message into another one, which then shares values with it."""
    for name, value in patch.items():
        if value is None:
            continue
        normalized = normalize_field(name)
        for group in _ALTERNATIVES:
            if normalized in group:
                for other in [key for key in target if normalize_field(key) in group - {normalized}]:
                    del target[other]
        key = key_of(target, name)
        before = target.get(key)
        if isinstance(value, list) and isinstance(before, list):
            target[key] = value if replace_lists and value else [*before, *value]
        elif isinstance(value, dict) and isinstance(before, dict) and TYPE not in value:
            if normalized in _MAPS:
                before.update(value)
            else:
                merge(before, value, replace_lists=replace_lists)
        elif value or before is None:
            target[key] = value


def unpack_typed(settings: Any) -> Json:
    """A message with its type, also from a ``TypedStruct``; {} if it is no message."""
    if not isinstance(settings, dict):
        return {}
    if str(settings.get(TYPE)).endswith(".TypedStruct"):
        inner = get(settings, "value")
        return {**(inner if isinstance(inner, dict) else {}), TYPE: get(settings, "type_url")}
    return settings


def merge_extension(target: Json, patch: Json) -> bool:
    """Merge the name and the settings of a filter or a transport socket. Returns False if their types differ."""
    current, new = unpack_typed(get(target, "typed_config")), unpack_typed(get(patch, "typed_config"))
    if not current or (new and _type(current) != _type(new)):
        return False
    merge(current, new)
    target[key_of(target, "typed_config")] = current
    if patch.get("name"):
        target["name"] = patch["name"]
    return True


def _type(message: Json) -> str:
    return str(message.get(TYPE)).rpartition("/")[2]
