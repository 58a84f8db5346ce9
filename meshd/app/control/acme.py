"""Orders the certificates of all gateways of a mesh (``meshd control --acme``).

The control plane has the account and the certificates. Each gateway gets the certificates of its hosts and the current
challenges with its configuration, so every gateway can answer the authority. If several control planes share their
state, one of them orders, and the others read its results from the state directory.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

import attrs
import trio

from meshd.app.control.ca import Ca
from meshd.app.control.startup import Startup
from meshd.app.control.state import OpenState
from meshd.app.proxy.certs.acme import create_certificates
from meshd.app.settings import AcmeSettings
from meshd.certs.acme.records import WAITING
from meshd.certs.acme.renewer import AutomaticCertificates
from meshd.certs.acme.snapshot import OrderedCertificates
from meshd.certs.acme.storage import ACME
from meshd.certs.local.issuer import LocalCertificates
from meshd.certs.spiffe.svid import SecretMaterial, utc_text
from meshd.certs.x509.paths import first_expiry
from meshd.config.model.proxy import GATEWAY, ProxyAttributes
from meshd.config.model.secrets import acme_grants, automatic_hosts, may_have_key
from meshd.control.autosave import save_json
from meshd.control.publisher import Publisher
from meshd.control.registry.proxies import Nodes
from meshd.control.registry.status import Node
from meshd.control.replicas.agreement import Agreement, SharedStateUnavailable
from meshd.control.state.files import StateDirectory, UnreadableState, list_state, load_state
from meshd.disk import files
from meshd.errors import ConfigError
from meshd.net.owners import run_job
from meshd.protocol.snapshot.codec import read_json
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, ACME_CHALLENGE
from meshd.units import SECONDS

logger = logging.getLogger(__name__)

POLL_INTERVAL: Final = 1 * SECONDS
"""The pause between two checks for hosts of gateways that have connected."""
DELIVERY_TIMEOUT: Final = 10 * SECONDS
"""The longest wait until the gateways run a configuration with a challenge. A gateway may have lost its connection."""
PROPAGATION_DELAY: Final = 4 * SECONDS
"""The time in which a challenge reaches the gateways of the other control planes."""
LEASE_TTL: Final = 300 * SECONDS
"""The time for which a control plane has the right to order. After its end, another one continues."""
LEASE_FILE: Final = "turn.json"
OWNERS_FILE: Final = "owners.json"
HOSTS_FILE_PREFIX: Final = "hosts-"
"""The beginning of the names of files with the hosts of one control plane."""
_NO_GATEWAY: Final = {
    "error": "no certificate is ordered, because no running gateway serves this host",
    "cause": "start `meshd gateway`, or correct the selector of the Gateway; `meshd check` shows other causes",
}
_NO_KEY: Final = {
    "error": "no certificate is ordered, because no gateway of this host may have its key",
    "cause": "run the gateway in istio-system; `meshd check` shows other solutions",
}


@attrs.frozen
class _SavedLease:
    name: str
    until: float


@attrs.frozen
class _SavedHosts:
    hosts: tuple[str, ...]
    until: float


@attrs.define(eq=False)
class StoredLease:
    """The right to order, in a file of the state that the control planes share (an ``OrderLease``)."""

    state: Path
    name: str
    """The name of this control plane. It is the same after a restart."""
    agreement: Agreement
    wall_clock: Callable[[], float]
    propagation_delay: float = 0.0
    interval: float = LEASE_TTL / 3
    _until: float = attrs.field(default=0.0, init=False)

    async def take(self) -> bool:
        if self._until - LEASE_TTL <= self.wall_clock() < self._until - LEASE_TTL / 2:
            return True
        try:
            self._until = await self.agreement.settle(self._take, only_files=True)
        except (SharedStateUnavailable, ConfigError, OSError) as error:
            logger.warning("this control plane orders no certificates for now: %s", error)
            self._until = 0.0
        return self._until > 0

    def _take(self) -> float:
        """Write the file. Returns the end of the right, 0 if another control plane has it."""
        now, path = self.wall_clock(), files.ensure_directory(self.state / ACME) / LEASE_FILE
        with suppress(ConfigError):
            lease = read_json(files.read(path) or b"", _SavedLease)
            if lease.name != self.name and now < lease.until <= now + LEASE_TTL:
                return 0.0
        save_json(path, _SavedLease, _SavedLease(self.name, now + LEASE_TTL))
        return now + LEASE_TTL


@attrs.define(eq=False)
class SharedHosts:
    """The hosts of the gateways of each control plane, in files of the state that they share.

    So the control plane that orders certificates also knows the hosts of gateways that are connected to others.
    """

    state: Path
    name: str
    wall_clock: Callable[[], float]
    _written: tuple[str, ...] = attrs.field(default=(), init=False)
    _next_write: float = attrs.field(default=0.0, init=False)
    _files: StateDirectory[_SavedHosts] = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self._files = StateDirectory(
            self.state / ACME, f"{HOSTS_FILE_PREFIX}*.json", partial(load_state, kind=_SavedHosts)
        )

    def exchange(self, local_hosts: tuple[str, ...]) -> tuple[str, ...]:
        """Write the hosts of this control plane if necessary. Returns the hosts of all control planes."""
        hosts, now, directory = set(local_hosts), self.wall_clock(), self.state / ACME
        local_path = directory / f"{HOSTS_FILE_PREFIX}{sha256(self.name.encode()).hexdigest()[:12]}.json"
        if local_hosts != self._written or (local_hosts and not self._next_write - LEASE_TTL <= now < self._next_write):
            try:
                files.ensure_directory(directory)
                save_json(local_path, _SavedHosts, _SavedHosts(local_hosts, now + LEASE_TTL))
                self._written, self._next_write = local_hosts, now + LEASE_TTL / 3
            except (OSError, ConfigError) as error:
                logger.debug("the hosts of the gateways cannot be stored: %s", error)
        self._files.refresh()
        for path, saved in self._files.values.items():
            if path != local_path and now < saved.until:
                hosts.update(saved.hosts)
        return tuple(sorted(hosts))


@attrs.define(eq=False)
class GatewayCertificates:
    """The certificates of the gateways that are connected to this control plane."""

    certificates: AutomaticCertificates
    state: Path
    publisher: Publisher[Any, ProxyAttributes]
    nodes: Nodes
    local_ca: LocalCertificates
    shared: SharedHosts
    on_change: Callable[[OrderedCertificates], None]
    _hosts: dict[ProxyAttributes, tuple[str, ...]] = attrs.field(factory=dict, init=False)
    """The hosts with an automatic certificate, for each kind of gateway."""
    _secrets: dict[str, SecretMaterial] = attrs.field(factory=dict, init=False)
    """The certificates of all hosts, also without a gateway. The first snapshot of a gateway must have them."""
    _owners: tuple[tuple[str, str], ...] = attrs.field(default=(), init=False)
    _granted: frozenset[tuple[str, str]] = attrs.field(default=frozenset(), init=False)
    _generation: int = attrs.field(default=0, init=False)
    """The published configuration for which the owners are stored."""

    def __attrs_post_init__(self) -> None:
        self.certificates.publish = self.publish

    def load(self) -> None:
        """Put the stored certificates into force. This must happen before the first snapshot. Raises UnreadableState."""
        # In a directory that cannot be listed, all certificates would seem to be missing.
        list_state(self.state / ACME)
        self._secrets = {secret.name: secret for secret in self.certificates.stored()}
        self._owners = self._stored_owners()
        self._report()

    def _stored_owners(self) -> tuple[tuple[str, str], ...]:
        return load_state(self.state / ACME / OWNERS_FILE, tuple[tuple[str, str], ...]) or ()

    def _update_owners(self) -> None:
        """Remember who has the key of each host, so that a Gateway of another namespace cannot take it away."""
        publisher = self.publisher
        if publisher.mesh is None or publisher.generation == self._generation:
            return
        # Another control plane may have seen an earlier configuration.
        try:
            stored = self._stored_owners()
        except UnreadableState:
            # The known owners stay. `meshd check` reports the file, and the next call reads it again.
            return
        known = {host: namespace for namespace, host in (*self._owners, *stored)}
        previous = ((namespace, host) for host, namespace in known.items())
        self._granted = acme_grants(publisher.mesh.gateways, publisher.mesh.root_namespace, previous)
        owners = tuple(
            (namespace, host)
            for namespace, host in sorted(self._granted)
            if known.get(host) == namespace or f"{ACME_CERTIFICATE}{host}" in self._secrets
        )
        if owners != self._owners:
            self._owners = owners
            self._report()
        try:
            if owners != stored:
                path = files.ensure_directory(self.state / ACME) / OWNERS_FILE
                save_json(path, tuple[tuple[str, str], ...], owners)
            self._generation = publisher.generation
        except (OSError, ConfigError) as error:
            logger.debug("the owners of the hosts cannot be stored: %s", error)

    def _report(self) -> None:
        certificates = self.certificates
        issued = {name: secret for name, secret in self._secrets.items() if not name.startswith(ACME_CHALLENGE)}
        self._secrets = issued | {name: each for name in certificates.names() if (each := certificates.secret(name))}
        self.on_change(OrderedCertificates(self._secrets, certificates.additions.http_challenges, self._owners))

    async def run(self) -> None:
        """Order the certificates of connected gateways until cancelled."""
        # Both run as long as the control plane.
        async with trio.open_nursery() as certificate_nursery:
            certificate_nursery.start_soon(run_job, self.certificates.run)
            hosts: tuple[str, ...] = ()
            while True:
                scopes = {node.scope for node in self.nodes if node.scope.kind == GATEWAY}
                await self.publisher.catch_up(scopes)
                self._hosts = {scope: self._hosts_of(scope) for scope in scopes}
                self._update_owners()
                before, hosts = hosts, self.shared.exchange(self._allowed_hosts())
                if hosts != before:
                    # The record of a new host may have a challenge, or a certificate of another control plane.
                    self.certificates.set_hosts(hosts)
                    self._report()
                await trio.sleep(POLL_INTERVAL)

    def rows(self) -> Sequence[Mapping[str, str]]:
        return self.certificates.rows()

    def retry(self, hosts: Sequence[str]) -> tuple[str, ...]:
        return self.certificates.retry_now(hosts)

    def waiting_rows(self) -> list[dict[str, str]]:
        """A row for each host of a Gateway for which nothing is ordered, because no gateway could use the result."""
        mesh = self.publisher.mesh
        wanted = automatic_hosts(mesh.gateways) if mesh is not None else set()
        served = {host for hosts in self._hosts.values() for host in hosts}
        rows = []
        for host in sorted(wanted - {row["host"] for row in (*self.rows(), *self.local_ca.rows())}):
            row = {"host": host, "state": WAITING, **(_NO_KEY if host in served else _NO_GATEWAY)}
            if secret := self._secrets.get(f"{ACME_CERTIFICATE}{host}"):
                row["expires"] = utc_text(first_expiry(secret.certificate_pem, self.shared.wall_clock()))
            rows.append(row)
        return rows

    def _allowed_hosts(self) -> tuple[str, ...]:
        """Only a gateway that may have the key can cause an order."""
        allowed = {
            host
            for scope, hosts in self._hosts.items()
            for host in hosts
            if may_have_key(scope.namespace, scope.service_account, f"{ACME_CERTIFICATE}{host}", self._granted)
        }
        return tuple(sorted(allowed))

    def _hosts_of(self, scope: ProxyAttributes) -> tuple[str, ...]:
        published = self.publisher.usable(scope)
        names = (name for server in (published.servers if published else ()) for name in server.names)
        hosts = (name.removeprefix(ACME_CERTIFICATE) for name in names if name.startswith(ACME_CERTIFICATE))
        return tuple(host for host in hosts if not self.local_ca.serves(host, self._secrets))

    async def publish(self) -> None:
        """Put the changed certificates and challenges into force, and wait until the gateways have them."""
        self._report()
        with trio.move_on_after(DELIVERY_TIMEOUT):
            while any(self._is_outdated(node) for node in self._serving()):  # noqa: ASYNC110 - polls of proxies set no event
                await trio.sleep(0.1)

    def _serving(self) -> Iterator[Node]:
        return (node for node in self.nodes if self._hosts.get(node.scope))

    def _is_outdated(self, node: Node) -> bool:
        """Whether a gateway does not run its newest configuration yet."""
        published = self.publisher.usable(node.scope)
        applied = node.status.applied if node.status is not None else ""
        is_pending = self.publisher.is_pending(node.scope)
        return is_pending or (published is not None and applied != published.version)


def open_gateway_certificates(
    startup: Startup,
    acme: AcmeSettings,
    state: OpenState,
    ca: Ca,
    nodes: Nodes,
    *,
    on_change: Callable[[OrderedCertificates], None],
) -> GatewayCertificates:
    """Create the certificates of a control plane."""
    settings, deps, directory, publisher = startup.settings, startup.deps, state.directory, state.publisher
    name, delay = settings.instance_name(deps.hostname), PROPAGATION_DELAY if settings.shares_state else 0.0
    lease = StoredLease(directory, name, ca.authority.agreement, deps.wall_clock, delay)
    certificates = create_certificates(
        acme, directory, deps, lambda: startup.metrics, lambda: publisher.mesh, lease=lease
    )
    shared = SharedHosts(directory, name, deps.wall_clock)
    gateways = GatewayCertificates(certificates, directory, publisher, nodes, ca.local, shared, on_change)
    state.required.load(gateways.load)
    startup.add_jobs(gateways.run)
    return gateways
