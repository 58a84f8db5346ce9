"""Finds MeshConfig and MeshNetworks in an IstioOperator. Pure.

Source: ``operator/pkg/render/manifest.go`` of Istio, which merges ``spec.meshConfig`` into the Helm value ``meshConfig``.
"""

from __future__ import annotations

from functools import reduce
from typing import Any, Final

import attrs

from meshd.config.kinds.conversion import Converter
from meshd.config.kinds.fields import thaw
from meshd.config.kinds.kubernetes import ConfigMap
from meshd.config.kinds.mesh.reader import NAMESPACE, SETTINGS
from meshd.config.kinds.problems import Problem
from meshd.config.yaml.document import Document, Path

INSTALLATION: Final = ("install.istio.io", "IstioOperator")

SETTINGS_PATHS: Final[dict[str, tuple[Path, ...]]] = {
    "mesh": (("spec", "values", "meshConfig"), ("spec", "meshConfig")),
    "meshNetworks": (("spec", "values", "global", "meshNetworks"),),
}
"""The places of each key of the ConfigMap ``istio``. A later place overrides an earlier one."""


def overlay(base: Any, other: Any) -> Any:
    """Plain data with the fields of both. A list replaces the other list, as in Helm."""
    if isinstance(base, dict) and isinstance(other, dict):
        return base | {name: overlay(base.get(name), each) for name, each in other.items()}
    return base if other is None else other


def written_settings(document: Document) -> dict[str, Any]:
    """The settings of an IstioOperator as plain data, by the key of the ConfigMap."""
    settings = {
        name: reduce(overlay, (thaw(document.resource.get(*prefix)) for prefix in prefixes))
        for name, prefixes in SETTINGS_PATHS.items()
    }
    if isinstance(networks := settings["meshNetworks"], dict) and networks:
        # The Helm value has only the content of the field ``networks``.
        settings["meshNetworks"] = {"networks": networks}
    return {name: value for name, value in settings.items() if value not in (None, {})}


def read_settings(document: Document) -> tuple[ConfigMap, list[Problem]]:
    """The settings of an IstioOperator. The problems have the paths of the ConfigMap."""
    converter = Converter(protobuf=True)
    settings: dict[str, Any] = {}
    problems: list[Problem] = []
    for name, value in written_settings(document).items():
        settings[name], found = converter.structure(value, SETTINGS[name], ("data", name))
        problems += found
    return attrs.evolve(ConfigMap(), **settings), problems


def written_path(document: Document, path: Path) -> Path:
    """The path in an IstioOperator for a path in the ConfigMap."""
    prefixes, suffix = SETTINGS_PATHS[str(path[1])], path[2 if path[1] == "mesh" else 3 :]
    for length in range(len(suffix), -1, -1):
        for prefix in reversed(prefixes):
            if document.has((*prefix, *suffix[:length])):
                return (*prefix, *suffix)
    return (*prefixes[-1], *suffix)


def is_for_mesh(document: Document) -> bool:
    """Whether an IstioOperator has no namespace or is in the root namespace."""
    return document.namespace == NAMESPACE or not document.has(("metadata", "namespace"))
