"""Serves the Gateway API of the cluster that is the control plane's store: writes statuses, and starts proxies for Gateways."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Mapping
from functools import partial
from operator import attrgetter
from typing import Final

import attrs
import trio

from meshd.app.control.kubernetes.store import SCHEME, pod_namespace, server_for_url
from meshd.app.control.kubernetes.webhooks import ClusterInputs, proxy_settings
from meshd.app.control.settings import ControlSettings
from meshd.app.process.runtime import ProcessDependencies
from meshd.config.compiler.servers import served_gateways
from meshd.config.model.discovery.kubernetes import GATEWAY_PROXY, from_pod
from meshd.config.model.gateway_api.own_proxies import (
    DeploymentFault,
    GatewayDeployments,
    GatewayName,
    proxies_of_single_gateways,
    with_istio_class,
)
from meshd.config.model.gateway_api.status.conditions import OWN_CONTROLLER, ResourceStatus
from meshd.config.model.gateway_api.status.evaluation import resource_statuses
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.routing.ingress_status import ingress_statuses
from meshd.config.yaml.document import Document
from meshd.control.kubernetes.definitions.renewal import renew_definitions
from meshd.control.kubernetes.election import Election
from meshd.control.kubernetes.gateways.controller import CLASS, GatewayClassCreator, GatewayDeployer
from meshd.control.kubernetes.gateways.plan import DeploymentPlan, deployment_plan, used_documents
from meshd.control.kubernetes.injection.pod import Sidecar
from meshd.control.kubernetes.status import Status, StatusWriter
from meshd.control.registry.proxies import Nodes
from meshd.net.abc import Work
from meshd.net.owners import run_job
from meshd.protocol.messages.proxy import CONTROL_NAMESPACE
from meshd.units import SECONDS

CHECK_INTERVAL: Final = 0.5 * SECONDS
"""Seconds between two checks for changed resources."""
LEASE: Final = "meshd-status"
NO_FAULTS: Final[Mapping[GatewayName, DeploymentFault]] = {}


@attrs.define(eq=False)
class StatusWriterInput:
    """The input for the statuses.

    Args:
        documents: The current resources.
        mesh: The mesh that is compiled from them; None before there is one.
        nodes: The registered proxies.
        work: Runs long computations.
        faults: Returns the Gateways whose proxies cannot be started; None: the control plane starts no proxies.
        namespace: The namespace of the control plane.
        revision: Its revision.
    """

    documents: Callable[[], tuple[Document, ...]]
    mesh: Callable[[], Mesh | None]
    nodes: Nodes
    work: Work
    faults: Callable[[], Mapping[GatewayName, DeploymentFault]] | None = None
    namespace: str = CONTROL_NAMESPACE
    revision: str = "default"
    _documents: tuple[Document, ...] = attrs.field(default=(), init=False)
    _faults: Mapping[GatewayName, DeploymentFault] = attrs.field(default=NO_FAULTS, init=False)
    _nodes_changed: trio.Event = attrs.field(factory=trio.Event, init=False)

    async def evaluate(self) -> tuple[Status, ...]:
        self._documents, self._nodes_changed = self.documents(), self.nodes.changed
        self._faults = self._current_faults()
        mesh = self.mesh()
        if mesh is None:
            return ()
        statuses: tuple[Status, ...] = ()
        documents = self._documents if self.faults is None else with_istio_class(self._documents)
        if any(each.kind == "GatewayClass" and each.resource.controllerName == OWN_CONTROLLER for each in documents):
            proxies = tuple(node.scope for node in self.nodes)
            deployments = GatewayDeployments(self.faults is not None, faults=self._faults)
            statuses += await self.work(partial(_gateway_statuses, documents, mesh, proxies, deployments))
        if any(each.kind == "Ingress" for each in self._documents):
            statuses += await self.work(
                partial(ingress_statuses, self._documents, mesh.config, self.namespace, self.revision)
            )
        return statuses

    async def changed(self) -> None:
        while (
            self.documents() is self._documents
            and not self._nodes_changed.is_set()
            and self._current_faults() is self._faults
        ):
            with trio.move_on_after(CHECK_INTERVAL):
                await self._nodes_changed.wait()

    def _current_faults(self) -> Mapping[GatewayName, DeploymentFault]:
        return NO_FAULTS if self.faults is None else self.faults()


def _gateway_statuses(
    documents: tuple[Document, ...], mesh: Mesh, proxies: tuple[ProxyAttributes, ...], base: GatewayDeployments
) -> tuple[ResourceStatus, ...]:
    services = [each for each in documents if each.kind == "Service"]
    pods = (from_pod(each) for each in documents if each.kind == "Pod" and GATEWAY_PROXY in each.labels.items())
    in_pods = (
        ProxyAttributes("gateway", pod.namespace, labels=tuple(pod.labels.items()), address=pod.address)
        for pod in pods
        if pod.address and not pod.health_problem
    )
    running = (*proxies, *in_pods)
    managed, others = proxies_of_single_gateways(documents, running)
    deployments = attrs.evolve(base, managed=managed, others=others)
    return resource_statuses(documents, mesh, served_gateways(mesh, services, running), deployments)


@attrs.define(eq=False)
class DeploymentPlanInput:
    """The input for the proxies of Gateways.

    Args:
        documents: The current resources.
        sidecar: The settings of all proxies in pods.
        work: Runs long computations.
    """

    documents: Callable[[], tuple[Document, ...]]
    sidecar: Callable[[], Sidecar | None]
    work: Work
    _seen_documents: tuple[Document, ...] = attrs.field(default=(), init=False)
    _used_documents: tuple[Document, ...] = attrs.field(default=(), init=False)
    _sidecar: Sidecar | None = attrs.field(default=None, init=False)
    _plan: DeploymentPlan = attrs.field(factory=DeploymentPlan, init=False)

    async def plan(self) -> DeploymentPlan:
        self._seen_documents = self.documents()
        sidecar = self.sidecar()
        if sidecar is None:
            return DeploymentPlan()
        used = used_documents(with_istio_class(self._seen_documents))
        if (used, sidecar) != (self._used_documents, self._sidecar):
            self._plan = await self.work(partial(deployment_plan, used, sidecar))
            self._used_documents, self._sidecar = used, sidecar
        return self._plan

    async def changed(self) -> None:
        while True:
            await trio.sleep(CHECK_INTERVAL)
            if self.documents() is not self._seen_documents:
                return

    def has_class(self) -> bool:
        """Whether the GatewayClass exists that the control plane creates."""
        return any((each.kind, each.name) == ("GatewayClass", CLASS) for each in self.documents())


async def serve_gateway_api(
    settings: ControlSettings,
    inputs: ClusterInputs,
    documents: Callable[[], tuple[Document, ...]],
    deps: ProcessDependencies,
) -> None:
    """Write statuses to the cluster of ``--store kubernetes://``, and start proxies for its Gateways, until cancelled."""
    server = server_for_url(str(settings.store).removeprefix(SCHEME), deps)
    namespace = pod_namespace() or CONTROL_NAMESPACE
    name = f"{deps.hostname}_{secrets.token_hex(8)}"
    election = Election(server, namespace, LEASE, name, deps.wall_clock, deps.rng)
    faults = None
    async with trio.open_nursery() as gateway_api_nursery:
        sidecar = partial(proxy_settings, settings, inputs)
        if sidecar() is not None:
            # The Helm chart has installed this control plane, together with the definitions.
            gateway_api_nursery.start_soon(run_job, renew_definitions, server)
        if settings.deploy_gateways and sidecar() is not None:
            plan_input = DeploymentPlanInput(documents, sidecar, deps.work)
            deployer = GatewayDeployer(server, election, plan_input.plan, plan_input.changed, deps.rng)
            faults = partial(attrgetter("faults"), deployer)
            gateway_api_nursery.start_soon(run_job, deployer.run)
            gateway_api_nursery.start_soon(run_job, GatewayClassCreator(server, plan_input.has_class).run)
        status_input = StatusWriterInput(
            documents,
            lambda: inputs.publisher.mesh,
            inputs.nodes,
            deps.work,
            faults,
            namespace,
            settings.revision,
        )
        gateway_api_nursery.start_soon(
            run_job, StatusWriter(server, election, status_input.evaluate, status_input.changed, deps.wall_clock).run
        )
