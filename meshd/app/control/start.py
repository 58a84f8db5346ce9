"""Builds a control plane. ``open_control_plane`` creates each part after those that it needs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import ExitStack, asynccontextmanager
from functools import partial

from meshd.app.control.api import create_context, open_api, serve_api
from meshd.app.control.ca import Ca, open_ca
from meshd.app.control.components import Components
from meshd.app.control.health import open_health
from meshd.app.control.kubernetes.gateways import serve_gateway_api
from meshd.app.control.kubernetes.store import is_kubernetes
from meshd.app.control.kubernetes.webhooks import ClusterInputs, open_webhooks
from meshd.app.control.local import advertise
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.preflight import usable_directories
from meshd.app.control.proxies import open_registry
from meshd.app.control.settings import ControlSettings
from meshd.app.control.staleness import open_copies
from meshd.app.control.startup import Ports, Startup
from meshd.app.control.state import OpenState, open_state
from meshd.app.control.watchers import open_watchers
from meshd.app.process.runtime import ProcessDependencies
from meshd.config.documents.source import Source
from meshd.control.api.orders import CertificateOrders
from meshd.control.features import FeatureParts
from meshd.control.registry.proxies import Nodes
from meshd.features import load_parts


@asynccontextmanager
async def open_control_plane(
    settings: ControlSettings,
    deps: ProcessDependencies,
    source: Source | None,
    extra_sources: Sequence[Source],
    on_loaded: Callable[[], None],
) -> AsyncIterator[Components]:
    """Build a control plane, and release its files at the end. No task runs yet.

    ``ControlPlane`` describes the arguments. Raises StartError if it cannot start as configured.
    """
    with ExitStack() as cleanup:
        cleanup.enter_context(usable_directories(settings, settings.state_directory, reads_store=source is None))
        startup = Startup(settings, deps, cleanup)

        # 1. The store and the state directory. Vault and the shared state write the files of the CA.
        state = await open_state(startup, source, extra_sources)

        # 2. The CA, and the ports. Other control planes need their real addresses.
        ca = open_ca(startup, state.audit, state.replica)
        ports = Ports.bind(startup)

        # 3. The registry of proxies, machines and control planes, with what the last run has stored.
        registry = open_registry(startup, state, ca, ports)

        # 4. The way from the sources to the proxies.
        pipeline = ConfigPipeline(startup, state, ca, registry, on_loaded)
        orders = _open_orders(startup, state, ca, registry.nodes, pipeline)

        # 5. The optional features, and the parts that judge calls.
        features: tuple[FeatureParts, ...] = tuple(
            open_feature(startup, state, ca, registry, pipeline) for open_feature in load_parts("control")
        )
        watchers = open_watchers(startup, state, ca, registry, pipeline, features=features)

        # 6. The checks and the notifications.
        health = open_health(
            startup,
            state,
            ca,
            registry,
            pipeline,
            watchers=watchers,
            orders=orders,
            console=ports.console_address,
            features=features,
        )

        # 7. The API, the console, and the work for a Kubernetes cluster.
        context = create_context(startup, state, ca, registry, pipeline, watchers=watchers, health=health)
        copies = open_copies(startup, state, ca.authority, registry.rotation, pipeline.store_copy, features=features)
        api = open_api(startup, context, ca, copies, pipeline.has_stale_source)
        served = serve_api(startup, ports, api, ca, pipeline)
        _serve_cluster(
            startup,
            ports,
            ca,
            ClusterInputs(ca.authority, state.publisher, registry.nodes),
            pipeline,
            features=features,
        )

        advertise(startup, ca, ports)
        yield Components(startup, ports, state, ca, pipeline, served=served)


def _open_orders(
    startup: Startup, state: OpenState, ca: Ca, nodes: Nodes, pipeline: ConfigPipeline
) -> CertificateOrders:
    if (acme := startup.settings.acme) is None:
        return CertificateOrders(ca.local, None)
    # Few control planes need the library for its messages.
    from meshd.app.control.acme import open_gateway_certificates

    gateways = open_gateway_certificates(startup, acme, state, ca, nodes, on_change=pipeline.on_certificates)
    return CertificateOrders(ca.local, gateways)


def _serve_cluster(
    startup: Startup,
    ports: Ports,
    ca: Ca,
    cluster: ClusterInputs,
    pipeline: ConfigPipeline,
    *,
    features: Sequence[FeatureParts],
) -> None:
    if ports.webhooks is not None:
        open_webhooks(
            startup,
            ports.webhooks,
            ca,
            cluster,
            pipeline.remotes,
            documents=lambda: pipeline.documents,
            features=features,
        )
    if is_kubernetes(startup.settings.store):
        serve = partial(serve_gateway_api, startup.settings, cluster, lambda: pipeline.configuration, startup.deps)
        startup.add_jobs(partial(pipeline.after_publishing, serve))
