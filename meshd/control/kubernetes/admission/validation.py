"""The decision of the validating webhook. Pure.

The API server sends all objects of some API groups, also those of other controllers. The webhook refuses only an
object that belongs to this control plane alone. If another controller may accept it, its errors are warnings.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, get_args

import attrs

from meshd.config.documents.source import read_entries
from meshd.config.extensions.registry import KINDS
from meshd.config.kinds.conversion import is_newer_field
from meshd.config.kinds.problems import Level
from meshd.config.kinds.registry import CORE, FOREIGN_KINDS, INGRESS, MESHD, Kind
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Key
from meshd.config.yaml.loader import ObjectLoader
from meshd.control.kubernetes.admission.ownership import Controllers, Owner
from meshd.control.kubernetes.admission.reviews import AdmissionRequest

MAX_WARNINGS: Final = 20
MAX_WARNING_LENGTH: Final = 256
"""The highest number of characters in a warning; Kubernetes cuts longer ones. All warnings together may have 4096."""
UNUSABLE: Final = "meshd cannot use this resource: "
_KINDS: Final = {(kind.group, kind.name): kind for kind in (*KINDS, *FOREIGN_KINDS)}


Analysis = Callable[[Document], list[Finding]]
"""Finds the parts of a valid resource that meshd cannot carry out."""


def validate(
    request: AdmissionRequest, controllers: Controllers = Controllers(), analysis: Analysis | None = None
) -> bytes:
    """Reject a resource that the mesh cannot use, with all errors. Other findings are warnings."""
    value = request.object
    metadata = _metadata(value)
    if request.operation == "DELETE" or not value or metadata.get("deletionTimestamp"):
        # Always allow a deletion, also when it happens by removing the last finalizer.
        return request.answer()
    group, _, version = str(value.get("apiVersion")).rpartition("/")
    namespace = str(metadata.get("namespace") or request.namespace)
    key = Key(group, str(value.get("kind")), namespace, str(metadata.get("name")))
    owner = controllers.owner(key, value)
    if owner is Owner.OTHER:
        return request.answer()
    findings = _findings(value, analysis)
    errors = [each for each in findings if each.level is Level.ERROR]
    warnings = [each for each in findings if each.level is Level.WARNING]
    kind = _KINDS.get((group, key.kind))
    # Kinds of Kubernetes itself have other readers.
    is_ours = owner is Owner.MESHD and group not in {CORE, INGRESS} and kind is not None and version in kind.versions
    if kind and is_ours and _has_error(kind, errors) and not _is_unchanged(request, errors):
        return request.refuse("; ".join(_format_findings(errors)), _truncate_warnings(_format_findings(warnings)))
    messages = _truncate_warnings(
        [*(UNUSABLE + each for each in _format_findings(errors)), *_format_findings(warnings)]
    )
    return request.answer(messages)


def _metadata(value: Mapping[str, Any]) -> dict[str, Any]:
    found = value.get("metadata")
    return {name: each for name, each in found.items() if name != "managedFields"} if isinstance(found, dict) else {}


def _findings(value: Mapping[str, Any], analysis: Analysis | None = None) -> list[Finding]:
    text = json.dumps({**value, "metadata": _metadata(value)}, ensure_ascii=False)
    findings: list[Finding] = []
    for entry in read_entries(ObjectLoader(), text, ""):
        if analysis is not None and entry.document is not None and not entry.document.stands_in:
            # A refusal would leave the traffic without the protection that its author wants.
            findings += (attrs.evolve(each, level=Level.WARNING) for each in analysis(entry.document))
        findings += entry.findings
    return findings


def _has_error(kind: Kind, errors: list[Finding]) -> bool:
    """Whether there is an error other than a field of a newer Istio or Gateway API.

    A misspelt or misplaced field is an error. The resource definitions of the chart do not find it.
    """
    if kind.group == MESHD:
        return bool(errors)
    names = frozenset(_field_names(kind.resource)) if errors else frozenset()
    return any(not is_newer_field(each.missing) or each.path.rpartition(".")[2] in names for each in errors)


def _field_names(cls: Any) -> Iterator[str]:
    """The names of all fields within a type."""
    if isinstance(cls, type) and attrs.has(cls):
        for field in attrs.fields(attrs.resolve_types(cls)):
            yield field.name.removesuffix("_")
            yield from _field_names(field.type)
    for each in get_args(cls):
        yield from _field_names(each)


def _is_unchanged(request: AdmissionRequest, errors: list[Finding]) -> bool:
    """Whether an update changes only metadata and adds no error, for example if a controller adds a finalizer."""
    before = request.old_object
    if not before or before.get("spec") != request.object.get("spec"):
        return False
    return set(_format_findings(errors)) <= set(_format_findings(_findings(before)))


def _format_findings(findings: list[Finding]) -> list[str]:
    return list(
        dict.fromkeys(f"{f'{each.path}: ' if each.path else ''}{each.message} ({each.code})" for each in findings)
    )


def _truncate_warnings(warnings: list[str]) -> list[str]:
    """The end of a warning has its code."""
    return [
        each if len(each) <= MAX_WARNING_LENGTH else f"{each[: MAX_WARNING_LENGTH - 12]}...{each[-9:]}"
        for each in warnings[:MAX_WARNINGS]
    ]
