"""The resources that cause a proxy's decision: rules that the proxy did not receive, mTLS settings and Telemetries. Pure.

The snapshot does not contain rules that the compiler removed, so this module reads the VirtualServices.

The snapshot contains the mTLS mode of a connection. This module adds the origin of the mode: a field of a
DestinationRule on the client's side, or of a PeerAuthentication on the server's side.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

import attrs

from meshd.analysis.explain.config import MeshConfiguration, Path, first_resource_name
from meshd.analysis.explain.decision import ConnectionSecurity, Decision, DecisionStep, Server, Verdict
from meshd.analysis.explain.first_hop import DecidingProxy
from meshd.analysis.explain.request import Call, Tls
from meshd.config.compiler.clusters import rules_of
from meshd.config.compiler.policies.authn import EffectiveMtlsMode, effective_mtls_mode, peer_authentications_for
from meshd.config.compiler.policies.selection import telemetries_for
from meshd.config.compiler.routes.matches import Place, concerns
from meshd.config.compiler.servers import merged, servers_of
from meshd.config.compiler.view import targets_of
from meshd.config.kinds.networking.destination_rule import DestinationRule, TrafficPolicy
from meshd.config.kinds.networking.virtual_service import HTTPMatchRequest, HTTPRoute, VirtualService
from meshd.config.kinds.security import MutualTLSMode
from meshd.config.model.hosts import covers, gateway_name, resolve, visible
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.model.routing.rules import MESH, gateways_of
from meshd.config.yaml.document import parse_path
from meshd.protocol.snapshot.cluster import Cluster
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import LogTarget, Measures, Snapshot
from meshd.protocol.snapshot.route import VirtualHost

# Finds rules that a proxy did not get, and why.

Origins = tuple[tuple[str, int], ...]

MOST: Final = 20
"""The most VirtualServices without effect that are reported."""


@attrs.frozen
class OmittedRule:
    """A rule that this proxy did not get. ``position`` is its index in the VirtualService that has the host."""

    root: str
    position: int
    seen: DecisionStep


def omitted_rules(
    world: MeshConfiguration, scope: ProxyAttributes, host: VirtualHost, port: int
) -> tuple[tuple[OmittedRule, ...], tuple[DecisionStep, ...]]:
    """Finds rules without a route in a virtual host, although they have its hosts.

    Returns:
        The missing rules of VirtualServices that have routes here, and one
        ``RecordedReads`` for each VirtualService that has none.
    """
    present = {(route.origin.resource, route.origin.rule) for route in host.routes}
    # A gateway may listen on another port than its server has. Rules use the server's port.
    named = host.name.rpartition(":")[2]
    place = Place(int(named) if named.isdecimal() else port, gateways_here(world, scope), scope.namespace, scope.labels)
    rules: list[OmittedRule] = []
    strangers: list[DecisionStep] = []
    taken = ""
    for rule in world.mesh.virtual_services:
        origins = origins_of(rule)
        if present.intersection(origins):
            taken = taken or str(rule)
            rules += _left(rule, origins, present, place)
        elif _is_for(world, rule, host) and len(strangers) < MOST:
            strangers.append(
                DecisionStep("virtual_service", -1, matched=False, because="", name=str(rule), resource=str(rule))
            )
    by_name = {str(rule): rule for rule in world.mesh.virtual_services}
    told = (attrs.evolve(each, because=_why_no_part(by_name[each.resource], place, taken)) for each in strangers)
    return tuple(rules), tuple(told)


def gateways_here(world: MeshConfiguration, scope: ProxyAttributes) -> tuple[str, ...]:
    """The names of this proxy in VirtualServices: ``mesh``, or its Gateways."""
    if scope.kind != GATEWAY:
        return (MESH,)
    labels = dict(scope.labels)
    return tuple(
        f"{gateway.namespace}/{gateway.name}"
        for gateway in world.mesh.gateways
        if all(labels.get(key) == value for key, value in gateway.resource.selector.items())
    )


def origins_of(rule: NamedResource[VirtualService]) -> Origins:
    """The resource of each HTTP rule of a VirtualService. Rules of a delegate belong to the delegate."""
    return rule.http_origins or tuple((str(rule), index) for index in range(len(rule.resource.http)))


def _is_for(world: MeshConfiguration, rule: NamedResource[VirtualService], host: VirtualHost) -> bool:
    """Whether a VirtualService has a host of a virtual host."""
    wanted = {host.service} if host.service else set(host.domains)
    hosts = (resolve(each, rule.namespace, world.mesh.domain) for each in rule.resource.hosts)
    return any(each != "*" and covers(each, name) for each in hosts for name in wanted if name and name != "*")


def _left(
    rule: NamedResource[VirtualService], origins: Origins, present: set[tuple[str, int]], place: Place
) -> Iterator[OmittedRule]:
    for position, (resource, index) in enumerate(origins):
        if (resource, index) not in present:
            because = _why_not_here(rule.resource.http[position], rule.namespace, place)
            yield OmittedRule(
                str(rule), position, DecisionStep("route", index, matched=False, because=because, resource=resource)
            )


def _why_not_here(http: HTTPRoute, owner: str, place: Place) -> str:
    here = [each for each in http.match if concerns(each, owner, place)]
    if http.match and not here:
        return "not for this proxy: " + "; ".join(_obstacles(http.match, place))
    return "no request can match it: an earlier rule matches everything, or it has no action"


def _obstacles(matches: Iterable[HTTPMatchRequest], place: Place) -> Iterator[str]:
    for match in matches:
        labels = dict(place.labels)
        if match.port and match.port != place.port:
            yield f"port {match.port}, but this is {place.port}"
        elif match.gateways:
            yield f"gateways {', '.join(match.gateways)}, but this is {' or '.join(place.gateways)}"
        elif match.sourceNamespace not in {"", place.namespace}:
            yield f"sourceNamespace {match.sourceNamespace}, but this is {place.namespace}"
        else:
            wrong = [(key, value) for key, value in match.sourceLabels.items() if labels.get(key) != value]
            yield ", ".join(
                f"sourceLabels {key}: {value}, but this is {labels.get(key) or 'absent'}" for key, value in wrong
            )


def _why_no_part(rule: NamedResource[VirtualService], place: Place, taken: str) -> str:
    """Why a VirtualService for these hosts has no routes here."""
    bound = gateways_of(rule)
    if not set(bound).intersection(place.gateways):
        names = ", ".join(gateway_name(each, rule.namespace) for each in bound)
        here = "a sidecar (mesh)" if place.gateways == (MESH,) else " or ".join(place.gateways) or "no Gateway's"
        return f"has no effect here: it applies to {names}, but this is {here}"
    if not visible(rule.export_to, rule.namespace, place.namespace):
        return f"has no effect here: its exportTo does not include namespace {place.namespace}"
    if rule.resource.http:
        reasons = dict.fromkeys(_why_not_here(http, rule.namespace, place) for http in rule.resource.http)
        if all(each.startswith("not for this proxy") for each in reasons):
            return f"has no effect here: {'; '.join(reasons)}"
    elif rule.resource.tls or rule.resource.tcp:
        return "has no effect here: it has no http rules"
    return (
        f"has no effect here: {taken} has this host" if taken else "has no effect here: no request can match its rules"
    )


# Finds the resource that makes a connection mutual TLS, simple TLS or plaintext.

TAKES = {
    MutualTLSMode.STRICT: "accepts only mesh mTLS",
    MutualTLSMode.PERMISSIVE: "accepts mesh mTLS and plaintext",
    MutualTLSMode.DISABLE: "does not accept mesh mTLS",
}


def with_peer_authentication(
    world: MeshConfiguration, scope: ProxyAttributes, call: Call, decision: Decision
) -> Decision:
    """Adds to the decision about an incoming call the PeerAuthentication that sets the mode of the server's port."""
    policies = peer_authentications_for(world.mesh.peer_authentications, scope.namespace, world.mesh.root_namespace)
    decided = effective_mtls_mode(policies, scope.namespace, scope.labels, call.port)
    takes = f"port {call.port} {TAKES.get(decided.mode, decided.mode.value)}"
    if decided.policy is None:
        because, resource, file = f"{takes} (PERMISSIVE, Istio's default)", "", ""
    else:
        resource = str(decided.policy)
        because = f"{takes}: {resource} says {decided.mode.value}"
        file = world.places.of(resource, parse_path(decided.path))
    because += _of_strangers(world, scope, call)
    found = attrs.evolve(decision, mtls=_joined(decision.mtls, call, because, resource, file))
    if decision.verdict is Verdict.RESET and not decision.cluster and decided.mode is MutualTLSMode.STRICT:
        plain = "the client uses plaintext" if call.tls is Tls.PLAINTEXT else "the client's TLS is not the mesh's"
        return attrs.evolve(found, reason=f"{plain}, and {because}")
    return found


def _of_strangers(world: MeshConfiguration, scope: ProxyAttributes, call: Call) -> str:
    """A note about clients of an unknown trust domain; "" for others.

    Files do not contain the mesh's own trust domain.
    """
    if call.tls is not Tls.MTLS or not call.peer:
        return ""
    config = world.mesh.config
    others = (domain for each in config.caCertificates for domain in each.trustDomains)
    domain = call.peer.removeprefix("spiffe://").partition("/")[0]
    if domain in {scope.trust_domain, config.trustDomain, *config.trustDomainAliases, *others}:
        return ""
    return (
        f"; if {domain} is not the mesh's own trust domain, MeshConfig's caCertificates must have its root certificates"
    )


def takes_mtls(world: MeshConfiguration, server: Server) -> bool:
    """Whether automatic TLS uses the mesh's mTLS for a workload."""
    return server.sidecar and not server.gateway and _decided(world, server).mode is not MutualTLSMode.DISABLE


def plaintext_to(world: MeshConfiguration, server: Server) -> ConnectionSecurity:
    """Why automatic TLS is off for a workload."""
    if server.gateway:
        return ConnectionSecurity("disable", "automatic: no mTLS to a gateway")
    policy = _decided(world, server).policy
    if not server.sidecar or policy is None:
        return ConnectionSecurity("disable", "automatic: no workload there has a sidecar")
    resource = str(policy)
    file = world.places.of(resource, parse_path(_decided(world, server).path))
    return ConnectionSecurity("disable", f"automatic: {resource} sets DISABLE for port {server.port}", resource, file)


def _decided(world: MeshConfiguration, server: Server) -> EffectiveMtlsMode:
    policies = peer_authentications_for(world.mesh.peer_authentications, server.namespace, world.mesh.root_namespace)
    return effective_mtls_mode(policies, server.namespace, server.labels, server.port)


def _joined(mutual: ConnectionSecurity, call: Call, because: str, resource: str, file: str) -> ConnectionSecurity:
    came = {
        Tls.PLAINTEXT: "the client uses plaintext",
        Tls.TLS: "the client uses TLS",
        Tls.MTLS: "the client uses mTLS",
    }[call.tls]
    proved = f" with the identity {call.peer}" if call.peer and mutual.mode == "mutual" else ""
    return ConnectionSecurity(mutual.mode, f"{came}{proved}; {because}", resource, file)


def with_destination_rule(world: MeshConfiguration, cluster: Cluster, decision: Decision) -> Decision:
    """The field of a DestinationRule that sets the TLS mode of a cluster."""
    resource = first_resource_name(cluster.tls_reason)
    document = world.places.document(resource) if resource else None
    if document is None or not isinstance(document.resource, DestinationRule):
        return decision
    path = tls_path(document.resource, cluster.subset, cluster.port)
    file = world.places.of(resource, path)
    return attrs.evolve(decision, mtls=attrs.evolve(decision.mtls, resource=resource, file=file))


def tls_path(rule: DestinationRule, subset: str, port: int) -> Path:
    """The place of the ``tls`` block for a port of a subset. The subset has priority over the host."""
    for index, each in enumerate(rule.subsets):
        if each.name == subset:
            found = _in_policy(each.trafficPolicy, ("spec", "subsets", index, "trafficPolicy"), port)
            if found:
                return found
    return _in_policy(rule.trafficPolicy, ("spec", "trafficPolicy"), port) or ("spec",)


def _in_policy(policy: TrafficPolicy | None, at: Path, port: int) -> Path:
    if policy is None:
        return ()
    for index, setting in enumerate(policy.portLevelSettings):
        if setting.port is not None and setting.port.number == port and setting.tls is not None:
            return (*at, "portLevelSettings", index, "tls")
    return (*at, "tls") if policy.tls is not None else ()


# The access logs and metrics of a call, if Telemetries configure them.


def telemetry_steps(world: MeshConfiguration, view: DecidingProxy, snapshot: Snapshot) -> Iterator[DecisionStep]:
    """The Telemetries of one proxy and their effect; nothing if there are none."""
    scope, root = view.scope, world.mesh.root_namespace
    held = telemetries_for(world.mesh.telemetries, scope.namespace, dict(scope.labels), root)
    speaking = [each for each in held if each.resource.metrics or each.resource.accessLogging]
    for each in speaking:
        yield DecisionStep("telemetry", -1, matched=True, because="", name=str(each), resource=str(each))
    serves, chosen = view.mode is Direction.INBOUND, snapshot.telemetry
    if speaking and chosen.access_logs is not None:
        targets = chosen.access_logs.server if serves else chosen.access_logs.client
        for because in [_line(target) for target in targets] or ["none"]:
            yield DecisionStep("access log", -1, matched=True, because=because)
    if speaking and chosen.measures is not None:
        because = _changes(chosen.measures.server if serves else chosen.measures.client)
        yield DecisionStep("metrics", -1, matched=True, because=because)


def _line(target: LogTarget) -> str:
    place = f"in {target.path}" if target.path else "the proxy's own"
    if target.collector is not None:
        place = f"sent to {target.collector.provider}"
    return f"{place}, where {target.condition}" if target.condition else place


def _changes(measures: Measures) -> str:
    if measures.disabled:
        return "none"
    parts = []
    for change in measures.changes:
        added = [f"{tag.name} = {tag.value}" for tag in change.tags if tag.value]
        removed = [f"without {tag.name}" for tag in change.tags if not tag.value]
        parts.append(f"no {change.metric}" if change.disabled else f"{change.metric} {', '.join([*added, *removed])}")
    return "; ".join(parts) or "the standard ones"


# Adds to a decision the resources behind it, which the snapshot does not contain.


def with_responsible_resources(
    world: MeshConfiguration, view: DecidingProxy, call: Call, decision: Decision
) -> Decision:
    """Adds to a decision the resources behind it.

    These are Gateway servers, rules that the proxy did not get, subsets, and the resource that sets the TLS mode.
    """
    snapshot = world.snapshot(view.scope)
    if view.mode is Direction.GATEWAY:
        decision = _after(decision, "listener", tuple(_servers(world, view, call, snapshot, decision)))
    if view.mode is Direction.INBOUND:
        decision = with_peer_authentication(world, view.scope, call, decision)
    else:
        decision = _with_rules_left_out(world, view, call, snapshot, decision)
    cluster = next((each for each in snapshot.clusters if each.name == decision.cluster), None)
    if cluster is not None and view.mode is not Direction.INBOUND:
        decision = with_destination_rule(world, cluster, decision)
        decision = _after(decision, "cluster", tuple(_subset(world, view, cluster)))
    decision = attrs.evolve(decision, steps=(*decision.steps, *telemetry_steps(world, view, snapshot)))
    return world.places.locate(decision)


def _after(decision: Decision, at: str, more: tuple[DecisionStep, ...]) -> Decision:
    """Inserts steps after the last step of a kind."""
    last = max((index for index, step in enumerate(decision.steps) if step.at == at), default=-1)
    if not more or last < 0:
        return decision
    return attrs.evolve(decision, steps=(*decision.steps[: last + 1], *more, *decision.steps[last + 1 :]))


def _servers(
    world: MeshConfiguration, view: DecidingProxy, call: Call, snapshot: Snapshot, decision: Decision
) -> Iterator[DecisionStep]:
    """The servers of Gateways at the listener: those for the host first, or all if none has the host."""
    listener = next((each for each in snapshot.listeners if each.name == decision.listener), None)
    if listener is None:
        return
    scope = view.scope
    found = merged(servers_of(world.mesh.gateways, scope, targets_of(world.mesh, scope)))
    placed = found.get((listener.host, listener.port), [])
    name = call.sni or call.host
    mine = [each for each in placed if any(covers(host, name) for _, host in each.hosts)]
    for each in mine or placed:
        resource, section = str(each.gateway), "servers"
        index = each.gateway.resource.servers.index(each.server)
        if each.gateway.http_origins:
            resource, index = each.gateway.http_origins[index]
            section = "listeners" if each.gateway.gateway_api else "tls"
        hosts = ", ".join(each.server.hosts)
        port = each.server.port
        because = f"{port.protocol} {port.number} for {hosts}" + ("" if mine else f", and not for {name}")
        file = world.places.of(resource, ("spec", section, index))
        yield DecisionStep(
            "gateway", index, matched=bool(mine), because=because, name=resource, resource=resource, file=file
        )


def _with_rules_left_out(
    world: MeshConfiguration, view: DecidingProxy, call: Call, snapshot: Snapshot, decision: Decision
) -> Decision:
    """The rules of VirtualServices that this proxy did not get, each at its position among the other rules."""
    host = _virtual_host(snapshot, decision)
    if host is None:
        return decision
    left, strangers = omitted_rules(world, view.scope, host, call.port)
    steps: list[DecisionStep] = []
    pending = list(left)
    for step in decision.steps:
        if step.at == "route" and step.resource:
            earlier = [each for each in pending if _is_before(world, each, step)]
            steps += [each.seen for each in earlier]
            pending = [each for each in pending if each not in earlier]
        steps.append(step)
    if decision.route is None and decision.verdict is Verdict.NO_ROUTE:
        steps += [each.seen for each in pending]
    found = attrs.evolve(decision, steps=tuple(steps))
    return _after(found, "virtual_host", strangers)


def _is_before(world: MeshConfiguration, left: OmittedRule, step: DecisionStep) -> bool:
    """Whether a missing rule precedes the rule of a step in the same VirtualService."""
    for rule in world.mesh.virtual_services:
        if str(rule) == left.root:
            origins = origins_of(rule)
            at = (step.resource, step.rule)
            return at in origins and left.position < origins.index(at)
    return False


def _virtual_host(snapshot: Snapshot, decision: Decision) -> VirtualHost | None:
    tables = (table for table in snapshot.route_tables if table.name == decision.route_config)
    hosts = (host for table in tables for host in table.virtual_hosts if host.name == decision.virtual_host)
    return next(hosts, None)


def _subset(world: MeshConfiguration, view: DecidingProxy, cluster: Cluster) -> Iterator[DecisionStep]:
    """The DestinationRule that defines a cluster's subset, or the DestinationRules that apply to its host."""
    service = world.service(cluster, view.scope)
    if not cluster.subset or service is None:
        for resource in cluster.rules:
            yield DecisionStep("settings", -1, matched=True, because="", name=resource, resource=resource)
        return
    rules = world.compilation(view.scope).destination_rules(service)
    subset = next((each for each in rules_of(rules).subsets if each.name == cluster.subset), None)
    for rule in rules:
        if subset is not None and subset in rule.resource.subsets:
            resource = str(rule)
            index = rule.resource.subsets.index(subset)
            labels = ", ".join(f"{key}={value}" for key, value in subset.labels.items()) or "all labels"
            file = world.places.of(resource, ("spec", "subsets", index))
            yield DecisionStep(
                "subset", index, matched=True, because=labels, name=cluster.subset, resource=resource, file=file
            )
            return
