"""The compiler: it creates the snapshot of a proxy from the mesh and the proxy's scope. Pure.

``compile_snapshot`` combines the parts. Each part is a module whose functions take only the values that they read,
because their arguments are the key of their result (``dataflow.py``). The result does not depend on files, lines or the
order of documents.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, NamedTuple

import attrs

from meshd.certs.acme.snapshot import with_additions
from meshd.config.compiler.ambient import (
    knows_pod_addresses,
    pod_address_differences,
    pod_addresses,
    with_pod_addresses,
)
from meshd.config.compiler.clusters import ExtraClusters
from meshd.config.compiler.dataflow import MeshDataflow
from meshd.config.compiler.egress import (
    EgressAccess,
    denied_clusters,
    egress_access,
    with_closed_clusters,
    with_outbound_access,
    with_secret_headers,
)
from meshd.config.compiler.endpoint_updates import StaticOutbound, complete_outbound
from meshd.config.compiler.excerpts import separate_excerpt
from meshd.config.compiler.gateway import compile_tunnel_clusters
from meshd.config.compiler.gateway_updates import compiled_gateway
from meshd.config.compiler.inbound import InboundPolicies, SnapshotPart, compile_inbound, compile_served_ports
from meshd.config.compiler.intercepts import compile_developer_inbound, with_intercepts
from meshd.config.compiler.localhost import with_local_sites
from meshd.config.compiler.outbound import compile_outbound, secrets_of, special_clusters, with_reasons
from meshd.config.compiler.passwords import with_route_passwords
from meshd.config.compiler.policies import authz
from meshd.config.compiler.policies.authn import MeshIssuer, compile_tokens, rules_for
from meshd.config.compiler.policies.callers import CallerCheck, caller_checks, with_checks
from meshd.config.compiler.policies.ext_authz import CompiledAuthorizers, compile_external_authorization
from meshd.config.compiler.policies.extensions import compile_extensions
from meshd.config.compiler.policies.issuers import with_issuer_clusters
from meshd.config.compiler.policies.selection import mention_labels
from meshd.config.compiler.policies.waypoints import WaypointPolicies, authorizations, policies_by_port, telemetries_of
from meshd.config.compiler.policies.ztunnel import as_in_ztunnel
from meshd.config.compiler.ports import bindable_listeners
from meshd.config.compiler.process import process_settings
from meshd.config.compiler.refusals import refusals_for, refuse_traffic, refused_clusters, selects_proxy
from meshd.config.compiler.routes.hosts import virtual_host_names
from meshd.config.compiler.telemetry.logs import access_log, compile_access_logs, resolve_collectors
from meshd.config.compiler.telemetry.metrics import Attributes, compile_measures
from meshd.config.compiler.telemetry.tracing import add_tracing_to_snapshot, tracing_by_side
from meshd.config.compiler.tls import secret_names_of_listeners, secret_refs
from meshd.config.compiler.tunnels import compile_tunnels
from meshd.config.compiler.usage import Usage
from meshd.config.compiler.view import ProxyView, SharedView
from meshd.config.model.discovery.localities import CLUSTER
from meshd.config.model.mesh import Mesh
from meshd.config.model.patches.effects import Insertion
from meshd.config.model.patches.filters.jwt import JWT_AUTHN
from meshd.config.model.proxy import ProxyAttributes, peer_of, probe_of, with_workload_group_labels
from meshd.config.model.routing.scope import policy_of
from meshd.config.model.secrets import acme_grants, may_have_key
from meshd.config.model.unsupported.parts import UNKNOWN_HOSTS, TrafficRefusal
from meshd.features import load_part
from meshd.protocol.snapshot.cluster import Cluster, by_cluster, by_name
from meshd.protocol.snapshot.differences import Difference
from meshd.protocol.snapshot.encoder import OwnPlace, SnapshotHalf, join, merge_halves
from meshd.protocol.snapshot.envoy import EnvoyPatches
from meshd.protocol.snapshot.filters import (
    AccessLists,
    Adapter,
    FilterSpec,
    HeaderPolicies,
    HttpsRedirect,
    Quotas,
    RateLimits,
    RateLimitService,
    Scoped,
)
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.mixer_rules import MixerRules
from meshd.protocol.snapshot.root import ProcessSettings, Snapshot, Telemetry
from meshd.protocol.snapshot.tracing import Tracing

if TYPE_CHECKING:
    from meshd.config.compiler.patches import PatchUsage
    from meshd.config.model.patches.translation import TranslatedPatch


class _OutboundChanges(NamedTuple):
    """The changes of a sidecar's outbound side that depend on the proxy."""

    patches: tuple[TranslatedPatch, ...]
    checks: tuple[CallerCheck, ...]
    """The policies of waypoints that the proxy carries out as a caller."""
    refusals: tuple[TrafficRefusal, ...]
    egress: EgressAccess | None


@attrs.frozen
class _OwnPart:
    """The part of the snapshot that belongs to one proxy."""

    half: SnapshotHalf
    mesh: Mesh
    """The mesh as the proxy's cluster sees it."""
    shared_view: SharedView | None
    """How the proxy sees other workloads; None for a gateway, which shares nothing with other proxies."""
    static_outbound: StaticOutbound | None
    """The clusters of a gateway, which ``half`` does not have."""
    sending: Tracing | None
    """How the proxy traces the requests that it sends."""
    changes: _OutboundChanges
    pod_cluster: str | None = None
    """The cluster whose pods the proxy reaches with mutual TLS at their own addresses."""


def compile_snapshot(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow | None = None) -> Snapshot:
    """The complete configuration of one proxy.

    Args:
        mesh: All documents.
        scope: The proxy.
        flow: Results of earlier compilations, for other proxies or before the
            last change. Pass the same one every time, so that unchanged parts are
            not compiled again.

    Returns:
        The snapshot with its version set. Its bytes: ``encode(snapshot, flow.encoded)``.

    Raises:
        ConfigError: The proxy names a WorkloadGroup to which it cannot belong.
    """
    flow = flow or MeshDataflow()
    proxy_half, shared = compile_halves(mesh, scope, flow)
    snapshot = proxy_half.snapshot if shared is None else merge_halves(proxy_half.snapshot, shared.snapshot)
    return attrs.evolve(snapshot, version=join(proxy_half, shared, flow.encoded, FORMAT).version)


def compile_for_host(mesh: Mesh, scope: ProxyAttributes, host: str, flow: MeshDataflow) -> Snapshot | None:
    """The snapshot of a sidecar with only the services that its routes for one host need, and without a version.

    Returns None if the virtual hosts or the clusters for this host may differ from those of ``compile_snapshot``.
    """
    flow.advance_to(mesh)
    try:
        own = flow.call(_compile_own_part, flow.mesh, scope, flow)
        if own.shared_view is None or own.mesh.waypoints is not None or any(own.changes):
            return None
        view = ProxyView(own.mesh, own.shared_view.scope, flow, own.shared_view)
        excerpt = separate_excerpt(own.mesh, host, view.services, flow) if view.sees_all_hosts else None
        if excerpt is None:
            return None
        shared = _compile_shared(excerpt, own.shared_view, own.sending, own.changes, flow)
    finally:
        flow.usage = Usage()
    is_separate = own.half.bound_ports.isdisjoint(shared.bound_ports)
    return merge_halves(own.half.snapshot, shared.snapshot) if is_separate else None


def outbound_host_names(mesh: Mesh, scope: ProxyAttributes, port: int, flow: MeshDataflow) -> list[str]:
    """The virtual hosts of a port in the whole snapshot of a sidecar for which ``compile_for_host`` has a result."""
    flow.advance_to(mesh)
    try:
        own = flow.call(_compile_own_part, flow.mesh, scope, flow)
        assert own.shared_view is not None
        view = ProxyView(own.mesh, own.shared_view.scope, flow, own.shared_view)
        assert view.sidecar is not None
        return virtual_host_names(view, view.sidecar, port)
    finally:
        flow.usage = Usage()


def compile_halves(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow) -> tuple[SnapshotHalf, SnapshotHalf | None]:
    """The same in two parts, for the encoder: the proxy's own part, and the part that it shares with others.

    The second part of a gateway has its clusters and endpoints.
    """
    flow.advance_to(mesh)
    try:
        if mesh.intercepts or scope.intercept:
            return flow.call(_with_intercepts, flow.mesh, scope, flow)
        return _compile_with_tunnels(scope, flow)
    finally:
        flow.usage = Usage()


def _with_intercepts(
    mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow
) -> tuple[SnapshotHalf, SnapshotHalf | None]:
    """This is separate from ``_compile_own_part``, so that a new intercept does not compile the other parts again."""
    if scope.intercept and not scope.labels:
        # Its instance is not known yet. An outbound side would escape the Sidecar that selects that instance.
        half, shared = flow.call(_compile_own_part, flow.mesh, scope, flow).half, None
    else:
        half, shared = _compile_with_tunnels(scope, flow)
    view = ProxyView(mesh, with_workload_group_labels(scope, mesh.workload_groups), flow)
    return with_intercepts(half, view, scope.labels), shared


def _compile_with_tunnels(scope: ProxyAttributes, flow: MeshDataflow) -> tuple[SnapshotHalf, SnapshotHalf | None]:
    return flow.call(_with_tunnels, flow.mesh, scope, flow) if scope.tunnel else _compile_halves(scope, flow)


def _with_tunnels(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow) -> tuple[SnapshotHalf, SnapshotHalf | None]:
    """This is separate from ``_compile_own_part``, so that a new tunnel does not compile the other parts again."""
    half, shared = _compile_halves(scope, flow)
    return half.evolve(tunnels=compile_tunnels(mesh, scope)), shared


def _compile_halves(scope: ProxyAttributes, flow: MeshDataflow) -> tuple[SnapshotHalf, SnapshotHalf | None]:
    proxy_part = flow.call(_compile_own_part, flow.mesh, scope, flow)
    if proxy_part.shared_view is None:
        half = flow.call(_with_ordered_certificates, flow.mesh, scope, flow)
        return half, flow.call(_gateway_destinations, proxy_part.mesh, scope, flow)
    tracing, changes = proxy_part.sending, proxy_part.changes
    shared = flow.call(_compile_shared, proxy_part.mesh, proxy_part.shared_view, tracing, changes, flow)
    half = proxy_part.half if proxy_part.pod_cluster is None else flow.call(_with_pods, flow.mesh, scope, flow)
    if half.bound_ports.isdisjoint(shared.bound_ports):
        return half, shared
    # The application's own ports and the outbound listeners may conflict, so this must check all sockets together.
    merged = merge_halves(half.snapshot, shared.snapshot)
    listeners = (*proxy_part.half.snapshot.listeners, *shared.snapshot.listeners)
    return SnapshotHalf(attrs.evolve(merged, listeners=_sort_listeners(bindable_listeners(listeners)))), None


def _with_pods(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow) -> SnapshotHalf:
    """This is separate from ``_compile_own_part``, so that a new pod does not compile the other parts again."""
    proxy_part = flow.call(_compile_own_part, flow.mesh, scope, flow)
    assert proxy_part.pod_cluster is not None
    if any(refusal.selection.traffic in UNKNOWN_HOSTS for refusal in proxy_part.changes.refusals):
        # The refused cluster would send the calls of unknown hosts to these pods.
        return proxy_part.half
    group = flow.call(pod_addresses, mesh, proxy_part.pod_cluster, scope.trust_domain)
    return with_pod_addresses(proxy_part.half, group, (scope.trust_domain, *mesh.config.trustDomainAliases))


def _with_ordered_certificates(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow) -> SnapshotHalf:
    """This is separate from ``_compile_own_part``, so that a renewal does not compile the routes again."""
    half: SnapshotHalf = flow.call(_compile_own_part, flow.mesh, scope, flow).half
    if mesh.ordered_certificates is None:
        return half
    granted = acme_grants(mesh.gateways, mesh.root_namespace, mesh.ordered_certificates.owners)
    allowed = mesh.ordered_certificates.only(
        lambda name: may_have_key(scope.namespace, scope.service_account, name, granted)
    )
    snapshot = with_additions(half.snapshot, allowed.additions)
    return half if snapshot is half.snapshot else SnapshotHalf(snapshot, half.place)


def _gateway_destinations(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow) -> SnapshotHalf:
    static_outbound = flow.call(_compile_own_part, flow.mesh, scope, flow).static_outbound
    assert static_outbound is not None
    half = complete_outbound(mesh, static_outbound, flow)
    if not scope.tunnel:
        return half
    # They are not in the gateway's own part, so that a moved endpoint does not compile its routes again.
    relayed = compile_tunnel_clusters(ProxyView(mesh, scope, flow, static_outbound.shared_view))
    return half.evolve(
        clusters=by_name((*half.snapshot.clusters, *relayed.clusters)),
        endpoints=by_cluster((*half.snapshot.endpoints, *relayed.endpoints)),
    )


def _compile_shared(
    mesh: Mesh, shared_view: SharedView, tracing: Tracing | None, changes: _OutboundChanges, flow: MeshDataflow
) -> SnapshotHalf:
    static_outbound = flow.call(_compile_static_outbound, mesh, shared_view, tracing, changes, flow)
    return complete_outbound(ProxyView(mesh, shared_view.scope, flow, shared_view).outbound_mesh, static_outbound, flow)


def _compile_static_outbound(
    mesh: Mesh, shared_view: SharedView, tracing: Tracing | None, changes: _OutboundChanges, flow: MeshDataflow
) -> StaticOutbound:
    view = ProxyView(mesh, shared_view.scope, flow, shared_view)
    shared = flow.call(compile_outbound, view.outbound_mesh, shared_view, tracing, flow)
    if not any(changes):
        return StaticOutbound(shared, shared_view)
    snapshot, (patches, checks, refusals, egress) = shared.snapshot, changes
    if patches:
        from meshd.config.compiler.patches import apply_patches, patch_clusters

        snapshot = apply_patches(snapshot, patches, view, Direction.OUTBOUND)
        snapshot = patch_clusters(snapshot, patches, "outbound")
    snapshot = with_checks(snapshot, checks) if checks else snapshot
    refused = refused_clusters(snapshot, refusals)
    if egress is not None:
        refused |= denied_clusters(snapshot, egress.denied)
        snapshot = with_outbound_access(snapshot, egress, mesh.secrets)
    half = SnapshotHalf(refuse_traffic(snapshot, refusals), place=(shared.place, changes))
    return StaticOutbound(half, shared_view, refused)


def _patch_own_part(snapshot: Snapshot, view: ProxyView) -> tuple[Snapshot, tuple[TranslatedPatch, ...]]:
    """The proxy's own part with the effects of EnvoyFilters, and the patches for the shared part."""
    # Most meshes have no EnvoyFilter and need not load this module.
    from meshd.config.compiler.patches import apply_patches, patch_clusters, patches_for

    direction = Direction.GATEWAY if view.is_gateway else Direction.INBOUND
    received = patches_for(view, direction)
    sent = received if view.is_gateway else patches_for(view, Direction.OUTBOUND)
    snapshot = apply_patches(snapshot, received, view, direction)
    snapshot = patch_clusters(patch_clusters(snapshot, received, "inbound"), sent, "outbound")
    return snapshot, () if view.is_gateway else sent


def patch_usage(view: ProxyView, direction: Direction) -> PatchUsage:
    """Which patches of EnvoyFilters change one side of a proxy."""
    from meshd.config.compiler.patches import usage_of

    if direction is Direction.OUTBOUND:
        snapshot = compile_outbound(view.outbound_mesh, view.shared_view, None, view.flow).snapshot
    else:
        snapshot = _compile_gateway(view)[0] if view.is_gateway else _compile_sidecar(view)
    return usage_of(snapshot, view, direction)


def _with_raw_patches(snapshot: Snapshot, view: ProxyView) -> Snapshot:
    """The proxy's own part with the patches that its Envoy applies instead of their translations."""
    proxy_directions = {Direction.GATEWAY} if view.is_gateway else {Direction.INBOUND, Direction.OUTBOUND}
    patches = tuple(
        attrs.evolve(patch, directions=directions)
        for each in view.mesh.raw_resources
        if any(selects_proxy(workloads, view) for workloads in each.workloads)
        for patch in each.patches
        if (directions := tuple(side for side in patch.directions if side in proxy_directions))
    )
    if patches and view.is_gateway:
        from meshd.config.compiler.patches import with_named_clusters

        snapshot = with_named_clusters(snapshot, patches, view)
    return attrs.evolve(snapshot, envoy=EnvoyPatches(patches)) if patches else snapshot


def _sort_listeners(listeners: Iterable[Listener]) -> tuple[Listener, ...]:
    return tuple(sorted(listeners, key=lambda listener: listener.name))


def _compile_own_part(mesh: Mesh, scope: ProxyAttributes, flow: MeshDataflow) -> _OwnPart:
    view = ProxyView(mesh, with_workload_group_labels(scope, mesh.workload_groups), flow)
    sending, receiving = tracing_by_side(view)
    snapshot, routed = _compile_gateway(view) if view.is_gateway else (_compile_sidecar(view), None)
    patches: tuple[TranslatedPatch, ...] = ()
    if scope.envoy:
        snapshot = _with_raw_patches(snapshot, view)
    elif view.mesh.envoy_filters:
        patched, patches = _patch_own_part(snapshot, view)
        # The service's sidecar has already run these filters for the requests of an intercept.
        snapshot = snapshot if scope.intercept else patched
    differences = pod_address_differences(view.mesh, view.scope)
    checks = () if view.mesh.waypoints is None else caller_checks(view, differences.add)
    egress = flow.call(egress_access, mesh, scope) if mesh.egress_policies else EgressAccess()
    snapshot = _with_differences(snapshot, differences.union(egress.differences))
    if checks and view.is_gateway:
        # A gateway adds no listeners itself, so its clusters need no checks.
        snapshot = attrs.evolve(with_checks(snapshot, checks), clusters=snapshot.clusters)
    outbound: tuple[TrafficRefusal, ...] = ()
    refused: frozenset[str] = frozenset()
    if view.mesh.refusals:
        received = refusals_for(view, Direction.GATEWAY if view.is_gateway else Direction.INBOUND)
        outbound = () if view.is_gateway else refusals_for(view, Direction.OUTBOUND)
        # The clusters for unknown hosts are in the proxy's own half.
        unknown = (each for each in outbound if each.selection.traffic in UNKNOWN_HOSTS)
        refused = refused_clusters(snapshot, received)
        snapshot = refuse_traffic(snapshot, (*received, *unknown), view.targets)
    snapshot, static_outbound = add_tracing_to_snapshot(view, snapshot, sending, receiving), None
    refused |= denied_clusters(snapshot, egress.denied)
    snapshot = _with_egress_access(snapshot, view, egress)
    if view.is_gateway:
        destinations = SnapshotHalf(Snapshot(clusters=snapshot.clusters, endpoints=snapshot.endpoints), place=scope)
        static_outbound = StaticOutbound(destinations, view.shared_view, refused, routed)
        snapshot = attrs.evolve(snapshot, clusters=(), endpoints=())
    return _OwnPart(
        SnapshotHalf(snapshot, OwnPlace(scope) if view.is_gateway else None),
        view.mesh,
        None if view.is_gateway else view.shared_view,
        static_outbound,
        None if sending is None else sending.specification,
        _OutboundChanges(patches, checks, outbound, egress if egress != EgressAccess() else None),
        _cluster_of(view) if knows_pod_addresses(view.scope) else None,
    )


def _with_egress_access(snapshot: Snapshot, view: ProxyView, egress: EgressAccess) -> Snapshot:
    """The proxy's own part, which has all clusters of a gateway, and those that the filters of a sidecar call."""
    if egress.headers:
        snapshot = with_secret_headers(snapshot, egress.headers, view.mesh.secrets)
    if not egress.denied:
        return snapshot
    snapshot = with_closed_clusters(snapshot, egress.denied)
    if view.is_gateway:
        return snapshot
    process = attrs.evolve(snapshot.process or ProcessSettings(), denied_hosts=egress.denied)
    return attrs.evolve(snapshot, process=process)


def _with_differences(snapshot: Snapshot, differences: set[Difference]) -> Snapshot:
    if not differences:
        return snapshot
    process = attrs.evolve(snapshot.process or ProcessSettings(), envoy_differences=tuple(sorted(differences)))
    return attrs.evolve(snapshot, process=process)


def _cluster_of(view: ProxyView) -> str:
    name = dict(view.scope.labels).get(CLUSTER, "")
    return "" if name == view.mesh.home else name


def compile_inbound_policies(view: ProxyView) -> tuple[InboundPolicies, CompiledAuthorizers]:
    """The filters for the traffic that a proxy receives, and what they need."""
    if view.is_gateway or view.mesh.waypoints is None:
        return _compile_policies(view)
    return _compile_port_policies(view)


def _compile_sidecar(view: ProxyView) -> Snapshot:
    if view.scope.intercept:
        inbound, authorizers = compile_developer_inbound(view), CompiledAuthorizers()
    else:
        inbound_policies, authorizers = compile_inbound_policies(view)
        inbound = compile_inbound(view, inbound_policies, view.own_sidecar)
    policy = policy_of(view.config, view.own_sidecar)
    inbound = attrs.evolve(inbound, listeners=bindable_listeners(inbound.listeners))
    snapshot = _assemble(view, inbound, authorizers, special_clusters(policy, view.client.tls_defaults))
    snapshot = _with_unready_reason(snapshot, view)
    probe = probe_of(view.scope, view.mesh.workload_groups, view.config.defaultConfig.readinessProbe)
    return snapshot if probe is None or view.scope.intercept else attrs.evolve(snapshot, probe=probe)


def _with_unready_reason(snapshot: Snapshot, view: ProxyView) -> Snapshot:
    for target in view.targets:
        split = target.service.split
        if split is not None and (reason := split.unready_reason(dict(view.scope.labels))):
            process = attrs.evolve(snapshot.process or ProcessSettings(), unready_reason=reason)
            return attrs.evolve(snapshot, process=process)
    return snapshot


def _compile_gateway(view: ProxyView) -> tuple[Snapshot, frozenset[str]]:
    """The configuration without the parts of ``endpoint_updates.py``, and the clusters that its routes use."""
    inbound_policies, authorizers = compile_inbound_policies(view)
    gateway = compiled_gateway(view, inbound_policies)
    listeners = with_route_passwords(gateway.listeners.listeners, view, inbound_policies.http, gateway.listeners.tables)
    part = attrs.evolve(
        gateway.part, listeners=tuple(with_local_sites(listeners, gateway.local_hosts, view.own_config))
    )
    return _assemble(view, part, authorizers, special_clusters(), gateway.passwords), part.routed


def _compile_port_policies(view: ProxyView) -> tuple[InboundPolicies, CompiledAuthorizers]:
    """The same as ``_compile_policies``, for each port."""
    attached = policies_by_port(view)
    compiled = {each: _compile_policies(view, each) for each in dict.fromkeys(attached.values())}
    by_port = tuple((port, compiled[each][0]) for port, each in attached.items() if each != attached[0])
    return attrs.evolve(compiled[attached[0]][0], by_port=by_port), CompiledAuthorizers(
        clusters=tuple(item for _, each in compiled.values() for item in each.clusters),
        endpoints=tuple(item for _, each in compiled.values() for item in each.endpoints),
        secrets=tuple(item for _, each in compiled.values() for item in each.secrets),
    )


def _patch_verifies_tokens(view: ProxyView) -> bool:
    """Whether an EnvoyFilter inserts ``jwt_authn``. Policies can then have conditions for its claims."""
    # Most meshes have no EnvoyFilter.
    from meshd.config.compiler.patches import envoy_filters_for

    effects = (effect for each in envoy_filters_for(view) for patch in each.patches for effect in patch.effects)
    return any(isinstance(each, Insertion) and each.translator is JWT_AUTHN for each in effects)


def _compile_policies(
    view: ProxyView, attached: tuple[WaypointPolicies, ...] = ()
) -> tuple[InboundPolicies, CompiledAuthorizers]:
    """Authorization and rate limits, for HTTP requests and for TCP connections, and the external authorizer."""
    scope, mesh = view.scope, view.mesh
    workload = (scope.namespace, scope.labels, mesh.root_namespace)
    candidates = view.candidates or mesh
    policies = authz.policies_for(candidates.authorization_policies, *workload)
    rules = rules_for(candidates.request_authentications, *workload)
    rules = (
        tuple(dict.fromkeys((*rules, *(rule for each in attached for rule in each.token_rules)))) if attached else rules
    )
    tokens = compile_tokens(rules, MeshIssuer.of(scope.trust_domain, mesh.jwks), reroute=view.is_gateway)
    tokens, issuers = with_issuer_clusters(view, tokens)
    verifies = bool(rules) or (bool(mesh.envoy_filters) and _patch_verifies_tokens(view))
    domains = view.trust_domains
    http_authz, tcp_authz = (
        authz.compile_authorization(
            tuple(as_in_ztunnel(each, tcp=tcp) for each in policies) if scope.ambient else policies,
            domains,
            tcp=tcp,
            tokens=verifies,
        )
        for tcp in (False, True)
    )
    extensions = compile_extensions(
        view,
        domains,
        tokens=verifies,
        attached=tuple(dict.fromkeys(policy for each in attached for policy in each.extensions)),
    )
    mixer: MixerRules | None = load_part("mixer", "rules")(view) if _has_mixer_rules(view) else None
    policy_filters = sorted(extensions.http if mixer is None else (*extensions.http, mixer), key=_filter_position)
    reroutes = any(getattr(each, "reroute", False) for each in (tokens, *extensions.http))
    all_policies = dict.fromkeys((*policies, *(policy for each in attached for policy in each.authorization)))
    authorizers = compile_external_authorization(view, all_policies, domains, unrouted=reroutes)
    redirect = HttpsRedirect(authorizers.http.policies) if view.is_gateway and authorizers.http else None
    http = (redirect, authorizers.http, tokens, *authorizations(view, http_authz, attached, tcp=False), *policy_filters)
    tcp = (authorizers.tcp, *authorizations(view, tcp_authz, attached, tcp=True), *extensions.tcp)
    inbound_policies = InboundPolicies(
        policies=view.policies(scope.namespace),
        http=tuple(each for each in http if each is not None),
        tcp=tuple(each for each in tcp if each is not None),
    )
    return inbound_policies, attrs.evolve(
        authorizers,
        secrets=extensions.secrets,
        clusters=(*authorizers.clusters, *extensions.clusters, *(one for each in issuers for one in each.clusters)),
        endpoints=(*authorizers.endpoints, *extensions.endpoints, *(one for each in issuers for one in each.endpoints)),
    )


def _has_mixer_rules(view: ProxyView) -> bool:
    mixer = view.mesh.mixer
    return mixer is not None and bool(mixer.rules)


def _filter_position(specification: FilterSpec) -> int:
    """The place of a filter in a snapshot. It decides only the version; ``policy/chain.py`` orders the filters."""
    if isinstance(specification, Scoped):
        # Adapters run in the order of their names, with or without a scope.
        return _filter_position(specification.filter)
    order = (RateLimits, RateLimitService, MixerRules, AccessLists, Quotas, HeaderPolicies, Adapter)
    return order.index(type(specification)) if type(specification) in order else len(order)


def _assemble(
    view: ProxyView,
    part: SnapshotPart,
    authorizers: CompiledAuthorizers,
    special: Iterable[Cluster],
    passwords: Iterable[str] = (),
) -> Snapshot:
    """Sort the proxy's own part into canonical order."""
    scope, tables = view.scope, part.tables
    ordered = _sort_listeners(part.listeners)
    has_mixer = _has_mixer_rules(view)
    adapters: ExtraClusters = load_part("mixer", "clusters")(view) if has_mixer else ExtraClusters((), ())
    telemetries = telemetries_of(view)
    logs, collectors = resolve_collectors(view, compile_access_logs(telemetries, view.config))
    proxy_clusters = by_name(
        (*authorizers.clusters, *part.clusters, *special, *adapters.clusters, *collectors.clusters)
    )
    proxy_clusters = proxy_clusters if view.is_gateway else with_reasons(proxy_clusters, view.mesh.health_problems)
    node = peer_of(dict(scope.labels), workload=scope.name, namespace=scope.namespace, principal=scope.identity)
    if scope.intercept:
        # Its labels may name the real workload, from which logs must tell it apart.
        node = attrs.evolve(node, workload=scope.name)
    if has_mixer or mention_labels(view.mesh.telemetries):
        node = attrs.evolve(node, labels=scope.labels)
    return Snapshot(
        listeners=ordered,
        route_tables=tuple(table for _, table in sorted({table.name: table for table in tables}.items())),
        clusters=proxy_clusters,
        endpoints=by_cluster((*authorizers.endpoints, *part.endpoints, *adapters.endpoints, *collectors.endpoints)),
        telemetry=Telemetry(
            node=node,
            access_log=access_log(view.own_config),
            mixer=load_part("mixer", "reports")(view) if has_mixer else None,
            measures=compile_measures(telemetries, view.config, _attributes(view) if telemetries else ()),
            access_logs=logs,
            served=compile_served_ports(view),
        ),
        secrets=secret_refs(
            secret_names_of_listeners(ordered) | secrets_of(proxy_clusters) | {*passwords, *authorizers.secrets},
            scope.namespace,
            view.mesh.secrets,
        ),
        trust_domain=scope.trust_domain,
        process=process_settings(view.own_config, is_gateway=view.is_gateway),
        concurrency=max(0, view.own_config.defaultConfig.concurrency or 0),
    )


def _attributes(view: ProxyView) -> Attributes:
    """The attributes of the plugins that classify the requests of a proxy."""
    return [
        attribute
        for each in view.mesh.raw_resources
        if each.attributes and any(selects_proxy(workloads, view) for workloads in each.workloads)
        for attribute in each.attributes
    ]
