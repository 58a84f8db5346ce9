"""VirtualServices: unreachable rules, missing destinations and gateways, conflicting hosts, and routes by claims of unverified tokens. Pure.

The search for unreachable rules follows Istio's algorithm exactly. That algorithm misses some cases and sometimes
reports too much: it compares a match on a path prefix with earlier prefixes and their other conditions by the
beginnings of their texts. Source: Istio's ``pkg/config/validation/virtualservice.go``.

Source of the other analyses: ``check_gateways.go``, ``jwtclaimroute.go``, ``conflictingmeshgatewayhosts.go``,
``destinationhosts.go`` and ``destinationrules.go`` in Istio's ``analyzers/virtualservice``.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from operator import itemgetter
from typing import Final, TypeAlias

import attrs

from meshd.analysis.analyzers.context import AnalyzerContext, analyzer, finding_of, for_each
from meshd.analysis.analyzers.fields import http_matches, is_for_sidecars
from meshd.analysis.analyzers.index import EVERYWHERE, WILDCARDS, HostIndex, by_sidecar_host, destinations, exported_to
from meshd.analysis.analyzers.istio.destination_rules import host_workloads
from meshd.config.kinds.fields import StringMatch
from meshd.config.kinds.networking.virtual_service import (
    Destination,
    HTTPMatchRequest,
    HTTPRoute,
    TCPRoute,
    TLSRoute,
    VirtualService,
)
from meshd.config.kinds.problems import ANY_RESOURCE, Level, MissingKind, MissingTarget, Problem, with_paths
from meshd.config.kinds.registry import GATEWAY_API, NETWORKING
from meshd.config.kinds.security import RequestAuthentication
from meshd.config.model.codes import Code
from meshd.config.model.discovery.workloads import selects
from meshd.config.model.findings import Finding
from meshd.config.model.hosts import MESH, NameIndex, resolve
from meshd.config.model.resource import selector_labels
from meshd.config.validation.matches import is_claim
from meshd.config.yaml.document import Document, Key, Origin, Path
from meshd.grouping import first_positions

NOT_FOUND: Final = Code(
    "IST0101",
    "ReferencedResourceNotFound",
    Level.ERROR,
    "A resource refers to a host, subset, port, gateway, selector, Secret or namespace that does not exist.",
    "Correct the name, create the missing resource, or also pass the files that contain it.",
)
CONFLICTING_HOSTS: Final = Code(
    "IST0109",
    "ConflictingMeshGatewayVirtualServiceHosts",
    Level.ERROR,
    "Several VirtualServices have the same host for the same sidecars. Sidecars use only the oldest of them.",
    "Merge them into one, or separate them with exportTo or gateways.",
)
PORT_REQUIRED: Final = Code(
    "IST0112",
    "VirtualServiceDestinationPortSelectorRequired",
    Level.ERROR,
    "A route has a service with several ports as its destination, but no port number.",
    "Set destination.port.number.",
)
UNREACHABLE: Final = Code(
    "IST0130",
    "VirtualServiceUnreachableRule",
    Level.WARNING,
    "Earlier rules of a VirtualService match every request that this rule matches.",
    "Move the rule up, or remove it.",
)
INEFFECTIVE: Final = Code(
    "IST0131",
    "VirtualServiceIneffectiveMatch",
    Level.INFO,
    "An earlier rule of the VirtualService has the same match, or a shorter prefix that includes it.",
    "Put the longer prefix first, or remove the match.",
)
HOST_NOT_IN_GATEWAY: Final = Code(
    "IST0132",
    "VirtualServiceHostNotFoundInGateway",
    Level.WARNING,
    "A VirtualService is bound to a Gateway that serves none of its hosts.",
    "Add the host to a server of the Gateway, or correct the host or the gateway name.",
)
SUBSET_BYPASSED: Final = Code(
    "IST0140",
    "IngressRouteRulesNotAffected",
    Level.WARNING,
    "A VirtualService for a gateway routes to a host without a subset. Another VirtualService routes this host by "
    "subsets, but it applies only to sidecars.",
    "Set the subsets in the VirtualService of the gateway, too.",
)
NOT_AUTHENTICATED: Final = Code(
    "IST0149",
    "JwtClaimBasedRoutingWithoutRequestAuthN",
    Level.ERROR,
    "A route matches JWT claims, but the gateway does not verify tokens.",
    "Create a RequestAuthentication for the gateway's workload.",
)
INTERNAL_GATEWAY: Final = Code(
    "IST0165",
    "ReferencedInternalGateway",
    Level.WARNING,
    "A VirtualService refers to a Gateway that Istio generated from a Gateway of the Gateway API.",
    "Attach an HTTPRoute to the original Gateway instead.",
)
HOST_WITHOUT_GATEWAY: Final = Code(
    "MD0080",
    "HostWithoutGateway",
    Level.WARNING,
    "None of the gateways of a VirtualService serves this host, though they serve its other hosts.",
    "Add the host to a Gateway, or remove it.",
)


@analyzer(
    "schema.ValidationAnalyzer.VirtualService",
    "requests can reach every rule and match of a VirtualService",
    UNREACHABLE,
    INEFFECTIVE,
)
@for_each(VirtualService)
def unreachable_rules(_context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds rules of VirtualServices that are never used, and matches that have no effect."""
    yield from check_reachability(document)


def check_reachability(document: Document) -> Iterator[Problem]:
    """The unused rules and matches of one VirtualService."""
    service: VirtualService = document.resource
    yield from _reachability_problems(service.http, ("spec", "http"))
    yield from _reachability_problems(service.tls, ("spec", "tls"))
    yield from _reachability_problems(service.tcp, ("spec", "tcp"))
    yield from _overlapping_prefixes(service.http)


def _reachability_problems(routes: Sequence[HTTPRoute | TLSRoute | TCPRoute], path: Path) -> Iterator[Problem]:
    """Each message has no more detail than Istio's, so that equal findings are reported only once, as in Istio."""
    first_rule: dict[Hashable, str] = {}
    has_catch_all = False
    for index, route in enumerate(routes):
        rule_path, label = (*path, index), _label(route, index)
        if not route.match:
            if has_catch_all:
                yield _unreachable_rule_problem(
                    rule_path, label, "an earlier rule without matches also matches every request"
                )
            has_catch_all = True
            continue
        if has_catch_all:
            yield _unreachable_rule_problem(rule_path, label, "an earlier rule without matches matches every request")
            continue
        duplicates = 0
        for position, match in enumerate(route.match):
            conditions = _conditions(match)
            first_label = first_rule.setdefault(conditions, "")
            if not first_label:
                first_rule[conditions] = label
                continue
            duplicates += 1
            message = (
                f"match {_label(match, position)} of rule {label} has no effect: rule {first_label} has the same match"
            )
            yield INEFFECTIVE.problem((*rule_path, "match", position), message)
        if duplicates == len(route.match):
            yield _unreachable_rule_problem(rule_path, label, "earlier rules have all its matches")


def _label(part: object, index: int) -> str:
    """The name of a rule or a match, or its index if it has none."""
    name = getattr(part, "name", "")
    return f'"{name}"' if name else str(index)


def _unreachable_rule_problem(path: Path, label: str, reason: str) -> Problem:
    return UNREACHABLE.problem(path, f"rule {label} is never used: {reason}")


def _conditions(match: object) -> Hashable:
    """A match without its name, because the name has no effect."""
    if isinstance(match, HTTPMatchRequest):
        return attrs.evolve(match, name="")
    assert isinstance(match, Hashable)
    return match


@attrs.frozen
class _Prefix:
    """A match with a path prefix. Its other conditions are texts: ``=exact``, ``^prefix``, or "" for all others."""

    rule: int
    match: int
    prefix: str
    port: int
    method: str
    authority: str
    others: tuple[Mapping[str, str], Mapping[str, str], Mapping[str, str]]
    label: str
    """The names of the match and its rule."""


def _overlapping_prefixes(routes: Sequence[HTTPRoute]) -> Iterator[Problem]:
    """Finds matches whose prefix begins with the prefix of an earlier match with similar conditions."""
    seen: dict[str, list[_Prefix]] = {}
    conditions: set[Hashable] = set()
    for index, route in enumerate(routes):
        if not route.match:
            return  # Later rules are unreachable, and another finding already reports that.
        for position, match in enumerate(route.match):
            key = _conditions(match)
            if key in conditions:
                continue
            conditions.add(key)
            prefix = _prefix_of(match, route, index, position)
            if prefix is None:
                continue
            for earlier in _shorter_prefixes(seen, prefix.prefix):
                if _covers(earlier, prefix):
                    yield INEFFECTIVE.problem(
                        ("spec", "http", index, "match", position),
                        f"match {prefix.label} (prefix {prefix.prefix}) is included in the earlier match "
                        f"{earlier.label} (prefix {earlier.prefix})",
                    )
            seen.setdefault(prefix.prefix, []).append(prefix)


def _shorter_prefixes(seen: Mapping[str, list[_Prefix]], path: str) -> list[_Prefix]:
    """The earlier matches whose prefix is a shorter beginning of this path, in their order."""
    found = [each for length in range(1, len(path)) for each in seen.get(path[:length], ())]
    return sorted(found, key=lambda each: (each.rule, each.match))


def _prefix_of(match: HTTPMatchRequest, route: HTTPRoute, rule: int, index: int) -> _Prefix | None:
    if match.uri is None or not match.uri.prefix:
        return None
    others = (
        {name: _condition_text(each) for name, each in match.headers.items()},
        {name: _condition_text(each) for name, each in match.queryParams.items()},
        {name: _condition_text(each) for name, each in match.withoutHeaders.items()},
    )
    method = _condition_text(match.method) or "=GET"
    label = f"{_label(match, index)} of rule {_label(route, rule)}"
    return _Prefix(rule, index, match.uri.prefix, match.port, method, _condition_text(match.authority), others, label)


def _condition_text(match: StringMatch | None) -> str:
    if match is None:
        return ""
    if match.exact:
        return f"={match.exact}"
    return f"^{match.prefix}" if match.prefix else ""


def _covers(earlier: _Prefix, later: _Prefix) -> bool:
    """Whether the earlier match includes the later one by Istio's rules. The later prefix begins with the earlier one."""
    return (
        later.port == earlier.port
        and earlier.method.startswith(later.method)
        and earlier.authority.startswith(later.authority)
        and all(_all_cover(first, other) for first, other in zip(earlier.others, later.others, strict=True))
    )


def _all_cover(earlier: Mapping[str, str], later: Mapping[str, str]) -> bool:
    return earlier.keys() == later.keys() and all(text.startswith(later[name]) for name, text in earlier.items())


INTERNAL_GATEWAY_MARKER = "~istio-autogenerated-k8s-gateway~"
"""Part of the names of Gateways that Istio generates from Gateways of the Gateway API."""


@analyzer(
    "virtualservice.GatewayAnalyzer",
    "gateways of VirtualServices exist and serve their hosts",
    NOT_FOUND,
    HOST_NOT_IN_GATEWAY,
    INTERNAL_GATEWAY,
)
@for_each(VirtualService)
def check_gateways(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds gateways that do not exist, that serve none of the hosts, or that Istio generated."""
    service: VirtualService = document.resource
    for path, name in with_paths(service.gateways, "spec", "gateways"):
        if name == MESH:
            continue
        if INTERNAL_GATEWAY_MARKER in (name.partition("/")[2] or name):
            message = f'"{name}" is a Gateway that Istio generated, so its name may change'
            yield INTERNAL_GATEWAY.problem(path, message, at_value=True)
            continue
        key = gateway_key(name, document.namespace)
        if not _knows_gateway(context, key):
            if any(context.has("Gateway", group, *key) for group in (NETWORKING, GATEWAY_API)):
                continue  # It exists, but it is invalid.
            yield NOT_FOUND.problem(
                path,
                f'there is no gateway "{name}", so these routes have no effect there',
                at_value=True,
                missing=MissingTarget(MissingKind.GATEWAY, "/".join(key)),
            )
        if not any(_serves_host(context, key, host, document.namespace) for host in service.hosts):
            message = (
                f"the gateway {'/'.join(key)} serves no host of this VirtualService ({', '.join(service.hosts)}), so its "
                "routes have no effect there"
            )
            yield HOST_NOT_IN_GATEWAY.problem(path, message, at_value=True)


def without_unknown_hosts(findings: Sequence[Finding]) -> Iterator[Finding]:
    """Istio also reports the hosts of a missing gateway. If another source may have it, its hosts are unknown."""
    missing = {each.origin for each in findings if each.missing and each.missing.kind is MissingKind.GATEWAY}
    return (each for each in findings if each.code != HOST_NOT_IN_GATEWAY.code or each.origin not in missing)


def _knows_gateway(context: AnalyzerContext, key: tuple[str, str]) -> bool:
    """Whether the gateway exists and is readable."""
    return context.derived(_gateway_hosts, key) is not None


def _serves_host(context: AnalyzerContext, key: tuple[str, str], host: str, viewer: str) -> bool:
    """Whether a gateway serves a host, or a part of a wildcard, for VirtualServices of a namespace."""
    index = context.derived(_gateway_hosts, key)
    namespaces = index.overlapping(host) if index is not None else ()
    return any(namespace in {"", "*", viewer} or (namespace == "." and key[0] == viewer) for namespace in namespaces)


def _gateway_hosts(context: AnalyzerContext, key: tuple[str, str]) -> NameIndex[str] | None:
    """The hosts, each with the namespace before its slash ("" for all); None if the gateway does not exist."""
    gateway = context.gateway(*key)
    if gateway is not None:
        split = [host.rpartition("/") for server in gateway.resource.servers for host in server.hosts]
        return NameIndex((host, namespace) for namespace, _, host in split)
    gateway = context.by_key.get(Key(GATEWAY_API, "Gateway", *key))
    return None if gateway is None else NameIndex((each.hostname or "*", "") for each in gateway.resource.listeners)


@analyzer(
    "meshd.HostWithoutGateway",
    "at least one gateway of a VirtualService serves each of its hosts",
    HOST_WITHOUT_GATEWAY,
)
@for_each(VirtualService)
def hosts_without_gateway(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts that none of a VirtualService's gateways serves, although they serve its other hosts."""
    service: VirtualService = document.resource
    if is_for_sidecars(service):
        return
    keys = [gateway_key(name, document.namespace) for name in service.gateways]
    unserved = [
        host for host in service.hosts if not any(_serves_host(context, key, host, document.namespace) for key in keys)
    ]
    if len(unserved) == len(service.hosts) or not all(_knows_gateway(context, key) for key in keys):
        return
    positions = first_positions(service.hosts)
    for host in unserved:
        path = ("spec", "hosts", positions[host])
        message = f"no gateway of this VirtualService ({', '.join(service.gateways)}) serves {host}: add the host to a Gateway, or remove it"
        yield HOST_WITHOUT_GATEWAY.problem(path, message, at_value=True)


def gateway_key(name: str, namespace: str) -> tuple[str, str]:
    """The namespace and name of a gateway from its name in a VirtualService."""
    prefix, slash, short_name = name.rpartition("/")
    if slash:
        return (namespace if prefix == "." else prefix, short_name)
    parts = name.split(".")
    if len(parts) > 2 and parts[2] == "svc":
        return (parts[1], parts[0])
    return (namespace, name)


@analyzer(
    "virtualservice.JWTClaimRouteAnalyzer",
    "claims that routes use come from a verified token",
    NOT_AUTHENTICATED,
    delayed=True,
)
@for_each(VirtualService)
def check_claim_routes(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds claims in matches for gateways whose workloads verify no tokens."""
    path, name = next(_claim_matches(document.resource), ((), ""))
    for written in document.resource.gateways if name else ():
        key = gateway_key(written, document.namespace)
        gateway = context.gateway(*key)
        if written == MESH or gateway is None:
            continue
        for workload in context.pods.select(gateway.resource.selector):
            namespaces = (context.mesh.root_namespace, workload.namespace)
            verifying = (each.resource for each in context.all(RequestAuthentication) if each.namespace in namespaces)
            if not any(selects(selector_labels(each).items(), workload.labels) for each in verifying):
                yield NOT_AUTHENTICATED.problem(
                    path,
                    f"the route matches {name} at {'/'.join(key)}, but no RequestAuthentication verifies tokens for "
                    f"its workload {workload.namespace}/{workload.name}, so the claim is never present",
                    missing=ANY_RESOURCE,
                )


def _claim_matches(service: VirtualService) -> Iterator[tuple[Path, str]]:
    for path, match in http_matches(service):
        for field in ("headers", "withoutHeaders"):
            yield from (((*path, field, name), name) for name in getattr(match, field) if is_claim(name.lower()))


def _has_export_list(document: Document) -> Iterable[Hashable]:
    return () if exported_to(document.resource.exportTo, document.namespace) == [EVERYWHERE] else (None,)


@analyzer(
    "virtualservice.ConflictingMeshGatewayHostsAnalyzer",
    "VirtualServices for the same sidecars do not share a host",
    CONFLICTING_HOSTS,
)
def conflicting_hosts(context: AnalyzerContext) -> Iterable[Finding]:
    """Finds hosts that two VirtualServices define for the sidecars of one namespace.

    It reports each VirtualService once. Two VirtualServices that all namespaces see conflict only if the host is
    exactly the same. One that only some namespaces see also conflicts with a global one if a wildcard of either
    matches the other's host.
    """
    claims: dict[tuple[str, str], list[tuple[Document, int]]] = {}
    by_host = context.by(by_sidecar_host, VirtualService)
    has_overlaps = by_host.has(WILDCARDS) and context.by(_has_export_list, VirtualService).has()
    for document in context.all(VirtualService) if has_overlaps else by_host.shared():
        service: VirtualService = document.resource
        if not is_for_sidecars(service):
            continue
        for index, written in enumerate(service.hosts):
            host = resolve(written, document.namespace)
            for scope in exported_to(service.exportTo, document.namespace):
                claims.setdefault((scope, host), []).append((document, index))
    public = NameIndex((host, claimants) for (scope, host), claimants in claims.items() if scope == EVERYWHERE)
    reported: set[Origin] = set()
    for (scope, host), claimants in sorted(claims.items(), key=itemgetter(0)):
        wider = [] if scope == EVERYWHERE else [claim for each in public.overlapping(host) for claim in each]
        conflicting = {document.key: document for document, _ in (*claimants, *wider)}
        for document, index in sorted((*claimants, *wider), key=_claim_sort_key) if len(conflicting) > 1 else ():
            if document.origin not in reported:
                reported.add(document.origin)
                names = ", ".join(sorted(each.qualified_name for each in conflicting.values()))
                message = (
                    f"{names} all define {host} for the same sidecars, which use only the oldest of them: merge them"
                )
                yield finding_of(document, CONFLICTING_HOSTS.problem(("spec", "hosts", index), message))


def _claim_sort_key(claim: tuple[Document, int]) -> tuple[Origin, int]:
    return claim[0].origin, claim[1]


@analyzer(
    "virtualservice.DestinationHostAnalyzer",
    "destinations of VirtualServices exist and are unambiguous",
    NOT_FOUND,
    PORT_REQUIRED,
    SUBSET_BYPASSED,
)
@for_each(VirtualService)
def check_destination_hosts(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds hosts and ports that do not exist, missing port numbers, and subsets that do not apply at a gateway."""
    yield from _check_each_destination(context, document, _check_host)
    if any(name != MESH for name in document.resource.gateways):
        yield from _bypassed_subsets(context, document)


@analyzer("virtualservice.DestinationRuleAnalyzer", "subsets in VirtualServices are defined", NOT_FOUND)
@for_each(VirtualService)
def check_destination_subsets(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds subsets that no DestinationRule defines."""
    yield from _check_each_destination(context, document, _check_subset)


DestinationCheck: TypeAlias = Callable[[AnalyzerContext, Document, Destination, Path], Iterator[Problem]]


def _check_each_destination(context: AnalyzerContext, document: Document, check: DestinationCheck) -> Iterator[Problem]:
    """The problems of each destination.

    Istio has no line numbers for ``mirrors``, so it reports equal problems of them once.
    """
    reported: set[str] = set()
    for path, destination in destinations(document.resource):
        for problem in check(context, document, destination, path):
            if "mirrors" not in path:
                yield problem
            elif problem.message not in reported:
                reported.add(problem.message)
                yield problem


def _check_host(context: AnalyzerContext, document: Document, target: Destination, path: Path) -> Iterator[Problem]:
    listed_host = context.istio_hosts.find(target.host, document)
    if listed_host is None:
        # Istio has another message for mirrors, but the meaning is the same.
        hidden = context.hosts.hidden_reason(resolve(target.host, document.namespace), document.namespace)
        message, missing = f"{hidden}; until then, {_effect_text(path)}", None
        if not hidden:
            host = resolve(target.host, document.namespace)
            similar = context.hosts.similar(host)
            hint = _host_hint(context.hosts, target.host, document.namespace, similar)
            message = f'no service has the host "{target.host}"{hint}: {_effect_text(path)}'
            missing = MissingTarget(MissingKind.HOST, host, similar)
        yield NOT_FOUND.problem((*path, "host"), message, at_value=True, missing=missing)
        return
    if listed_host.ports is None:
        return
    listed = ", ".join(str(number) for number in sorted(listed_host.ports))
    if target.port is not None:
        if target.port.number not in listed_host.ports:
            others = f", only {listed}" if listed else ""
            message = f"{target.host} has no port {target.port.number}{others}: {_effect_text(path)}"
            yield NOT_FOUND.problem((*path, "port", "number"), message, at_value=True)
    elif len(listed_host.ports) > 1 and listed_host.written:
        yield PORT_REQUIRED.problem(
            (*path, "host"), f"{target.host} has several ports ({listed}): set destination.port.number", at_value=True
        )


def _effect_text(path: Path) -> str:
    """What happens to requests for a missing destination at this path."""
    mirrored = "mirror" in path or "mirrors" in path
    return "the proxy cannot mirror requests to it, so the copies are lost" if mirrored else "requests for it get 503"


def _hosts_with_subset_routes(document: Document) -> Iterable[Hashable]:
    """The own hosts that a VirtualService routes by subsets."""
    service: VirtualService = document.resource
    routed = {each.destination.host for route in service.http for each in route.route if each.destination.subset}
    return routed.intersection(service.hosts)


def _bypassed_subsets(context: AnalyzerContext, document: Document) -> Iterator[Problem]:
    """Finds routes of a gateway to a host whose subsets another VirtualService selects, but only for sidecars."""
    for index, route in enumerate(document.resource.http):
        for position, each in enumerate(route.route):
            if each.destination.subset:
                continue
            for other in context.by(_hosts_with_subset_routes, VirtualService).get(each.destination.host):
                if other is document or _subsets_select_all(context, other, each.destination.host):
                    continue
                yield SUBSET_BYPASSED.problem(
                    ("spec", "http", index, "route", position, "destination", "host"),
                    f"the subsets that VirtualService {other.qualified_name} selects for this host do not "
                    "apply to requests from a gateway: set the subset here",
                    at_value=True,
                )


def _host_hint(index: HostIndex, written: str, namespace: str, similar: str) -> str:
    """A remark about an unknown host."""
    host = resolve(written, namespace)
    other = similar or index.named(written.partition(".")[0])
    if not other:
        return f" (that is {host})" if host != written else ""
    if hidden := index.hidden_reason(other, namespace):
        return f" ({hidden})"
    if similar:
        return f" (did you mean {similar}?)"
    return f" (the service with this name is {other})"


def _check_subset(context: AnalyzerContext, document: Document, target: Destination, path: Path) -> Iterator[Problem]:
    host = resolve(target.host, document.namespace)
    if target.subset and not context.hosts.has_subset(host, target.subset):
        yield NOT_FOUND.problem(
            (*path, "subset"),
            f'no DestinationRule defines the subset "{target.subset}" of {target.host}: {_effect_text(path)}',
            at_value=True,
            missing=None if context.hosts.has_subsets(host) else ANY_RESOURCE,
        )


def _subsets_select_all(context: AnalyzerContext, document: Document, written: str) -> bool:
    """Whether each subset that a VirtualService selects for a host contains all existing workloads."""
    host = resolve(written, document.namespace)
    workloads = host_workloads(context, host).labels
    chosen = {
        each.destination.subset
        for route in document.resource.http
        for each in route.route
        if each.destination.host == written
    }
    labels = [context.hosts.subset_labels(host, subset) for subset in chosen]
    return bool(workloads) and all(
        each is not None and all(selects(each.items(), workload) for workload in workloads) for each in labels
    )
