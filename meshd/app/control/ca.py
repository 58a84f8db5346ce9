"""Creates the control plane's certificate authority from its settings: its own root, the user's files, or Vault."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.app.control.kubernetes.store import find_access
from meshd.app.control.kubernetes.tokens import TokenReviewer
from meshd.app.control.settings import CaFiles, ControlSettings
from meshd.app.control.startup import Startup, as_start_error
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.app.settings import has_private_acme
from meshd.certs.authority import Lifetimes
from meshd.certs.expiry import MAX_ROOT_WARNING_PERIOD, warning_start
from meshd.certs.local.issuer import LOCAL_CA, LocalCertificates
from meshd.certs.spiffe.bundle import MAX_BUNDLE_SIZE
from meshd.certs.spiffe.federation import FederatedTrust
from meshd.certs.tls.clients import client_context
from meshd.certs.x509.ca_keys import CaMaterial
from meshd.certs.x509.crypto import describe
from meshd.certs.x509.roots import split_pem
from meshd.control import discovery
from meshd.control.audit import AuditLog
from meshd.control.ca.attestation import AttestationMethods, NodeAttestation, NodeTokenReview
from meshd.control.ca.authority import Authority, RevocationLists, open_authority
from meshd.control.ca.bundle import BundleEndpoint
from meshd.control.ca.federation import Endpoint, FederatedDomains
from meshd.control.ca.issuer import ControlIdentity, Issuer
from meshd.control.ca.jwt import JWT_DIRECTORY, JwtAuthority
from meshd.control.ca.signing.roots import OwnCa
from meshd.control.ca.signing.source import Source
from meshd.control.ca.signing.upstream import PROBE_LIMITS, Renewal, UpstreamCa, Vault
from meshd.control.ca.signing.vault import VaultSettings
from meshd.control.ca.tokens import TokenStore
from meshd.control.state.check import explain_unreadable
from meshd.control.subscribers import Subscribers
from meshd.disk.files import ensure_directory, stamp
from meshd.errors import ConfigError, IdentityError
from meshd.net.clients.http import ServiceClient
from meshd.net.clients.service import Limits, Service, Trust
from meshd.net.owners import run_job
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.metrics.revocations import RevocationListMetrics

if TYPE_CHECKING:
    from meshd.control.replicas.transactions import Replica

logger = logging.getLogger(__name__)

REVOCATIONS = "ca-crl.pem"
"""Istio's name for the file, next to the CA's certificate."""


@attrs.frozen(eq=False)
class Ca:
    """The certificate authority, the roots of others, and the parts that decide who gets a certificate."""

    authority: Authority
    identity: ControlIdentity
    """The certificate of the control plane itself."""
    secret: str = attrs.field(repr=False)
    """The join secret of this user's own proxies on this machine."""
    tokens: TokenStore
    issuer: Issuer
    jwt: JwtAuthority
    joining: NodeAttestation
    published: BundleEndpoint
    local: LocalCertificates
    domains: FederatedDomains
    on_trust: Subscribers[[]]
    """Called when the signing root, the trusted roots or the bans change."""
    on_root_removed: Subscribers[[]] = attrs.field(factory=Subscribers, init=False)


@as_start_error()
def open_ca(startup: Startup, audit: AuditLog, replica: Replica | None) -> Ca:
    """Open the CA of the state directory. Raises StartError."""
    settings, deps = startup.settings, startup.deps
    state, clock = settings.state_directory, deps.wall_clock
    with explain_unreadable(state):
        authority = open_signing_authority(settings, state, clock, replica)
        authority.check_complete()
    on_trust: Subscribers[[]] = Subscribers()
    domains = _open_domains(settings, deps, authority, on_trust)
    if (trust := domains.stored_trust()) is not None:
        authority.set_federated_trust(trust, is_saved=True)
    identity = ControlIdentity(authority, clock, deps.rng)
    identity.renew()
    secret, tokens = discovery.ensure_secret(state), TokenStore(state / "tokens", clock)
    issuer = Issuer(authority, tokens, audit, local_secret=secret)
    jwt = JwtAuthority(state / JWT_DIRECTORY, settings.trust_domain, clock)
    methods = _attestation_methods(settings, deps)
    joining = NodeAttestation(issuer, tokens, audit, clock, methods, agreement=authority.agreement)
    published = BundleEndpoint(state / "published-bundle.json", authority, jwt, clock)
    local = LocalCertificates(settings.local_ca or state / LOCAL_CA, clock, has_private_acme(settings.acme))
    _register_metrics(startup.metrics, authority, issuer)
    startup.add_jobs(identity.run, domains.run)
    return Ca(authority, identity, secret, tokens, issuer, jwt, joining, published, local, domains, on_trust)


@attrs.frozen
class FileSource:
    """A ``Source`` of the operator's CA. Its files may be replaced at run time."""

    files: CaFiles
    kind: str = "files"
    distributes_root: bool = False

    @property
    def origin(self) -> str:
        return self.files.flags

    def stamp(self) -> tuple[tuple[int, ...], ...]:
        # This follows links, because Kubernetes updates a mounted Secret by changing a link.
        paths = (self.files.certificate, self.files.key, self.files.chain, self.files.roots)
        return tuple(stamp(path) for path in paths if path is not None)

    def read(self) -> CaMaterial:
        files = self.files
        issuers = ((files.chain, "--ca-chain"), (files.roots, "--ca-dir"))
        return CaMaterial(
            read_flag_pem(files.certificate, "--ca-cert"),
            read_flag_pem(files.key, "--ca-key"),
            "\n".join(read_flag_pem(path, flag) for path, flag in issuers if path is not None),
        )


def read_flag_pem(path: Path, flag: str) -> str:
    """Read a PEM file that a flag names.

    Raises:
        ConfigError: it cannot be read.
    """
    try:
        return read_pem(path)
    except OSError as error:
        raise ConfigError(
            f"{flag} {path} cannot be read: {error.strerror}; give a PEM file that this user can read"
        ) from error


def open_signing_authority(
    settings: ControlSettings, state: Path, wall_clock: Callable[[], float], replica: Replica | None = None
) -> Authority:
    """The CA of a state directory, with the settings of the control plane.

    Raises:
        ConfigError: the directory or the CA is not valid.
    """
    if settings.certificate_ttl > Lifetimes().maximum:
        logger.warning("--certificate-ttl is lowered to %.0fs, which is the limit", Lifetimes().maximum)
    files = settings.ca
    if files is not None and files.revocations is not None:
        lists = RevocationLists(files.revocations, wall_clock, needed=True)
    else:
        lists = RevocationLists(
            (files.certificate.parent if files is not None else state / "ca") / REVOCATIONS, wall_clock
        )
    plugin: Source | None = FileSource(files) if files is not None else None
    if settings.vault is not None:
        plugin = UpstreamCa(state, "vault", settings.vault.origin)
    if plugin is None and not settings.shares_state:
        # If the repair fails, the next step reports the root with a hint.
        with suppress(IdentityError, OSError):
            OwnCa(state, settings.trust_domain, wall_clock).repair_start()
    return open_authority(
        state,
        settings.trust_domain,
        wall_clock,
        plugin=plugin,
        lifetimes=Lifetimes(default=settings.certificate_ttl),
        lists=lists,
        abandoned=settings.abandon_root,
        agreement=replica,
        unwritten_bans=dict if replica is None else replica.copy.folder.unwritten_bans,
    )


class Upstream:
    """Vault as the CA above the mesh's, while a control plane runs."""

    def __init__(self, vault: VaultSettings, settings: ControlSettings, state: Path, deps: ProcessDependencies) -> None:
        ensure_directory(state)
        context = client_context(deps)
        self._vault = Vault(vault, context)
        # Certificates expire with the CA that signs them. The CA must be valid long enough.
        ttl = max(vault.ttl, 4 * min(settings.certificate_ttl, Lifetimes().maximum))
        if ttl > vault.ttl:
            logger.warning(
                "--vault-ttl is raised from %.0fs to %.0fs, because the CA needs four times --certificate-ttl: for a shorter"
                " lifetime, lower that flag",
                vault.ttl,
                ttl,
            )
        self.renewal = Renewal(self._vault, state, settings.trust_domain, deps.wall_clock, rng=deps.rng, ttl=ttl)

    async def probe(self) -> Exception | None:
        """Ask Vault now. Returns why it does not sign, or would not; None if no reason is visible."""
        if error := await self._vault.probe():
            return error
        with trio.move_on_after(PROBE_LIMITS.total):
            await self.renewal.retry()
        return self.renewal.error

    async def run(self) -> None:
        """Renew the intermediate certificate and the login at Vault, until cancelled."""
        # Both tasks handle the errors that they expect.
        async with trio.open_nursery() as upstream_nursery:
            upstream_nursery.start_soon(run_job, self.renewal.run)
            upstream_nursery.start_soon(run_job, self._vault.run)


def _register_metrics(registry: Registry, authority: Authority, issuer: Issuer) -> None:
    """The metrics have Istio's names, because dashboards and alerts use them."""

    def follow(name: str, text: str, value: Callable[[], float]) -> None:
        registry.gauge(f"citadel_server_{name}", text).labels().follow(value)

    def root_end() -> float:
        return describe(authority.bundle.roots[0])[0].not_after

    def root_warning() -> float:
        root = describe(authority.bundle.roots[0])[0]
        return warning_start(root.not_before, root.not_after, MAX_ROOT_WARNING_PERIOD)

    registry.gauge(
        "meshd_control_root_warning_timestamp_seconds",
        "When meshd begins to warn that the signing root certificate expires, in seconds since the epoch.",
    ).labels().follow(root_warning)
    follow(
        "root_cert_expiry_timestamp", "Time when the signing root certificate expires, in seconds since 1970.", root_end
    )
    follow(
        "cert_chain_expiry_timestamp",
        "Time when the first certificate of the signing chain expires, in seconds since 1970.",
        lambda: authority.signer.not_after,
    )
    authority.watch_lists(RevocationListMetrics(registry).show)
    counts = (
        ("csr_count", "Number of requested certificates.", lambda: issuer.issued + issuer.refused),
        ("success_cert_issuance_count", "Number of issued certificates.", lambda: issuer.issued),
    )
    for name, text, count in counts:
        registry.counter(f"citadel_server_{name}", text).labels().follow(count)


def _attestation_methods(settings: ControlSettings, deps: ProcessDependencies) -> AttestationMethods:
    """The accepted proofs of a machine's identity."""
    roots = _read_node_ca(settings.node_ca) if settings.node_ca is not None else ""
    path = settings.node_kubernetes
    return AttestationMethods(roots, _node_reviewer(path, settings.node_accounts, deps) if path is not None else None)


def _node_reviewer(path: Path, accounts: Iterable[str], deps: ProcessDependencies) -> NodeTokenReview:
    try:
        access = find_access(str(path), {})
    except ConfigError as error:
        raise ConfigError(f"--node-kubernetes {error}") from error
    return TokenReviewer(access, frozenset(accounts), client_context(deps))


def _read_node_ca(path: Path) -> str:
    roots = read_flag_pem(path, "--node-ca")
    try:
        split_pem(roots)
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
