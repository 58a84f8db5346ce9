"""Rules of Istio 1.4's Mixer: missing or incomplete handlers, instances and adapters. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.meshd.losses import loss_problem
from meshd.config.kinds.mixer import AdapterInfo, Handler, Instance, Rule, Template
from meshd.config.kinds.problems import Problem
from meshd.config.model.findings import Finding
from meshd.config.model.losses.loss import Loss
from meshd.config.model.mixer.adapters import RemoteAdapterIndex
from meshd.config.model.mixer.rules import (
    OF_MIXER,
    TELLING,
    HandlerOrInstance,
    Mixer,
    accepts_instance,
    find,
    invalid_header_values,
    is_broken_check,
)
from meshd.config.yaml.document import Document, Path

# Finds rules of Istio 1.4 whose handlers and instances do not exist.

MISSING_PART: Final = "MD0099"


def ineffective_mixer_actions(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds actions without effect, because their handler or instance does not exist."""
    mixer = facts.mesh.mixer
    if facts.lost(*OF_MIXER):
        return
    # Some exist without an effect. Another finding reports those.
    there = {each.name for kind in (Handler, Instance) for each in facts.all(kind)}
    for document in facts.all(Rule):
        found = []
        for index, action in enumerate(document.resource.actions):
            here = ("spec", "actions", index)
            named: list[tuple[str, str, tuple[HandlerOrInstance, ...], Path]] = [
                ("handler", action.handler, mixer.handlers, (*here, "handler"))
            ]
            named += [
                ("instance", name, mixer.instances, (*here, "instances", place))
                for place, name in enumerate(action.instances)
            ]
            checks = any(is_broken_check(mixer, action.handler, each, document.namespace) for each in action.instances)
            for what, name, known, path in named:
                if name.split(".")[1:2] and name.split(".")[1] in TELLING:
                    # This kind only reports requests. Another finding says that it has no effect.
                    continue
                if find(known, name, document.namespace) is not None:
                    continue
                if checks:
                    loss = Loss(path, f'the check with the missing or unsupported {what} "{name}"')
                    found.append(loss_problem(document, loss))
                elif name.partition(".")[0] not in there:
                    text = f'there is no {what} "{name}", so this action does not take place and every request passes'
                    found.append(meshd_problem(MISSING_PART, path, text, at_value=True))
        yield from findings_of(document, found)


# Checks handlers and instances of Istio 1.4 whose adapters are external programs.


def invalid_mixer_adapters(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds missing templates and adapters, invalid settings, and the resulting problems of rules."""
    if facts.lost(*OF_MIXER):
        return
    kinds = {"handler": Handler, "instance": Instance, "template": Template, "adapter": AdapterInfo}
    parts: dict[tuple[str, str, str], Document] = {
        (kind, each.namespace, each.name): each for kind in ("handler", "instance") for each in facts.all(kinds[kind])
    }
    for kind, said, problems in RemoteAdapterIndex({name: facts.all(cls) for name, cls in kinds.items()}).problems():
        yield from findings_of(parts[kind, said.namespace, said.name], map(_as_remark, problems))
    for document in facts.all(Rule):
        yield from findings_of(document, _of_rule(facts.mesh.mixer, document))


def _as_remark(problem: Problem) -> Problem:
    return meshd_problem(MISSING_PART, problem.path, problem.message, at_value=problem.at_value)


def _of_rule(mixer: Mixer, document: Document) -> Iterator[Problem]:
    for index, action in enumerate(document.resource.actions):
        handler = find(mixer.handlers, action.handler, document.namespace)
        for place, name in enumerate(action.instances):
            instance = find(mixer.instances, name, document.namespace)
            if handler is None or instance is None or accepts_instance(handler, instance):
                continue
            path: Path = ("spec", "actions", index, "instances", place)
            text = (
                f'the adapter of "{action.handler}" does not support the template of "{name}", so it does not '
                "get this instance"
            )
            yield meshd_problem(MISSING_PART, path, text, at_value=True)
    for lost, why in invalid_header_values(mixer, document):
        yield meshd_problem(MISSING_PART, lost, f"the header does not change: {why}", at_value=True)
