"""Creates the components of a control plane from its settings and its state directory, also those for node agents and other trust domains."""

from __future__ import annotations

import logging
import secrets as tokens_of_chance
from collections.abc import Awaitable, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

import attrs

from meshd.app.control.ca import open_root_rotation, open_signing, register_ca_metrics
from meshd.app.control.compared import ComparedNameSearch
from meshd.app.control.kubernetes.remotes import RemoteClusters
from meshd.app.control.kubernetes.store import is_kubernetes, reviewer_of
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import is_etcd
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs import files
from meshd.certs.spiffe.bundle import MOST
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.x509.roots import split_pem
from meshd.config.compiler.policies.meshd import quota_of
from meshd.config.compiler.snapshot import ResultCache, compile_halves
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.secrets import find_secret
from meshd.control import discovery
from meshd.control.api.context import ApiContext
from meshd.control.api.operator.credentials import OPERATORS, Access, OperatorStore
from meshd.control.api.proxy.handlers import Handler
from meshd.control.api.proxy.nodes import Workloads
from meshd.control.api.server import ControlApi
from meshd.control.audit import AuditLog
from meshd.control.ca.acme import OrderedCertificates
from meshd.control.ca.attestation import AttestationMethods, NodeAttestation, Review
from meshd.control.ca.authority import Authority
from meshd.control.ca.bundle import Published
from meshd.control.ca.federation import Domains, Endpoint, Fetch
from meshd.control.ca.issuer import ControlIdentity, Issuer
from meshd.control.ca.jwt import JwtAuthority
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.ca.tokens import TokenStore
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.publisher import Publisher
from meshd.control.quotas.counters import QUOTAS, SharedQuotas
from meshd.control.registry.proxies import NodeFile, Nodes
from meshd.control.registry.silent import SilentNodes
from meshd.control.replicas.agreement import Agreement
from meshd.control.sources.sidecars.workloads import refusal_of
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.control.store.apply import ConfigurationChanger
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.messages.proxy import CONTROL_PATH, SecretResponse
from meshd.protocol.snapshot.encoder import Half, Joined, join
from meshd.protocol.snapshot.filters import Quota
from meshd.protocol.snapshot.root import ACME_CERTIFICATE
from meshd.telemetry.metrics.prometheus import Registry

# Other trust domains: the control plane gets their trust bundles by HTTPS, and sends them to all proxies.


def watch_domains(
    state: Path,
    endpoint_ids: Mapping[str, str],
    world: ProcessDependencies,
    authority: Authority,
    on_trust: Iterable[Callable[[], None]],
) -> Domains:
    """Other trust domains. The creator runs them.

    Args:
        state: The control plane's state directory.
        endpoint_ids: As in ``Domains``.
        world: Network, clock and files.
        authority: Gets the roots of each trust domain.
        on_trust: Called in this order when the trusted roots change.
    """

    def take(others: FederatedTrust) -> None:
        if authority.trust_also(others):
            for each in on_trust:
                each()

    return Domains(state / "domains", authority.trust_domain, endpoint_ids, _fetching(world), take)


def _fetching(world: ProcessDependencies) -> Fetch:
    async def fetch(endpoint: Endpoint) -> bytes:
        # Few meshes use other trust domains.
        from meshd.net.clients import ClientContext as OutsideWorld
        from meshd.net.clients import Limits, Service, ServiceClient, Trust

        outside = OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)
        trust = Trust(endpoint.roots or None, spiffe_id=endpoint.spiffe_id)
        name = f"the bundle endpoint {endpoint.url}"
        client = ServiceClient(Service(name, endpoint.url, trust=trust, limits=Limits(body=MOST)), outside)
        try:
            return (await client.request("GET")).body
        finally:
            client.close()

    return fetch


# The control plane's parts for node agents: how machines join, and which identities their workloads get.


@attrs.frozen(eq=False)
class NodeAgentService:
    """The parts, and the data for other trust domains."""

    tokens: JwtAuthority
    workloads: Workloads
    joining: NodeAttestation
    published: Published

    @property
    def routes(self) -> Mapping[tuple[bytes, str], Handler]:
        """The handlers of their requests."""
        return {**self.workloads.routes, **self.joining.routes, **self.published.routes}


def open_node_agent_service(
    settings: ControlSettings,
    state: Path,
    world: ProcessDependencies,
    *,
    authority: Authority,
    issuer: Issuer,
    tokens: TokenStore,
    audit: AuditLog,
    publisher: Publisher[Any, ProxyAttributes],
) -> NodeAgentService:
    """Open the files that they need in the state directory.

    Raises:
        ConfigError: the directory or a setting is not valid.
    """
    signer = JwtAuthority(state / "jwt", settings.trust_domain, world.wall_clock)
    workloads = Workloads(
        authority,
        signer,
        audit,
        identities=lambda: None if publisher.mesh is None else publisher.mesh.workload_identities,
        changed=lambda: publisher.changed,
        wall_clock=world.wall_clock,
    )
    joining = NodeAttestation(
        issuer, tokens, audit, world.wall_clock, _ways(settings, world), agreement=authority.agreement
    )
    published = Published(state / "published-bundle.json", authority, signer, world.wall_clock)
    return NodeAgentService(signer, workloads, joining, published)


def _ways(settings: ControlSettings, world: ProcessDependencies) -> AttestationMethods:
    """The accepted proofs of a machine's identity."""
    roots = _roots(settings.node_ca) if settings.node_ca is not None else ""
    path = settings.node_kubernetes
    return AttestationMethods(roots, _reviewer(path, settings.node_accounts, world) if path is not None else None)


def _reviewer(path: Path, accounts: Iterable[str], world: ProcessDependencies) -> Review:
    # Few control planes have a cluster for this.
    from meshd.app.control.kubernetes.tokens import TokenReviewer
    from meshd.app.kubeconfig import read_kubeconfig
    from meshd.net.clients import ClientContext as OutsideWorld

    try:
        access = read_kubeconfig(path.read_text("utf-8", "replace"), path.absolute().parent)
    except OSError as error:
        raise ConfigError(f"--node-kubernetes {path} cannot be read: {error.strerror}") from error
    except ConfigError as error:
        raise ConfigError(f"--node-kubernetes {path}: {error}") from error
    outside = OutsideWorld(world.network, world.resolver, world.timers, world.rng, world.wall_clock)
    return TokenReviewer(access, frozenset(accounts), outside)


def _roots(path: Path) -> str:
    try:
        roots = read_pem(path)
        split_pem(roots)
    except OSError as error:
        raise ConfigError(f"--node-ca {path} cannot be read: {error.strerror}") from error
    except IdentityError as error:
        raise ConfigError(f"--node-ca {path}: {error}") from error
    return roots


# The parts of a control plane, opened with its state directory.

logger = logging.getLogger(__name__)


@attrs.frozen(eq=False)
class Components:
    """The parts of a control plane with an open state directory."""

    state: Path
    """The state directory."""
    authority: Authority
    identity: ControlIdentity
    audit: AuditLog
    nodes: Nodes
    node_file: NodeFile
    services: ServiceMemory
    publisher: Publisher[Any, ProxyAttributes]
    api: ControlApi
    parts: ApiContext
    secret: str = attrs.field(repr=False)
    """The join secret of this user's own proxies on this machine."""
    registry: Registry
    machines: NodeAgentService
    keeper: RootRotation
    """Maintains the certificate authority."""
    domains: Domains
    on_trust: list[Callable[[], None]]
    """Called when the signing root or the trusted roots change."""

    @property
    def calls(self) -> RecordedCallsApi:
        """The record of the kinds of calls."""
        assert self.parts.calls is not None
        return self.parts.calls

    @property
    def loops(self) -> tuple[Callable[[], Awaitable[None]], ...]:
        """Tasks that run while it is open."""
        return (
            self.identity.run,
            self.nodes.run,
            self.nodes.silent.run,
            self.node_file.run,
            self.services.run,
            self.parts.bank.run,
            self.calls.run,
            self.keeper.run,
            self.domains.run,
        )

    def let_banned_go(self) -> None:
        """Remove banned nodes from the registered ones, so that callers do not get their endpoints."""
        for key in (*(node.key for node in self.nodes), *self.nodes.silent.endpoints):
            try:
                self.authority.bans.check(key.spiffe_id, node=key.name, look=False)
            except IdentityError as error:
                self.nodes.remove(key)
                logger.warning("a node is banned", extra={"node": key.name, "why": str(error)})


def open_components(
    settings: ControlSettings,
    state: Path,
    world: ProcessDependencies,
    *,
    explain: Callable[[bytes], Awaitable[bytes]] | None = None,
    findings: Callable[[], tuple[Finding, ...]] = tuple,
    on_forgotten: Callable[[], None] = lambda: None,
    changing: ConfigurationChanger | None = None,
    joined: RemoteClusters | None = None,
    agreement: Agreement | None = None,
) -> Components:
    """Open the state directory and create the parts.

    Args:
        settings: The control plane's settings.
        state: The state directory.
        world: Network, clock and files.
        explain: As in ``ApiContext``.
        findings: As in ``ApiContext``.
        on_forgotten: Called after a lost service was removed.
        changing: As in ``ApiContext``.
        joined: The other clusters of the mesh.
        agreement: The agreement with control planes that share the state.

    Raises:
        ConfigError: the directory or the CA is not valid.
    """
    authority = _open_authority(settings, state, world, agreement)
    identity = _open_identity(authority, world)
    audit = AuditLog(state / "audit.log", world.wall_clock)
    secret = discovery.keep_secret(state)
    tokens = TokenStore(state / "tokens", world.wall_clock)
    issuer = Issuer(authority, tokens, audit, local_secret=secret)
    ordered = OrderedCertificates()
    publisher: Publisher[Any, ProxyAttributes] = _publisher(ordered)
    machines = open_node_agent_service(
        settings, state, world, authority=authority, issuer=issuer, tokens=tokens, audit=audit, publisher=publisher
    )
    nodes = Nodes(world.wall_clock, on_scope_gone=publisher.forget, silent=_silent(state, world))
    services = ServiceMemory(state / "services.json", on_forgotten)
    registry = Registry()
    parts = ApiContext(
        authority=authority,
        issuer=issuer,
        tokens=tokens,
        access=_access(state, world, authority, issuer),
        nodes=nodes,
        publisher=publisher,
        wall_clock=world.wall_clock,
        epoch=tokens_of_chance.token_hex(8),
        secrets=partial(_secret, publisher, ordered),
        ordered=ordered,
        explain=explain,
        findings=findings,
        store="" if is_kubernetes(settings.store) or is_etcd(settings.store) else str(settings.store.absolute()),
        gone=lambda: tuple(each.host for each in services.gone),
        forget=services.forget,
        refusal=lambda workload: "" if publisher.mesh is None else refusal_of(publisher.mesh, workload),
        record=audit.write,
        changing=changing,
        count=_counting(registry),
        routes=machines.routes,
        review=reviewer_of(settings, world, joined),
        machines=machines.workloads.rows,
        bank=_bank(state, world, publisher),
        calls=_recorded_calls(state, world, publisher),
    )
    on_trust = [identity.renew, publisher.wake]
    register_ca_metrics(registry, authority, issuer)
    return Components(
        state=state,
        authority=authority,
        identity=identity,
        audit=audit,
        nodes=nodes,
        node_file=NodeFile(state / "nodes.json", nodes),
        services=services,
        publisher=publisher,
        api=ControlApi(parts),
        parts=parts,
        secret=secret,
        registry=registry,
        machines=machines,
        keeper=open_root_rotation(settings, authority, nodes, parts.epoch, on_trust),
        domains=watch_domains(state, dict(settings.endpoint_ids), world, authority, on_trust),
        on_trust=on_trust,
    )


def _open_authority(
    settings: ControlSettings, state: Path, world: ProcessDependencies, agreement: Agreement | None
) -> Authority:
    """The certificate authority in the state directory."""
    files.ensure_directory(state)
    authority = open_signing(settings, state, world.wall_clock)
    authority.agreement = agreement or authority.agreement
    return authority


def _open_identity(authority: Authority, world: ProcessDependencies) -> ControlIdentity:
    """The certificate of the control plane itself."""
    identity = ControlIdentity(authority, world.wall_clock, world.rng)
    identity.renew()
    return identity


def _recorded_calls(
    state: Path, world: ProcessDependencies, publisher: Publisher[Any, ProxyAttributes]
) -> RecordedCallsApi:
    """The record of the kinds of calls."""
    names = ComparedNameSearch(lambda: publisher.mesh, world.wall_clock)
    return RecordedCallsApi(state / "calls.jsonl", world.wall_clock, lambda: publisher.mesh, names)


def _access(state: Path, world: ProcessDependencies, authority: Authority, issuer: Issuer) -> Access:
    """The operators, including the control plane itself."""
    admins = frozenset({f"spiffe://{authority.trust_domain}{CONTROL_PATH}"})
    return Access(OperatorStore(state / OPERATORS, world.wall_clock), issuer.is_local, admins)


def _counting(registry: Registry) -> Callable[[str, int], None]:
    """Counts the API's responses."""
    answers = registry.counter("meshd_control_requests_total", "Number of API requests.", ("endpoint", "status"))
    return lambda endpoint, status: answers.labels(endpoint, str(status)).inc()


def _secret(
    publisher: Publisher[Any, ProxyAttributes], ordered: OrderedCertificates, scope: ProxyAttributes, name: str
) -> SecretResponse | None:
    if name.startswith(ACME_CERTIFICATE):
        return ordered.secret(name)
    mesh = publisher.mesh
    return None if mesh is None else find_secret(mesh.secrets, scope, name, mesh.gateway_secrets)


def _silent(state: Path, world: ProcessDependencies) -> SilentNodes:
    return SilentNodes(state / "silent.json", world.wall_clock)


def _bank(state: Path, world: ProcessDependencies, publisher: Publisher[Any, ProxyAttributes]) -> SharedQuotas:
    def in_force() -> tuple[Quota, ...]:
        return () if publisher.mesh is None else tuple(map(quota_of, publisher.mesh.quotas))

    return SharedQuotas(state / QUOTAS, world.wall_clock, in_force)


def _publisher(ordered: OrderedCertificates) -> Publisher[Any, ProxyAttributes]:
    """All proxies share one cache: common parts are compiled, encoded and stored only once."""
    memo = ResultCache()

    def write(own: Half, shared: Half | None, scope: ProxyAttributes) -> Joined:
        return join(own, shared, memo.encoded, scope.reads)

    def compile_both(mesh: Mesh, scope: ProxyAttributes) -> tuple[Half, Half | None]:
        own, shared = compile_halves(mesh, scope, memo)
        return ordered.add(own, scope), shared

    return Publisher(compile_both, write)
