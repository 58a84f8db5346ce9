"""Validates EnvoyFilters, WasmPlugins and TrafficExtensions. Pure.

The value of a patch is configuration of Envoy, and is not checked here. ``config/model/patches`` translates it, and
``config/model/unsupported`` reports the parts that meshd cannot carry out.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final
from urllib.parse import urlsplit

from meshd.config.kinds.fields import (
    LabelsSelector,
    Map,
    PolicyTargetReference,
    WorkloadSelector,
    look_up,
    look_up_list,
)
from meshd.config.kinds.problems import Problem, error, no_effect, warning, with_paths
from meshd.config.validation import fields, selectors
from meshd.config.validation.services import check_labels_selector
from meshd.config.validation.shapes import AnyMapping, Choice, Fields, Integer, Items, Shape, Text, Texts, check_shape
from meshd.config.yaml.document import Document, Path

_SCHEME: Final = re.compile(r"[A-Za-z][-+.A-Za-z0-9]*")
"""RFC 3986."""

SELECTOR: Final = Fields({"matchLabels": Texts()})
TARGET: Final = Fields(
    {
        "group": Text(
            maximum=253,
            pattern=r"|[a-z0-9](?:[-a-z0-9]*[a-z0-9])?(?:\.[a-z0-9](?:[-a-z0-9]*[a-z0-9])?)*",
            form="a group such as gateway.networking.k8s.io",
        ),
        "kind": Text(maximum=63, pattern=r"|[a-zA-Z](?:[-a-zA-Z0-9]*[a-zA-Z0-9])?", form="a kind such as Gateway"),
        "name": Text(maximum=253),
        "namespace": Text(),
    }
)
_TRAFFIC: Final = Items(
    Fields(
        {
            "mode": Choice(("UNDEFINED", "CLIENT", "SERVER", "CLIENT_AND_SERVER")),
            "ports": Items(Fields({"number": Integer(1, 65535)}, ("number",)), unique="number"),
        }
    )
)
_VARIABLE: Final = Fields(
    {"name": Text(1, 256), "value": Text(maximum=2048), "valueFrom": Choice(("INLINE", "HOST"))}, ("name",)
)
_WASM: Final[dict[str, Shape]] = {
    "url": Text(1),
    "sha256": Text(pattern=r"|[a-f0-9]{64}", form="a SHA-256: exactly 64 characters of 0-9 and a-f"),
    "imagePullPolicy": Choice(("UNSPECIFIED_POLICY", "IfNotPresent", "Always")),
    "imagePullSecret": Text(1, 253),
    "verificationKey": Text(),
    "pluginConfig": AnyMapping(),
    "pluginName": Text(1, 256),
    "failStrategy": Choice(("FAIL_CLOSE", "FAIL_OPEN", "FAIL_RELOAD")),
    "vmConfig": Fields({"env": Items(_VARIABLE, 256, unique="name")}),
    "type": Choice(("UNSPECIFIED_PLUGIN_TYPE", "HTTP", "NETWORK")),
}
_ATTACHMENT_FIELDS: Final[dict[str, Shape]] = {
    "selector": SELECTOR,
    "targetRefs": Items(TARGET, 16),
    "match": _TRAFFIC,
    "priority": Integer(),
}
WASM_PLUGIN: Final = Fields(
    {
        **_WASM,
        **_ATTACHMENT_FIELDS,
        "targetRef": TARGET,
        "phase": Choice(("UNSPECIFIED_PHASE", "AUTHN", "AUTHZ", "STATS")),
    },
    ("url",),
)
TRAFFIC_EXTENSION: Final = Fields(
    {
        **_ATTACHMENT_FIELDS,
        "phase": Choice(("UNSPECIFIED", "AUTHN", "AUTHZ", "STATS")),
        "wasm": Fields(_WASM, ("url",)),
        "lua": Fields({"inlineCode": Text(1, 64 * 1024)}, ("inlineCode",)),
    }
)

SCHEMES = ("", "http", "https", "oci", "file")


def validate_wasm_plugin(document: Document) -> Iterator[Problem]:
    """Istio's rules for a WasmPlugin."""
    yield from _check_common_fields(document, WASM_PLUGIN)
    yield from _check_wasm(document.resource.get("spec"), ("spec",))


def validate_traffic_extension(document: Document) -> Iterator[Problem]:
    """Istio's rules for a TrafficExtension."""
    spec = document.resource.get("spec")
    yield from _check_common_fields(document, TRAFFIC_EXTENSION)
    given = [name for name in ("wasm", "lua") if look_up(spec, name) is not None]
    if len(given) != 1:
        yield error(
            ("spec",), f"exactly one of wasm or lua must be set, not {' and '.join(given) or 'neither'}", at_value=False
        )
    yield from _check_wasm(look_up(spec, "wasm"), ("spec", "wasm"))


def _check_top_level(document: Document) -> Iterator[Problem]:
    for name in document.resource.content:
        if name != "spec":
            yield error((name,), "unknown field: all fields belong under spec", at_value=False)


def _check_common_fields(document: Document, shape: Fields) -> Iterator[Problem]:
    yield from _check_top_level(document)
    spec = document.resource.get("spec")
    if spec is None:
        yield error((), 'the field "spec" is missing', at_value=False)
    else:
        yield from check_shape(spec, shape, ("spec",))
        yield from check_selector_or_targets(spec, ("spec",))


def check_selector_or_targets(spec: Any, path: Path) -> Iterator[Problem]:
    """The selector or the targets, in plain data that may have errors."""
    present = [name for name in ("selector", "targetRef", "targetRefs") if look_up(spec, name) is not None]
    yield from selectors.check_one_selection(present, path)
    labels = look_up(spec, "selector", "matchLabels") or Map()
    if look_up(spec, "selector") is not None and isinstance(labels, Map):
        plain = Map({key: value for key, value in labels.items() if isinstance(value, str)})
        yield from selectors.check_workload_selector(WorkloadSelector(plain), (*path, "selector"))
    yield from check_targets(spec, path)


def check_targets(spec: Any, path: Path) -> Iterator[Problem]:
    """``targetRef`` and ``targetRefs``, in plain data that may have errors."""
    references: list[tuple[Path, Any]] = [((*path, "targetRef"), look_up(spec, "targetRef"))]
    references += with_paths(look_up_list(spec, "targetRefs"), *path, "targetRefs")
    for field_path, reference in references:
        if isinstance(reference, Map):
            texts = {name: reference.get(name) or "" for name in ("group", "kind", "name", "namespace")}
            if all(isinstance(text, str) for text in texts.values()):
                yield from selectors.check_target(PolicyTargetReference(**texts), field_path)


def _check_wasm(settings: Any, path: Path) -> Iterator[Problem]:
    """Rules for a plugin that a shape cannot express."""
    url = look_up(settings, "url")
    if isinstance(url, str) and url and (reason := _url_problem(url)):
        yield error((*path, "url"), f'"{url}" is not a valid URL for a module: {reason}')
    for index, each in enumerate(look_up_list(settings, "vmConfig", "env")):
        if look_up(each, "valueFrom") == "HOST" and look_up(each, "value") is not None:
            value_path = (*path, "vmConfig", "env", index, "value")
            yield error(
                value_path, "with valueFrom: HOST the value comes from the host: remove this one, or write INLINE"
            )


def _url_problem(text: str) -> str:
    """The error in a URL; without a scheme it is the name of an OCI image."""
    scheme, colon, _ = text.partition(":")
    try:
        # For Istio, "a.b:8080/c" has the scheme "a.b". An image in a registry with a port needs oci://.
        parts = urlsplit(text if colon and _SCHEME.fullmatch(scheme) else f"//{text}")
        parts.port  # noqa: B018  raises when it is not a number within range
    except ValueError as caught:
        return str(caught)
    if parts.scheme not in SCHEMES:
        return f'unsupported scheme "{parts.scheme}": {", ".join(scheme for scheme in SCHEMES if scheme)}'
    return "it has a space" if " " in text else ""


# Validation of a single EnvoyFilter.

_UINT32: Final = Integer(0, 2**32 - 1)
_FILTER: Final = Fields({"name": Text(), "subFilter": Fields({"name": Text()})})
_LISTENER: Final = Fields(
    {
        "portNumber": _UINT32,
        "portName": Text(),
        "filterChain": Fields(
            {
                "name": Text(),
                "sni": Text(),
                "transportProtocol": Text(),
                "transportSocket": Text(),
                "applicationProtocols": Text(),
                "destinationPort": _UINT32,
                "filter": _FILTER,
            }
        ),
        "listenerFilter": Text(),
        "name": Text(),
    }
)
_ROUTE: Final = Fields({"name": Text(), "action": Choice(("ANY", "ROUTE", "REDIRECT", "DIRECT_RESPONSE"))})
_ROUTE_CONFIGURATION: Final = Fields(
    {
        "portNumber": _UINT32,
        "portName": Text(),
        "gateway": Text(),
        "vhost": Fields({"name": Text(), "domainName": Text(), "route": _ROUTE}),
        "name": Text(),
    }
)
_CLUSTER: Final = Fields({"portNumber": _UINT32, "service": Text(), "subset": Text(), "name": Text()})
_WAYPOINT: Final = Fields({"portNumber": Integer(1, 65535), "filter": _FILTER, "route": Fields({"name": Text()})})
_MATCH: Final = Fields(
    {
        "context": Choice(("ANY", "SIDECAR_INBOUND", "SIDECAR_OUTBOUND", "GATEWAY", "WAYPOINT")),
        "proxy": Fields({"proxyVersion": Text(), "metadata": Texts()}),
        "listener": _LISTENER,
        "routeConfiguration": _ROUTE_CONFIGURATION,
        "cluster": _CLUSTER,
        "waypoint": _WAYPOINT,
    }
)
_OPERATIONS: Final = (
    *("MERGE", "ADD", "REMOVE", "INSERT_BEFORE", "INSERT_AFTER", "INSERT_FIRST", "REPLACE"),
    "MERGE_AND_REPLACE_LIST",
)
_PATCH: Final = Fields(
    {
        "operation": Choice(_OPERATIONS),
        "value": AnyMapping(),
        "filterClass": Choice(("UNSPECIFIED", "AUTHN", "AUTHZ", "STATS")),
    },
    ("operation",),
)
_LISTENER_CLASS: Final = ("LISTENER", "FILTER_CHAIN", "NETWORK_FILTER", "HTTP_FILTER")
_ROUTE_CLASS: Final = ("ROUTE_CONFIGURATION", "VIRTUAL_HOST", "HTTP_ROUTE")
_MATCH_FIELDS: Final = {
    **dict.fromkeys(_LISTENER_CLASS, "listener"),
    **dict.fromkeys(_ROUTE_CLASS, "routeConfiguration"),
    "CLUSTER": "cluster",
}
"""The field of ``match`` that belongs to each ``applyTo``."""
_APPLY_TO: Final = (*_LISTENER_CLASS, *_ROUTE_CLASS, "CLUSTER", "EXTENSION_CONFIG", "BOOTSTRAP", "LISTENER_FILTER")

ENVOY_FILTER: Final = Fields(
    {
        "workloadSelector": Fields({"labels": Texts()}),
        "targetRefs": Items(TARGET, 16),
        "configPatches": Items(
            Fields({"applyTo": Choice(_APPLY_TO), "match": _MATCH, "patch": _PATCH}, ("applyTo", "patch"))
        ),
        "priority": Integer(),
    }
)

_CONNECTION_MANAGERS = ("envoy.filters.network.http_connection_manager", "envoy.http_connection_manager")


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for an EnvoyFilter."""
    path: Path = ("spec",)
    spec = document.resource.get("spec")
    yield from _check_top_level(document)
    if spec is None:
        return
    yield from check_shape(spec, ENVOY_FILTER, path)
    yield from check_targets(spec, path)
    selector, labels = look_up(spec, "workloadSelector"), look_up(spec, "workloadSelector", "labels") or Map()
    if selector is not None and look_up(spec, "targetRefs"):
        yield error(
            (*path, "workloadSelector"), "only one of targetRefs or workloadSelector can be set", at_value=False
        )
    if selector is not None and isinstance(labels, Map):
        plain = Map({key: value for key, value in labels.items() if isinstance(value, str)})
        yield from check_labels_selector(LabelsSelector(plain), (*path, "workloadSelector"))
    for index, patch in enumerate(look_up_list(spec, "configPatches")):
        if isinstance(patch, Map):
            yield from _check_patch(patch, (*path, "configPatches", index))


def _check_patch(patch: Map[str, Any], path: Path) -> Iterator[Problem]:
    operation = look_up(patch, "patch", "operation")
    if operation in _OPERATIONS and operation != "REMOVE" and look_up(patch, "patch", "value") is None:
        yield error((*path, "patch"), f"{operation} needs a value", at_value=False)
    match = patch.get("match")
    version = look_up(match, "proxy", "proxyVersion")
    if isinstance(version, str) and len(version) > fields.MAX_REGEX_SIZE:
        reason = f"the expression is longer than {fields.MAX_REGEX_SIZE}, so Istio ignores it: the patch applies to all versions"
        yield warning((*path, "match", "proxy", "proxyVersion"), reason)
    elif isinstance(version, str) and version:
        yield from fields.check_regex(version, (*path, "match", "proxy", "proxyVersion"))
    if isinstance(match, Map):
        yield from _check_match_object(patch, match, (*path, "match"))
        yield from _check_listener_filter(
            patch.get("applyTo"), match, (*path, "match", "listener", "filterChain", "filter")
        )


def _check_match_object(patch: Map[str, Any], match: Map[str, Any], path: Path) -> Iterator[Problem]:
    """The match must belong to the patched part."""
    waypoint = match.get("context") == "WAYPOINT"
    given = [name for name in ("listener", "routeConfiguration", "cluster", "waypoint") if match.get(name) is not None]
    yield from fields.check_at_most_one(given, path)
    if waypoint != ("waypoint" in given):
        yield error(path, "set both waypoint and context: WAYPOINT, or neither", at_value=False)
    expected = _MATCH_FIELDS.get(str(patch.get("applyTo")))
    unexpected = [name for name in given if name not in (expected, "waypoint")]
    if expected is not None and unexpected:
        yield error(
            (*path, unexpected[0]), f"applyTo {patch.get('applyTo')} cannot match on {unexpected[0]}: write {expected}"
        )


def _check_listener_filter(apply_to: Any, match: Map[str, Any], path: Path) -> Iterator[Problem]:
    network_filter = look_up(match, "listener", "filterChain", "filter")
    if network_filter is None or apply_to not in _LISTENER_CLASS:
        return
    if apply_to in ("LISTENER", "FILTER_CHAIN"):
        yield warning(path, f"applyTo {apply_to} ignores filters: this match has no effect")
    if not look_up(network_filter, "name"):
        yield error(path, "the name of the filter to match is missing", at_value=False)
    sub_filter = look_up(network_filter, "subFilter")
    if sub_filter is None:
        return
    filter_path = (*path, "subFilter")
    if apply_to != "HTTP_FILTER":
        yield error(filter_path, "a subFilter needs applyTo HTTP_FILTER", at_value=False)
    elif look_up(network_filter, "name") not in _CONNECTION_MANAGERS:
        yield error(filter_path, f"only {_CONNECTION_MANAGERS[0]} has subFilters: match that filter", at_value=False)
    elif not look_up(sub_filter, "name"):
        yield error(filter_path, "the name of the subFilter to match is missing", at_value=False)
    if look_up(network_filter, "name") == _CONNECTION_MANAGERS[1]:
        yield no_effect((*path, "name"), f"this is the old name of the filter: write {_CONNECTION_MANAGERS[0]}")
