"""Collects MeshConfig and MeshNetworks from an IstioOperator, and validates them. Pure.

Source: ``templates/configmap.yaml`` of Istio's chart ``istio-discovery``.
"""

from __future__ import annotations

from typing import Any

from meshd.config.kinds.mesh.installation import overlay
from meshd.config.kinds.mesh.reader import NAMESPACE
from meshd.config.kinds.problems import FIELD_WITHOUT_EFFECT, Level, Problem
from meshd.config.validation.registry import validate
from meshd.config.yaml.loader import Loader
from meshd.config.yaml.origins import Path
from meshd.config.yaml.writer import to_yaml
from meshd.features.mixer.migration.operator.fields import Field, without_empty
from meshd.features.mixer.migration.results import ConversionEffect


def convert_settings(spec: Field) -> dict[str, Any]:
    """The values ``meshConfig`` and ``meshNetworks``.

    Raises:
        ConfigError: the control plane would reject them.
    """
    places = (spec["values"]["meshConfig"], spec["meshConfig"])
    mesh_config = _settings_from_values(spec["values"])
    for place in places:
        mesh_config = overlay(mesh_config, place.take(dict))
    for problem in _find_problems("mesh", mesh_config):
        if problem.path[2:] == ("trustDomain",) and problem.level is not Level.ERROR:
            # The warning is for a ConfigMap alone. The chart also passes the trust domain as a flag.
            continue
        _report_problem(problem, problem.path[2:], *places)
    networks_field = spec["values"]["global"]["meshNetworks"]
    networks = networks_field.take(dict)
    if networks:
        for problem in _find_problems("meshNetworks", {"networks": networks}):
            _report_problem(problem, problem.path[3:], networks_field)
    return without_empty({"meshConfig": mesh_config, "meshNetworks": networks})


def _settings_from_values(helm: Field) -> dict[str, Any]:
    """The MeshConfig for Helm values that have the same effect."""
    global_values = helm["global"]
    proxy = global_values["proxy"]
    mesh_config = {}
    namespace = global_values["istioNamespace"].take(str) or NAMESPACE
    if namespace != NAMESPACE:
        mesh_config["rootNamespace"] = namespace
    tracing = {"sampling": helm["pilot"]["traceSampling"].take(object)}
    address = global_values["tracer"]["zipkin"]["address"]
    if proxy["tracer"].value == "zipkin":
        proxy["tracer"].take(str)
        tracing["zipkin"] = {"address": address.take(str) or f"zipkin.{namespace}:9411"}
    proxy_config = proxy.take_fields(holdApplicationUntilProxyStarts=bool)
    proxy_config |= {"meshId": global_values["meshID"].take(str), "tracing": without_empty(tracing)}
    return without_empty({**mesh_config, "defaultConfig": without_empty(proxy_config)})


def _find_problems(name: str, settings: dict[str, Any]) -> list[Problem]:
    loaded = Loader().load_settings(to_yaml(settings), "", name)
    problems = list(loaded.problems)
    if loaded.document is not None:
        problems += validate(loaded.document)
    return problems


def _report_problem(problem: Problem, suffix: Path, *places: Field) -> None:
    """Report a problem at the last place that has its field."""
    fields = [Field(place.report, (*place.path, *suffix), place.value) for place in reversed(places)]
    field = next((field for field in fields if field.is_written), fields[0])
    if problem.level is Level.ERROR:
        raise field.error(problem.message)
    if problem.level is Level.INFO or problem.code == FIELD_WITHOUT_EFFECT or not field.is_written:
        field.remark(ConversionEffect.NOTE, problem.message)
    else:
        field.remark(ConversionEffect.DIFFERS, problem.message)
