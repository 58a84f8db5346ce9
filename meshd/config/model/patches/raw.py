"""EnvoyFilters and WasmPlugins as patches for proxies that run Envoy, which need no translation. Pure.

Source of the settings of a plugin: Istio's ``pilot/pkg/model/extensions.go``.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import look_up, look_up_list, look_up_map, look_up_port, look_up_text
from meshd.config.model.classification import classification, is_classifier
from meshd.config.model.patches.neighbours import could_refuse
from meshd.config.model.patches.patch import Patch, patches_of, rank
from meshd.config.model.patches.translation import only_statistics
from meshd.config.model.patches.values import Untranslatable
from meshd.config.model.unsupported import envoy_filters
from meshd.config.model.unsupported.envoy_values import field
from meshd.config.model.unsupported.parts import ALL_DIRECTIONS, Chains, Workloads, accepts_unenforced, refusal_name
from meshd.config.model.unsupported.targets import Targets
from meshd.config.yaml.document import Document
from meshd.durations import parse_duration
from meshd.protocol.snapshot.envoy import ClusterCondition, EnvoyPatch, ListenerCondition, RouteCondition
from meshd.protocol.snapshot.matches import Direction

_TYPES: Final = "type.googleapis.com/"
_DURATION_FIELD: Final = re.compile(r"(?:timeout|interval|duration|delay|ttl|time|rate|window)$", re.IGNORECASE)
_DURATION: Final = re.compile(r"(?:[0-9]{1,6}(?:\.[0-9]{1,9})?(?:ms|s|m|h)){1,4}")
_PHASES: Final = ("AUTHN", "AUTHZ", "STATS")
_FAILURE_POLICIES: Final = {"FAIL_OPEN": "FAIL_OPEN", "FAIL_RELOAD": "FAIL_RELOAD"}
_MERGES: Final = ("MERGE", "MERGE_AND_REPLACE_LIST")
_EDITS: Final = (*_MERGES, "REMOVE", *envoy_filters.ADD_OPERATIONS)
_OPERATIONS: Final = {
    **dict.fromkeys(("LISTENER", "FILTER_CHAIN", "CLUSTER"), (*_MERGES, "ADD", "REMOVE")),
    **dict.fromkeys(("LISTENER_FILTER", "NETWORK_FILTER", "HTTP_FILTER"), (*_EDITS, "REPLACE")),
    "ROUTE_CONFIGURATION": _MERGES,
    "VIRTUAL_HOST": (*_MERGES, "ADD", "REMOVE", "REPLACE"),
    "HTTP_ROUTE": _EDITS,
    "EXTENSION_CONFIG": ("ADD",),
}
"""The operations that Istio carries out for each ``applyTo``."""


@attrs.frozen(cache_hash=True)
class RawResource:
    """The patches of one resource, and the proxies that it selects."""

    refusal: str
    """The name of its refusals, which a proxy with Envoy does not get."""
    workloads: tuple[Workloads, ...]
    patches: tuple[EnvoyPatch, ...]
    attributes: tuple[tuple[Direction, str, str], ...] = ()
    """The names and expressions with which other proxies replace a plugin that classifies requests."""


def raw_resources(documents: Iterable[Document], targets: Targets) -> tuple[RawResource, ...]:
    """The resources that Envoy can run, in Istio's order: EnvoyFilters also change the filters of plugins."""
    root = targets.config.rootNamespace

    def order(document: Document) -> tuple[Any, ...]:
        priority, *rest = rank(document, root)
        return (1, priority, *rest) if document.kind == "EnvoyFilter" else (0, -priority, *rest)

    resources = (raw_resource(each, targets) for each in sorted(documents, key=order))
    return tuple(each for each in resources if each is not None)


def raw_resource(document: Document, targets: Targets) -> RawResource | None:
    """None if Envoy cannot run the resource either. Then its unsupported parts apply to all proxies."""
    selections = targets.select(document, ALL_DIRECTIONS, Chains())
    if document.stands_in or any(each.traffic != Chains() for each in selections):
        return None
    try:
        patches = [
            *(_filter_patches(document, targets) if document.kind == "EnvoyFilter" else _plugin_patches(document))
        ]
    except Untranslatable:
        return None
    if accepts_unenforced(document):
        patches = [attrs.evolve(each, protects=False) for each in patches]
    return RawResource(
        refusal_name(document), tuple(each.workloads for each in selections), tuple(patches), _attributes(document)
    )


def _attributes(document: Document) -> tuple[tuple[Direction, str, str], ...]:
    spec = document.resource.get("spec")
    try:
        expressions = classification(spec) if is_classifier(spec) else {}
    except ValueError:
        return ()
    directions = sorted({each for directions, _ in envoy_filters.plugin_traffic(spec) for each in directions})
    return tuple((direction, *each) for direction in directions for each in expressions.items())


def _json(value: Any) -> str:
    return json.dumps(
        value, default=lambda each: dict(each) if isinstance(each, Mapping) else str(each), separators=(",", ":")
    )


def _with_seconds(value: Any, name: str = "") -> Any:
    """Istio reads durations such as ``500ms`` and ``1h``, but Envoy reads only seconds."""
    if isinstance(value, Mapping):
        return {key: _with_seconds(each, str(key)) for key, each in value.items()}
    if isinstance(value, tuple):
        return [_with_seconds(each) for each in value]
    if isinstance(value, str) and _DURATION_FIELD.search(name) and _DURATION.fullmatch(value):
        return f"{parse_duration(value):.9f}".rstrip("0").rstrip(".") + "s"
    return value


def _filter_patches(document: Document, targets: Targets) -> Iterator[EnvoyPatch]:
    protecting = {each.path for each in envoy_filters.protecting_patches(document, targets)}
    for patch in patches_of(document):
        if only_statistics(patch):
            continue
        supported = patch.operation in _OPERATIONS.get(patch.apply_to, ())
        if patch.is_for_waypoint or not supported or patch.unsupported_condition:
            raise Untranslatable(patch.path, "this patch")
        # Another resource may enable a disabled filter for its routes.
        is_disabled_check = field(patch.value, "disabled") is True and could_refuse(patch)
        yield EnvoyPatch(
            patch.resource,
            f"spec.configPatches[{patch.index}]",
            patch.apply_to,
            patch.operation,
            _json(_with_seconds(look_up_map(patch.value))),
            tuple(sorted(patch.directions)),
            _listener_condition(patch),
            _route_condition(look_up(patch.match, "routeConfiguration")),
            _cluster_condition(look_up(patch.match, "cluster")),
            phase=_phase_of(patch.filter_class),
            protects=patch.path in protecting or is_disabled_check,
        )


def _phase_of(filter_class: str) -> str:
    """A filter of a class comes after Istio's filters for authentication and authorization, and before its statistics."""
    return {"AUTHN": "AUTHZ", "AUTHZ": "STATS", "STATS": "LAST"}.get(filter_class, "")


def _listener_condition(patch: Patch) -> ListenerCondition:
    listener = look_up(patch.match, "listener")
    chain = look_up(listener, "filterChain")
    return ListenerCondition(
        port=look_up_port(listener, "portNumber"),
        name=look_up_text(listener, "name"),
        listener_filter=look_up_text(listener, "listenerFilter"),
        chain=look_up_text(chain, "name"),
        server_name=look_up_text(chain, "sni").lower(),
        transport=look_up_text(chain, "transportProtocol"),
        protocols=tuple(filter(None, look_up_text(chain, "applicationProtocols").split(","))),
        destination_port=look_up_port(chain, "destinationPort"),
        filter=patch.network_filter,
        http_filter=patch.http_filter,
    )


def _route_condition(match: Any) -> RouteCondition:
    action = look_up_text(match, "vhost", "route", "action")
    return RouteCondition(
        port=look_up_port(match, "portNumber"),
        table=look_up_text(match, "name"),
        port_name=look_up_text(match, "portName"),
        gateway=look_up_text(match, "gateway"),
        virtual_host=look_up_text(match, "vhost", "name"),
        domain=look_up_text(match, "vhost", "domainName"),
        name=look_up_text(match, "vhost", "route", "name"),
        action="" if action == "ANY" else action,
    )


def _cluster_condition(match: Any) -> ClusterCondition:
    name, service, subset = (look_up_text(match, each) for each in ("name", "service", "subset"))
    return ClusterCondition(name, service, subset, look_up_port(match, "portNumber"))


def _plugin_patches(document: Document) -> Iterator[EnvoyPatch]:
    """One patch for each port and direction, so that no filter chain gets the plugin twice."""
    spec = document.resource.get("spec")
    wasm, script = look_up(spec, "wasm") or spec, look_up_text(spec, "lua", "inlineCode")
    if not script and not look_up_text(wasm, "url"):
        raise Untranslatable(("spec",), "a plugin without code")
    family = "network" if look_up(wasm, "type") == "NETWORK" else "http"
    name = f"{document.namespace}.{document.name}"
    settings = (
        {"@type": f"{_TYPES}envoy.extensions.filters.http.lua.v3.Lua", "default_source_code": {"inline_string": script}}
        if script
        else {"@type": f"{_TYPES}envoy.extensions.filters.{family}.wasm.v3.Wasm", "config": _plugin(name, wasm)}
    )
    value = _json({"name": f"extensions.istio.io/{document.kind.lower()}/{name}", "typed_config": settings})
    phase = look_up_text(spec, "phase")
    matches = list(envoy_filters.plugin_traffic(spec))
    for direction in sorted(ALL_DIRECTIONS):
        ports = {port for directions, port in matches if direction in directions}
        for port in (0,) if 0 in ports else sorted(ports):
            yield EnvoyPatch(
                str(document.key),
                "spec",
                f"{family.upper()}_FILTER",
                "ADD",
                value,
                (direction,),
                ListenerCondition(port),
                phase=phase if phase in _PHASES else "LAST",
                protects=look_up(wasm, "failStrategy") != "FAIL_OPEN" and not is_classifier(spec),
            )


def _plugin(name: str, wasm: Any) -> dict[str, Any]:
    """Envoy's ``PluginConfig``. The proxy replaces the URL with a local file."""
    variables = look_up_list(wasm, "vmConfig", "env")
    from_host = [each for each in variables if look_up(each, "valueFrom") == "HOST"]
    remote = {"http_uri": {"uri": look_up_text(wasm, "url")}, "sha256": look_up_text(wasm, "sha256")}
    config = look_up(wasm, "pluginConfig")
    configuration = {"@type": f"{_TYPES}google.protobuf.StringValue", "value": _json(config)}
    return {
        "name": name,
        "root_id": look_up_text(wasm, "pluginName"),
        "vm_config": {
            "runtime": "envoy.wasm.runtime.v8",
            # Envoy would share one VM between plugins with the same code, but their variables may differ.
            "vm_id": name,
            "code": {"remote": remote},
            "environment_variables": {
                "host_env_keys": [look_up_text(each, "name") for each in from_host],
                "key_values": {
                    look_up_text(each, "name"): look_up_text(each, "value")
                    for each in variables
                    if each not in from_host
                },
            },
        },
        "failure_policy": _FAILURE_POLICIES.get(look_up_text(wasm, "failStrategy"), "FAIL_CLOSED"),
        **({"configuration": configuration} if config else {}),
    }
