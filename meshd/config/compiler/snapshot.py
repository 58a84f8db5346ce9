"""The compiler: it creates the snapshot of a proxy from the mesh and the proxy's scope. Pure.

``compile_snapshot`` combines the parts. Each part is a module whose functions take only the values that they read,
because their arguments are their cache key (``cache.py``). The result does not depend on files, lines or the
order of documents.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from meshd.config.compiler.cache import ResultCache
from meshd.config.compiler.closures import close, closures_for
from meshd.config.compiler.gateway import compile_gateway
from meshd.config.compiler.http import path_normalization
from meshd.config.compiler.inbound import Guard, compile_inbound, compile_known_as
from meshd.config.compiler.names import by_cluster, by_name
from meshd.config.compiler.outbound import OWN_LISTENERS, compile_outbound, secrets_of, special_clusters, with_reasons
from meshd.config.compiler.policies import authz
from meshd.config.compiler.policies.authn import OwnIssuer, compile_tokens, rules_for
from meshd.config.compiler.policies.authz import CompiledAuthorizers, compile_external_authorization
from meshd.config.compiler.policies.meshd import (
    Callers,
    compile_access_lists,
    compile_adapters,
    compile_all_rate_limits,
    compile_header_policies,
    compile_quotas,
)
from meshd.config.compiler.policies.mixer import compile_adapter_clusters, compile_mixer, compile_reports
from meshd.config.compiler.policies.selection import mention_labels, telemetries_for
from meshd.config.compiler.ports import bindable
from meshd.config.compiler.telemetry.logs import access_log, compile_access_logs, reach_collectors
from meshd.config.compiler.telemetry.metrics import compile_measures
from meshd.config.compiler.telemetry.tracing import add_tracing_to_snapshot, sides
from meshd.config.compiler.tls import secret_names_of_listeners, secret_refs
from meshd.config.compiler.view import ProxyView, SharedView
from meshd.config.model.losses.loss import UNKNOWN_HOSTS, Closure
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import PROXY_PORTS, ProxyAttributes, peer_of, probe_of, with_workload_group_labels
from meshd.config.model.routing.scope import policy_of
from meshd.protocol.snapshot.cluster import Cluster, EndpointGroup
from meshd.protocol.snapshot.encoder import Half, join, united
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.listener import Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot, Telemetry
from meshd.protocol.snapshot.route import RouteTable
from meshd.protocol.snapshot.tracing import Tracing

__all__ = ["ResultCache", "compile_halves", "compile_snapshot"]


@attrs.frozen
class _Own:
    """The part of the snapshot that belongs to one proxy."""

    half: Half
    mesh: Mesh
    """The mesh as the proxy's cluster sees it."""
    outlook: SharedView | None
    """How the proxy sees other workloads; None for a gateway, which shares nothing with other proxies."""
    sending: Tracing | None
    """How the proxy traces the requests that it sends."""
    closures: tuple[Closure, ...]
    """The outbound traffic that the proxy refuses."""


def compile_snapshot(mesh: Mesh, scope: ProxyAttributes, memo: ResultCache | None = None) -> Snapshot:
    """The complete configuration of one proxy.

    Args:
        mesh: All documents.
        scope: The proxy.
        memo: Results of earlier compilations, for other proxies or before the
            last change. Pass the same one every time, so that unchanged parts are
            not compiled again.

    Returns:
        The snapshot with its version set. Its bytes: ``encode(snapshot, memo.encoded)``.

    Raises:
        ConfigError: The proxy names a WorkloadGroup to which it cannot belong.
    """
    memo = memo or ResultCache()
    own, shared = compile_halves(mesh, scope, memo)
    snapshot = own.snapshot if shared is None else united(own.snapshot, shared.snapshot)
    return attrs.evolve(snapshot, version=join(own, shared, memo.encoded, FORMAT).version)


def compile_halves(mesh: Mesh, scope: ProxyAttributes, memo: ResultCache) -> tuple[Half, Half | None]:
    """The same in two parts, for the encoder: the proxy's own part, and the part that it shares with others."""
    memo.turn_to(mesh)
    own = memo.call(_own, memo.seen, scope, memo)
    if own.outlook is None:
        return own.half, None
    shared = memo.call(compile_outbound, own.mesh, own.outlook, own.sending, memo)
    if own.closures:
        shared = memo.call(_closed_outbound, own.mesh, own.outlook, own.sending, own.closures, memo)
    if not _clash(own.half.snapshot.listeners, shared.snapshot.listeners):
        return own.half, shared
    # The application's own ports and the outbound listeners may conflict, so this must check all sockets together.
    whole = united(own.half.snapshot, shared.snapshot)
    every = (*own.half.snapshot.listeners, *shared.snapshot.listeners)
    return Half(attrs.evolve(whole, listeners=_ordered(bindable(every, OWN_LISTENERS, PROXY_PORTS)))), None


def _closed_outbound(
    mesh: Mesh, outlook: SharedView, tracing: Tracing | None, closures: tuple[Closure, ...], memo: ResultCache
) -> Half:
    shared = memo.call(compile_outbound, mesh, outlook, tracing, memo)
    return Half(close(shared.snapshot, closures), place=(shared.place, closures))


def _clash(own: tuple[Listener, ...], shared: tuple[Listener, ...]) -> bool:
    ports = {each.port for each in own if each.bound}
    return any(each.bound and each.port in ports for each in shared)


def _ordered(listeners: Iterable[Listener]) -> tuple[Listener, ...]:
    return tuple(sorted(listeners, key=lambda listener: listener.name))


def _own(mesh: Mesh, scope: ProxyAttributes, memo: ResultCache) -> _Own:
    world = ProxyView(mesh, with_workload_group_labels(scope, mesh.workload_groups), memo)
    sending, receiving = sides(world)
    snapshot = _gateway(world) if world.at_edge else _sidecar(world)
    outbound: tuple[Closure, ...] = ()
    if world.mesh.closures:
        received = closures_for(world, Direction.GATEWAY if world.at_edge else Direction.INBOUND)
        outbound = () if world.at_edge else closures_for(world, Direction.OUTBOUND)
        # The cluster for unknown hosts is in the proxy's own half.
        unknown = (each for each in outbound if each.selection.traffic == UNKNOWN_HOSTS)
        snapshot = close(snapshot, (*received, *unknown), world.targets)
    return _Own(
        Half(add_tracing_to_snapshot(world, snapshot, sending, receiving)),
        world.mesh,
        None if world.at_edge else world.outlook,
        None if sending is None else sending.specification,
        outbound,
    )


def _sidecar(world: ProxyView) -> Snapshot:
    guard, asked = _guard(world)
    inbound = compile_inbound(world, guard, world.own_sidecar)
    policy = policy_of(world.config, world.own_sidecar)
    snapshot = _assemble(
        world,
        listeners=bindable(inbound.listeners, OWN_LISTENERS, PROXY_PORTS),
        tables=inbound.tables,
        clusters=(*asked.clusters, *inbound.clusters, *special_clusters(policy, world.client.tls_defaults)),
        endpoints=(*asked.endpoints, *inbound.endpoints),
    )
    probe = probe_of(world.scope, world.mesh.workload_groups, world.config.defaultConfig.readinessProbe)
    return snapshot if probe is None else attrs.evolve(snapshot, probe=probe)


def _gateway(world: ProxyView) -> Snapshot:
    guard, asked = _guard(world)
    gateway = compile_gateway(world, guard)
    return _assemble(
        world,
        listeners=gateway.listeners,
        tables=gateway.tables,
        clusters=(*asked.clusters, *gateway.clusters, *special_clusters()),
        endpoints=(*asked.endpoints, *gateway.endpoints),
    )


def _guard(world: ProxyView) -> tuple[Guard, CompiledAuthorizers]:
    """Authorization and rate limits, for HTTP requests and for TCP connections, and the external authorizer."""
    scope, mesh = world.scope, world.mesh
    place = (scope.namespace, scope.labels, mesh.root_namespace)
    policies = authz.concerning(mesh.authorization_policies, *place)
    rules = rules_for(mesh.request_authentications, *place)
    tokens = compile_tokens(rules, OwnIssuer.of(scope.trust_domain, mesh.jwks), reroute=world.at_edge)
    domains = (scope.trust_domain, *mesh.config.trustDomainAliases)
    authorization = authz.compile_authorization(policies, domains, tcp=False, tokens=bool(rules))
    limited = compile_all_rate_limits(world, Callers(domains, tokens=bool(rules)))
    adapters = compile_adapters(mesh.adapters, *place)
    lists = compile_access_lists(mesh.access_lists, *place)
    heads = compile_header_policies(mesh.header_policies, *place)
    if heads is not None:
        heads = attrs.evolve(heads, path_normalization=path_normalization(mesh.config), reroute=world.at_edge)
    own = (lists, compile_quotas(mesh.quotas, *place), heads)
    mixer = compile_mixer(world)
    reroutes = any(each is not None and each.reroute for each in (tokens, heads))
    asked = compile_external_authorization(world, policies, domains, unrouted=reroutes)
    opaque = authz.compile_authorization(policies, domains, tcp=True, tokens=bool(rules))
    guard = Guard(
        policies=world.policies(scope.namespace),
        http=tuple(
            each
            for each in (asked.http, tokens, authorization, *limited.filters, mixer, *own, *adapters)
            if each is not None
        ),
        tcp=tuple(each for each in (asked.tcp, opaque, lists) if each is not None),
    )
    return guard, attrs.evolve(
        asked,
        clusters=(*asked.clusters, *limited.clusters),
        endpoints=(*asked.endpoints, *limited.endpoints),
    )


def _assemble(
    world: ProxyView,
    *,
    listeners: Iterable[Listener],
    tables: Iterable[RouteTable],
    clusters: Iterable[Cluster],
    endpoints: Iterable[EndpointGroup],
) -> Snapshot:
    """Sort the proxy's own part into canonical order."""
    scope = world.scope
    ordered = _ordered(listeners)
    reached = compile_adapter_clusters(world)
    held = telemetries_for(world.mesh.telemetries, scope.namespace, dict(scope.labels), world.mesh.root_namespace)
    logged = reach_collectors(world, compile_access_logs(held, world.config))
    own = with_reasons(by_name((*clusters, *reached.clusters, *logged.clusters)), world.mesh.unwell)
    node = peer_of(dict(scope.labels), workload=scope.name, namespace=scope.namespace, principal=scope.identity)
    if world.mesh.mixer.rules or mention_labels(world.mesh.telemetries):
        node = attrs.evolve(node, labels=scope.labels)
    return Snapshot(
        listeners=ordered,
        route_tables=tuple(table for _, table in sorted({table.name: table for table in tables}.items())),
        clusters=own,
        endpoints=by_cluster((*endpoints, *reached.endpoints, *logged.endpoints)),
        telemetry=Telemetry(
            node=node,
            access_log=access_log(world.own_config),
            mixer=compile_reports(world),
            measures=compile_measures(held, world.config),
            access_logs=logged.logs,
            served=compile_known_as(world),
        ),
        secrets=secret_refs(secret_names_of_listeners(ordered) | secrets_of(own), scope.namespace, world.mesh.secrets),
        trust_domain=scope.trust_domain,
        concurrency=max(0, world.own_config.defaultConfig.concurrency or 0),
    )
