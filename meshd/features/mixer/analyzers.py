"""Rules of Istio 1.4's Mixer: missing or incomplete handlers, instances and adapters. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, findings_of
from meshd.analysis.analyzers.meshd.unsupported import ACCEPTED, NOT_ENFORCED, unsupported_problem
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.unsupported.parts import UnsupportedPart
from meshd.config.yaml.document import Document, Path
from meshd.features.mixer.kinds import MIXER_KINDS, AdapterInfo, Handler, Instance, Rule, Template
from meshd.features.mixer.model.adapters import RemoteAdapterIndex
from meshd.features.mixer.model.rules import (
    REPORTING_KINDS,
    HandlerOrInstance,
    Mixer,
    accepts_instance,
    find_part,
    invalid_header_values,
    is_invalid_check,
    mixer_of,
)

MISSING_PART: Final = Code(
    "MD0099",
    "MixerPartMissing",
    Level.ERROR,
    "A rule of Istio 1.4 refers to a handler or instance that does not exist, or these refer to an adapter or "
    "template that does not exist. The action does not run.",
    "Correct the name: use the name, or name.namespace for one in another namespace. `mixgen` creates the resources "
    "of external adapters and templates.",
)


@analyzer(
    "meshd.MixerParts", "handlers and instances in the rules of Istio 1.4 exist", MISSING_PART, NOT_ENFORCED, ACCEPTED
)
def ineffective_mixer_actions(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds actions without effect, because their handler or instance does not exist."""
    mixer = mixer_of(context.mesh)
    if context.has_unreadable(*MIXER_KINDS):
        return
    # Some exist without an effect. Another finding reports those.
    defined = {each.name for kind in (Handler, Instance) for each in context.all(kind)}
    for document in context.all(Rule):
        problems = []
        for index, action in enumerate(document.resource.actions):
            base = ("spec", "actions", index)
            references: list[tuple[str, str, tuple[HandlerOrInstance, ...], Path]] = [
                ("handler", action.handler, mixer.handlers, (*base, "handler"))
            ]
            references += [
                ("instance", name, mixer.instances, (*base, "instances", position))
                for position, name in enumerate(action.instances)
            ]
            is_check = any(
                is_invalid_check(mixer, action.handler, each, document.namespace) for each in action.instances
            )
            for noun, name, parts, path in references:
                if name.split(".")[1:2] and name.split(".")[1] in REPORTING_KINDS:
                    # This kind only reports requests. Another finding says that it has no effect.
                    continue
                if find_part(parts, name, document.namespace) is not None:
                    continue
                if is_check:
                    part = UnsupportedPart(path, f'the check with the missing or unsupported {noun} "{name}"')
                    problems.append(unsupported_problem(document, part))
                elif name.partition(".")[0] not in defined:
                    text = f'there is no {noun} "{name}", so this action does not run and every request is allowed'
                    problems.append(MISSING_PART.problem(path, text, at_value=True))
        yield from findings_of(document, problems)


@analyzer("meshd.MixerPrograms", "external adapters of Istio 1.4 have their templates and settings", MISSING_PART)
def invalid_mixer_adapters(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds missing templates and adapters, invalid settings, and the resulting problems of rules."""
    if context.has_unreadable(*MIXER_KINDS):
        return
    kinds = {"handler": Handler, "instance": Instance, "template": Template, "adapter": AdapterInfo}
    parts: dict[tuple[str, str, str], Document] = {
        (kind, each.namespace, each.name): each for kind in ("handler", "instance") for each in context.all(kinds[kind])
    }
    index = RemoteAdapterIndex({name: context.all(cls) for name, cls in kinds.items()})
    for kind, resource, _, problems in index.results():
        yield from findings_of(parts[kind, resource.namespace, resource.name], map(_as_missing_part, problems))
    for document in context.all(Rule):
        yield from findings_of(document, _check_rule(mixer_of(context.mesh), document))


def _as_missing_part(problem: Problem) -> Problem:
    return MISSING_PART.problem(problem.path, problem.message, at_value=problem.at_value)


def _check_rule(mixer: Mixer, document: Document) -> Iterator[Problem]:
    for index, action in enumerate(document.resource.actions):
        handler = find_part(mixer.handlers, action.handler, document.namespace)
        for position, name in enumerate(action.instances):
            instance = find_part(mixer.instances, name, document.namespace)
            if handler is None or instance is None or accepts_instance(handler, instance):
                continue
            path: Path = ("spec", "actions", index, "instances", position)
            text = (
                f'the adapter of "{action.handler}" does not support the template of "{name}", so it does not '
                "get this instance"
            )
            yield MISSING_PART.problem(path, text, at_value=True)
    for header_path, reason in invalid_header_values(mixer, document):
        yield MISSING_PART.problem(header_path, f"the header does not change: {reason}", at_value=True)
