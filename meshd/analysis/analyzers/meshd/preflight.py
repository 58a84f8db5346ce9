"""AuthorizationPolicies that require a token and so also refuse the preflight requests of browsers. Pure.

Before a web page calls another origin, the browser sends a request with the method OPTIONS and without a token. Proxies
check policies before they answer such a request. If a gateway answers it, a policy of the service behind it does not
matter.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, findings_of, meshd_problem
from meshd.analysis.analyzers.index import destinations
from meshd.config.kinds.networking.proxies import Gateway
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level
from meshd.config.kinds.security import Action, AuthorizationPolicy, Rule
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH
from meshd.config.yaml.document import Document

PREFLIGHT: Final = "MD0146"
OPTIONS: Final = frozenset({"OPTIONS", "*"})


def refused_preflights(facts: AnalyzerContext) -> Iterable[Finding]:
    """Finds ALLOW policies whose rules all require a token, and that no rule for OPTIONS accompanies."""
    policies = [
        each
        for each in facts.all(AuthorizationPolicy)
        if each.resource.action is Action.ALLOW and each.annotations.get("istio.io/dry-run") != "true"
    ]
    open_ones = [each for each in policies if any(map(admits_preflights, each.resource.rules))]
    for document in policies:
        index = next((at for at, rule in enumerate(document.resource.rules) if requires_token(rule)), None)
        if index is None or any(_concerns_too(facts, other, document) for other in open_ones):
            continue
        level = _level(facts, document)
        if level is None:
            continue
        problem = meshd_problem(
            PREFLIGHT,
            ("spec", "rules", index),
            "this policy also refuses the CORS preflight requests of browsers, which have no token; if web pages of "
            "other origins send these requests, add a rule with to: [{operation: {methods: [OPTIONS]}}]",
        )
        yield from findings_of(document, [attrs.evolve(problem, level=level)])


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
        (not each.methods or OPTIONS.intersection(each.methods)) and not OPTIONS.intersection(each.notMethods)
        for each in operations
    )


def _selector(document: Document) -> dict[str, str]:
    policy: AuthorizationPolicy = document.resource
    return dict(policy.selector.matchLabels) if policy.selector is not None else {}


def _targets(document: Document) -> frozenset[tuple[str, str]]:
    policy: AuthorizationPolicy = document.resource
    references = (*policy.targetRefs, *((policy.targetRef,) if policy.targetRef is not None else ()))
    return frozenset((each.kind, each.name) for each in references)


def _concerns_too(facts: AnalyzerContext, other: Document, document: Document) -> bool:
    """Whether another policy may allow preflights for the same workloads."""
    if other is document:
        return True
    if other.namespace not in {document.namespace, facts.mesh.root_namespace}:
        return False
    mine, theirs = _targets(document), _targets(other)
    if mine or theirs:
        return bool(mine & theirs)
    both = {**_selector(document), **_selector(other)}
    return both.items() >= _selector(document).items() and both.items() >= _selector(other).items()


def _level(facts: AnalyzerContext, document: Document) -> Level | None:
    """How certain it is that browsers send preflights; None if no browser reaches the policy with one.

    A CORS policy of a route shows that web pages call a service.
    """
    cors = [each for each in facts.all(VirtualService) if any(rule.corsPolicy for rule in each.resource.http)]
    at_gateway = _is_for_gateways(facts, document)
    if at_gateway:
        return Level.WARNING if any(set(each.resource.gateways) - {MESH} for each in cors) else Level.INFO
    selector = _selector(document).items()
    services = {
        service.host
        for service in facts.mesh.services
        if service.selector
        and dict(service.selector).items() >= selector
        and _reaches(facts, document, service.namespace)
    }
    routed = [each for each in facts.all(VirtualService) if services & _hosts_of(facts, each)]
    if any(each in cors and set(each.resource.gateways) - {MESH} for each in routed):
        return None
    if any(each in cors for each in routed):
        return Level.WARNING
    behind_gateway = any(set(each.resource.gateways) - {MESH} for each in routed)
    return Level.INFO if behind_gateway or not facts.all(Gateway) else None


def _is_for_gateways(facts: AnalyzerContext, document: Document) -> bool:
    if any(kind == "Gateway" for kind, _ in _targets(document)):
        return True
    selector = _selector(document).items()
    return bool(selector) and any(each.resource.selector.items() >= selector for each in facts.all(Gateway))


def _reaches(facts: AnalyzerContext, document: Document, namespace: str) -> bool:
    return document.namespace in {namespace, facts.mesh.root_namespace}


def _hosts_of(facts: AnalyzerContext, document: Document) -> set[str]:
    """The hosts to which a VirtualService sends requests."""
    return {facts.hosts.resolve(target.host, document.namespace) for _, target in destinations(document.resource)}
