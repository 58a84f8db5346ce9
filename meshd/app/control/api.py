"""Opens the API and the console of a control plane."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import attrs

from meshd.app.control.ca import Ca
from meshd.app.control.console import console_handlers
from meshd.app.control.effects import MeshEffects
from meshd.app.control.health import CheckMetrics
from meshd.app.control.kubernetes.store import create_account_reviewer, is_kubernetes
from meshd.app.control.local import serve_owner
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.proxies import ProxyRegistry
from meshd.app.control.startup import Ports, Startup
from meshd.app.control.state import OpenState
from meshd.app.control.store_url import is_etcd
from meshd.app.control.watchers import Watchers
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.clients import client_context
from meshd.certs.tls.contexts import TlsContexts
from meshd.control.api.context import ApiContext, ApiLimits
from meshd.control.api.listener import ApiListener, ServingLimits, make_tls_handshaker
from meshd.control.api.operator.console import OperatorApi
from meshd.control.api.operator.credentials import OPERATORS_DIRECTORY, OperatorAuthenticator, OperatorStore
from meshd.control.api.operator.whole_mesh import WholeMesh
from meshd.control.api.server import ControlApi
from meshd.control.ca.issuer import ControlIdentity
from meshd.control.discovery import console_secret
from meshd.control.health.checker import Health
from meshd.control.intercepts.api import Intercepts
from meshd.control.peers.client import PeerClient
from meshd.control.peers.exchange import PeerExchange
from meshd.control.sources.sidecars.workloads import refusal_of
from meshd.control.staleness.copies import Copy
from meshd.control.staleness.gate import StaleGate, stale_reason
from meshd.protocol.messages.proxy import CONTROL_PATH


@attrs.frozen(eq=False)
class ServedApi:
    """The API with its listener for TLS."""

    api: ControlApi
    listener: ApiListener
    check_metrics: CheckMetrics


def create_context(
    startup: Startup,
    state: OpenState,
    ca: Ca,
    registry: ProxyRegistry,
    pipeline: ConfigPipeline,
    *,
    watchers: Watchers,
    health: Health,
) -> ApiContext:
    """Collect the parts that the handlers use."""
    settings, deps, publisher, access = startup.settings, startup.deps, state.publisher, state.secret_access
    # The control plane itself is an operator, too.
    admins = frozenset({f"spiffe://{ca.authority.trust_domain}{CONTROL_PATH}"})
    operators = OperatorStore(state.directory / OPERATORS_DIRECTORY, deps.wall_clock)
    operator_access = OperatorAuthenticator(operators, ca.issuer.is_local, admins)
    intercepts = Intercepts(
        access=operator_access,
        audit=state.audit,
        publisher=publisher,
        nodes=registry.nodes,
        inventory=registry.inventory,
        separate_peers=registry.peers if settings.state_secret is None else None,
    )
    startup.add_jobs(intercepts.run)
    answers = startup.metrics.counter("meshd_control_requests_total", "Number of API requests.", ("endpoint", "status"))
    return ApiContext(
        wall_clock=deps.wall_clock,
        network=deps.network,
        epoch=startup.epoch,
        limits=ApiLimits(),
        count=lambda endpoint, status: answers.labels(endpoint, str(status)).inc(),
        store="" if is_kubernetes(settings.store) or is_etcd(settings.store) else str(settings.store.absolute()),
        audit=state.audit,
        publisher=publisher,
        counters=state.counters,
        authority=ca.authority,
        issuer=ca.issuer,
        tokens=ca.tokens,
        access=operator_access,
        review=create_account_reviewer(settings, deps, pipeline.remotes),
        routes={**ca.joining.routes, **ca.published.routes},
        nodes=registry.nodes,
        refusal=lambda workload: "" if publisher.mesh is None else refusal_of(publisher.mesh, workload),
        wait_ports_decided=pipeline.wait_ports_decided,
        services=registry.services,
        secrets=registry.secrets,
        check_secrets=None if access is None else partial(access.require, publisher),
        agents=registry.agents,
        graph=registry.graph,
        rotation=registry.rotation,
        peers=registry.peers,
        findings=pipeline,
        changer=pipeline.changer,
        effects=MeshEffects(lambda: publisher.mesh, pipeline.changer.deps.documents),
        store_problem=pipeline.store_copy.problem,
        ordered=health.orders,
        features=health.features,
        inventory=registry.inventory,
        intercepts=intercepts,
        activity=watchers.activity,
        explainer=watchers.explainer,
        calls=watchers.calls,
        guards=watchers.guards,
        health=health,
        notifier=health.notifier,
    )


def open_api(
    startup: Startup, context: ApiContext, ca: Ca, copies: tuple[Copy, Copy], has_stale_source: Callable[[], bool]
) -> ControlApi:
    """Create the handlers, with a gate before the polls."""
    mesh = None
    if startup.settings.state_secret is not None:
        mesh = open_whole_mesh(context, ca.identity, startup.deps, lambda: not stale_reason(*copies))
        startup.add_jobs(mesh.exchange.run)
    gate = StaleGate(
        *copies,
        bundle_version=lambda: ca.authority.bundle_version,
        has_saved_roots=ca.domains.has_saved_roots,
        has_stale_registry=has_stale_source,
        has_current_peer=None if mesh is None else mesh.exchange.has_current_peer,
    )
    startup.add_jobs(gate.run)
    return ControlApi(context, gate, mesh)


def open_whole_mesh(
    context: ApiContext, identity: ControlIdentity, deps: ProcessDependencies, is_current: Callable[[], bool]
) -> WholeMesh:
    """Each proxy reaches only one of the control planes behind a Service, so they exchange what they know."""

    def current_identity() -> Identity:
        assert identity.current is not None
        return identity.current

    connect = partial(PeerClient, identity=current_identity, context=client_context(deps))
    exchange = PeerExchange(
        context.peers, connect, context.nodes, context.graph, context.calls.add, deps.work, is_current
    )
    return WholeMesh(context, exchange)


def serve_api(startup: Startup, ports: Ports, api: ControlApi, ca: Ca, pipeline: ConfigPipeline) -> ServedApi:
    """Serve the API with TLS and at a Unix socket, and the console."""
    settings, deps, health = startup.settings, startup.deps, api.context.health
    secure = make_tls_handshaker(TlsContexts(ca.identity, wall_clock=deps.wall_clock), settings.trust_domain)
    limits = ServingLimits().within(deps.max_open_files)
    listener = ApiListener(api.handle, deps.timers, secure, limits, on_handshake_error=health.mismatches.note)
    ca.on_root_removed.add(listener.end_connections)
    startup.servers.append(partial(listener.serve, ports.api))
    startup.servers.append(partial(serve_owner, deps, api.handle, settings.state_directory))
    check_metrics = CheckMetrics(startup.metrics, api.health, health)
    if ports.console is not None:
        console = OperatorApi(
            api.context,
            api,
            ready=lambda: pipeline.unready_reason() or api.unready_reason(),
            metrics=check_metrics.render,
            sources=pipeline.supervisor.status.values,
            others=console_handlers(api.context, api),
            private=settings.private_console,
            access=attrs.evolve(deps.port_access, owner_secret=console_secret(ca.secret)),
        )
        server = ApiListener(console.handle, deps.timers, limits=limits, for_connection=console.handler_for)
        startup.servers.append(partial(server.serve, ports.console))
    return ServedApi(api, listener, check_metrics)
