"""Adds the automatic certificates, from ACME and from the local CA, to the snapshots of a standalone gateway."""

from __future__ import annotations

import json
import logging
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import trio

from meshd.app.settings import AcmeSettings, has_private_acme
from meshd.certs.acme.snapshot import SnapshotAdditions, hosts_without_certificate, serves_plain_http, with_additions
from meshd.certs.local.issuer import LocalCertificates
from meshd.certs.local.names import is_local_name
from meshd.certs.local.trust import trust_commands
from meshd.certs.spiffe.svid import SecretMaterial
from meshd.errors import ConfigError
from meshd.net.owners import run_job
from meshd.net.writes import run_write
from meshd.protocol.snapshot.root import ACME_CERTIFICATE, Snapshot
from meshd.proxy.admin.server import Action, Page, Query

if TYPE_CHECKING:
    from meshd.app.proxy.parts import ProxyParts
    from meshd.certs.acme.renewer import AutomaticCertificates
    from meshd.config.model.mesh import Mesh

logger = logging.getLogger(__name__)

CERTIFICATES_PAGE = "/acme"
"""The page of the admin interface with the state of each host."""
RETRY_PAGE = "/acme/retry"


@attrs.frozen
class CertificateSettings:
    """Where a gateway gets the certificates of servers that name none."""

    local_ca: Path
    """The directory of the local CA."""
    acme: AcmeSettings | None = None
    opens_plain_port: bool = True
    """Whether it opens port 80 for the redirect to HTTPS, if no Gateway has this port."""


@attrs.frozen(eq=False)
class AutomaticSecrets(Mapping[str, SecretMaterial]):
    """The secrets of the configuration, and the automatic certificates."""

    others: Mapping[str, SecretMaterial]
    local: LocalCertificates
    acme: AutomaticCertificates | None

    def __getitem__(self, name: str) -> SecretMaterial:
        if not name.startswith(ACME_CERTIFICATE):
            return self.others[name]
        secret = None if self.acme is None else self.acme.secret(name)
        return secret or self.local.secrets[name]

    def __iter__(self) -> Iterator[str]:
        yield from self.others
        yield from self.local.secrets
        if self.acme is not None:
            yield from self.acme.names()

    def __len__(self) -> int:
        return sum(1 for _ in self)


class SnapshotCertificates:
    """Applies snapshots with the current certificates and challenges."""

    def __init__(
        self, settings: CertificateSettings, state: Path, parts: ProxyParts, mesh: Callable[[], Mesh | None]
    ) -> None:
        """``mesh`` returns the resources, among them the Secret of a DNS provider."""
        self._parts = parts
        self._opens_plain_port = settings.opens_plain_port
        self._local = LocalCertificates(settings.local_ca, parts.deps.wall_clock, has_private_acme(settings.acme))
        self._acme: AutomaticCertificates | None = None
        if settings.acme is not None:
            # Only gateways with --acme load the library for signatures.
            from meshd.app.proxy.certs.acme import create_certificates

            self._acme = create_certificates(settings.acme, state, parts.deps, lambda: parts.engine.deps.registry, mesh)
            self._acme.publish = self._publish
        self._compiled: Snapshot | None = None
        self._redirect = True
        """Whether port 80 may redirect to HTTPS. This is False after another program had the port."""

    def apply(self, snapshot: Snapshot) -> None:
        """Run a compiled snapshot from now on.

        Raises:
            ConfigError: it cannot run; the old one continues.
        """
        hosts, local_hosts = hosts_without_certificate(snapshot), self._local.hosts
        # The additions of a snapshot depend on its hosts, so these must be known first.
        self._local.set_hosts(hosts, self._stored_orders(hosts))
        self._local.ensure_root()
        ordered = set(hosts).difference(self._local.hosts)
        try:
            with nullcontext() if self._acme is None else self._acme.trying_hosts(sorted(ordered)):
                self._run(snapshot)
        except ConfigError:
            self._local.set_hosts(local_hosts)
            raise
        self._compiled = snapshot
        if self._local.secrets and not local_hosts:
            self._log_trust()

    def _stored_orders(self, hosts: tuple[str, ...]) -> set[str]:
        """The names of the certificates from ACME, if one of them may belong to a local name."""
        if self._acme is None or not any(map(is_local_name, hosts)):
            return set()
        return {secret.name for secret in self._acme.stored()}

    def _log_trust(self) -> None:
        logger.info("local names have certificates from meshd's local CA, whose root clients must trust once")
        path = str(self._local.root_file.absolute())
        for client, command in trust_commands(self._local.root_pem, path, sys.platform).items():
            # The fields at the end of a log line become a part of the comment, so users can copy the rest.
            logger.info("  %s  # %s", command, client)

    def _run(self, snapshot: Snapshot) -> None:
        try:
            self._apply(snapshot, redirect=self._redirect)
        except ConfigError as error:
            may_have_redirect = self._redirect and hosts_without_certificate(snapshot)
            if not may_have_redirect or not isinstance(error.__cause__, OSError):
                raise
            # Port 80 may belong to another program. The gateway then works without the redirect.
            self._apply(snapshot, redirect=False)
            self._redirect = False
            logger.warning("port 80 does not redirect to HTTPS: %s", error)

    def _apply(self, snapshot: Snapshot, *, redirect: bool) -> None:
        additions = SnapshotAdditions() if self._acme is None else self._acme.additions
        local = {name.removeprefix(ACME_CERTIFICATE): secret.version for name, secret in self._local.secrets.items()}
        certificates = {**additions.certificates, **local}
        additions = attrs.evolve(
            additions, certificates=certificates, redirect=redirect, opens_port=self._opens_plain_port
        )
        extended = with_additions(snapshot, additions)
        self._parts.applier.apply(extended)
        if self._acme is not None:
            self._acme.set_challenges(has_plain_http=serves_plain_http(extended))

    def _apply_again(self) -> None:
        """Apply the last snapshot again, with the changed certificates and challenges."""
        if self._compiled is not None:
            try:
                self._run(self._compiled)
            except ConfigError as error:
                logger.error("the changed certificates are not in use yet: %s", error)  # noqa: TRY400 - no bug

    async def _publish(self) -> None:
        self._apply_again()
        await self._parts.applier.wait_applied()

    def with_secrets(self, others: Mapping[str, SecretMaterial]) -> Mapping[str, SecretMaterial]:
        """The secrets of the configuration, and the automatic certificates."""
        return AutomaticSecrets(others, self._local, self._acme)

    async def run(self) -> None:
        """Order and renew certificates until cancelled. This begins when the proxy accepts connections."""
        await self._parts.status.accepts_traffic.wait()
        # Both run as long as the gateway.
        async with trio.open_nursery() as certificate_nursery:
            certificate_nursery.start_soon(run_job, self._local.run, run_write, self._apply_again)
            if self._acme is not None:
                certificate_nursery.start_soon(run_job, self._acme.run)

    def try_again(self) -> None:
        """Repeat failed orders soon, because the operator may have corrected the cause."""
        if self._acme is not None:
            self._acme.try_again()

    def pages(self) -> dict[str, Action]:
        """The admin pages for `meshd cert`."""
        return {CERTIFICATES_PAGE: Action(self._list), RETRY_PAGE: Action(self._retry, changes=True)}

    def _list(self, _query: Query) -> Page:
        """The page for `meshd cert list`."""
        rows = [*(() if self._acme is None else self._acme.rows()), *self._local.rows()]
        return Page(json.dumps({"certificates": rows}).encode(), content_type="application/json")

    def _retry(self, query: Query) -> Page:
        """The page for `meshd cert retry`."""
        wanted = query.get("hosts", "").replace(",", " ").split()
        hosts = () if self._acme is None else self._acme.retry_now(wanted)
        return Page(json.dumps({"hosts": hosts}).encode(), content_type="application/json")
