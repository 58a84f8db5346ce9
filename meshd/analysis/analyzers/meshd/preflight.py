"""AuthorizationPolicies that require a token and so also refuse the preflight requests of browsers. Pure.

Before a web page calls another origin, the browser sends a request with the method OPTIONS and without a token. Proxies
check policies before they answer such a request. If a gateway answers it, a policy of the service behind it does not
matter.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of
from meshd.analysis.analyzers.index import destinations
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.kinds.security import Action, AuthorizationPolicy, Rule
from meshd.config.model.codes import Code
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH, resolve
from meshd.config.model.resource import selector_labels, target_refs
from meshd.config.yaml.document import Document

PREFLIGHT: Final = Code(
    "MD0146",
    "PreflightRefused",
    Level.WARNING,
    "A policy allows only requests with a token. Before a web page calls another origin, the browser sends a "
    "preflight request (OPTIONS) without a token, and gets 403. The level is Info if no route has a corsPolicy.",
    "Add a rule that allows the method OPTIONS, if web pages of other origins call the service.",
)


PREFLIGHT_METHODS: Final = frozenset({"OPTIONS", "*"})


@analyzer("meshd.Preflights", "policies that require a token allow the preflight requests of browsers", PREFLIGHT)
def refused_preflights(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds ALLOW policies whose rules all require a token, and that no rule for OPTIONS accompanies."""
    policies = [
        each
        for each in context.all(AuthorizationPolicy)
        if each.resource.action is Action.ALLOW and each.annotations.get("istio.io/dry-run") != "true"
    ]
    permissive = [each for each in policies if any(map(admits_preflights, each.resource.rules))]
    for document in policies:
        index = next((at for at, rule in enumerate(document.resource.rules) if requires_token(rule)), None)
        if index is None or any(_overlaps(context, other, document) for other in permissive):
            continue
        level = _finding_level(context, document)
        if level is None:
            continue
        problem = PREFLIGHT.problem(
            ("spec", "rules", index),
            "this policy also refuses the CORS preflight requests of browsers, which have no token; if web pages of "
            "other origins send these requests, add a rule with to: [{operation: {methods: [OPTIONS]}}]",
            level=level,
        )
        yield finding_of(document, problem)


def requires_token(rule: Rule) -> bool:
    """Whether a rule only allows requests with a verified token."""
    sources = [each.source for each in rule.from_ if each.source is not None]
    if sources and all(source.requestPrincipals for source in sources):
        return True
    return any(condition.key.startswith("request.auth.") and condition.values for condition in rule.when)


def admits_preflights(rule: Rule) -> bool:
    """Whether a rule may allow a request with the method OPTIONS and without a token."""
    if requires_token(rule):
        return False
    operations = [each.operation for each in rule.to if each.operation is not None]
    return not operations or any(
        (not each.methods or PREFLIGHT_METHODS.intersection(each.methods))
        and not PREFLIGHT_METHODS.intersection(each.notMethods)
        for each in operations
    )


def _targets(document: Document) -> frozenset[tuple[str, str]]:
    return frozenset((each.kind, each.name) for each in target_refs(document.resource))


def _overlaps(context: AnalyzerContext, other: Document, document: Document) -> bool:
    """Whether another policy may allow preflights for the same workloads."""
    if other is document:
        return True
    if other.namespace not in {document.namespace, context.mesh.root_namespace}:
        return False
    targets, other_targets = _targets(document), _targets(other)
    if targets or other_targets:
        return bool(targets & other_targets)
    labels = selector_labels(document.resource)
    return all(labels.get(name, value) == value for name, value in selector_labels(other.resource).items())


def _finding_level(context: AnalyzerContext, document: Document) -> Level | None:
    """How certain it is that browsers send preflights; None if no browser reaches the policy with one.

    A CORS policy of a route shows that web pages call a service.
    """
    cors = [each for each in context.all(VirtualService) if any(rule.corsPolicy for rule in each.resource.http)]
    if _is_for_gateways(context, document):
        return Level.WARNING if any(set(each.resource.gateways) - {MESH} for each in cors) else Level.INFO
    selector = selector_labels(document.resource).items()
    services = {
        service.host
        for service in context.mesh.services
        if service.selector
        and dict(service.selector).items() >= selector
        and document.namespace in {service.namespace, context.mesh.root_namespace}
    }
    routed = [each for each in context.all(VirtualService) if services & _destination_hosts(each)]
    if any(each in cors and set(each.resource.gateways) - {MESH} for each in routed):
        return None
    if any(each in cors for each in routed):
        return Level.WARNING
    behind_gateway = any(set(each.resource.gateways) - {MESH} for each in routed)
    return Level.INFO if behind_gateway or not context.all(Gateway) else None


def _is_for_gateways(context: AnalyzerContext, document: Document) -> bool:
    if any(kind == "Gateway" for kind, _ in _targets(document)):
        return True
    selector = selector_labels(document.resource).items()
    return bool(selector) and any(each.resource.selector.items() >= selector for each in context.all(Gateway))


def _destination_hosts(document: Document) -> set[str]:
    return {resolve(target.host, document.namespace) for _, target in destinations(document.resource)}
