"""Completes the values of patches: filters get their EXTENSION_CONFIG, and Wasm modules get their local files. Pure.

In Istio, Envoy requests such settings separately (ECDS), and an agent downloads the modules.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any, Final

import attrs

from meshd.envoy.patches.attempt import MERGES, value_of
from meshd.envoy.values import Json, get, key_of, typed
from meshd.protocol.snapshot.envoy import EnvoyPatch

_TYPES: Final = {
    "proxy_protocol": "listener.proxy_protocol.v3.ProxyProtocol",
    "tls_inspector": "listener.tls_inspector.v3.TlsInspector",
    "http_inspector": "listener.http_inspector.v3.HttpInspector",
    "original_dst": "listener.original_dst.v3.OriginalDst",
    "grpc_web": "http.grpc_web.v3.GrpcWeb",
    "cors": "http.cors.v3.Cors",
}
"""Filters that patches often give only by name. Today's Envoy finds a filter only by its type."""


@attrs.frozen
class WasmModule:
    """A Wasm module to download. ``sha256`` is "" if the configuration has none."""

    url: str
    sha256: str = ""


@attrs.frozen
class Download:
    """The file of a module, or the reason why there is none."""

    path: str = ""
    problem: str = "the download has not finished"


def modules_of(patches: Sequence[EnvoyPatch]) -> set[WasmModule]:
    """The modules that the patches need."""
    return {module for each in patches for _, module in _remote_code(value_of(each))}


def _objects(value: Any) -> Iterator[Json]:
    if isinstance(value, dict):
        yield value
    for each in [*value.values()] if isinstance(value, dict) else value if isinstance(value, list) else ():
        yield from _objects(each)


def _remote_code(value: Json) -> list[tuple[Json, WasmModule]]:
    codes = (get(each, "vm_config", "code") for each in _objects(value))
    return [
        (code, WasmModule(url, str(get(code, "remote", "sha256") or "")))
        for code in codes
        if isinstance(url := get(code, "remote", "http_uri", "uri"), str)
    ]


def _add_types(patch: EnvoyPatch, value: Json) -> None:
    listed = get(value, "listener_filters")
    is_filter = patch.apply_to in {"LISTENER_FILTER", "HTTP_FILTER"} and patch.operation not in MERGES
    for entry in [value] if is_filter else listed if isinstance(listed, list) else ():
        kind = _TYPES.get(str(get(entry, "name")).rpartition(".")[2])
        if kind is not None and entry.keys() == {"name"}:
            entry["typed_config"] = typed(f"envoy.extensions.filters.{kind}")


def complete_patches(
    patches: Sequence[EnvoyPatch], downloads: Mapping[WasmModule, Download], failed: Collection[str]
) -> tuple[tuple[EnvoyPatch, ...], dict[str, str]]:
    """The patches with complete values, and the problem of each resource for which a part is missing."""
    configs = {
        str(value_of(each).get("name")): each
        for each in reversed(patches)
        if each.apply_to == "EXTENSION_CONFIG" and each.operation == "ADD" and each.resource not in failed
    }
    result, problems = [], {}
    for patch in patches:
        value = value_of(patch)
        _add_types(patch, value)
        for entry in [each for each in _objects(value) if get(each, "config_discovery") is not None]:
            name = str(entry.get("name"))
            source = entry.pop(key_of(entry, "config_discovery"))
            settings = get(value_of(configs[name]), "typed_config") if name in configs else None
            entry["typed_config"] = settings or get(source, "default_config")
            if entry["typed_config"] is None:
                problems[patch.resource] = f"{patch.path} needs an EXTENSION_CONFIG with the name {name}: add it"
        for code, module in _remote_code(value):
            download = downloads.get(module, Download())
            code.clear()
            code["local"] = {"filename": download.path}
            if not download.path:
                problems[patch.resource] = f"the module {module.url} is not loaded: {download.problem}"
        result.append(attrs.evolve(patch, value=json.dumps(value)))
    return tuple(result), problems
