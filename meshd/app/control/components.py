"""Creates the components of a control plane from its settings and its state directory: the CA, the publisher and the API."""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from secrets import token_hex
from typing import TYPE_CHECKING, Any

import attrs

from meshd.analysis.traffic.fields import ComparedParts, comparing_rules, secret_names_of
from meshd.app.control.ca import open_signing_authority, register_ca_metrics, rotation_steps
from meshd.app.control.compiler import ContainedCompiler
from meshd.app.control.guards import with_guards
from meshd.app.control.kubernetes.secret_access import SecretAccess
from meshd.app.control.kubernetes.store import SCHEME, find_access, is_kubernetes
from meshd.app.control.kubernetes.tokens import TokenReviewer, may_list_secrets
from meshd.app.control.settings import ControlSettings
from meshd.app.control.stores import is_etcd
from meshd.app.kubeconfig import read_kubeconfig
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.settings import has_private_acme
from meshd.certs.local.issuer import LOCAL_CA, LocalCertificates
from meshd.certs.spiffe.bundle import MAX_BUNDLE_SIZE
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.spiffe.svid import Identity
from meshd.certs.tls.clients import client_context
from meshd.certs.x509.roots import split_pem
from meshd.config.extensions import quota
from meshd.config.model.findings import Finding
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.config.model.resource import NamedResource
from meshd.config.model.secrets import KeyAccess, acme_grants, find_secret, may_have_key
from meshd.control import discovery
from meshd.control.api.context import ApiContext, CertificateOrders, HealthChecks, RunChecks
from meshd.control.api.operator.credentials import OPERATORS_DIRECTORY, OperatorAuthenticator, OperatorStore
from meshd.control.api.operator.whole_mesh import WholeMesh
from meshd.control.api.proxy.docker import DockerApi
from meshd.control.api.proxy.nodes import NodeAgentApi
from meshd.control.api.requests import Routes
from meshd.control.api.server import ControlApi
from meshd.control.audit import AuditLog
from meshd.control.ca.attestation import AttestationMethods, NodeAttestation, NodeTokenReview
from meshd.control.ca.authority import AUDIT_LOG, Authority
from meshd.control.ca.bundle import BundleEndpoint
from meshd.control.ca.federation import Endpoint, FederatedDomains
from meshd.control.ca.issuer import AccountTokenReview as AccountReview
from meshd.control.ca.issuer import ControlIdentity, Issuer
from meshd.control.ca.jwt import JWT_DIRECTORY, JwtAuthority
from meshd.control.ca.signing.rotation import RootRotation
from meshd.control.ca.site_permits import SITES_DIRECTORY, SitePermits
from meshd.control.ca.tokens import TokenStore
from meshd.control.graph.activity import ServiceActivity
from meshd.control.graph.calls import RecordedCallsApi
from meshd.control.health.incidents.changes import ChangeScopes
from meshd.control.health.incidents.platforms import PlatformWatch
from meshd.control.health.incidents.watch import IncidentWatch
from meshd.control.health.notifications.log import IncidentLog
from meshd.control.peers.client import PeerClient
from meshd.control.peers.exchange import PeerExchange
from meshd.control.publisher import Publisher
from meshd.control.quotas.counters import QUOTAS_FILE, SharedQuotas
from meshd.control.registry.proxies import NodeFile, Nodes
from meshd.control.registry.silent import SilentNodes
from meshd.control.replicas.agreement import Agreement
from meshd.control.sources.sidecars.claim_files import ClaimFiles
from meshd.control.sources.sidecars.sites import PublishedSites
from meshd.control.sources.sidecars.workloads import refusal_of
from meshd.control.sources.tombstone_file import ServiceMemory
from meshd.control.state.check import explain_unreadable
from meshd.control.state.required import RequiredState
from meshd.control.store.apply import ConfigurationChanger
from meshd.disk import files
from meshd.errors import ConfigError, IdentityError
from meshd.incremental.lists import ListMapper
from meshd.masking import is_secret_name
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Limits, Service, Trust
from meshd.protocol.messages.calls import MAX_SECRET_NAMES, MAX_VALUES, ComparedNames, RecordedCalls
from meshd.protocol.messages.proxy import CONTROL_PATH, SecretResponse
from meshd.protocol.snapshot.filters import Quota
from meshd.telemetry.metrics.prometheus import Registry

if TYPE_CHECKING:
    from meshd.protocol.messages.evaluation import TrafficRequest

logger = logging.getLogger(__name__)

NAME_SEARCH_INTERVAL = 30.0
"""Seconds between two searches for compared names. In a large mesh, one search takes a part of a second."""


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
    compiler: ContainedCompiler
    publisher: Publisher[Any, ProxyAttributes]
    api: ControlApi
    secret_access: SecretAccess | None
    api_context: ApiContext
    secret: str = attrs.field(repr=False)
    """The join secret of this user's own proxies on this machine."""
    registry: Registry
    node_agents: NodeAgentService
    rotation: RootRotation
    """Maintains the certificate authority."""
    domains: FederatedDomains
    local_ca: LocalCertificates
    on_trust: list[Callable[[], None]]
    """Called in this order when the signing root or the trusted roots change."""
    required_state: RequiredState = attrs.field(factory=RequiredState)

    @property
    def calls(self) -> RecordedCallsApi:
        """The record of the kinds of calls."""
        assert self.api_context.calls is not None
        return self.api_context.calls

    @property
    def tasks(self) -> tuple[Callable[[], Awaitable[None]], ...]:
        """Tasks that run while it is open."""
        return (
            self.identity.run,
            self.nodes.run,
            self.nodes.silent.run,
            self.node_agents.workloads.run,
            self.node_file.run,
            self.node_file.watch_lagging,
            self.services.run,
            self.api_context.counters.run,
            self.calls.run,
            *((guards.run, guards.follow_history) if (guards := self.api_context.guards) else ()),
            *((incidents.run, incidents.platforms.run) if (incidents := self.api_context.incidents) else ()),
            *((IncidentLog(incidents.entries).run,) if incidents else ()),
            self.rotation.run,
            self.domains.run,
            *((claims.run,) if (claims := self.node_agents.docker.claims) else ()),
        )

    def load(self) -> None:
        """Load the extra roots, registrations, services and calls of the last run."""
        trust = self.domains.stored_trust()
        if trust is not None and self.authority.set_federated_trust(trust, is_saved=True):
            self.identity.renew()
        self.node_file.load()
        self.required_state.load(self.services.load)
        self.nodes.silent.load()
        self.node_agents.workloads.load()
        self.calls.load()
        if claims := self.node_agents.docker.claims:
            self.required_state.load(claims.load)
        self.disconnect_banned()
        self.on_trust.insert(0, self.disconnect_banned)

    def disconnect_banned(self) -> None:
        """Remove banned nodes from the registered ones, so that callers do not get their endpoints."""
        serials = dict.fromkeys(self.nodes.silent.endpoints, "") | {node.key: node.serial for node in self.nodes}
        for key, serial in serials.items():
            try:
                self.authority.bans.check(key.spiffe_id, node=key.name, serial=serial)
            except IdentityError as error:
                self.nodes.remove(key)
                logger.warning("a node is banned", extra={"node": key.name, "why": str(error)})


@attrs.frozen(kw_only=True)
class Callbacks:
    """The functions of the control plane that its components call."""

    explain: Callable[[bytes], Awaitable[bytes]]
    evaluate: Callable[[Sequence[RecordedCalls], TrafficRequest], Awaitable[bytes]]
    findings: Callable[[], tuple[Finding, ...]]
    current_findings: Callable[[], Awaitable[tuple[Finding, ...]]]
    on_forgotten: Callable[[], None]
    """Called after a lost service was removed."""
    check_health: RunChecks
    update_metrics: Callable[[], Awaitable[None]]
    signing_problem: Callable[[], str]
    """Returns why Vault or the shared state cannot be used."""
    on_trust_changed: Callable[[], None]
    on_root_removed: Callable[[], None]
    changer: ConfigurationChanger
    review: AccountReview | None
    """Verifies tokens of service accounts; None without a cluster."""


@attrs.frozen(eq=False)
class _Ca:
    """The certificate authority, and the parts that decide who gets a certificate."""

    authority: Authority
    identity: ControlIdentity
    """The certificate of the control plane itself."""
    audit: AuditLog
    secret: str = attrs.field(repr=False)
    tokens: TokenStore
    issuer: Issuer


@attrs.frozen(eq=False)
class NodeAgentService:
    """The parts for node agents: how machines join, and which identities their workloads get."""

    tokens: JwtAuthority
    workloads: NodeAgentApi
    joining: NodeAttestation
    published: BundleEndpoint
    docker: DockerApi

    @property
    def routes(self) -> Routes:
        return {**self.workloads.routes, **self.joining.routes, **self.published.routes, **self.docker.routes}


def _open_local_ca(settings: ControlSettings, state: Path, deps: ProcessDependencies) -> LocalCertificates:
    return LocalCertificates(settings.local_ca or state / LOCAL_CA, deps.wall_clock, has_private_acme(settings.acme))


def open_components(
    settings: ControlSettings,
    state: Path,
    deps: ProcessDependencies,
    callbacks: Callbacks,
    agreement: Agreement | None,
) -> Components:
    """Open the state directory and create the parts. ``agreement`` is for control planes that share the state.

    Raises:
        ConfigError: the directory, the CA or a setting is not valid.
    """
    ca = _open_ca(settings, state, deps, agreement)
    compiler = ContainedCompiler()
    access = _open_secret_access(settings, deps, compiler) if settings.secret_rbac else None
    publisher = Publisher(compiler.compile if access is None else access.compile, compiler.write)
    nodes = _open_nodes(settings, state, deps.wall_clock, publisher)
    node_agents = _open_node_agents(settings, deps, ca, publisher, nodes)
    services = _open_services(nodes, node_agents.docker, callbacks, deps.wall_clock)
    registry = Registry()
    context = _api_context(
        settings,
        deps,
        ca,
        callbacks,
        publisher=publisher,
        nodes=nodes,
        node_agents=node_agents,
        services=services,
        registry=registry,
    )
    local_ca = _open_local_ca(settings, state, deps)
    context = _with_secret_access(context, publisher, access)
    context = attrs.evolve(context, ordered=CertificateOrders(local_rows=local_ca.rows))
    register_ca_metrics(registry, ca.authority, ca.issuer)
    on_trust = [ca.identity.renew, publisher.wake, callbacks.on_trust_changed]

    def notify() -> None:
        for each in on_trust:
            each()

    steps = rotation_steps(state, ca.authority.trust_domain, deps.wall_clock, context.epoch)
    rotation = RootRotation(
        ca.authority,
        steps,
        nodes,
        settings.certificate_ttl,
        notify,
        callbacks.signing_problem,
        callbacks.on_root_removed,
    )
    return Components(
        state=state,
        authority=ca.authority,
        identity=ca.identity,
        audit=ca.audit,
        nodes=nodes,
        node_file=NodeFile(state / "nodes.json", nodes),
        services=services,
        compiler=compiler,
        publisher=publisher,
        api=ControlApi(context, None if settings.state_secret is None else _whole_mesh(context, ca.identity, deps)),
        api_context=context,
        secret=ca.secret,
        registry=registry,
        node_agents=node_agents,
        rotation=rotation,
        domains=_open_domains(settings, deps, ca.authority, notify),
        local_ca=local_ca,
        on_trust=on_trust,
        secret_access=access,
    )


def _with_secret_access(
    context: ApiContext, publisher: Publisher[Any, ProxyAttributes], access: SecretAccess | None
) -> ApiContext:
    if access is None:
        return context
    check = partial(access.require, publisher)
    return attrs.evolve(context, secrets=_SecretFinder(publisher, access), check_secrets=check)


def _open_secret_access(
    settings: ControlSettings, deps: ProcessDependencies, compiler: ContainedCompiler
) -> SecretAccess:
    cluster = partial(find_access, str(settings.store).removeprefix(SCHEME), os.environ)
    review = partial(may_list_secrets, cluster, client_context(deps))
    return SecretAccess(review, frozenset(settings.secret_readers), compiler.compile)


def _whole_mesh(context: ApiContext, identity: ControlIdentity, deps: ProcessDependencies) -> WholeMesh:
    """Each proxy reaches only one of the control planes behind a Service, so they exchange what they know."""

    def current_identity() -> Identity:
        assert identity.current is not None
        return identity.current

    assert context.calls is not None
    connect = partial(PeerClient, identity=current_identity, context=client_context(deps))
    exchange = PeerExchange(context.peers, connect, context.nodes, context.graph, context.calls.add, deps.work)
    return WholeMesh(context, exchange)


def _open_ca(settings: ControlSettings, state: Path, deps: ProcessDependencies, agreement: Agreement | None) -> _Ca:
    files.ensure_directory(state)
    with explain_unreadable(state):
        authority = open_signing_authority(settings, state, deps.wall_clock)
        authority.check_complete()
    authority.agreement = agreement or authority.agreement
    identity = ControlIdentity(authority, deps.wall_clock, deps.rng)
    identity.renew()
    audit = AuditLog(state / AUDIT_LOG, deps.wall_clock)
    secret = discovery.ensure_secret(state)
    tokens = TokenStore(state / "tokens", deps.wall_clock)
    return _Ca(authority, identity, audit, secret, tokens, Issuer(authority, tokens, audit, local_secret=secret))


def _open_nodes(
    settings: ControlSettings, state: Path, clock: Callable[[], float], publisher: Publisher[Any, ProxyAttributes]
) -> Nodes:
    sites = PublishedSites()
    if settings.docker_nodes:
        sites = PublishedSites(SitePermits(state / SITES_DIRECTORY).allows, has_acme=settings.acme is not None)
    return Nodes(clock, on_scope_gone=publisher.forget, silent=SilentNodes(state / "silent.json", clock), sites=sites)


def _open_services(nodes: Nodes, docker: DockerApi, callbacks: Callbacks, clock: Callable[[], float]) -> ServiceMemory:
    def on_forgotten() -> None:
        callbacks.on_forgotten()
        if nodes.sites.claims:
            nodes.set_claims(nodes.sites.claims)

    def on_removed(hosts: frozenset[str]) -> None:
        services.removed = hosts
        callbacks.on_forgotten()

    state = docker.authority.state
    services = ServiceMemory(state / "services.json", on_forgotten)
    nodes.service_refusal, nodes.sites.is_remembered = services.refusal_of, services.has_service
    if docker.allowed:
        docker.claims = ClaimFiles(state / SITES_DIRECTORY, clock, nodes.set_claims, on_removed)
    return services


def _api_context(
    settings: ControlSettings,
    deps: ProcessDependencies,
    ca: _Ca,
    callbacks: Callbacks,
    *,
    publisher: Publisher[Any, ProxyAttributes],
    nodes: Nodes,
    node_agents: NodeAgentService,
    services: ServiceMemory,
    registry: Registry,
) -> ApiContext:
    """Everything that the handlers of the API use."""
    state, clock = ca.authority.state, deps.wall_clock
    # The control plane itself is an operator, too.
    admins = frozenset({f"spiffe://{ca.authority.trust_domain}{CONTROL_PATH}"})
    names = ComparedNameSearch(lambda: publisher.mesh, clock)
    calls = RecordedCallsApi(state / "calls.jsonl", clock, lambda: publisher.mesh, names, callbacks.evaluate)
    answers = registry.counter("meshd_control_requests_total", "Number of API requests.", ("endpoint", "status"))
    context = ApiContext(
        authority=ca.authority,
        issuer=ca.issuer,
        tokens=ca.tokens,
        access=OperatorAuthenticator(OperatorStore(state / OPERATORS_DIRECTORY, clock), ca.issuer.is_local, admins),
        nodes=nodes,
        publisher=publisher,
        wall_clock=clock,
        epoch=token_hex(8),
        secrets=_SecretFinder(publisher),
        explain=callbacks.explain,
        findings=callbacks.findings,
        current_findings=callbacks.current_findings,
        store="" if is_kubernetes(settings.store) or is_etcd(settings.store) else str(settings.store.absolute()),
        gone=lambda: tuple(each.host for each in services.gone),
        forget=services.forget,
        refusal=lambda workload: "" if publisher.mesh is None else refusal_of(publisher.mesh, workload),
        record=ca.audit.write,
        changer=callbacks.changer,
        count=lambda endpoint, status: answers.labels(endpoint, str(status)).inc(),
        routes=node_agents.routes,
        review=callbacks.review,
        machines=node_agents.workloads.rows,
        counters=_open_quotas(state, deps, publisher),
        calls=calls,
        network=deps.network,
        health=HealthChecks(
            callbacks.check_health,
            update_metrics=callbacks.update_metrics,
            containers=node_agents.docker.check,
            gone_containers=node_agents.docker.gone_containers,
            container_at=node_agents.docker.container_at,
            agent_problems=node_agents.workloads.problems,
            forget_agent=node_agents.workloads.forget,
        ),
    )
    scopes = ChangeScopes()
    return _with_incidents(with_guards(context, scopes.add), node_agents.docker, scopes)


def _with_incidents(context: ApiContext, docker: DockerApi, scopes: ChangeScopes) -> ApiContext:
    assert context.changer is not None
    assert context.calls is not None
    history, rollouts = context.changer.history, context.rollouts
    activity = ServiceActivity(
        context.graph,
        context.nodes,
        context.wall_clock,
        lambda: history.recorded.changes,
        lambda: rollouts.rows(),  # noqa: PLW0108 - it is set later
        docker.statuses,
    )
    platforms = PlatformWatch(activity, context.wall_clock, lambda: context.publisher.mesh, context.gone)
    incidents = IncidentWatch(
        context.graph,
        context.calls.route_reports,
        activity,
        context.wall_clock,
        platforms,
        long_polls=context.calls.long_polls,
        scopes=scopes,
    )
    return attrs.evolve(context, activity=activity, incidents=incidents)


@attrs.define(eq=False)
class _SecretFinder:
    """A ``SecretLookup`` in the published mesh. A proxy may still run a configuration from before it lost a right."""

    publisher: Publisher[Any, ProxyAttributes]
    access: SecretAccess | None = None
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


def _open_quotas(state: Path, deps: ProcessDependencies, publisher: Publisher[Any, ProxyAttributes]) -> SharedQuotas:
    def in_force() -> tuple[Quota, ...]:
        return (
            () if publisher.mesh is None else tuple(map(quota.compile_quota, publisher.mesh.extensions_of(quota.Quota)))
        )

    return SharedQuotas(state / QUOTAS_FILE, deps.wall_clock, in_force)


@attrs.define(eq=False)
class ComparedNameSearch:
    """Finds the headers and claims that the rules of the mesh compare, for the proxies' reports about calls."""

    mesh: Callable[[], Mesh | None]
    clock: Callable[[], float]
    _found: ComparedNames = attrs.field(default=ComparedNames(), init=False)
    _mesh: Mesh | None = attrs.field(default=None, init=False)
    _searched_at: float = attrs.field(default=0.0, init=False)
    _lists: ListMapper = attrs.field(factory=ListMapper, init=False)

    def __call__(self) -> ComparedNames:
        """The names, at most ``NAME_SEARCH_INTERVAL`` old. Headers with secret names are never recorded."""
        mesh, now = self.mesh(), self.clock()
        if (
            mesh is not None
            and mesh is not self._mesh
            and (self._mesh is None or now >= self._searched_at + NAME_SEARCH_INTERVAL)
        ):
            self._mesh, self._searched_at = mesh, now
            names = set(self._lists.map("names", _compared_names, comparing_rules(mesh)))
            headers = sorted({name for each, _, _ in names for name in each if not is_secret_name(name)})
            claims = sorted({name for _, each, _ in names for name in each})
            secrets = sorted({name for _, _, each in names for name in each})
            self._found = ComparedNames(
                tuple(headers[:MAX_VALUES]), tuple(claims[:MAX_VALUES]), tuple(secrets[:MAX_SECRET_NAMES])
            )
        return self._found


def _compared_names(rule: NamedResource[Any]) -> tuple[tuple[str, ...], tuple[str, ...], frozenset[str]]:
    parts = ComparedParts.of_rules(rule)
    return tuple(parts.headers), tuple(parts.claims), secret_names_of(rule)


def _open_node_agents(
    settings: ControlSettings,
    deps: ProcessDependencies,
    ca: _Ca,
    publisher: Publisher[Any, ProxyAttributes],
    nodes: Nodes,
) -> NodeAgentService:
    authority, clock = ca.authority, deps.wall_clock
    signer = JwtAuthority(authority.state / JWT_DIRECTORY, settings.trust_domain, clock)
    api = NodeAgentApi(
        authority,
        signer,
        ca.audit,
        identities=lambda: None if publisher.mesh is None else publisher.mesh.workload_identities,
        changed=lambda: publisher.changed,
        wall_clock=clock,
        path=authority.state / "agents.json",
    )
    methods = _attestation_methods(settings, deps)
    joining = NodeAttestation(ca.issuer, ca.tokens, ca.audit, clock, methods, agreement=authority.agreement)
    published = BundleEndpoint(authority.state / "published-bundle.json", authority, signer, clock)
    docker = DockerApi(
        authority, ca.tokens, ca.audit, api.machine_of, settings.docker_nodes, nodes.silent.keep_containers
    )
    return NodeAgentService(signer, api, joining, published, docker)


def _attestation_methods(settings: ControlSettings, deps: ProcessDependencies) -> AttestationMethods:
    """The accepted proofs of a machine's identity."""
    roots = _read_node_ca(settings.node_ca) if settings.node_ca is not None else ""
    path = settings.node_kubernetes
    return AttestationMethods(roots, _node_reviewer(path, settings.node_accounts, deps) if path is not None else None)


def _node_reviewer(path: Path, accounts: Iterable[str], deps: ProcessDependencies) -> NodeTokenReview:
    try:
        access = read_kubeconfig(path.read_text("utf-8", "replace"), path.absolute().parent)
    except OSError as error:
        raise ConfigError(f"--node-kubernetes {path} cannot be read: {error.strerror}") from error
    except ConfigError as error:
        raise ConfigError(f"--node-kubernetes {path}: {error}") from error
    return TokenReviewer(access, frozenset(accounts), client_context(deps))


def _read_node_ca(path: Path) -> str:
    try:
        roots = read_pem(path)
        split_pem(roots)
    except OSError as error:
        raise ConfigError(f"--node-ca {path} cannot be read: {error.strerror}") from error
    except IdentityError as error:
        raise ConfigError(f"--node-ca {path}: {error}") from error
    return roots


def _open_domains(
    settings: ControlSettings, deps: ProcessDependencies, authority: Authority, on_change: Callable[[], None]
) -> FederatedDomains:
    """Other trust domains: the control plane gets their trust bundles by HTTPS, and sends them to all proxies."""

    def update(others: FederatedTrust) -> None:
        if authority.set_federated_trust(others):
            on_change()

    endpoint_ids = dict(settings.endpoint_ids)
    return FederatedDomains(
        authority.state / "domains", authority.trust_domain, endpoint_ids, partial(_fetch_bundle, deps), update
    )


async def _fetch_bundle(deps: ProcessDependencies, endpoint: Endpoint) -> bytes:
    trust = Trust(endpoint.roots or None, spiffe_id=endpoint.spiffe_id)
    service = Service(
        f"the bundle endpoint {endpoint.url}",
        endpoint.url,
        trust=trust,
        limits=Limits(body=MAX_BUNDLE_SIZE),
        external=True,
    )
    with closing(ServiceClient(service, client_context(deps))) as client:
        return (await client.request("GET")).body
