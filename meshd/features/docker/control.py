"""Adds the API for the agents of Docker machines to a control plane."""

from __future__ import annotations

from meshd.app.control.ca import Ca
from meshd.app.control.pipeline import ConfigPipeline
from meshd.app.control.proxies import ProxyRegistry
from meshd.app.control.startup import Startup
from meshd.app.control.state import OpenState
from meshd.config.model.findings import Finding
from meshd.control.api.proxy.nodes import NodeAgentApi
from meshd.control.ca.site_permits import SITES_DIRECTORY
from meshd.control.features import FeatureParts
from meshd.control.registry.proxies import Nodes
from meshd.control.sources.sidecars.claim_files import ClaimFiles
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.features.docker.api import DockerApi
from meshd.features.docker.routes import PublishedRoutes, find_closed_ports
from meshd.protocol.messages.health import Check


def open_containers(
    startup: Startup, state: OpenState, ca: Ca, *, nodes: Nodes, agents: NodeAgentApi, services: ServiceMemory
) -> DockerApi:
    """Create the API before the inventory, which reads its reports."""
    allowed, clock = startup.settings.docker_nodes, startup.deps.wall_clock
    claims = None
    if allowed:
        claims = ClaimFiles(state.directory / SITES_DIRECTORY, clock, nodes.set_claims, services.set_removed)
        state.required.load(claims.load)
        startup.add_jobs(claims.run)
    keep_containers, routes = nodes.silent.keep_containers, PublishedRoutes(state.publisher)
    return DockerApi(ca.authority, ca.tokens, state.audit, agents.machine_of, allowed, keep_containers, claims, routes)


def open_docker(
    startup: Startup, state: OpenState, _ca: Ca, registry: ProxyRegistry, pipeline: ConfigPipeline
) -> FeatureParts:
    """The routes and the check of that API."""
    api = registry.inventory.containers
    assert isinstance(api, DockerApi)

    def port_findings() -> tuple[Finding, ...]:
        mesh = state.publisher.mesh
        return () if mesh is None else tuple(find_closed_ports(mesh, (node.scope for node in registry.nodes)))

    if startup.settings.applied is not None:
        pipeline.finding_sources.append(port_findings)
    return FeatureParts(routes=api.routes, checks={Check.CONTAINERS: api.check}, waiting=api.waiting)
