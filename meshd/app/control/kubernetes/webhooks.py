"""The admission webhooks of a control plane for a Kubernetes cluster, and the settings of the proxies in its pods."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

import trio

from meshd.analysis.analyzers.admission import unsupported_findings
from meshd.app.control.ca import Ca
from meshd.app.control.envoy import MAX_ADMISSION_DOCUMENTS, EnvoyWarnings
from meshd.app.control.kubernetes.remotes import RemoteClusters
from meshd.app.control.kubernetes.store import own_cluster, server_for_access, server_for_url
from meshd.app.control.protections import admission_warnings
from meshd.app.control.settings import ControlSettings
from meshd.app.control.startup import Startup
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.contexts import TlsContexts
from meshd.config.kinds.containers import DEFAULT_RESOURCES, parse_resources
from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.model.findings import Finding
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.settings import ProxyVariables, concurrency_values
from meshd.config.yaml.document import Document
from meshd.control.api.listener import ApiListener, ServingLimits, make_tls_handshaker
from meshd.control.ca.authority import Authority
from meshd.control.ca.issuer import ControlIdentity
from meshd.control.features import FeatureParts
from meshd.control.kubernetes.admission.ca_bundle import CHECK_INTERVAL, UninjectedPods, WebhookCaBundleUpdater
from meshd.control.kubernetes.admission.ownership import Controllers
from meshd.control.kubernetes.admission.server import Webhooks
from meshd.control.kubernetes.gateways.environment import GatewayEnvironments
from meshd.control.kubernetes.injection.annotations import ENVOY_IMAGE
from meshd.control.kubernetes.injection.pod import Sidecar
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes

if TYPE_CHECKING:
    from meshd.net.abc import Listener


CONFIGURATION: Final = "meshd"
"""The name of the webhook configurations that this control plane updates."""
REMOTE: Final = "meshd-remote"
"""The name in other clusters.

A cluster with its own control plane has ``meshd``, which belongs to that one.
"""


class ClusterInputs(NamedTuple):
    """The parts from which the pods and statuses of a cluster are computed."""

    authority: Authority
    publisher: Publisher[Any, ProxyAttributes]
    nodes: Nodes


def open_bundle_updater(startup: Startup, authority: Authority) -> WebhookCaBundleUpdater | None:
    """Give the roots to the webhook configurations of the own cluster. None without webhooks or such a cluster."""
    settings, place = startup.settings, own_cluster(startup.settings)
    if place is None or settings.webhooks.address is None:
        return None
    server = server_for_url(place, startup.deps)
    waiting = UninjectedPods(server, settings.webhook_service.namespace)
    updater = WebhookCaBundleUpdater(server, CONFIGURATION, lambda: authority.bundle.pem, waiting)
    startup.add_jobs(updater.run)
    return updater


def open_webhooks(
    startup: Startup,
    listener: Listener,
    ca: Ca,
    inputs: ClusterInputs,
    remotes: RemoteClusters,
    *,
    documents: Callable[[], tuple[Document, ...]],
    features: Sequence[FeatureParts],
) -> None:
    """Serve the webhooks with a certificate for the Service's name. ``remotes`` may call them, too."""
    settings, deps, service = startup.settings, startup.deps, startup.settings.webhook_service
    authority, publisher, nodes = inputs
    names = (service.host, f"{service.host}.cluster.local", "localhost")
    identity = ControlIdentity(authority, deps.wall_clock, deps.rng, names)
    identity.renew()
    # The cluster gets the present roots, and would refuse a certificate of a root that was removed.
    ca.on_trust.add(identity.renew)

    secure = make_tls_handshaker(TlsContexts(identity, wall_clock=deps.wall_clock), settings.trust_domain)
    envoy = EnvoyWarnings(publisher, nodes, deps.wall_clock)
    webhooks = Webhooks(
        partial(proxy_settings, settings, inputs),
        deps.work,
        lambda: Controllers.of(documents(), settings.revision),
        lambda document: [
            *unsupported_findings(document, documents()),
            *envoy.of_admission(document, documents()),
            *admission_warnings(publisher.mesh, nodes, document, documents()),
            *_feature_warnings(features, document, documents()),
        ],
    )

    def loaded_settings() -> Sidecar | None:
        # Without the configuration, a control plane that starts would replace the mesh's settings by the defaults.
        return None if publisher.mesh is None else proxy_settings(settings, inputs)

    api = ApiListener(webhooks.handle, deps.timers, secure=secure, limits=ServingLimits().within(deps.max_open_files))
    startup.servers.append(partial(api.serve, listener))
    if (place := own_cluster(settings)) is not None:
        startup.add_jobs(GatewayEnvironments(server_for_url(place, deps), service.namespace, loaded_settings).run)
    remote = remotes, deps, lambda: authority.bundle.pem, service.namespace, loaded_settings
    startup.add_jobs(identity.run, partial(_update_remote_webhooks, *remote))


def proxy_settings(settings: ControlSettings, inputs: ClusterInputs) -> Sidecar | None:
    """The settings of all proxies in pods; None if the control plane knows no image for them."""
    if not settings.proxy_image:
        return None
    mesh = inputs.publisher.mesh
    config = mesh.config if mesh is not None else MeshConfig()
    services = mesh.services if mesh is not None else ()
    return Sidecar(
        settings.proxy_image,
        f"https://{settings.webhook_service.host}:15012",
        inputs.authority.pin,
        revision=settings.revision,
        metadata=config.defaultConfig.proxyMetadata,
        merges_metrics=config.enablePrometheusMerge,
        holds_application=bool(config.defaultConfig.holdApplicationUntilProxyStarts),
        is_tproxy=config.defaultConfig.interceptionMode == "TPROXY",
        drain_grace=config.defaultConfig.terminationDrainDuration,
        concurrency=concurrency_values(config, mesh.proxy_configs if mesh is not None else ()),
        variables_of=ProxyVariables(config.rootNamespace, tuple(mesh.proxy_configs) if mesh is not None else ()),
        capture=settings.capture,
        ambient=config.ambientOnSidecars,
        resources=parse_resources(settings.proxy_resources) if settings.proxy_resources else DEFAULT_RESOURCES,
        pull_secrets=settings.proxy_pull_secrets,
        envoy_image=settings.envoy_image or ENVOY_IMAGE,
        released=tuple((each.namespace, each.selector) for each in services if each.split and each.selector),
    )


async def _update_remote_webhooks(
    remotes: RemoteClusters,
    deps: ProcessDependencies,
    roots: Callable[[], str],
    namespace: str,
    sidecar: Callable[[], Sidecar | None],
) -> None:
    """The webhook configurations and the gateways in clusters without their own control plane."""
    bundles: dict[str, WebhookCaBundleUpdater] = {}
    environments: dict[str, GatewayEnvironments] = {}
    while True:
        for name in bundles.keys() - remotes.accesses.keys():
            bundles.pop(name).server.close()
            del environments[name]
        for name, access in remotes.accesses.items():
            if name not in bundles:
                server = server_for_access(access, deps)
                bundles[name] = WebhookCaBundleUpdater(
                    server, REMOTE, roots, UninjectedPods(server, namespace), is_configured=False
                )
                environments[name] = GatewayEnvironments(server, namespace, sidecar, is_required=False)
            await bundles[name].refresh()
            await environments[name].refresh()
        await trio.sleep(CHECK_INTERVAL)


def _feature_warnings(
    features: Sequence[FeatureParts], document: Document, cluster: tuple[Document, ...]
) -> list[Finding]:
    if len(cluster) > MAX_ADMISSION_DOCUMENTS:
        return []
    return [finding for feature in features for finding in feature.admission_warnings(document, cluster)]
