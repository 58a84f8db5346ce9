"""DestinationRules: unused or invisible subsets, rules that are merged or ignored, port settings that replace others, and outlier detection without effect. Pure.

Envoy ejects an endpoint only if the share of ejected endpoints then stays within the percentage. Source: Envoy's
``ejectHost``.

``portLevelSettings`` replace all four blocks for their port. Source: Istio's
``networking/util.GetPortLevelTrafficPolicy``.

Source for merged rules, and for the namespaces in which a rule is searched: Istio's
``pilot/pkg/model/destination_rule.go`` (``mergeDestinationRule``) and ``push_context.go``.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator, Mapping
from math import ceil
from typing import Final

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.index import destinations, rule_host
from meshd.analysis.analyzers.meshd.visibility import client_namespaces
from meshd.config.compiler.clusters import outlier_detection
from meshd.config.kinds.networking.destination_rule import (
    ClientTLSmode,
    DestinationRule,
    LoadBalancerSettings,
    OutlierDetection,
    TrafficPolicy,
)
from meshd.config.kinds.networking.proxies import Gateway, ServerTLSmode
from meshd.config.kinds.networking.virtual_service import Destination, VirtualService
from meshd.config.kinds.problems import Level, Problem
from meshd.config.model import hosts
from meshd.config.model.codes import Code
from meshd.config.model.discovery.localities import Locality, matches_locality, split_locality
from meshd.config.model.discovery.services import Source
from meshd.config.model.findings import Finding
from meshd.config.yaml.document import Document, Path

SUBSET_UNUSED: Final = Code(
    "MD0033",
    "SubsetUnused",
    Level.INFO,
    "A subset has no route, although other subsets of its host have one.",
    "Remove the subset, or add a route to it.",
)
MERGED: Final = Code(
    "MD0034",
    "DestinationRulesMerged",
    Level.WARNING,
    "Several DestinationRules of one namespace have the same host. Only the first trafficPolicy applies, and of each "
    "subset only the first definition.",
    "Merge them into one rule. The first rule is the oldest, or else the first by name.",
)
SUBSET_NOT_VISIBLE: Final = Code(
    "MD0047",
    "SubsetNotVisible",
    Level.WARNING,
    "Callers do not use the DestinationRule that defines a subset: it is not visible to them, or another rule takes "
    "precedence.",
    "Define the subset in the DestinationRule that applies to these callers, or export the rule that defines it.",
)
NEVER_EJECTS: Final = Code(
    "MD0094",
    "NobodyEjected",
    Level.INFO,
    "Outlier detection may eject only a percentage of the endpoints, by default 10 %. With fewer than ten endpoints, this "
    "is less than one.",
    "Set maxEjectionPercent, for example to 50, or to 100 if no response is better than a failing server.",
)
NO_FAILOVER: Final = Code(
    "MD0237",
    "DistributeWithoutFailover",
    Level.INFO,
    "A DestinationRule has outlier detection, but distributes all requests to one locality. The other localities get no "
    "requests, even if this one fails.",
    "Give another locality a share, or replace distribute with failover or failoverPriority.",
)
NOT_INHERITED: Final = Code(
    "MD0096",
    "PortWithoutSettings",
    Level.INFO,
    "A port has its own settings in a DestinationRule, so the rule's other settings do not apply to it. It is a "
    "warning if the port loses the TLS mode SIMPLE or MUTUAL.",
    "Repeat the settings that the port needs in its portLevelSettings.",
)


@analyzer(
    "meshd.Ejections",
    "outlier detection can eject at least one endpoint, and other localities can take over",
    NEVER_EJECTS,
    NO_FAILOVER,
    delayed=True,
)
@for_each(DestinationRule)
def ineffective_outlier_detection(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts with so few endpoints that the percentage is less than one of them."""
    rule: DestinationRule = document.resource
    if rule.trafficPolicy is None:
        return
    host = rule_host(document)
    localities = _endpoint_localities(context, host)
    for path, settings, balancer in _outlier_detection_blocks(rule.trafficPolicy):
        shares = _shares(context, balancer or LoadBalancerSettings())
        # With ``distribute``, a proxy has only the endpoints of the listed localities.
        counts = [sum(any(matches_locality(each, name) for name in to) for each in localities) for to in shares]
        for to, reached in zip(shares, counts, strict=True):
            if len(to) == 1 and reached < len(localities):
                yield NO_FAILOVER.problem(
                    path,
                    f"there is no failover: distribute sends all requests to {next(iter(to))}, even if all its endpoints "
                    "fail; give another locality a share, or use failover",
                )
        percent = outlier_detection(settings).max_ejection_percent
        # It is better not to eject the only endpoint.
        count = min((each for each in counts or [len(localities)] if each > 1), default=0)
        if count and count * percent < 100:
            setting = "maxEjectionPercent is" if settings.maxEjectionPercent else "maxEjectionPercent defaults to"
            yield NEVER_EJECTS.problem(
                path,
                f"outlier detection can never eject an endpoint of {host}: {setting} {percent}, which is less than "
                f"one of {count} endpoints; set at least {ceil(100 / count)}",
            )


def _shares(context: AnalyzerContext, balancer: LoadBalancerSettings) -> list[Mapping[str, int]]:
    """The percentages by locality, for each entry of ``distribute`` that applies."""
    setting = balancer.localityLbSetting or context.mesh.config.localityLbSetting
    applies = setting.enabled is not False and balancer.zoneAwareLbSetting is None
    return [each.to for each in setting.distribute] if applies else []


def _endpoint_localities(context: AnalyzerContext, host: str) -> list[Locality]:
    """The locality of each endpoint at the host's port with the most; none if they are only known from DNS."""
    ports = [
        port
        for service in context.mesh.by_host.get(host, ())
        if service.source is Source.WORKLOADS
        for port in context.mesh.backends.get((host, service.namespace), ())
    ]
    return [split_locality(each.locality) for each in max((backends for _, backends in ports), key=len, default=())]


def _outlier_detection_blocks(
    policy: TrafficPolicy,
) -> Iterator[tuple[Path, OutlierDetection, LoadBalancerSettings | None]]:
    path: Path = ("spec", "trafficPolicy")
    if policy.outlierDetection is not None:
        yield (*path, "outlierDetection"), policy.outlierDetection, policy.loadBalancer
    for index, setting in enumerate(policy.portLevelSettings):
        if setting.outlierDetection is not None:
            yield (
                (*path, "portLevelSettings", index, "outlierDetection"),
                setting.outlierDetection,
                setting.loadBalancer,
            )


@analyzer("meshd.PortSettings", "no port loses settings because it has its own", NOT_INHERITED)
@for_each(DestinationRule)
def check_port_inheritance(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds TLS, circuit breakers, outlier detection and hashes that do not apply to ports with their own settings."""
    rule: DestinationRule = document.resource
    policy = rule.trafficPolicy
    if policy is not None:
        yield from _check_port_settings((policy,), policy, ("spec", "trafficPolicy"))
    for index, subset in enumerate(rule.subsets):
        if subset.trafficPolicy is not None:
            inherited = (subset.trafficPolicy, *([policy] if policy is not None else []))
            yield from _check_port_settings(
                inherited, subset.trafficPolicy, ("spec", "subsets", index, "trafficPolicy")
            )


def _check_port_settings(inherited: tuple[TrafficPolicy, ...], policy: TrafficPolicy, path: Path) -> Iterator[Problem]:
    mode = next((each.tls.mode for each in inherited if each.tls is not None), None)
    for index, settings in enumerate(policy.portLevelSettings):
        if mode in (ClientTLSmode.SIMPLE, ClientTLSmode.MUTUAL) and settings.tls is None and settings.port is not None:
            yield NOT_INHERITED.problem(
                (*path, "portLevelSettings", index),
                f"calls to port {settings.port.number} can leave unencrypted, because the settings of a port replace "
                "all others, including tls; repeat tls here, or set the mode that this port needs",
                level=Level.WARNING,
            )
        omitted = [name for name in _important_blocks(inherited) if getattr(settings, name) is None]
        if omitted and settings.port is not None:
            yield NOT_INHERITED.problem(
                (*path, "portLevelSettings", index),
                f"port {settings.port.number} does not use the {' and the '.join(omitted)} of the other ports, "
                "because the settings of a port replace all others; repeat them here if the port needs them",
            )


def _important_blocks(inherited: tuple[TrafficPolicy, ...]) -> Iterator[str]:
    """The blocks whose omission matters.

    Simple load balancing is not among them, because its algorithms are similar.
    """
    if any(each.connectionPool is not None for each in inherited):
        yield "connectionPool"
    if any(each.outlierDetection is not None for each in inherited):
        yield "outlierDetection"
    if any(each.loadBalancer is not None and each.loadBalancer.consistentHash is not None for each in inherited):
        yield "loadBalancer"


def _by_namespace_and_host(document: Document) -> Iterable[Hashable]:
    return ((document.namespace, rule_host(document)),)


@analyzer("meshd.DestinationRulesTogether", "no DestinationRule overrides another one of the same host", MERGED)
def overridden_destination_rules(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds settings of DestinationRules that do not apply, because an earlier rule of the same host has priority."""
    groups: dict[tuple[str, str, tuple[str, ...]], list[Document]] = {}
    for document in context.by(_by_namespace_and_host, DestinationRule).shared():
        rule: DestinationRule = document.resource
        if rule.workloadSelector is None:
            host = rule_host(document)
            groups.setdefault((document.namespace, host, tuple(sorted(rule.exportTo))), []).append(document)
    for (_, host, _), documents in groups.items():
        if len(documents) > 1:
            yield from _merge_findings(host, sorted(documents, key=lambda each: each.age_key))


def _merge_findings(host: str, documents: list[Document]) -> Iterator[Finding]:
    policy: Document | None = None
    subsets: dict[str, Document] = {}
    for document in documents:
        rule: DestinationRule = document.resource
        if rule.trafficPolicy is not None and policy is not None:
            yield _ignored_setting(document, ("spec", "trafficPolicy"), "this trafficPolicy", host, policy)
        policy = policy or (document if rule.trafficPolicy is not None else None)
        for index, subset in enumerate(rule.subsets):
            first = subsets.setdefault(subset.name, document)
            if first is not document:
                yield _ignored_setting(document, ("spec", "subsets", index), f'the subset "{subset.name}"', host, first)


def _ignored_setting(document: Document, path: Path, setting: str, host: str, first: Document) -> Finding:
    message = (
        f"{setting} does not apply: DestinationRule {first.qualified_name} ({first.origin}) has the same "
        f"host {host}, already defines it and has priority (older, or first by name); merge the two"
    )
    return finding_of(document, MERGED.problem(path, message))


@analyzer("meshd.UnusedSubsets", "every subset has a route", SUBSET_UNUSED, delayed=True)
def unused_subsets(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds subsets without a route, if other subsets of the host have routes."""
    passthrough = any(
        server.tls is not None and server.tls.mode is ServerTLSmode.AUTO_PASSTHROUGH
        for document in context.all(Gateway)
        for server in document.resource.servers
    )
    if passthrough or context.has_unreadable("VirtualService", "Gateway"):
        return  # Such a gateway forwards to every subset, by server name.
    used: dict[str, set[str]] = {}
    for document in context.all(VirtualService):
        for _, target in destinations(document.resource):
            if target.subset:
                used.setdefault(hosts.resolve(target.host, document.namespace), set()).add(target.subset)
    for document in context.all(DestinationRule):
        host = rule_host(document)
        for index, subset in enumerate(document.resource.subsets):
            if host in used and subset.name not in used[host]:
                unused = f'no route uses the subset "{subset.name}", although other subsets of {host} have routes'
                problem = SUBSET_UNUSED.problem(("spec", "subsets", index), f"{unused}: remove it, or add a route")
                yield finding_of(document, problem)


def _visible_rules(context: AnalyzerContext, host: str, viewer: str) -> list[tuple[str, set[str]]] | None:
    """The rules that apply to a host in a namespace, by name, with their subsets; None if the host is not visible."""
    service = context.mesh.service(host, viewer)
    if service is None:
        return None
    rules = context.hosts.rules_for(service, viewer, ())
    return [(f"{rule.namespace}/{rule.name}", {subset.name for subset in rule.resource.subsets}) for rule in rules]


def _private_subsets(document: Document) -> Iterable[Hashable]:
    """The namespace with each subset, if the rule is only for some of its workloads."""
    rule: DestinationRule = document.resource
    return () if rule.workloadSelector is None else [(document.namespace, subset.name) for subset in rule.subsets]


def _invalid_subsets(context: AnalyzerContext) -> set[tuple[str, str]]:
    """The hosts and subsets of rejected rules. Another finding reports their problems."""
    invalid = (each for each in context.all(DestinationRule) if each.key in context.invalid)
    return {(rule_host(each), subset.name) for each in invalid for subset in each.resource.subsets}


@analyzer("meshd.UnseenSubsets", "callers see the DestinationRule that defines a subset", SUBSET_NOT_VISIBLE)
@for_each(VirtualService)
def invisible_subsets(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds subsets whose DestinationRule is not visible to the caller, or does not have priority."""
    for path, target in () if context.has_unreadable("DestinationRule") else destinations(document.resource):
        if target.subset:
            yield from _check_subset_visibility(context, document, target, path)


def _check_subset_visibility(
    context: AnalyzerContext, document: Document, target: Destination, path: Path
) -> Iterator[Problem]:
    host = hosts.resolve(target.host, document.namespace)
    if hosts.is_wildcard(host) or (context.invalid and (host, target.subset) in context.derived(_invalid_subsets)):
        return
    if not context.hosts.has_subset(host, target.subset):
        return
    for viewer in client_namespaces(context, document, path):
        rules = context.derived(_visible_rules, host, viewer)
        if (
            rules is None
            or any(target.subset in subsets for _, subsets in rules)
            or context.by(_private_subsets, DestinationRule).has((viewer, target.subset))
        ):
            continue
        names = " and ".join(name for name, _ in rules)
        reason = (
            f"there, DestinationRule {names} applies to {host} and does not define this subset: a rule in "
            "the caller's namespace replaces the service's own; define the subset there, too"
            if rules
            else "the DestinationRule that defines it is not visible there: proxies search for a rule in the "
            f"caller's namespace, then in the service's, then in {context.mesh.root_namespace}, and it must be "
            "exported; move or export it"
        )
        yield SUBSET_NOT_VISIBLE.problem(
            (*path, "subset"),
            f'callers in namespace {viewer} get 503 for the subset "{target.subset}": {reason}',
            at_value=True,
        )
        return
