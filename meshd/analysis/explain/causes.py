"""The resources that cause a proxy's decision: rules that the proxy did not receive, mTLS settings and Telemetries. Pure.

The snapshot does not contain rules that the compiler removed, so this module reads the VirtualServices.

The snapshot contains the mTLS mode of a connection. This module adds the origin of the mode: a field of a
DestinationRule on the client's side, or of a PeerAuthentication on the server's side.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration, find_cluster, first_resource_name
from meshd.analysis.explain.decision import ConnectionSecurity, Decision, DecisionStep, Server, Verdict
from meshd.analysis.explain.first_hop import DecidingProxy
from meshd.analysis.explain.request import Call, Tls
from meshd.config.compiler.policies.selection import telemetries_for
from meshd.config.compiler.routes.matches import MatchContext, match_applies
from meshd.config.compiler.servers import merge_servers, servers_of
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.networking.destination_rule import DestinationRule, TrafficPolicy
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRoute, VirtualService
from meshd.config.kinds.security import MutualTLSMode
from meshd.config.model.hosts import MESH, covers, gateway_name, is_visible, resolve
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.replacement import (
    replaced_namespace,
    selects_labels,
)
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import gateways_of
from meshd.config.yaml.document import Path, parse_path
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import LogTarget, Measures, Snapshot
from meshd.protocol.snapshot.route import VirtualHost

Origins = tuple[tuple[str, int], ...]

MAX_UNUSED_RESOURCES: Final = 20
"""The maximum number of reported VirtualServices without effect."""


@attrs.frozen
class OmittedRule:
    """A rule that this proxy did not get. ``position`` is its index in the VirtualService that has the host."""

    root: str
    position: int
    step: DecisionStep


def omitted_rules(
    config: MeshConfiguration, scope: ProxyAttributes, host: VirtualHost, port: int
) -> tuple[tuple[OmittedRule, ...], tuple[DecisionStep, ...]]:
    """Finds rules without a route in a virtual host, although they have its hosts.

    Returns:
        The missing rules of VirtualServices that have routes here, and one
        step for each VirtualService that has none.
    """
    present = {(route.origin.resource, route.origin.rule) for route in host.routes}
    # A gateway may listen on another port than its server has. Rules use the server's port.
    suffix = host.name.rpartition(":")[2]
    context = MatchContext(
        int(suffix) if suffix.isdecimal() else port, proxy_gateway_names(config, scope), scope.namespace, scope.labels
    )
    rules: list[OmittedRule] = []
    unused: list[NamedResource[VirtualService]] = []
    winner = ""
    for virtual_service in config.mesh.virtual_services:
        origins = origins_of(virtual_service)
        if present.intersection(origins):
            winner = winner or str(virtual_service)
            rules += _omitted_rules_of(virtual_service, origins, present, context)
        elif _has_host(virtual_service, host) and len(unused) < MAX_UNUSED_RESOURCES:
            unused.append(virtual_service)
    steps = []
    for each in unused:
        name, reason = str(each), _unused_reason(each, context, winner)
        steps.append(DecisionStep("virtual_service", -1, matched=False, because=reason, name=name, resource=name))
    return tuple(rules), tuple(steps)


def proxy_gateway_names(config: MeshConfiguration, scope: ProxyAttributes) -> tuple[str, ...]:
    """The names of this proxy in VirtualServices: ``mesh``, or its Gateways."""
    if scope.kind != GATEWAY:
        return (MESH,)
    selecting = (
        each for each in config.mesh.gateways if selects_labels(each.resource.selector.items(), dict(scope.labels))
    )
    return tuple(f"{each.namespace}/{each.name}" for each in selecting)


def origins_of(rule: NamedResource[VirtualService]) -> Origins:
    """The resource of each HTTP rule of a VirtualService. Rules of a delegate belong to the delegate."""
    return rule.http_origins or tuple((str(rule), index) for index in range(len(rule.resource.http)))


def _has_host(rule: NamedResource[VirtualService], host: VirtualHost) -> bool:
    """Whether a VirtualService has a host of a virtual host."""
    names = {host.service} if host.service else set(host.domains)
    hosts = (resolve(each, rule.namespace) for each in rule.resource.hosts)
    return any(each != "*" and covers(each, name) for each in hosts for name in names if name and name != "*")


def _omitted_rules_of(
    rule: NamedResource[VirtualService], origins: Origins, present: set[tuple[str, int]], context: MatchContext
) -> Iterator[OmittedRule]:
    for position, (resource, index) in enumerate(origins):
        if (resource, index) not in present:
            reason = _omitted_reason(rule.resource.http[position], rule.namespace, context)
            yield OmittedRule(
                str(rule), position, DecisionStep("route", index, matched=False, because=reason, resource=resource)
            )


def _omitted_reason(http: HTTPRoute, owner: str, context: MatchContext) -> str:
    if _is_for_other_proxies(http, owner, context):
        return "not for this proxy: " + "; ".join(_mismatches(http.match, context))
    return "no request can match it: an earlier rule matches everything, or it has no action"


def _is_for_other_proxies(http: HTTPRoute, owner: str, context: MatchContext) -> bool:
    return bool(http.match) and not any(match_applies(each, owner, context) for each in http.match)


def _mismatches(matches: Iterable[HTTPMatchRequest], context: MatchContext) -> Iterator[str]:
    for match in matches:
        labels = dict(context.labels)
        if match.port and match.port != context.port:
            yield f"port {match.port}, but this is {context.port}"
        elif match.gateways:
            yield f"gateways {', '.join(match.gateways)}, but this is {' or '.join(context.gateways)}"
        elif match.sourceNamespace not in {"", context.namespace, replaced_namespace(context.namespace, labels)}:
            yield f"sourceNamespace {match.sourceNamespace}, but this is {context.namespace}"
        else:
            mismatched = [(key, value) for key, value in match.sourceLabels.items() if labels.get(key) != value]
            yield ", ".join(
                f"sourceLabels {key}: {value}, but this is {labels.get(key) or 'absent'}" for key, value in mismatched
            )


def _unused_reason(rule: NamedResource[VirtualService], context: MatchContext, winner: str) -> str:
    """Why a VirtualService for these hosts has no routes here."""
    bound = gateways_of(rule)
    if not set(bound).intersection(context.gateways):
        names = ", ".join(gateway_name(each, rule.namespace) for each in bound)
        actual = "a sidecar (mesh)" if context.gateways == (MESH,) else " or ".join(context.gateways) or "no Gateway's"
        return f"has no effect here: it applies to {names}, but this is {actual}"
    if not is_visible(rule.export_to, rule.namespace, context.namespace):
        return f"has no effect here: its exportTo does not include namespace {context.namespace}"
    if rule.resource.http:
        if all(_is_for_other_proxies(http, rule.namespace, context) for http in rule.resource.http):
            reasons = dict.fromkeys(_omitted_reason(http, rule.namespace, context) for http in rule.resource.http)
            return f"has no effect here: {'; '.join(reasons)}"
    elif rule.resource.tls or rule.resource.tcp:
        return "has no effect here: it has no http rules"
    return f"has no effect here: {f'{winner} has this host' if winner else 'no request can match its rules'}"


MODE_TEXTS = {
    MutualTLSMode.STRICT: "accepts only mesh mTLS",
    MutualTLSMode.PERMISSIVE: "accepts mesh mTLS and plaintext",
    MutualTLSMode.DISABLE: "does not accept mesh mTLS",
}

TLS_TEXTS = {Tls.PLAINTEXT: "plaintext", Tls.TLS: "TLS", Tls.MTLS: "mTLS"}


def with_peer_authentication(
    config: MeshConfiguration, scope: ProxyAttributes, call: Call, decision: Decision
) -> Decision:
    """Adds to the decision about an incoming call the PeerAuthentication that sets the mode of the server's port."""
    has_upstream = scope.has_upstream and call.port in scope.app_ports
    effective = config.mtls_mode(scope.namespace, scope.labels, call.port, has_upstream=has_upstream)
    mode_text = f"port {call.port} {MODE_TEXTS.get(effective.mode, effective.mode.value)}"
    if effective.local_only is not None:
        reason = f"port {call.port} accepts mesh mTLS, and plaintext only from its own machine: {effective.local_only.reason}"
        resource, file = "", ""
    elif effective.policy is None:
        origin = f"because of the label {effective.path}" if effective.path else "Istio's default"
        reason, resource, file = f"{mode_text} (PERMISSIVE, {origin})", "", ""
    else:
        resource = str(effective.policy)
        reason = f"{mode_text}: {resource} says {effective.mode.value}"
        file = config.places.of(resource, parse_path(effective.path))
    reason += _trust_domain_note(config, scope, call)
    identity = f" with the identity {call.peer}" if call.peer and decision.mtls.mode == "mutual" else ""
    summary = f"the client uses {TLS_TEXTS[call.tls]}{identity}; {reason}"
    explained = attrs.evolve(decision, mtls=ConnectionSecurity(decision.mtls.mode, summary, resource, file))
    if decision.verdict is Verdict.RESET and not decision.cluster and effective.mode is MutualTLSMode.STRICT:
        mismatch = "the client uses plaintext" if call.tls is Tls.PLAINTEXT else "the client's TLS is not the mesh's"
        return attrs.evolve(explained, reason=f"{mismatch}, and {reason}")
    return explained


def _trust_domain_note(config: MeshConfiguration, scope: ProxyAttributes, call: Call) -> str:
    """A note about clients of an unknown trust domain; "" for others.

    Files do not contain the mesh's own trust domain.
    """
    if call.tls is not Tls.MTLS or not call.peer:
        return ""
    mesh_config = config.mesh.config
    others = (domain for each in mesh_config.caCertificates for domain in each.trustDomains)
    domain = call.peer.removeprefix("spiffe://").partition("/")[0]
    if domain in {scope.trust_domain, mesh_config.trustDomain, *mesh_config.trustDomainAliases, *others}:
        return ""
    return (
        f"; if {domain} is not the mesh's own trust domain, MeshConfig's caCertificates must have its root certificates"
    )


def accepts_mtls(config: MeshConfiguration, server: Server) -> bool:
    """Whether automatic TLS uses the mesh's mTLS for a workload."""
    mode = config.mtls_mode(server.namespace, server.labels, server.port).mode
    return server.sidecar and not server.gateway and mode is not MutualTLSMode.DISABLE


def plaintext_reason(config: MeshConfiguration, server: Server) -> ConnectionSecurity:
    """Why automatic TLS is off for a workload."""
    if server.gateway:
        return ConnectionSecurity("disable", "automatic: no mTLS to a gateway")
    effective = config.mtls_mode(server.namespace, server.labels, server.port)
    if not server.sidecar or effective.policy is None:
        return ConnectionSecurity("disable", "automatic: no workload there has a sidecar")
    resource = str(effective.policy)
    file = config.places.of(resource, parse_path(effective.path))
    return ConnectionSecurity("disable", f"automatic: {resource} sets DISABLE for port {server.port}", resource, file)


def with_destination_rule(config: MeshConfiguration, cluster: Cluster, decision: Decision) -> Decision:
    """The field of a DestinationRule that sets the TLS mode of a cluster."""
    resource = first_resource_name(cluster.tls_reason)
    document = config.places.document(resource) if resource else None
    if document is None or not isinstance(document.resource, DestinationRule):
        return decision
    path = tls_path(document.resource, cluster.subset, cluster.port)
    file = config.places.of(resource, path)
    return attrs.evolve(decision, mtls=attrs.evolve(decision.mtls, resource=resource, file=file))


def tls_path(rule: DestinationRule, subset: str, port: int) -> Path:
    """The place of the ``tls`` block for a port of a subset. The subset has priority over the host."""
    for index, each in enumerate(rule.subsets):
        if each.name == subset:
            path = _policy_tls_path(each.trafficPolicy, ("spec", "subsets", index, "trafficPolicy"), port)
            if path:
                return path
    return _policy_tls_path(rule.trafficPolicy, ("spec", "trafficPolicy"), port) or ("spec",)


def _policy_tls_path(policy: TrafficPolicy | None, path: Path, port: int) -> Path:
    if policy is None:
        return ()
    for index, setting in enumerate(policy.portLevelSettings):
        if setting.port is not None and setting.port.number == port and setting.tls is not None:
            return (*path, "portLevelSettings", index, "tls")
    return (*path, "tls") if policy.tls is not None else ()


def telemetry_steps(config: MeshConfiguration, proxy: DecidingProxy, snapshot: Snapshot) -> Iterator[DecisionStep]:
    """The Telemetries of one proxy and their effect; nothing if there are none."""
    scope, root = proxy.scope, config.mesh.root_namespace
    telemetries = telemetries_for(config.mesh.telemetries, scope.namespace, dict(scope.labels), root)
    effective = [each for each in telemetries if each.resource.metrics or each.resource.accessLogging]
    for each in effective:
        yield DecisionStep("telemetry", -1, matched=True, because="", name=str(each), resource=str(each))
    is_server, telemetry = proxy.mode is Direction.INBOUND, snapshot.telemetry
    if effective and telemetry.access_logs is not None:
        targets = telemetry.access_logs.server if is_server else telemetry.access_logs.client
        for reason in [_target_text(target) for target in targets] or ["none"]:
            yield DecisionStep("access log", -1, matched=True, because=reason)
    if effective and telemetry.measures is not None:
        reason = _metric_changes_text(telemetry.measures.server if is_server else telemetry.measures.client)
        yield DecisionStep("metrics", -1, matched=True, because=reason)


def _target_text(target: LogTarget) -> str:
    location = f"in {target.path}" if target.path else "the proxy's own"
    if target.collector is not None:
        location = f"sent to {target.collector.provider}"
    return f"{location}, where {target.condition}" if target.condition else location


def _metric_changes_text(measures: Measures) -> str:
    if measures.disabled:
        return "none"
    parts = []
    for change in measures.changes:
        added = [f"{tag.name} = {tag.value}" for tag in change.tags if tag.value]
        removed = [f"without {tag.name}" for tag in change.tags if not tag.value]
        parts.append(f"no {change.metric}" if change.disabled else f"{change.metric} {', '.join([*added, *removed])}")
    return "; ".join(parts) or "the standard ones"


def with_responsible_resources(
    config: MeshConfiguration, proxy: DecidingProxy, call: Call, decision: Decision
) -> Decision:
    """Adds to a decision the resources behind it.

    These are Gateway servers, rules that the proxy did not get, subsets, and the resource that sets the TLS mode.
    """
    snapshot = config.snapshot(proxy.scope)
    if proxy.mode is Direction.GATEWAY:
        decision = _insert_steps(decision, "listener", tuple(_server_steps(config, proxy, call, snapshot, decision)))
    if proxy.mode is Direction.INBOUND:
        decision = with_peer_authentication(config, proxy.scope, call, decision)
    else:
        decision = _with_omitted_rules(config, proxy, call, decision)
    cluster = find_cluster(snapshot, decision.cluster)
    if cluster is not None and proxy.mode is not Direction.INBOUND:
        decision = with_destination_rule(config, cluster, decision)
        decision = _insert_steps(decision, "cluster", tuple(_subset_steps(config, proxy, cluster)))
    decision = attrs.evolve(decision, steps=(*decision.steps, *telemetry_steps(config, proxy, snapshot)))
    return config.places.locate(decision)


def _insert_steps(decision: Decision, kind: str, steps: tuple[DecisionStep, ...]) -> Decision:
    """Inserts steps after the last step of a kind."""
    last = max((index for index, step in enumerate(decision.steps) if step.at == kind), default=-1)
    if not steps or last < 0:
        return decision
    return attrs.evolve(decision, steps=(*decision.steps[: last + 1], *steps, *decision.steps[last + 1 :]))


def _server_steps(
    config: MeshConfiguration, proxy: DecidingProxy, call: Call, snapshot: Snapshot, decision: Decision
) -> Iterator[DecisionStep]:
    """The servers of Gateways at the listener: those for the host first, or all if none has the host."""
    listener = next((each for each in snapshot.listeners if each.name == decision.listener), None)
    if listener is None:
        return
    scope = proxy.scope
    by_address = merge_servers(servers_of(config.mesh.gateways, scope, targets_of(config.mesh, scope)))
    servers = by_address.get((listener.host, listener.port), [])
    name = call.sni or call.host
    matching = [each for each in servers if any(covers(host, name) for _, host in each.hosts)]
    for each in matching or servers:
        resource, section = str(each.gateway), "servers"
        index = each.gateway.resource.servers.index(each.server)
        if each.gateway.http_origins:
            resource, index = each.gateway.http_origins[index]
            section = "listeners" if each.gateway.gateway_api else "tls"
        hosts = ", ".join(each.server.hosts)
        port = each.server.port
        reason = f"{port.protocol} {port.number} for {hosts}" + ("" if matching else f", and not for {name}")
        file = config.places.of(resource, ("spec", section, index))
        yield DecisionStep(
            "gateway", index, matched=bool(matching), because=reason, name=resource, resource=resource, file=file
        )


def _with_omitted_rules(config: MeshConfiguration, proxy: DecidingProxy, call: Call, decision: Decision) -> Decision:
    """The rules of VirtualServices that this proxy did not get, each at its position among the other rules."""
    omitted, unused = config.cached(_omitted_at, proxy.scope, decision.route_config, decision.virtual_host, call.port)
    steps: list[DecisionStep] = []
    pending = list(omitted)
    for step in decision.steps:
        if step.at == "route" and step.resource:
            earlier = [each for each in pending if _is_before(config, each, step)]
            steps += [each.step for each in earlier]
            pending = [each for each in pending if each not in earlier]
        steps.append(step)
    if decision.route is None and decision.verdict is Verdict.NO_ROUTE:
        steps += [each.step for each in pending]
    explained = attrs.evolve(decision, steps=tuple(steps))
    return _insert_steps(explained, "virtual_host", unused)


def _is_before(config: MeshConfiguration, omitted: OmittedRule, step: DecisionStep) -> bool:
    """Whether a missing rule precedes the rule of a step in the same VirtualService."""
    for rule in config.mesh.virtual_services:
        if str(rule) == omitted.root:
            origins = origins_of(rule)
            origin = (step.resource, step.rule)
            return origin in origins and omitted.position < origins.index(origin)
    return False


def _omitted_at(
    config: MeshConfiguration, scope: ProxyAttributes, route_table: str, virtual_host: str, port: int
) -> tuple[tuple[OmittedRule, ...], tuple[DecisionStep, ...]]:
    tables = (table for table in config.snapshot(scope).route_tables if table.name == route_table)
    host = next((host for table in tables for host in table.virtual_hosts if host.name == virtual_host), None)
    return ((), ()) if host is None else omitted_rules(config, scope, host, port)


def _subset_steps(config: MeshConfiguration, proxy: DecidingProxy, cluster: Cluster) -> Iterator[DecisionStep]:
    """The DestinationRule that defines a cluster's subset, or the DestinationRules that apply to its host."""
    service = config.service(cluster, proxy.scope)
    if not cluster.subset or service is None:
        for resource in cluster.rules:
            yield DecisionStep("settings", -1, matched=True, because="", name=resource, resource=resource)
        return
    if placed := config.subsets(service, proxy.scope).get(cluster.subset):
        resource, index = str(placed.rule), placed.position
        labels = ", ".join(f"{key}={value}" for key, value in placed.subset.labels.items()) or "all labels"
        file = config.places.of(resource, ("spec", "subsets", index))
        yield DecisionStep(
            "subset", index, matched=True, because=labels, name=cluster.subset, resource=resource, file=file
        )
