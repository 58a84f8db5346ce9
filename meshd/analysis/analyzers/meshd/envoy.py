"""Decides whether unsupported parts of an EnvoyFilter or plugin count, because proxies with Envoy run those. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext
from meshd.config.kinds.fields import Map, look_up
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.codes import NOT_SUPPORTED, Code
from meshd.config.model.gateway_api.infrastructure import proxy_annotations
from meshd.config.model.unsupported.parts import UnsupportedPart, Workloads
from meshd.config.model.unsupported.search import ENVOY_KINDS
from meshd.config.model.unsupported.targets import Targets
from meshd.config.yaml.document import Document

ENVOY_ANNOTATION: Final = "meshd.dev/envoy"
"""On pods, it chooses Envoy. On a resource, it states that the proxies which the resource selects run Envoy."""

NEEDS_ENVOY: Final = Code(
    "MD0166",
    "NeedsEnvoy",
    Level.INFO,
    "Only proxies with `--envoy` support this EnvoyFilter or plugin, and the annotation `meshd.dev/envoy` states that "
    "its proxies have it. Other proxies refuse the traffic that it protects.",
    only_unsupported=True,
)
_USE_ENVOY: Final = (
    f'--envoy for its proxies (the annotation {ENVOY_ANNOTATION}: "true" on their pods, or else on this resource)'
)


def documents_for_envoy(documents: Iterable[Document]) -> tuple[Document, ...]:
    """The documents of a proxy that runs Envoy, for its own analysis."""
    return tuple(
        attrs.evolve(each, annotations=Map({**each.annotations, ENVOY_ANNOTATION: "true"}))
        if _is_envoy_kind(each)
        else each
        for each in documents
    )


def _is_envoy_kind(document: Document) -> bool:
    return (document.key.group, document.kind) in ENVOY_KINDS


def with_envoy(
    document: Document, unsupported: Iterable[UnsupportedPart], context: AnalyzerContext, targets: Targets
) -> tuple[Iterable[UnsupportedPart], Iterable[Problem]]:
    """The unsupported parts that remain, with Envoy as their replacement, and the findings instead of the others."""
    if not _is_envoy_kind(document):
        return unsupported, ()
    # Most meshes have no such resource and need not load the translators.
    from meshd.config.model.patches.raw import raw_resource

    unsupported, raw = tuple(unsupported), raw_resource(document, targets)
    if raw is None or not unsupported:
        return unsupported, ()
    selected = [each for workloads in raw.workloads for each in _pod_annotations(workloads, context)]
    if _chooses_envoy(document.annotations) or (selected and all(map(_chooses_envoy, selected))):
        return (), _envoy_problems(document)
    return [attrs.evolve(each, alternative=_USE_ENVOY) for each in unsupported], ()


def _chooses_envoy(annotations: Map[str, str]) -> bool:
    return annotations.get(ENVOY_ANNOTATION, "false") != "false"


def _pod_annotations(workloads: Workloads, context: AnalyzerContext) -> Iterator[Map[str, str]]:
    if not workloads.gateway:
        yield from (
            each.annotations for each in context.pods.select(dict(workloads.labels), workloads.namespace or None)
        )
        return
    for each in context.kind("Gateway", GATEWAY_API):
        if (each.namespace, each.name) == (workloads.namespace, workloads.gateway):
            yield proxy_annotations(each)


def _envoy_problems(document: Document) -> Iterator[Problem]:
    yield NEEDS_ENVOY.problem(("spec",), "only proxies with --envoy support this resource")
    for path in (("spec",), ("spec", "wasm")):
        wasm = document.resource.get(*path)
        if look_up(wasm, "imagePullSecret"):
            yield NOT_SUPPORTED.problem((*path, "imagePullSecret"), "it has no effect: the image must be public")
        if look_up(wasm, "imagePullPolicy") == "Always":
            yield NOT_SUPPORTED.problem(
                (*path, "imagePullPolicy"), "it has no effect: a proxy loads a module again if url or sha256 changes"
            )
