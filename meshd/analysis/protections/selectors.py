"""Reports a protection that selects no proxy, with the likely cause. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cached_property
from typing import Final, NamedTuple

import attrs

from meshd.analysis.analyzers.istio.annotations import INJECT
from meshd.analysis.analyzers.istio.injection import has_ambient_label
from meshd.analysis.analyzers.meshd.protections import PROTECTS_NO_WORKLOAD
from meshd.analysis.analyzers.typos import misspelt_label
from meshd.analysis.explain.config import no_sidecar_reason
from meshd.analysis.protections.coverage import (
    Coverage,
    Evidence,
    KnownProxy,
    Label,
    Policy,
    has_targets,
    is_default_gateway,
)
from meshd.config.kinds.fields import PolicyTargetReference
from meshd.config.kinds.problems import ANY_RESOURCE, Level, MissingKind, MissingTarget, Problem
from meshd.config.kinds.registry import GATEWAY_API
from meshd.config.model.discovery.kubernetes import KnownWorkload, labels_text
from meshd.config.model.gateway_api.annotations import GATEWAY_NAME
from meshd.config.model.hosts import service_host
from meshd.config.model.injection import INJECTION_LABEL
from meshd.config.model.replacement import replaced_labels, selects_labels
from meshd.config.model.resource import selector_labels, target_refs
from meshd.config.model.unsupported.search import POLICIES
from meshd.config.yaml.namespaces import directory_namespace
from meshd.grouping import grouped

MAX_COMPARED_NAMES: Final = 200
"""Among more names, none is suggested, because the comparison is slow."""


class _Cause(NamedTuple):
    text: str
    """It is "" if the policy may select an unknown workload."""
    missing: MissingTarget | None = None


@attrs.frozen(eq=False)
class SelectorCheck:
    """The check for one configuration."""

    _coverage: Coverage

    def problem(self, policy: Policy) -> Problem | None:
        """The problem of a policy that selects no known proxy; None if it may select an unknown one."""
        if has_targets(policy):
            causes = [self._target_cause(policy, target) for target in target_refs(policy.resource)]
            message = f"this policy protects no workload: {causes[0]}"
            return (
                PROTECTS_NO_WORKLOAD.problem(("spec",), message, missing=self._missing_target(policy))
                if all(causes)
                else None
            )
        labels = selector_labels(policy.resource)
        is_mesh_wide = policy.namespace == self._coverage.mesh.root_namespace
        if is_mesh_wide and not labels:
            return None
        cause, missing = self._cause(policy, labels, None if is_mesh_wide else policy.namespace)
        if not cause:
            return None
        path = ("spec", "selector") if labels else ("metadata", "namespace")
        # A project knows all of its processes, so a typo is certain.
        level = Level.ERROR if self._coverage.is_project and missing and missing.similar else None
        message = f"this policy protects no workload: {cause}"
        return PROTECTS_NO_WORKLOAD.problem(path, message, missing=missing, level=level)

    def _missing_target(self, policy: Policy) -> MissingTarget | None:
        target = target_refs(policy.resource)[0]
        namespaces = self._target_namespaces.get(f"{target.kind} {target.name}", [])
        if policy.namespace in namespaces:
            return None
        if target.kind == "Gateway":
            return MissingTarget(MissingKind.GATEWAY, f"{policy.namespace}/{target.name}")
        return MissingTarget(MissingKind.HOST, service_host(target.name, policy.namespace))

    def _target_cause(self, policy: Policy, target: PolicyTargetReference) -> str:
        if target.kind == "GatewayClass":
            return ""
        name, mesh = f"{target.kind} {target.name}", self._coverage.mesh
        namespaces = self._target_namespaces.get(name, [])
        if policy.namespace not in namespaces:
            if others := [each for each in namespaces if not has_copy(self._coverage, str(policy), each)]:
                hint = move_hint(self._coverage, str(policy), min(others))
                return f"its target {name} is in another namespace; {hint}"
            api = " of the Gateway API" if target.kind == "Gateway" else ""
            cause = f"namespace {policy.namespace} has no {name}{api}; correct the target, or use a selector"
            return cause if self._coverage.config.proxies or self._target_namespaces else ""
        # For a kind that decides about access, the proxies of an existing target refuse its traffic instead.
        if any(kind == policy.kind for _, kind in POLICIES) or mesh.waypoints is not None:
            return ""
        if target.kind != "Gateway":
            return f"only a waypoint applies it to {name}; use a selector"
        flags = f"--namespace {policy.namespace} --label {GATEWAY_NAME}={target.name}"
        return f"{name} has no proxy of its own; start one with {flags}, or use a selector"

    @cached_property
    def _target_namespaces(self) -> Mapping[str, list[str]]:
        return grouped(
            (f"{document.kind} {document.name}", document.namespace)
            for document in self._coverage.config.documents
            if document.key.group == GATEWAY_API or document.kind in {"Service", "ServiceEntry"}
        )

    def _cause(self, policy: Policy, labels: Mapping[str, str], namespace: str | None) -> _Cause:
        if cause := self._without_sidecar(labels, namespace):
            return cause
        visible = self._proxies if namespace is None else self._by_namespace.get(namespace, [])
        is_awaited = any(_may_have(proxy, labels) for proxy in visible)
        for proxy in self._candidates(policy, labels):
            if not selects_labels(labels.items(), dict(proxy.scope.labels)) or (is_awaited and not proxy.is_gateway):
                continue
            if proxy.evidence is not Evidence.ASSUMED or is_default_gateway(proxy):
                location, missing = other_namespace(proxy)
                return _Cause(
                    f"it applies only in namespace {policy.namespace}, but {proxy} with {labels_text(labels)} "
                    f"{location}; {move_hint(self._coverage, str(policy), proxy.scope.namespace)}",
                    missing,
                )
            if proxy.is_gateway:
                return _Cause("")  # A Gateway does not say in which namespace its proxies run.
        running = [proxy for proxy in visible if proxy.evidence is Evidence.RUNNING]
        if not self._expects_workloads(policy) or (is_awaited and not _has_misspelt_name(labels, running)):
            return _Cause("")
        similar = _similar_label(labels, visible)
        missing = MissingTarget(MissingKind.WORKLOAD, similar=similar)
        return _Cause(self._missing_workload(policy, labels, namespace, similar), missing)

    def _candidates(self, policy: Policy, labels: Mapping[str, str]) -> list[KnownProxy]:
        """The proxies of any namespace that a policy may be meant for."""
        proxies = self._by_label.get(next(iter(labels.items())), []) if labels else []
        return [each for each in proxies if not has_copy(self._coverage, str(policy), each.scope.namespace)]

    def _expects_workloads(self, policy: Policy) -> bool:
        """The same files may serve several namespaces, and one of those may not have started yet."""
        started = self._by_namespace
        if policy.namespace not in started and any(has_copy(self._coverage, str(policy), each) for each in started):
            return False
        return self._knows_workloads

    def _without_sidecar(self, labels: Mapping[str, str], namespace: str | None) -> _Cause | None:
        config = self._coverage.config
        for workload in config.pods.select(labels, namespace):
            if reason := no_sidecar_reason(config, workload):
                missing = ANY_RESOURCE if not labels or self._may_get_sidecar(workload) else None
                return _Cause(f"{workload.name} has no sidecar, because {reason}; add it to the mesh", missing)
        return None

    def _may_get_sidecar(self, workload: KnownWorkload) -> bool:
        """Whether only a label of its namespace, or a setting for ambient mode, is absent."""
        namespace = self._coverage.config.places.document(f"Namespace /{workload.namespace}")
        if has_ambient_label(workload.labels, namespace):
            return True
        opts_out = "false" in (workload.labels.get(INJECT), workload.annotations.get(INJECT))
        return namespace is not None and INJECTION_LABEL not in namespace.labels and not opts_out

    def _missing_workload(self, policy: Policy, labels: Mapping[str, str], namespace: str | None, similar: str) -> str:
        if not labels and policy.namespace not in self._likely_wrong_namespaces:
            if policy.namespace in self._declared_namespaces:
                return ""
            return (
                f"no workload is known in namespace {namespace}; correct the namespace, or declare it with a Namespace "
                "resource if its workloads will follow"
            )
        subject = f"no workload with {labels_text(labels)}" if labels else "no workload"
        place = "any namespace" if namespace is None else f"namespace {namespace}"
        if similar:
            return f"{subject} is known in {place}; did you mean {similar}?"
        return f"{subject} is known in {place}; correct the policy, or move it to the namespace of its workloads"

    @cached_property
    def _declared_namespaces(self) -> set[str]:
        return {document.name for document in self._coverage.config.documents if document.kind == "Namespace"}

    @cached_property
    def _likely_wrong_namespaces(self) -> set[str]:
        """Where a gateway's policy ends up by mistake: without a namespace, or beside its routes or backends."""
        mesh = self._coverage.mesh
        return {
            "default",
            *(gateway.namespace for gateway in mesh.gateways),
            *(routes.namespace for routes in mesh.virtual_services),
            *(service.namespace for service in mesh.services),
        }

    @cached_property
    def _proxies(self) -> list[KnownProxy]:
        coverage = self._coverage
        return [*coverage.gateways, *(proxy for name in coverage.namespaces for proxy in coverage.sidecars(name))]

    @cached_property
    def _by_namespace(self) -> Mapping[str, list[KnownProxy]]:
        return grouped((proxy.scope.namespace, proxy) for proxy in self._proxies)

    @cached_property
    def _by_label(self) -> Mapping[Label, list[KnownProxy]]:
        return grouped(
            (label, proxy)
            for proxy in self._proxies
            for label in {*proxy.scope.labels, *replaced_labels(dict(proxy.scope.labels)).items()}
        )

    @cached_property
    def _knows_workloads(self) -> bool:
        """Files for plain machines describe none."""
        config = self._coverage.config
        return bool(config.proxies) or any(workload.document for workload in config.pods.everything)


def _may_have(proxy: KnownProxy, labels: Mapping[str, str]) -> bool:
    """Whether the future workloads of a Service or a Gateway may have these labels."""
    if proxy.evidence is not Evidence.ASSUMED:
        return False
    shared = [labels[name] == value for name, value in proxy.scope.labels if name in labels]
    return all(shared) and (bool(shared) or not proxy.is_gateway)


def _has_misspelt_name(labels: Mapping[str, str], proxies: list[KnownProxy]) -> bool:
    """Whether a proxy has the value of the only label, but under another name."""
    return len(labels) == 1 and any(value in labels.values() for proxy in proxies for _, value in proxy.scope.labels)


def _similar_label(labels: Mapping[str, str], proxies: list[KnownProxy]) -> str:
    if len(proxies) > MAX_COMPARED_NAMES:
        return ""
    return misspelt_label(labels, (label for proxy in proxies for label in proxy.scope.labels))


def _is_confined(coverage: Coverage, resource: str) -> bool:
    """Whether a resource is in a namespace directory, which decides its namespace."""
    document = coverage.config.places.document(resource)
    return document is not None and directory_namespace(document.origin.file) is not None


def has_copy(coverage: Coverage, resource: str, namespace: str) -> bool:
    """Whether a resource of a namespace directory also exists in another namespace, and so is not meant for that one."""
    kind, name = resource.partition(" ")[0], resource.rpartition("/")[2]
    return _is_confined(coverage, resource) and bool(coverage.config.places.document(f"{kind} {namespace}/{name}"))


def move_hint(coverage: Coverage, resource: str, namespace: str) -> str:
    """How to give a resource another namespace."""
    if _is_confined(coverage, resource):
        return f"its directory sets its namespace, so move it to a file for {namespace}"
    return f"set metadata.namespace to {namespace}"


def other_namespace(proxy: KnownProxy) -> tuple[str, MissingTarget]:
    """Where a proxy is that a resource of another namespace selects. An assumed namespace contradicts no file."""
    kind = MissingKind.GATEWAY_WORKLOAD if proxy.is_gateway else MissingKind.WORKLOAD
    namespace = proxy.scope.namespace
    if proxy.evidence is Evidence.ASSUMED:
        return f"is in {namespace} by default", MissingTarget(kind)
    return f"is in {namespace}", MissingTarget(kind, elsewhere=namespace)
