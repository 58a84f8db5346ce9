"""Traffic that a Rollout cannot shift or measure. Pure."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Sequence
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.config.kinds.fields import look_up_text
from meshd.config.kinds.networking.virtual_service import HTTPRoute, TCPRoute, TLSRoute, VirtualService
from meshd.config.kinds.problems import Level, Problem, with_paths
from meshd.config.model.codes import Code
from meshd.config.model.discovery.kubernetes import known_workload
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.split import deciding_rollout, service_key
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding, problem_finding
from meshd.config.model.hosts import resolve
from meshd.config.yaml.document import Document, Path
from meshd.features.rollouts.analyzers.deployments import (
    CANNOT_CREATE_PODS,
    CANNOT_HOLD,
    DEPLOYMENT,
    REMOVES_OLD_PODS,
    Controller,
    controller_problems,
)
from meshd.features.rollouts.kinds import Rollout
from meshd.protocol.messages.builds import BUILD
from meshd.text import first_names

CANNOT_SHIFT: Final = Code(
    "MD0211",
    "RolloutCannotShift",
    Level.WARNING,
    "A Rollout has no effect: there is no control plane, its service is headless or of another namespace, or an older Rollout names the service.",
    "Create one Rollout in the namespace of the service, and name a service whose endpoints the proxies choose.",
)
CANNOT_MEASURE: Final = Code(
    "MD0212",
    "RolloutCannotMeasure",
    Level.WARNING,
    "The service of a Rollout has no HTTP or gRPC port, so a version is evaluated only by whether it responds to new connections.",
    "Declare the protocol of the port, or end each release with `meshd rollout promote` or `meshd rollout abort`.",
)
BYPASSED: Final = Code(
    "MD0213",
    "RouteBypassesRollout",
    Level.WARNING,
    "A route names a subset with only one version, so the Rollout of its service does not shift these requests, and does not roll them back.",
    "Remove `subset` from the destination. Only a rule for some callers, such as testers, should name a version.",
)


def _by_host(document: Document) -> Iterable[Hashable]:
    return (service_key(document)[0],)


@analyzer(
    "meshd.Rollouts",
    "Rollouts can shift and measure their services",
    CANNOT_SHIFT,
    CANNOT_MEASURE,
    BYPASSED,
    REMOVES_OLD_PODS,
    CANNOT_HOLD,
    CANNOT_CREATE_PODS,
)
@for_each(Rollout, VirtualService)
def check_rollouts(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds services and routes to which a Rollout does not apply."""
    return (
        _check_service(context, document)
        if isinstance(document.resource, Rollout)
        else _check_routes(context, document)
    )


def without_control_plane(documents: Iterable[Document]) -> Iterator[Finding]:
    """The findings of a proxy that reads its own files."""
    for each in documents:
        if isinstance(each.resource, Rollout):
            reason = "no version is released, because this proxy has no control plane: apply the Rollout to a control plane (`meshd control`)"
            yield problem_finding(CANNOT_SHIFT.problem(("kind",), reason), each)


def _check_service(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    host, namespace = service_key(document)
    path: Path = ("spec", "service")
    first = deciding_rollout(each for each in context.by(_by_host, Rollout).get(host) if each.namespace == namespace)
    services = [each for each in context.hosts.services(host) if each.host == host]
    local = [each for each in services if each.namespace == namespace]
    if first is not None and first.key != document.key:
        if not document.derived:
            yield CANNOT_SHIFT.problem(path, f"{first} already manages {host}: remove one of them")
    elif services and not local:
        yield CANNOT_SHIFT.problem(path, f"{host} is in the namespace {services[0].namespace}: move the Rollout there")
    elif not all(each.is_balanced for each in local):
        reason = f"the clients of {host} choose its endpoint, not their proxies: name a service with an address"
        yield CANNOT_SHIFT.problem(path, reason)
    elif local and not any(port.protocol.may_be_http for each in local for port in each.ports):
        reason = (
            f"{host} has no HTTP or gRPC port, so a release sees no error responses, and needs many new connections"
        )
        yield CANNOT_MEASURE.problem(path, reason)
    yield from _check_effect(context, document)
    yield from controller_problems(document.resource, list(_controllers(context, local)))


def _controllers(context: AnalyzerContext, services: Sequence[Service]) -> Iterator[Controller]:
    """Only files have these kinds. A control plane finds them in ``features/rollouts/kubernetes/intents.py``."""
    for kind in (DEPLOYMENT, "StatefulSet", "DaemonSet"):
        for document in context.kind(kind, "apps"):
            workload = known_workload(document)
            local = (each for each in services if each.selector and each.namespace == document.namespace)
            if workload is None or not any(selects(each.selector, workload.labels) for each in local):
                continue
            spec = document.resource.get("spec")
            version = look_up_text(spec, "selector", "matchLabels", "version")
            injection = {**workload.annotations, **workload.labels}.get("sidecar.istio.io/inject")
            yield Controller(kind, document.name, spec, version, workload.has_proxy or injection != "false")


def _rules(resource: VirtualService) -> Iterator[tuple[Path, HTTPRoute | TCPRoute | TLSRoute]]:
    yield from with_paths(resource.http, "spec", "http")
    yield from with_paths(resource.tcp, "spec", "tcp")
    yield from with_paths(resource.tls, "spec", "tls")


def _is_for_some_callers(rule: HTTPRoute | TCPRoute | TLSRoute) -> bool:
    """A path, a port and a server name are the same for all callers."""
    if isinstance(rule, HTTPRoute) and any(each.headers or each.queryParams for each in rule.match):
        return True
    return any(each.sourceLabels or each.sourceNamespace for each in rule.match)


def _by_destination(document: Document) -> Iterable[Hashable]:
    targets = (each.destination for _, rule in _rules(document.resource) for each in rule.route)
    return {resolve(target.host, document.namespace) for target in targets if target.subset}


def _has_one_version(context: AnalyzerContext, host: str, subset: str) -> bool:
    """Whether a subset selects by the label ``version``, and the next version will have another value.

    Many Deployments never change that label, and a Rollout then tells their builds apart.
    """
    label = (context.hosts.subset_labels(host, subset) or {}).get("version")
    if label is None:
        return False
    labels = {label, *context.hosts.subset_versions(host)}
    for service in context.hosts.services(host):
        for workload in context.workloads.of_service(service):
            if workload.kind == "WorkloadEntry" and BUILD not in workload.mapping:
                return True
            labels.add(workload.mapping.get("version", label))
    return len(labels) > 1


def _unshifted(context: AnalyzerContext, routes: Document, host: str) -> Iterator[tuple[Path, str]]:
    """Yield the destinations of a VirtualService that keep ordinary requests with one version, and their subsets."""
    pinned, has_shifted = [], False
    for rule_path, rule in _rules(routes.resource):
        for index, destination in enumerate(each.destination for each in rule.route):
            if resolve(destination.host, routes.namespace) != host:
                continue
            if destination.subset and _has_one_version(context, host, destination.subset):
                pinned.append((rule, (*rule_path, "route", index, "destination", "subset"), destination.subset))
            else:
                has_shifted = True
    for rule, path, subset in pinned:
        is_extra_path = has_shifted and isinstance(rule, HTTPRoute) and bool(rule.match)
        if not (is_extra_path or _is_for_some_callers(rule)):
            yield path, subset


def _check_routes(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    for host in sorted(map(str, _by_destination(document))):
        if rollouts := context.by(_by_host, Rollout).get(host):
            for path, subset in _unshifted(context, document, host):
                reason = (
                    f"{rollouts[0]} does not shift these requests, because the subset {subset} has only one version"
                )
                yield BYPASSED.problem(path, f"{reason}: remove the subset from this destination")


def _check_effect(context: AnalyzerContext, rollout: Document) -> Iterator[Problem]:
    """The author of a Rollout sees only the findings about it."""
    host, _ = service_key(rollout)
    for routes in context.by(_by_destination, VirtualService).get(host):
        if subsets := sorted({subset for _, subset in _unshifted(context, routes, host)}):
            reason = f"it cannot shift the requests that {routes} sends to a subset with one version ({first_names(subsets)})"
            yield BYPASSED.problem(("spec",), f"{reason}: remove `subset` from these destinations")


def admission_findings(document: Document, cluster: Sequence[Document]) -> list[Finding]:
    """The findings at `kubectl apply` about a Rollout, or about routes to the service of one."""
    if not isinstance(document.resource, Rollout | VirtualService):
        return []
    if isinstance(document.resource, VirtualService):
        hosts = set(_by_destination(document))
        if not any(isinstance(each.resource, Rollout) and service_key(each)[0] in hosts for each in cluster):
            return []
    others = (each for each in cluster if each.key != document.key)
    context = AnalyzerContext.of((*others, document), in_files=False)
    check = _check_service if isinstance(document.resource, Rollout) else _check_routes
    return [problem_finding(problem, document) for problem in check(context, document)]
