"""The root certificates that ``meshd cert`` verifies against: those of a file, of a mesh on this machine, or of the system."""

from __future__ import annotations

import os
import ssl
from collections.abc import Iterator, Mapping
from itertools import islice
from pathlib import Path

import attrs
from cryptography import x509

from meshd.app.project import find_project
from meshd.app.state import state_home
from meshd.certs.spiffe.id import SCHEME
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import IDENTITY, saved_identity
from meshd.certs.tls.diagnosis import KnownAuthority
from meshd.certs.x509.crypto import load_certificates, summarize
from meshd.certs.x509.inspection import MAX_FILE_SIZE, CertificateFileContents, read_certificate_file
from meshd.certs.x509.roots import check_pin_format
from meshd.cli.clients.logins import modification_time
from meshd.cli.clock import wall_clock
from meshd.control import discovery
from meshd.control.ca.bans import Bans
from meshd.control.state.names import BANS_DIRECTORY, SIGNING_ROOT
from meshd.errors import WRONG_USAGE, IdentityError, MeshdError, StartError
from meshd.protocol.messages.proxy import BundleResponse
from meshd.unknown import Unknown

MAX_STATE_DIRECTORIES = 64
"""State directories to search for CAs that explain an unknown certificate."""


@attrs.frozen
class TrustedRoots:
    """Trusted root certificates."""

    roots: tuple[x509.Certificate, ...]
    where: str
    """Their origin, for messages."""
    trust_domains: tuple[str, ...] = ()
    revocations: str = attrs.field(default="", repr=False)
    foreign: str = attrs.field(default="", repr=False)
    banned: str = ""
    unknown: tuple[Unknown, ...] = ()
    """Why the bans and revocation lists are missing."""


def read_certificates(path: Path | str) -> CertificateFileContents:
    """A file from a flag or argument.

    Raises:
        StartError: it cannot be read (exit code 2), or has no certificate (1).
    """
    try:
        with Path(path).open("rb") as stream:
            # Only the first part of a large file is read, which is not a certificate file anyway.
            return read_certificate_file(stream.read(MAX_FILE_SIZE + 1))
    except OSError as error:
        raise StartError(f"{path}: {error.strerror}", exit_code=WRONG_USAGE) from error
    except IdentityError as error:
        raise StartError(f"{path}: {error}", exit_code=1) from error


def load_trusted_roots(
    bundle: Path | None, ca_hash: str, chain: tuple[x509.Certificate, ...], *, web: bool = False
) -> TrustedRoots:
    """The roots of a file, or else those of this machine's mesh. With a hash, only the root with this hash.

    Args:
        bundle: ``--trust-bundle``.
        ca_hash: ``--ca-hash``.
        chain: The certificate chain to verify. Its root may be the one with the hash.
        web: Without a file or hash, also trust the operating system's CAs for web servers.

    Raises:
        StartError: there are none, or none with this hash (exit code 2).
    """
    if bundle is not None:
        trusted = TrustedRoots(read_certificates(bundle).certificates, str(bundle))
    else:
        local_roots = local_mesh_roots()
        if web and not ca_hash and (system := _system_roots()):
            return TrustedRoots((*(local_roots.roots if local_roots else ()), *system), "this machine")
        if local_roots is None and not ca_hash:
            problem = "this machine has no mesh with root certificates: give them with --trust-bundle FILE"
            if (place := find_project(os.environ)) is not None:
                problem = place.problem("give the root certificates with --trust-bundle FILE")
            raise StartError(problem, exit_code=WRONG_USAGE)
        trusted = local_roots or TrustedRoots((), "")
    return _pinned_roots(trusted, ca_hash, chain) if ca_hash else trusted


def _system_roots() -> tuple[x509.Certificate, ...]:
    """The CAs that the operating system trusts, if it stores them in one file."""
    paths = ssl.get_default_verify_paths()
    bundle = f"{paths.openssl_capath}/ca-certificates.crt"
    candidates = (paths.cafile or bundle, bundle, "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem")
    # OpenSSL's default file may not exist.
    return next(filter(None, map(_readable_certificates, candidates)), ())


def _readable_certificates(path: Path | str) -> tuple[x509.Certificate, ...]:
    """The certificates of a file that may be missing or damaged."""
    try:
        return read_certificates(path).certificates
    except StartError:
        return ()


def _pinned_roots(trusted: TrustedRoots, ca_hash: str, chain: tuple[x509.Certificate, ...]) -> TrustedRoots:
    try:
        pin = check_pin_format(ca_hash)
    except IdentityError as error:
        raise StartError(f"--ca-hash: {error}", exit_code=WRONG_USAGE) from error
    pinned = tuple(each for each in (*trusted.roots, *chain) if summarize(each).pin == pin)
    if not pinned:
        raise StartError(
            "no certificate here has the hash of --ca-hash: give the root certificate itself with --trust-bundle FILE",
            exit_code=WRONG_USAGE,
        )
    return attrs.evolve(trusted, roots=pinned[:1])


def local_mesh_roots() -> TrustedRoots | None:
    """The roots of the project's mesh. Outside of one, those of this machine's control plane or of its state."""
    place = find_project(os.environ)
    running = discovery.find_running(os.environ) if place is None else discovery.find(place.runtime)
    if running is not None:
        # This import takes half a second, and only this function needs it.
        from meshd.cli.clients.control import api_service, query_control_plane

        where = f"the control plane at {running.url}"
        try:
            response = query_control_plane(api_service(running), BundleResponse, "bundle")
        except MeshdError as error:
            missing = f"the bans and revocation lists are not checked: {error}"
            unknown = Unknown(missing, "run `meshd check`, or check only the chain with --trust-bundle FILE")
            roots = tuple(load_certificates(running.bundle))
            return TrustedRoots(roots, where, (running.trust_domain,), unknown=(unknown,))
        return TrustedRoots(
            tuple(load_certificates(response.bundle)),
            where,
            (response.trust_domain,),
            response.revocations,
            response.foreign,
            response.banned,
        )
    if place is not None:
        return None
    state = state_home(os.environ) / "control"
    roots = tuple(_roots_of(state))
    if not roots:
        return None
    return TrustedRoots(roots, f"the control plane in {state}", banned=Bans(state / BANS_DIRECTORY, wall_clock).text())


def proxy_trusted_roots(identity: Identity) -> TrustedRoots:
    """The roots of a proxy.

    A proxy does not store bans, so they come from a control plane on this machine, if there is one.
    """
    roots = tuple(load_certificates(identity.bundle_pem))
    domain = identity.spiffe_id.removeprefix(SCHEME).partition("/")[0]
    lists = (identity.crl_pem, identity.foreign_pem, identity.banned)
    local_roots = local_mesh_roots()
    if local_roots is not None and local_roots.roots[0] in roots and not local_roots.unknown:
        lists = (local_roots.revocations, local_roots.foreign, local_roots.banned)
    return TrustedRoots(roots, "the proxy", (domain,), *lists)


def _roots_of(state: Path) -> Iterator[x509.Certificate]:
    """All trusted roots of a control plane. The one that signs comes first."""
    for path in (state / SIGNING_ROOT, *sorted((state / "roots").glob("*.pem"))):
        yield from _readable_certificates(path)


def proxy_identities(environ: Mapping[str, str]) -> Iterator[tuple[Path, Identity]]:
    """This user's proxies with a certificate. The one with the newest certificate comes first."""
    paths = [path for kind in ("sidecar", "gateway") for path in (state_home(environ) / kind).glob(f"*/{IDENTITY}")]
    if (place := find_project(environ)) is not None and not place.is_overridden:
        paths = list(place.runtime.glob(f"state/*/{IDENTITY}"))
    for path in islice(sorted(paths, key=modification_time, reverse=True), MAX_STATE_DIRECTORIES):
        try:
            identity = saved_identity(path.parent)
        except OSError:
            continue
        if identity is not None:
            yield path.parent, identity


def known_authorities(environ: Mapping[str, str]) -> tuple[KnownAuthority, ...]:
    """Roots that this user's programs know. One of them may have signed an unknown certificate."""
    authorities: dict[bytes, KnownAuthority] = {}

    def add(where: str, certificates: list[x509.Certificate]) -> None:
        for each in certificates:
            authorities.setdefault(each.signature, KnownAuthority(where, each))

    running = discovery.find_running(environ)
    for state in dict.fromkeys([state_home(environ) / "control", *([Path(running.state)] if running else [])]):
        add(f"the control plane in {state}", list(_roots_of(state)))
    for path, identity in proxy_identities(environ):
        add(f"the mesh of {path}", load_certificates(identity.bundle_pem) + load_certificates(identity.chain_pem)[1:])
    return tuple(authorities.values())
