"""Validates the selectors, target references and `exportTo` of policies. Pure.

Source of the rules: Istio's ``pkg/config/validation`` and the schemas of its kinds.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Protocol

from meshd.config.kinds.fields import PolicyTargetReference, WorkloadSelector
from meshd.config.kinds.problems import Problem, error, warning, with_paths
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.validation import fields
from meshd.config.yaml.document import Path

MAX_LABEL_VALUE_LENGTH = 63
MAX_LABELS = 4096
MAX_TARGETS = 16

TARGETS = (
    (GATEWAY_API, "Gateway"),
    (GATEWAY_API, "GatewayClass"),
    ("", "Service"),
    ("core", "Service"),
    ("networking.istio.io", "ServiceEntry"),
)
"""The groups and kinds of objects that a policy can be attached to."""

TARGET_KINDS = tuple(dict.fromkeys(kind for _, kind in TARGETS))


class WorkloadPolicy(Protocol):
    """A policy that selects workloads by labels, or that names its targets.

    Some of Istio's kinds also have ``targetRef``.
    """

    @property
    def selector(self) -> WorkloadSelector | None: ...
    @property
    def targetRefs(self) -> tuple[PolicyTargetReference, ...]: ...  # noqa: N802 - Istio's spelling


def check_selector_or_target_refs(policy: WorkloadPolicy, path: Path) -> Iterator[Problem]:
    """A selector or targets, but not both, and each of them valid."""
    present = [name for name in ("selector", "targetRef", "targetRefs") if getattr(policy, name, None)]
    yield from check_one_selection(present, path)
    yield from check_workload_selector(policy.selector, (*path, "selector"))
    yield from fields.check_optional(check_target, getattr(policy, "targetRef", None), (*path, "targetRef"))
    yield from fields.check_count(policy.targetRefs, MAX_TARGETS, (*path, "targetRefs"), "targets")
    yield from fields.check_each(check_target, policy.targetRefs, (*path, "targetRefs"))


def check_one_selection(present: Sequence[str], path: Path) -> Iterator[Problem]:
    """``present``: the fields that select the workloads of a policy."""
    if len(present) > 1:
        reason = f"only one of targetRefs or selector (the workload selector) can be set, not {' and '.join(present)}"
        yield error((*path, present[0]), reason, at_value=False)


def check_target(reference: PolicyTargetReference, path: Path) -> Iterator[Problem]:
    """One ``targetRef``."""
    if not reference.name:
        yield error((*path, "name"), "the targetRef name must be set: write the name of the target")
    if reference.namespace:
        yield error(
            (*path, "namespace"), "the targetRef namespace must not be set: a policy applies to its own namespace"
        )
    if reference.kind not in TARGET_KINDS:
        yield error((*path, "kind"), f'"{reference.kind}" is not one of {", ".join(TARGET_KINDS)}')
    elif (reference.group, reference.kind) not in TARGETS:
        groups = [group for group, kind in TARGETS if kind == reference.kind and group != "core"]
        hint = " or ".join(f'"{group}"' for group in groups)
        yield error((*path, "group"), f'{reference.kind} is not of the group "{reference.group}": write {hint}')


def check_workload_selector(selector: WorkloadSelector | None, path: Path) -> Iterator[Problem]:
    """``selector: {matchLabels: ...}``."""
    if selector is not None:
        yield from check_match_labels(selector.matchLabels, (*path, "matchLabels"))
        if not selector.matchLabels:
            yield warning(path, "a selector without labels selects every workload: remove it, or add labels")


def check_match_labels(values: Mapping[str, str], path: Path) -> Iterator[Problem]:
    """Labels of a selector: no wildcards, no empty names."""
    yield from fields.check_count(values, MAX_LABELS, path, "labels")
    for key, value in values.items():
        if not key:
            yield error((*path, key), "a label's name is empty", at_value=False)
        elif "*" in key or "*" in value:
            yield error((*path, key), "a selector cannot have wildcards: remove the selector to select everything")
        elif len(value) > MAX_LABEL_VALUE_LENGTH:
            yield error((*path, key), f"the value of a label has at most {MAX_LABEL_VALUE_LENGTH} characters")


def check_export_to(
    values: Iterable[str], path: Path, resource_namespace: str, *, none_allowed: bool = False
) -> Iterator[Problem]:
    """``*``, ``.`` or namespaces. ``~`` (nobody) is only allowed in some fields, and only alone."""
    seen: set[str] = set()
    listed = list(values)
    for value_path, value in with_paths(listed, *path):
        namespace = resource_namespace if value == "." else value
        if namespace in seen:
            yield error(value_path, f'"{value}" appears twice')
        seen.add(namespace)
        if value == "~":
            if not none_allowed:
                yield error(value_path, '"~" is not allowed here; use "." to restrict it to its own namespace')
            elif len(listed) > 1:
                yield error(value_path, '"~" must be the only entry')
        elif value not in ("*", "."):
            yield from fields.check_foreign_namespace(value, value_path)
    if "*" in seen and len(listed) > 1:
        yield error(path, '"*" means all namespaces: it must be the only entry')


def check_private_export(values: Sequence[str], path: Path, resource_namespace: str) -> Iterator[Problem]:
    """The ``exportTo`` of a resource for workloads of its own namespace."""
    others = [value for value in values if value not in (".", resource_namespace)]
    if others:
        yield error(
            path, f'a resource with a workloadSelector applies to its own namespace: write "." instead of "{others[0]}"'
        )
