"""Reports the parts of Istio's ambient configuration that have no effect or another effect on sidecars. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

from meshd.analysis.analyzers.context import Analyzer, AnalyzerContext, finding_of, findings_of
from meshd.analysis.analyzers.istio.injection import relies_on_ambient
from meshd.analysis.analyzers.meshd.losses import ACCEPTED, NOT_ENFORCED, loss_problem
from meshd.config.compiler.policies.callers import unchecked_services
from meshd.config.compiler.policies.selection import applies_to
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, Level, Problem, warning
from meshd.config.kinds.security import AuthorizationPolicy, Rule
from meshd.config.model.ambient import SETTING, target_refs
from meshd.config.model.codes import NOT_SUPPORTED, Code
from meshd.config.model.findings import Finding
from meshd.config.model.losses.loss import Loss
from meshd.config.model.mesh import Mesh
from meshd.config.model.resource import NamedResource
from meshd.config.yaml.document import Document, Path

HTTP_RULES: Final = Code(
    "MD0163",
    "HttpRulesWithoutWaypoint",
    Level.INFO,
    "An AuthorizationPolicy without targetRefs has conditions on HTTP for pods in ambient mode. Istio's ztunnel cannot "
    "check them and refuses the traffic. A sidecar checks them, so it allows the requests that the policy allows.",
    "Check that the policy allows only the intended requests.",
)


def _policies(mesh: Mesh) -> tuple[NamedResource[Any], ...]:
    return (*mesh.authorization_policies, *mesh.request_authentications, *mesh.extensions, *mesh.telemetries)


def _path(document: Document) -> Path:
    return ("spec", "targetRefs" if document.resource.targetRefs else "targetRef")


def waypoint_policies(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds policies for waypoints that sidecars do not carry out."""
    mesh = context.mesh
    attached = {str(each): each for each in _policies(mesh) if target_refs(each.resource)}
    if not attached:
        return
    documents = {name: each for each in context.documents if (name := str(each.key)) in attached}
    if mesh.waypoints is None:
        yield from (one for each in documents.values() for one in findings_of(each, _without_setting(each)))
        return
    for each in unchecked_services(mesh):
        protections = each.protections
        for policy in (*protections, *(one for one in each.policies.extensions if one not in protections)):
            if document := documents.get(str(policy)):
                what = f"this policy for all traffic ({each.cause})"
                instead = "a policy with a selector for workloads with sidecars, or for an egress gateway"
                loss = Loss(_path(document), what, protects=policy in protections, instead=instead)
                yield finding_of(document, loss_problem(document, loss))
    external = [mesh.waypoints.services.get((each.host, each.namespace)) for each in mesh.services if each.external]
    for binding in filter(None, external):
        for policy in binding.policies(mesh.telemetries, mesh.root_namespace):
            if document := documents.get(str(policy)):
                loss = Loss(_path(document), "a Telemetry for external hosts", protects=False)
                yield finding_of(document, loss_problem(document, loss))


def _without_setting(document: Document) -> Iterator[Problem]:
    for index, reference in enumerate(target_refs(document.resource)):
        if reference.kind != "Gateway":
            path = (*_path(document), index) if document.resource.targetRefs else _path(document)
            message = (
                f"meshd has no waypoints, and only they apply policies for a {reference.kind}; use a selector for its "
                f"workloads, or set {SETTING}"
            )
            yield warning(path, message, code=FIELD_NOT_SUPPORTED)


def _needs_http(rule: Rule) -> bool:
    operations = (each.operation for each in rule.to if each.operation is not None)
    sources = (each.source for each in rule.from_ if each.source is not None)
    return (
        any(any((o.hosts, o.notHosts, o.methods, o.notMethods, o.paths, o.notPaths)) for o in operations)
        or any(each.requestPrincipals or each.notRequestPrincipals for each in sources)
        or any(each.key.startswith("request.") for each in rule.when)
    )


def http_rules(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds rules that only a sidecar, and not ztunnel, can check."""
    mesh = context.mesh
    if mesh.waypoints is None:
        return
    workloads = [each for each in context.pods.everything if relies_on_ambient(each, context)]
    for document in context.all(AuthorizationPolicy):
        policy = NamedResource(document.kind, document.namespace, document.name, document.resource)
        if not target_refs(policy.resource) and any(map(_needs_http, policy.resource.rules)):
            selected = (applies_to(policy, each.namespace, each.labels, mesh.root_namespace) for each in workloads)
            yield from findings_of(document, _http_problems(document) if any(selected) else ())


def _http_problems(document: Document) -> Iterator[Problem]:
    for index, rule in enumerate(document.resource.rules):
        if _needs_http(rule):
            message = "sidecars check the conditions on HTTP of this rule; Istio's ztunnel refuses the traffic instead"
            yield HTTP_RULES.problem(("spec", "rules", index), message)


ANALYZERS: Final = (
    Analyzer(
        "meshd.Waypoints",
        "sidecars can carry out the policies for waypoints",
        (NOT_SUPPORTED, NOT_ENFORCED, ACCEPTED),
        waypoint_policies,
    ),
    Analyzer("meshd.AmbientRules", "rules have the same effect as with ztunnel", (HTTP_RULES,), http_rules),
)
