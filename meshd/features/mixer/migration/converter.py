"""The entry point of the conversion: old resources are the input, and today's resources are the output. Pure.

The result has the effect of the original. Resources that current kinds cannot replace stay unchanged, and meshd
continues to apply them. Resources that meshd does not support either are reported as lost. Current resources in the
input provide data about the mesh.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import attrs

from meshd.config.kinds.fields import thaw
from meshd.config.kinds.kubernetes import Service as KubernetesService
from meshd.config.kinds.problems import Level, limit_problems
from meshd.config.kinds.registry import MIXER, OLD_SECURITY_GROUPS
from meshd.config.model.discovery.kubernetes import known_workload
from meshd.config.model.discovery.services import from_kubernetes
from meshd.config.model.resource import NamedResource
from meshd.config.validation.registry import validate
from meshd.config.yaml.document import Origin
from meshd.config.yaml.loader import Loader, LoadResult, objects_of
from meshd.config.yaml.parser import parse
from meshd.features.mixer.migration.results import (
    ConversionEffect,
    ConversionMessage,
    ConvertedResources,
    NotConvertible,
    OldResource,
    PlainResource,
)
from meshd.features.mixer.migration.rules import RuleConverter
from meshd.features.mixer.migration.security import SecurityConverter
from meshd.features.mixer.migration.selectors import MeshWorkloads
from meshd.features.mixer.model.rules import Mixer, find_part

QUOTA_KINDS: Final = ("QuotaSpec", "QuotaSpecBinding")


@attrs.frozen
class Text:
    """The name and the content of a file."""

    name: str
    text: bytes | str


@attrs.frozen
class Conversion:
    """The result of a conversion. ``read``: the number of old resources."""

    documents: tuple[PlainResource, ...]
    notes: tuple[ConversionMessage, ...]
    read: int

    @property
    def exact(self) -> bool:
        """Whether current kinds replace everything, and every request gets the same status."""
        return all(note.effect is ConversionEffect.NOTE for note in self.notes)


def convert(texts: Iterable[Text], *, namespace: str, root_namespace: str) -> Conversion:
    """Converts all old resources in these texts.

    Args:
        texts: Files with YAML.
        namespace: The namespace for resources without one.
        root_namespace: The namespace whose rules apply to the whole mesh.
    """
    loader = Loader(namespace=namespace)
    old: list[OldResource] = []
    services = []
    pods = []
    failures: list[ConversionMessage] = []
    for text in texts:
        loaded = loader.load(text.text, text.name)
        failures += [
            ConversionMessage(ConversionEffect.LOST, each.origin_of(problem), "this text", problem.message)
            for each in loaded
            for problem in each.problems
            if each.document is None and not each.named and problem.level is Level.ERROR
        ]
        usable = [each.document for each in loaded if each.document is not None]
        pods += [pod for each in usable if (pod := known_workload(each)) is not None]
        services += [from_kubernetes(each) for each in usable if isinstance(each.resource, KubernetesService)]
        by_origin = {each.origin: each for each in loaded}
        for value, _, origin in objects_of(parse(text.text).trees, text.name):
            if _group(value) in {MIXER, *OLD_SECURITY_GROUPS}:
                old.append(_old_resource(value, origin, by_origin.get(origin), namespace))
    workloads = MeshWorkloads(tuple(services), tuple(pods), root_namespace)
    documents, notes = _convert_mixer([each for each in old if _group(each.value) == MIXER], workloads)
    security = SecurityConverter([each for each in old if _group(each.value) != MIXER], workloads)
    security.convert()
    return Conversion(
        tuple(_with_unique_names((*documents, *security.documents))), (*failures, *notes, *security.notes), len(old)
    )


def _group(value: Any) -> str:
    return str(value.get("apiVersion", "")).rpartition("/")[0] if isinstance(value, dict) else ""


def _old_resource(value: PlainResource, origin: Origin, loaded: LoadResult | None, namespace: str) -> OldResource:
    metadata = value.get("metadata")
    metadata = metadata if isinstance(metadata, dict) else {}
    document, problems = (None, ()) if loaded is None else (loaded.document, loaded.problems)
    if document is not None:
        problems = tuple(limit_problems(validate(document)))
    problem = "; ".join(each.message for each in problems if each.level is Level.ERROR)
    named = str(metadata.get("name", "")), str(metadata.get("namespace") or namespace)
    return OldResource(value, origin, str(value.get("kind", "")), *named, document, problem)


def _convert_mixer(
    old: list[OldResource], workloads: MeshWorkloads
) -> tuple[list[PlainResource], list[ConversionMessage]]:
    kinds: dict[str, list[NamedResource[Any]]] = defaultdict(list)
    for each in old:
        if each.document is not None:
            kinds[each.kind].append(NamedResource(each.kind, each.namespace, each.name, each.document.resource))
    mixer = Mixer.of(kinds)
    converter = RuleConverter(mixer, workloads)
    by_name = {(each.kind, each.namespace, each.name): each for each in old}
    documents: list[PlainResource] = []
    notes: list[ConversionMessage] = []
    used: set[int] = set()
    unchanged: dict[int, OldResource] = {}
    for each in old:
        if each.kind != "rule":
            continue
        parts = [each] if each.document is None else [each, *_referenced_resources(each, mixer, by_name)]
        used |= {id(part) for part in parts}
        try:
            converted = _convert_rule(converter, each)
        except NotConvertible as reason:
            problem = next((f"{part.resource}: {part.problem}" for part in parts if part.problem), "")
            if problem:
                notes.append(each.note(ConversionEffect.LOST, f"{reason}; meshd does not support it either: {problem}"))
            else:
                notes.append(each.note(ConversionEffect.STAYS, str(reason)))
                unchanged |= {id(part): part for part in parts}
            continue
        documents += converted.documents
        notes += [each.note(effect, message) for effect, message in converted.notes]
    notes += [
        each.note(ConversionEffect.NOTE, "no rule uses it, so it has no effect and is omitted")
        for each in old
        if id(each) not in used and each.kind not in QUOTA_KINDS
    ]
    return [*documents, *(each.value for each in old if id(each) in unchanged)], notes


def _convert_rule(converter: RuleConverter, rule: OldResource) -> ConvertedResources:
    if rule.document is None:
        raise NotConvertible(rule.problem or "it is not readable")
    return converter.convert(NamedResource(rule.kind, rule.namespace, rule.name, rule.document.resource))


def _referenced_resources(
    rule: OldResource, mixer: Mixer, by_name: Mapping[tuple[str, str, str], OldResource]
) -> Iterator[OldResource]:
    """The resources to which a rule refers, and those that define the charges of its quotas."""
    assert rule.document is not None
    has_quota = False
    for action in rule.document.resource.actions:
        named = [("handler", mixer.handlers, action.handler)]
        named += [("instance", mixer.instances, reference) for reference in action.instances]
        for generic_kind, parts, reference in named:
            part = find_part(parts, reference, rule.namespace)
            has_quota = has_quota or (part is not None and part.kind == "quota")
            # Mixer's parts do not contain resources of an unknown adapter.
            name, namespace = (
                (reference.partition(".")[0], rule.namespace) if part is None else (part.name, part.namespace)
            )
            kind = part.kind if part is not None and part.istio_name.count(".") > 1 else generic_kind
            if (kind, namespace, name) in by_name:
                yield by_name[kind, namespace, name]
    if has_quota:
        yield from (each for each in by_name.values() if each.kind in QUOTA_KINDS)


def _with_unique_names(documents: Iterable[PlainResource]) -> Iterator[PlainResource]:
    """Gives resources of one kind and namespace unique names."""
    seen: dict[tuple[str, str, str], int] = {}
    for document in documents:
        metadata = document["metadata"]
        key = (document["kind"], str(metadata.get("namespace", "")), metadata["name"])
        seen[key] = seen.get(key, 0) + 1
        name = metadata["name"] if seen[key] == 1 else f"{metadata['name']}-{seen[key]}"
        # YAML would write parts that appear twice as anchors, so each gets a copy.
        yield thaw({**document, "metadata": {**metadata, "name": name}})
