"""``meshd cert show|verify|explain``: certificates of files and servers, and the reasons of failed handshakes."""

from __future__ import annotations

import contextlib
import os
import warnings
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import TypeVar
from urllib.parse import urlsplit

import attrs
import trio
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.utils import CryptographyDeprecationWarning

from meshd.app.pem import read_pem
from meshd.app.process.runtime import open_dependencies
from meshd.certs.spiffe.federation import read_federated_roots
from meshd.certs.spiffe.id import SCHEME
from meshd.certs.spiffe.svid import Identity
from meshd.certs.storage import saved_identity
from meshd.certs.tls.contexts import Credential, TlsSettings, mesh_context
from meshd.certs.tls.diagnosis import Attempt, Diagnosis, ExpectedCertificate, Fault, diagnose, faults_of
from meshd.certs.tls.peers import verify_spiffe
from meshd.certs.tls.probe import REJECTION_TIMEOUT, probe_handshake
from meshd.certs.x509.crypto import load_certificates, load_der, spki
from meshd.certs.x509.inspection import (
    CertificateFileContents,
    Description,
    describe_certificate,
    read_certificate_file,
)
from meshd.cli.cert.roots import (
    TrustedRoots,
    known_authorities,
    load_trusted_roots,
    proxy_identities,
    proxy_trusted_roots,
    read_certificates,
)
from meshd.cli.clients.runner import run_async
from meshd.cli.clock import wall_clock
from meshd.errors import WRONG_USAGE, ConfigError, ConnectionLost, IdentityError, MeshdError, ProtocolError, StartError
from meshd.net.address import Address, is_ip_literal
from meshd.net.clients.dialer import Dialer
from meshd.net.tls.connection import wrap_client
from meshd.protocol.snapshot.names import HTTP1_OFFER
from meshd.unknown import Unknown

T = TypeVar("T")

STDIN = "-"
NO_APPLICATION_PROTOCOL = 120
"""The TLS alert of a server that supports none of the offered protocols (RFC 7301, section 3.2)."""
NO_CERTIFICATE = (
    "this directory has no certificate of a proxy. The node agent does not store workload certificates in files: "
    "create files with `meshd cert fetch --write DIR`, and use them with --cert and --key"
)
CONNECT_TIMEOUT = 5.0
"""Seconds for each address of a server."""


@attrs.frozen(kw_only=True)
class CertificateRequirements:
    """The requirements for a certificate, from the flags."""

    bundle: Path | None = None
    ca_hash: str = ""
    spiffe_id: str = ""
    host: str = ""


@attrs.frozen(kw_only=True)
class TlsClientOptions:
    """The client identity and the options for a connection to a server."""

    state: Path | None = None
    """The state directory of the proxy whose certificate is used."""
    certificate: Path | None = None
    key: Path | None = None
    server_name: str = ""
    alpn: tuple[str, ...] = ()
    """The protocols to offer (ALPN). Empty: those that a sidecar offers."""


@attrs.frozen
class VerificationResult:
    """A certificate and its problems."""

    leaf: Description
    faults: tuple[Fault, ...]
    where: str
    """The origin of the roots that were used."""
    unknown: tuple[Unknown, ...] = ()


@contextlib.contextmanager
def suppress_serial_number_warnings() -> Iterator[None]:
    """Old CAs have serial numbers that are no longer allowed. The library's warning about them does not help the user."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", CryptographyDeprecationWarning)
        yield


@suppress_serial_number_warnings()
def show(target: str, server_name: str) -> tuple[list[Description], tuple[str, ...]]:
    """The certificates of a file, a server or standard input, and problems of the file.

    Raises:
        StartError: there are none.
    """
    contents = _load_certificates(target, server_name)
    return [describe_certificate(each) for each in contents.certificates], (*contents.notes, *_key_problems(contents))


@suppress_serial_number_warnings()
def verify(target: str, server_name: str, requirements: CertificateRequirements) -> VerificationResult:
    """Verify a certificate with root certificates.

    Raises:
        StartError: there is no certificate, or there are no roots.
    """
    contents = _load_certificates(target, server_name)
    trust = load_trusted_roots(
        requirements.bundle, requirements.ca_hash, contents.certificates, web=bool(requirements.host)
    )
    faults = [*faults_of(contents.certificates, _expected_certificate(requirements, trust))]
    faults += [Fault("other-key", text, "give a matching --cert and --key") for text in _key_problems(contents)]
    return VerificationResult(describe_certificate(contents.certificates[0]), tuple(faults), trust.where, trust.unknown)


@suppress_serial_number_warnings()
def explain(target: str, requirements: CertificateRequirements, options: TlsClientOptions) -> tuple[Diagnosis, str]:
    """Try a handshake as a sidecar does, and return the client identity that was used ("" for none).

    Raises:
        StartError: the handshake cannot be tried.
    """
    address = parse_server(target)
    if address is None:
        raise StartError(f"{target!r} is not a server: expected HOST:PORT, as in reviews:15006", exit_code=WRONG_USAGE)
    options = _with_sidecar_alpn(options)
    identity = _client_identity(options)
    client_chain = tuple(load_certificates(identity.chain_pem)) if identity else ()
    if (
        identity is not None
        and identity.bundle_pem
        and not (requirements.bundle or requirements.ca_hash or requirements.host)
    ):
        trust = proxy_trusted_roots(identity)
    else:
        trust = load_trusted_roots(requirements.bundle, requirements.ca_hash, (), web=bool(requirements.host))
    expected = attrs.evolve(_expected_certificate(requirements, trust), purpose="server")
    credential = Credential(identity.chain_pem, identity.key_pem) if identity else None
    result = _run(_attempt_handshake, address, options, credential, REJECTION_TIMEOUT)
    diagnosis = diagnose(result, expected, client_chain=client_chain, alpn=options.alpn)
    if not diagnosis.faults and identity is not None and not requirements.host:
        verifying_identity = attrs.evolve(
            identity, bundle_pem=_pem(trust.roots), foreign_pem=trust.foreign, banned=trust.banned
        )
        diagnosis = _confirm_by_handshake(diagnosis, address, verifying_identity, expected, options)
    return diagnosis, identity.spiffe_id if identity else ""


def _with_sidecar_alpn(options: TlsClientOptions) -> TlsClientOptions:
    """The protocols that a sidecar offers. A sidecar that also accepts plain text forwards other TLS to its application."""
    if options.alpn:
        return options
    return attrs.evolve(options, alpn=HTTP1_OFFER)


def _confirm_by_handshake(
    diagnosis: Diagnosis, address: Address, identity: Identity, expected: ExpectedCertificate, options: TlsClientOptions
) -> Diagnosis:
    """The single checks may miss a problem that the handshake finds."""
    reason = _run(_handshake_error, address, identity, expected, options)
    if not reason:
        return diagnosis
    return attrs.evolve(diagnosis, faults=(Fault("refused", reason, "see the log of the server's proxy, too"),))


def _expected_certificate(requirements: CertificateRequirements, trust: TrustedRoots) -> ExpectedCertificate:
    return ExpectedCertificate(
        now=wall_clock(),
        roots=trust.roots,
        trust_domains=trust.trust_domains,
        spiffe_id=requirements.spiffe_id,
        host=requirements.host,
        revocations=trust.revocations,
        foreign=trust.foreign,
        banned=trust.banned,
        known=known_authorities(os.environ),
    )


def _load_certificates(target: str, server_name: str) -> CertificateFileContents:
    if target == STDIN:
        from meshd.config.documents.input import standard_input

        try:
            return read_certificate_file(standard_input())
        except IdentityError as error:
            raise StartError(f"standard input: {error}", exit_code=1) from error
    path = Path(target)
    address = None if path.exists() else parse_server(target)
    if address is None:
        return read_certificates(_certificate_file(path))
    options = TlsClientOptions(server_name=server_name)
    result = _run(_attempt_handshake, address, _with_sidecar_alpn(options), None, 0.0)
    if result.alert == NO_APPLICATION_PROTOCOL:
        result = _run(_attempt_handshake, address, options, None, 0.0)
    if not result.chain:
        fault = diagnose(result, ExpectedCertificate(now=0, roots=())).faults[0]
        raise StartError(f"{address} presented no certificate: {fault.message}; {fault.hint}", exit_code=1)
    try:
        return CertificateFileContents(tuple(load_der(each) for each in result.chain))
    except IdentityError as error:
        raise StartError(f"{address}: {error}", exit_code=1) from error


def _certificate_file(path: Path) -> Path:
    """The certificate in a proxy's state directory, if the argument is such a directory."""
    if not path.is_dir():
        return path
    file = path / "identity.json"
    if not file.exists():
        raise StartError(
            f"{path} is a directory without the certificate of a proxy: name a file", exit_code=WRONG_USAGE
        )
    return file


def parse_server(text: str) -> Address | None:
    """Parse ``HOST:PORT`` or a URL. None for other texts."""
    if "://" in text:
        parts = urlsplit(text)
        return Address(parts.hostname, parts.port or 443) if parts.hostname else None
    try:
        address = Address.parse(text, default_host="127.0.0.1")
    except ConfigError:
        return None
    return address if ":" in text and address.port else None


def _key_problems(contents: CertificateFileContents) -> Iterator[str]:
    """A private key in the same file must match the certificate."""
    public_keys = {spki(each) for each in contents.certificates}
    if contents.public_keys and not public_keys & set(contents.public_keys):
        yield "the private key in this file belongs to another certificate"


def _client_identity(options: TlsClientOptions) -> Identity | None:
    """The client certificate: from files, from a state directory, or of this user's last proxy; None without one."""
    if options.certificate is not None:
        return _identity_from_files(options.certificate, options.key or options.certificate)
    if options.state is None:
        return next((identity for _, identity in proxy_identities(os.environ)), None)
    try:
        identity = saved_identity(options.state)
    except OSError as error:
        raise StartError(f"--state {options.state}: {error.strerror}", exit_code=WRONG_USAGE) from error
    if identity is None:
        raise StartError(f"--state {options.state}: {NO_CERTIFICATE}", exit_code=WRONG_USAGE)
    return identity


def _identity_from_files(certificate: Path, key: Path) -> Identity:
    contents = read_certificates(certificate)
    try:
        text = read_pem(key)
    except OSError as error:
        raise StartError(f"--key {key}: {error.strerror}", exit_code=WRONG_USAGE) from error
    leaf = describe_certificate(contents.certificates[0])
    pem = _pem(contents.certificates)
    return Identity(leaf.spiffe_id, pem, text, "", leaf.not_before, leaf.not_after, leaf.serial)


def _pem(certificates: tuple[x509.Certificate, ...]) -> str:
    return "".join(each.public_bytes(serialization.Encoding.PEM).decode() for each in certificates)


async def _attempt_handshake(
    address: Address, options: TlsClientOptions, credential: Credential | None, max_wait: float
) -> Attempt:
    async with open_dependencies() as deps:
        try:
            connection = await Dialer(deps.network, deps.resolver, CONNECT_TIMEOUT).connect(address.host, address.port)
        except MeshdError as error:
            return Attempt(unreachable=str(error))
        name = options.server_name or ("" if is_ip_literal(address.host) else address.host)
        return await probe_handshake(
            connection, server_name=name, alpn=options.alpn, credential=credential, max_wait=max_wait
        )


async def _handshake_error(
    address: Address, identity: Identity, expected: ExpectedCertificate, options: TlsClientOptions
) -> str:
    """Verify as a sidecar does. Returns the reason of a failure, or ""."""
    ids = (expected.spiffe_id,) if expected.spiffe_id else ()
    trust_domains = expected.trust_domains or (identity.spiffe_id.removeprefix(SCHEME).partition("/")[0],)
    domains = (*trust_domains, *read_federated_roots(identity.foreign_pem))
    async with open_dependencies() as deps:
        try:
            context = mesh_context(identity, TlsSettings(options.alpn), server=False, wall_clock=deps.wall_clock)
            connection = await Dialer(deps.network, deps.resolver, CONNECT_TIMEOUT).connect(address.host, address.port)
            with trio.fail_after(CONNECT_TIMEOUT):
                secured = await wrap_client(
                    connection,
                    context,
                    server_hostname=options.server_name or address.host,
                    verify=verify_spiffe(ids=ids, trust_domains=domains),
                )
            secured.close()
        except (IdentityError, ProtocolError, ConnectionLost, trio.TooSlowError) as error:
            return str(error) or "the server did not respond in time"
    return ""


def _run(function: Callable[..., Awaitable[T]], *arguments: object) -> T:
    """Run an asynchronous function.

    Raises:
        StartError: it cannot be done with these arguments (exit code 2).
    """
    try:
        return run_async(function, *arguments)
    except MeshdError as error:
        raise StartError(str(error), exit_code=WRONG_USAGE) from None
