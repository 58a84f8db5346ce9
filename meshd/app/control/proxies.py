"""Opens the registry: the proxies, machines and other control planes of a mesh, and their reports."""

from __future__ import annotations

import logging
from functools import partial
from typing import Any

import attrs

from meshd.app.control.ca import Ca
from meshd.app.control.kubernetes.secret_access import SecretAccess
from meshd.app.control.peers import open_peers
from meshd.app.control.startup import Ports, Startup
from meshd.app.control.state import OpenState
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import KeyAccess, acme_grants, find_secret, may_have_key
from meshd.control.api.proxy.nodes import NodeAgentApi
from meshd.control.ca.authority import Authority
from meshd.control.ca.signing.rotation import RootRotation, rotation_steps
from meshd.control.ca.site_permits import SITES_DIRECTORY, SitePermits
from meshd.control.graph.builder import CallReports
from meshd.control.instances.containers import Containers
from meshd.control.instances.inventory import Inventory
from meshd.control.peers.table import Peers
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import NodeFile, Nodes
from meshd.control.registry.silent import SilentNodes
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.errors import IdentityError
from meshd.features import FEATURES, load_part
from meshd.protocol.messages.proxy import SecretResponse

logger = logging.getLogger(__name__)


@attrs.frozen(eq=False)
class ProxyRegistry:
    """Who is in the mesh."""

    nodes: Nodes
    services: ServiceMemory
    secrets: SecretFinder
    agents: NodeAgentApi
    graph: CallReports
    inventory: Inventory
    rotation: RootRotation
    """It waits until the proxies trust a new root."""
    peers: Peers


def open_registry(startup: Startup, state: OpenState, ca: Ca, ports: Ports) -> ProxyRegistry:
    """Create the registry with the registrations and services of the last run."""
    clock, publisher = startup.deps.wall_clock, state.publisher
    services = ServiceMemory(state.directory / "services.json")
    nodes = _open_nodes(startup, state, services)
    agents = NodeAgentApi(
        ca.authority,
        ca.jwt,
        state.audit,
        identities=lambda: None if publisher.mesh is None else publisher.mesh.workload_identities,
        changed=lambda: publisher.changed,
        wall_clock=clock,
        path=state.directory / "agents.json",
    )
    agents.load()
    containers: Containers | None = None
    if "docker" in FEATURES:
        containers = load_part("docker", "containers")(
            startup, state, ca, nodes=nodes, agents=agents, services=services
        )
    rotation = _open_rotation(startup, state, ca, nodes)
    peers = open_peers(startup, ports, rotation)
    if state.cluster is not None:
        state.cluster.follow(peers)
    if state.secret_access is not None:
        startup.add_jobs(partial(state.secret_access.run, publisher, nodes))
    startup.add_jobs(agents.run)
    secrets = SecretFinder(publisher, state.secret_access)
    graph = CallReports()
    inventory = Inventory(
        nodes,
        graph,
        containers=containers,
        mesh=lambda: publisher.mesh,
        gone=services.gone_hosts,
        clusters=startup.cluster_details,
        wall_clock=clock,
    )
    return ProxyRegistry(nodes, services, secrets, agents, graph, inventory, rotation, peers)


def _open_nodes(startup: Startup, state: OpenState, services: ServiceMemory) -> Nodes:
    settings, clock = startup.settings, startup.deps.wall_clock
    sites = PublishedSites()
    if settings.docker_nodes:
        permits = SitePermits(state.directory / SITES_DIRECTORY)
        sites = PublishedSites(permits.allows, has_acme=settings.acme is not None, is_remembered=services.has_service)
    silent = SilentNodes(state.directory / "silent.json", clock)
    nodes = Nodes(
        clock, on_scope_gone=state.publisher.forget, service_refusal=services.refusal_of, silent=silent, sites=sites
    )

    def release_hosts() -> None:
        if sites.claims:
            nodes.set_claims(sites.claims)

    services.on_forgotten.add(release_hosts)
    node_file = NodeFile(state.directory / "nodes.json", nodes)
    node_file.load()
    state.required.load(services.load)
    silent.load()
    startup.add_jobs(nodes.run, nodes.watch_pauses, silent.run, node_file.run, node_file.watch_lagging, services.run)
    return nodes


def _open_rotation(startup: Startup, state: OpenState, ca: Ca, nodes: Nodes) -> RootRotation:
    """Keep the proxies up to date with the roots and bans."""
    authority, ttl = ca.authority, startup.settings.certificate_ttl
    _disconnect_banned(authority, nodes)
    # A failed renewal must not leave banned nodes in the mesh.
    for update in (partial(_disconnect_banned, authority, nodes), ca.identity.renew, state.publisher.wake):
        ca.on_trust.add(update)
    steps = rotation_steps(state.directory, authority.trust_domain, startup.deps.wall_clock, startup.epoch)
    rotation = RootRotation(authority, steps, nodes, ttl, ca.on_trust, state.signing_problem, ca.on_root_removed)

    def follow_other_replicas(names: frozenset[str]) -> None:
        if any(name.startswith("jwt/") for name in names):
            ca.jwt.reload()
        rotation.refresh(steps=False)

    if state.replica is not None:
        state.replica.copy.on_change.add(follow_other_replicas)
    startup.add_jobs(rotation.run)
    return rotation


def _disconnect_banned(authority: Authority, nodes: Nodes) -> None:
    """Remove banned nodes from the registered ones, so that callers do not get their endpoints."""
    serials = dict.fromkeys(nodes.silent.endpoints, "") | {node.key: node.serial for node in nodes.registered}
    for key, serial in serials.items():
        try:
            authority.bans.check(key.spiffe_id, node=key.name, serial=serial)
        except IdentityError as error:
            nodes.remove(key)
            logger.warning("a node is banned", extra={"node": key.name, "why": str(error)})


@attrs.define(eq=False)
class SecretFinder:
    """A ``SecretLookup`` in the published mesh. A proxy may still run a configuration from before it lost a right."""

    publisher: Publisher[Any, ProxyAttributes]
    access: SecretAccess | None
    _generation: int = attrs.field(default=0, init=False)
    _acme_grants: frozenset[tuple[str, str]] = attrs.field(default=frozenset(), init=False)

    def __call__(self, scope: ProxyAttributes, name: str) -> SecretResponse | None:
        mesh: Mesh | None = self.publisher.mesh
        if mesh is None:
            return None
        if mesh.ordered_certificates is None or not (secret := mesh.ordered_certificates.secrets.get(name)):
            access = KeyAccess.ALL if self.access is None else self.access.of(mesh, scope)
            return find_secret(mesh.secrets, scope, name, mesh.gateway_secrets, access)
        if self._generation != self.publisher.generation:
            self._generation = self.publisher.generation
            self._acme_grants = acme_grants(mesh.gateways, mesh.root_namespace, mesh.ordered_certificates.owners)
        if not may_have_key(scope.namespace, scope.service_account, name, self._acme_grants):
            return None
        return SecretResponse(name, secret.version, secret.certificate_pem, secret.key_pem)
