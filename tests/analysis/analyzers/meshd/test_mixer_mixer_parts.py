"""Rules of Istio 1.4 that name what is not there."""

from __future__ import annotations

from meshd.analysis.analyzers.meshd.mixer import ineffective_mixer_actions
from tests.analysis.analyzers.meshd.cases import lines

OF = """
apiVersion: config.istio.io/v1alpha2
kind: {}
metadata: {{name: {}}}
spec: {{{}}}
"""
DENIER = OF.format("handler", "never", "compiledAdapter: denier")
NOTHING = OF.format("checknothing", "all", "")


def rule(handler: str, instance: str) -> str:
    return OF.format("rule", "r", f"actions: [{{handler: {handler}, instances: [{instance}]}}]")


def test_names_are_found_in_every_form() -> None:
    for handler in ("never", "never.default", "never.denier", "never.denier.default"):
        assert lines(ineffective_mixer_actions, DENIER, NOTHING, rule(handler, "all.checknothing")) == []


def test_what_is_missing_is_named() -> None:
    found = lines(ineffective_mixer_actions, DENIER, NOTHING, rule("other", "all.elsewhere"))
    assert [line.startswith("MD0099") for line in found] == [True, True]
    assert 'there is no handler "other"' in found[0]
    assert 'there is no instance "all.elsewhere"' in found[1]


def test_an_adapter_without_effect_is_there() -> None:
    tells = OF.format("handler", "prom", "compiledAdapter: prometheus")
    assert lines(ineffective_mixer_actions, tells, NOTHING, rule("prom", "all")) == []
