"""Subsets and routes that the compiler refuses, because a service would get too many copies of them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, for_each
from meshd.analysis.analyzers.fields import is_for_sidecars
from meshd.analysis.analyzers.index import SortedLabels, rule_host
from meshd.config.compiler.copies import LIMITS, count_routes, has_too_many_routes, has_too_many_subsets, needs_copies
from meshd.config.kinds.networking.destination_rule import DestinationRule
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.kinds.problems import Level, Problem
from meshd.config.kinds.registry import NETWORKING
from meshd.config.model.codes import Code
from meshd.config.model.discovery.services import Service
from meshd.config.model.hosts import is_wildcard
from meshd.config.model.mesh import named_resource
from meshd.config.model.routing.delegates import Rule, merge_virtual_service
from meshd.config.yaml.document import Document, Key

TOO_MANY_COPIES: Final = Code(
    "MD0173",
    "TooManyCopies",
    Level.ERROR,
    "Subsets or routes, times the ports and hosts of their service, exceed a limit. Their traffic is refused.",
    "Use fewer subsets or matches, or split the service.",
    only_unsupported=True,
)


@analyzer("meshd.SubsetCopies", "subsets times ports stay within their limit", TOO_MANY_COPIES)
@for_each(DestinationRule)
def check_subset_copies(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds the first service that loses the subsets of a rule."""
    rule: DestinationRule = document.resource
    if not rule.subsets:
        return
    labels = () if rule.workloadSelector is None else tuple(sorted(rule.workloadSelector.matchLabels.items()))
    viewers = sorted({document.namespace, *rule.exportTo} - {".", "*"})
    for service in _services(context, (rule_host(document),)):
        refused = (context.derived(_refused_rules, service, each, labels) for each in viewers)
        if any((document.namespace, document.name) in each for each in refused):
            yield TOO_MANY_COPIES.problem(
                ("spec", "subsets"),
                f"routes to the subsets of {service.host} fail, because subsets times ports times hosts is more than "
                f"{LIMITS.subsets:,}: use fewer subsets, or split the service",
            )
            return


def _refused_rules(
    context: AnalyzerContext, service: Service, viewer: str, labels: SortedLabels
) -> frozenset[tuple[str, str]]:
    rules = context.hosts.rules_for(service, viewer, labels)
    refused = rules if has_too_many_subsets(service, rules) else ()
    return frozenset((each.namespace, each.name) for each in refused)


@analyzer("meshd.RouteCopies", "routes times ports stay within their limit", TOO_MANY_COPIES)
@for_each(VirtualService)
def check_route_copies(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds the first service whose traffic sidecars refuse."""
    if document.key in context.invalid or not is_for_sidecars(document.resource):
        return
    if (rule := _with_delegates(context, document)) is None:
        return
    count = count_routes(rule)
    for service in _services(context, count.hosts):
        if has_too_many_routes(service, count):
            yield TOO_MANY_COPIES.problem(
                ("spec", "hosts"),
                f"sidecars refuse the traffic of {service.host}, because matches times ports times hosts is more than "
                f"{LIMITS.routes:,}: use fewer matches, give them a port, or split the service",
            )
            return


def _with_delegates(context: AnalyzerContext, document: Document) -> Rule | None:
    default = context.mesh.config.defaultVirtualServiceExportTo
    references = (each.delegate for each in document.resource.http if each.delegate is not None)
    keys = (Key(NETWORKING, document.kind, each.namespace or document.namespace, each.name) for each in references)
    found = filter(None, (context.by_key.get(key) for key in keys if key not in context.invalid))
    delegates = {
        (each.namespace, each.name): named_resource(each, default) for each in found if not each.resource.hosts
    }
    return merge_virtual_service(named_resource(document, default), delegates)


def _services(context: AnalyzerContext, hosts: Iterable[str]) -> Iterator[Service]:
    for host in hosts:
        covered = context.hosts.covered(host) if is_wildcard(host) else []
        yield from filter(needs_copies, (*context.hosts.services(host), *covered))
