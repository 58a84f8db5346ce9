"""The substitutes for an invalid Sidecar, EgressPolicy or mesh settings, which can limit outbound calls. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.documents.repair import as_meant, texts_in, with_field_names
from meshd.config.extensions.egress_policy import EgressPolicy
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.config import MeshConfig, OutboundTrafficPolicy
from meshd.config.kinds.networking.proxies import Sidecar
from meshd.config.kinds.problems import Level
from meshd.config.validation.registry import validate
from meshd.config.yaml.document import Document, Path
from meshd.config.yaml.loader import ENVELOPE, Loader, LoadResult
from meshd.config.yaml.parser import parse
from meshd.config.yaml.writer import to_yaml

POLICY: Final = "outboundTrafficPolicy"
_CLOSED: Final = {"mode": "REGISTRY_ONLY"}
_REGISTRY_ONLY: Final = re.compile(r"^[^#\n]*REGISTRY_ONLY", re.MULTILINE)
_HOST: Final = re.compile(r"(?:[a-z0-9-]{1,63}\.){1,20}[a-z0-9-]{1,63}")
_STRICTEST_SETTINGS: Final[Mapping[str, object]] = {
    POLICY: _CLOSED,
    "meshMTLS": {"minProtocolVersion": "TLSV1_3"},
    "tlsDefaults": None,
    "rootNamespace": None,
    "pathNormalization": None,
}
"""The settings whose default may allow more, each with what replaces an invalid value; None for the default."""
MAX_ATTEMPTS: Final = 4
"""Validation finds its errors only after those of the structure are gone, and a removed setting can cause new ones."""


def sidecar_content(spec: Mapping[str, Any]) -> dict[str, Any]:
    """The content of an invalid Sidecar, in the form that ``model/unsupported/invalid.py`` reads."""
    meant: dict[str, Any] = as_meant(spec, Sidecar)
    if "REGISTRY_ONLY" in map(str.upper, texts_in(dict(spec))):
        meant[POLICY] = _CLOSED
    return meant


def policy_substitutes(spec: Mapping[str, Any], _error_paths: set[Path]) -> Iterator[Mapping[str, Any]]:
    """An EgressPolicy that allows no caller, if its host can be read. The host may be written as a URL."""
    for text in texts_in(with_field_names(dict(spec), EgressPolicy).get("host")):
        if host := _HOST.search(text.lower()):
            yield {"host": host[0]}


def settings_substitute(loader: Loader, loaded: LoadResult, *, strictest: bool) -> Document | None:
    """The valid mesh settings, and strict ones in place of the others. None if the defaults allow no more.

    With ``strictest``, only ``REGISTRY_ONLY`` remains.
    """
    settings = _written_settings(loaded.value or {})
    if POLICY in settings and as_meant(settings[POLICY], OutboundTrafficPolicy) == {"mode": "ALLOW_ANY"}:
        del settings[POLICY]
    if settings.keys().isdisjoint(_STRICTEST_SETTINGS):
        return None
    for _ in range(0 if strictest else MAX_ATTEMPTS):
        document, invalid = _load_settings(loader, loaded, settings)
        if document is not None:
            return document
        replacements = {name: _STRICTEST_SETTINGS.get(name) for name in invalid}
        if "rootNamespace" in invalid and not isinstance(settings["rootNamespace"], str):
            replacements["rootNamespace"] = as_meant(settings["rootNamespace"], str)
        if POLICY in settings and "defaultServiceExportTo" in invalid:
            # Unknown hosts are refused, so this list limits the calls.
            replacements["defaultServiceExportTo"] = ["."]
        settings = {name: value for name, value in (settings | replacements).items() if value is not None}
    return _load_settings(loader, loaded, {POLICY: _CLOSED})[0] if POLICY in settings else None


def _written_settings(config_map: Mapping[str, Any]) -> dict[str, Any]:
    """The settings with their correct names. They may lack their indentation, or the ``|`` that makes them a text."""
    body = {name: item for name, item in config_map.items() if name not in ENVELOPE}
    data = with_field_names(body, ConfigMap).get("data", body)
    written = data.get("mesh", data) if isinstance(data, dict) else data
    text = written if isinstance(written, str) else repr(written)
    values = [tree.value for tree in parse(written).trees] if isinstance(written, str) else [written]
    settings = {name: item for value in values for name, item in with_field_names(value, MeshConfig).items()}
    if _REGISTRY_ONLY.search(text):
        settings[POLICY] = _CLOSED
    return settings


def _load_settings(loader: Loader, loaded: LoadResult, settings: Mapping[str, Any]) -> tuple[Document | None, set[str]]:
    """The substitute with these settings if they are valid, and the names of the invalid ones."""
    reloaded = loader.load_settings(to_yaml(settings), loaded.origin.file, "mesh")
    document = reloaded.document
    problems = (*reloaded.problems, *(validate(document) if document else ()))
    errors = [problem for problem in problems if problem.level is Level.ERROR]
    if document is None or errors:
        return None, {str(name) for error in errors for name in error.path[2:3]}
    return attrs.evolve(document, origin=loaded.origin, marks=loaded.marks, stands_in=True), set()
