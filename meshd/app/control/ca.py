"""Creates the control plane's certificate authority from its settings: its own root, the user's files, or Vault."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import attrs
import trio

from meshd.app.control.settings import CaFiles, ControlSettings
from meshd.app.pem import read_pem
from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.authority import Lifetimes
from meshd.certs.tls.clients import client_context
from meshd.certs.x509.ca_keys import CaMaterial
from meshd.certs.x509.crypto import describe
from meshd.control.ca.authority import Authority, RevocationLists, open_authority
from meshd.control.ca.issuer import Issuer
from meshd.control.ca.signing.roots import OwnCa, Roots
from meshd.control.ca.signing.rotation import Reports, RotationSteps
from meshd.control.ca.signing.source import Source
from meshd.control.ca.signing.upstream import PROBE_LIMITS, Renewal, UpstreamCa, Vault
from meshd.control.ca.signing.vault import VaultSettings
from meshd.disk.files import ensure_directory, stamp
from meshd.errors import ConfigError, IdentityError
from meshd.net.owners import run_job
from meshd.telemetry.metrics.prometheus import Registry
from meshd.telemetry.metrics.revocations import RevocationListMetrics

logger = logging.getLogger(__name__)

REVOCATIONS = "ca-crl.pem"
"""Istio's name for the file, next to the CA's certificate."""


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


def open_signing_authority(settings: ControlSettings, state: Path, wall_clock: Callable[[], float]) -> Authority:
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

    def problem(self) -> str:
        """Why Vault does not sign a new intermediate certificate, "" when it does."""
        return self.renewal.problem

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


def register_ca_metrics(registry: Registry, authority: Authority, issuer: Issuer) -> None:
    """The metrics have Istio's names, because dashboards and alerts use them."""

    def follow(name: str, text: str, value: Callable[[], float]) -> None:
        registry.gauge(f"citadel_server_{name}", text).labels().follow(value)

    def root_end() -> float:
        return describe(authority.bundle.roots[0])[0].not_after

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


def rotation_steps(state: Path, trust_domain: str, wall_clock: Callable[[], float], name: str = "") -> RotationSteps:
    """The steps of a root rotation in a state directory.

    ``name`` is for a control plane, which reports its progress there.
    """
    return RotationSteps(
        OwnCa(state, trust_domain, wall_clock), Roots(state, wall_clock), Reports(state, wall_clock, name)
    )
