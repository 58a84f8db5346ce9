"""Creates the ConfigMap ``istio`` from an IstioOperator, as ``istioctl install`` does. Pure.

The compiler, the analyses and the explanations then need only one source of settings. The control plane does not
watch IstioOperators in a cluster, so this concerns only files and stores.
"""

from __future__ import annotations

import json
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import Map, freeze, look_up
from meshd.config.kinds.mesh.installation import (
    INSTALLATION,
    is_for_mesh,
    overlay,
    read_settings,
    written_path,
    written_settings,
)
from meshd.config.kinds.mesh.reader import NAME, NAMESPACE
from meshd.config.kinds.problems import KIND_NOT_SUPPORTED, info, warning
from meshd.config.kinds.registry import CORE
from meshd.config.model.findings import Finding, problem_finding
from meshd.config.yaml.document import Document, Key, Path
from meshd.config.yaml.parser import parse
from meshd.config.yaml.positions import Node, Positions, pack_mark
from meshd.config.yaml.writer import to_yaml

SETTINGS_KEY: Final = Key(CORE, "ConfigMap", NAMESPACE, NAME)
MAX_LISTED_OPERATORS: Final = 3
"""The number of other IstioOperators that a finding names."""


def choose_settings(
    has_config_map: bool,  # noqa: FBT001 - ListMapper passes no keywords
    config_map: Document | None,
    *operators: Document,
) -> tuple[Document | None, tuple[Finding, ...]]:
    """The ConfigMap from an IstioOperator, if one counts, and the findings for the others.

    Args:
        has_config_map: Whether the sources have a ConfigMap ``istio``, even an invalid one.
        config_map: The ConfigMap ``istio`` in force.
        operators: All IstioOperators, also those with equal names.
    """
    with_settings = [each for each in operators if written_settings(each)]
    for_mesh = [each for each in with_settings if is_for_mesh(each)]
    wrong_namespace = f"the IstioOperator is not in the root namespace: move it to {NAMESPACE}"
    findings = [_unused_finding(each, wrong_namespace) for each in with_settings if not is_for_mesh(each)]
    if written := [each for each in for_mesh if not each.is_applied]:
        findings += (_applied_finding(each, written[0]) for each in (*for_mesh, config_map) if each and each.is_applied)
        for_mesh = written
        if config_map is not None and config_map.is_applied:
            has_config_map, config_map = False, None
    if has_config_map and not _is_networks_file(config_map):
        return None, (*findings, *(_overridden_finding(each, config_map) for each in for_mesh))
    return _choose_operator(for_mesh, config_map, findings)


def _choose_operator(
    for_mesh: list[Document], config_map: Document | None, findings: list[Finding]
) -> tuple[Document | None, tuple[Finding, ...]]:
    different = list(
        {json.dumps(written_settings(each), sort_keys=True, default=str): each for each in for_mesh}.values()
    )
    if len(different) > 1:
        first, *others = different
        origins = ", ".join(str(each.origin) for each in others[:MAX_LISTED_OPERATORS])
        origins += " ..." if len(others) > MAX_LISTED_OPERATORS else ""
        reason = (
            f"other IstioOperators have different settings ({origins}): keep only one, or create the ConfigMap {NAME}"
        )
        return None, (*findings, _unused_finding(first, reason))
    chosen = next((each for each in for_mesh if not each.stands_in), None)
    if chosen is None:
        return None, tuple(findings)
    if look_up(freeze(written_settings(chosen)), "mesh", "rootNamespace") not in (None, NAMESPACE):
        # A stored IstioOperator must not limit the policies of the mesh to one namespace.
        reason = (
            f"with their rootNamespace, the policies in {NAMESPACE} would stop protecting the whole mesh: "
            f"if you want that, put the settings into the ConfigMap {NAME}"
        )
        return None, (*findings, _unused_finding(chosen, reason))
    return _config_map(chosen, config_map), tuple(findings)


def has_mesh_settings(document: Document) -> bool:
    """Whether it is one of the resources of which only one can have the settings of the mesh."""
    if document.key == SETTINGS_KEY:
        return True
    return (
        (document.key.group, document.kind) == INSTALLATION
        and is_for_mesh(document)
        and bool(written_settings(document))
    )


def _is_networks_file(config_map: Document | None) -> bool:
    """Whether the ConfigMap only stands for the file of ``--mesh-networks``."""
    if config_map is None or config_map.stands_in:
        return False
    return config_map.resource.mesh is None and not config_map.has(("kind",))


def _settings_path(operator: Document) -> Path:
    return written_path(operator, ("data", next(iter(written_settings(operator)))))


def _unused_finding(operator: Document, reason: str) -> Finding:
    message = f"these settings have no effect, because {reason}"
    return problem_finding(warning(_settings_path(operator), message, code=KIND_NOT_SUPPORTED), operator)


def _applied_finding(applied: Document, written: Document) -> Finding:
    message = f"these settings have no effect, because your file has the settings ({written.origin}): put them there"
    return problem_finding(warning((), message, code=KIND_NOT_SUPPORTED), applied)


def _overridden_finding(operator: Document, config_map: Document | None) -> Finding:
    """Repositories often have the ConfigMap that istioctl made from the IstioOperator. Then no setting is lost."""
    texts = {} if config_map is None or config_map.stands_in else config_map.resource.data
    written = written_settings(operator)
    present = {name: tree.value for name in written for tree in parse(texts.get(name, "")).trees}
    if overlay(present, written) == present:
        message = f"the ConfigMap {NAME} takes precedence, and has the same settings"
        return problem_finding(info(_settings_path(operator), message), operator)
    return _unused_finding(operator, f"the ConfigMap {NAME} or --mesh-config takes precedence: put them there")


def _config_map(operator: Document, networks_file: Document | None) -> Document:
    written = written_settings(operator)
    texts = {name: to_yaml(value) for name, value in written.items()}
    resource = attrs.evolve(read_settings(operator)[0], data=Map(texts))
    if networks_file is not None:
        other = networks_file.resource
        resource = attrs.evolve(resource, data=Map({**texts, **other.data}), meshNetworks=other.meshNetworks)
    top = _mark(operator, ())
    data = {name: _marks(operator, ("data", name), value) for name, value in written.items()}
    marks = Positions((top, {"data": (top, data)}))
    return Document.of(
        resource, NAME, namespace=NAMESPACE, origin=operator.origin, marks=marks, derived=networks_file is None
    )


def _mark(operator: Document, path: Path) -> int:
    key, value = operator.origin_of(path), operator.origin_of(path, value=True)
    return pack_mark((key.line, key.column), (value.line, value.column))


def _marks(operator: Document, path: Path, value: Any) -> Node:
    """The positions in the IstioOperator for a part of the ConfigMap."""
    operator_mark = _mark(operator, written_path(operator, path))
    if isinstance(value, dict):
        return operator_mark, {name: _marks(operator, (*path, name), each) for name, each in value.items()}
    if isinstance(value, list):
        return operator_mark, [_marks(operator, (*path, index), each) for index, each in enumerate(value)]
    return operator_mark
