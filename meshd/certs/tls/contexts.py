"""Creates and caches SSL contexts from PEM text. A context is never changed while it is in use.

Roots can be added to an existing context, but not removed. Therefore contexts are never changed. When the agent
replaces the identity, the next caller gets new contexts. Connections with the old ones stay open until they end.

The kinds:

- *mesh server* and *mesh client*: the workload's own certificate, the mesh's bundle, client certificates. Host names
  are not checked. Instead, a function of ``certs/tls/peers.py`` checks the SPIFFE ID after the handshake; without it,
  every member of the mesh would be accepted. No resumption, because it would skip this check.
- *gateway server*: a certificate of the operator (``certs/tls/servers.py``).
- *web client*: for servers outside the mesh, by host name.

The given wall clock determines whether a certificate is valid, not OpenSSL, which only knows the machine's clock: a
mesh on virtual time has its own clock. (With the system's roots OpenSSL decides, because these do not belong to a
mesh.) The check is part of the context (``net/tls/context.py``), so that no caller can forget it.

A private key reaches OpenSSL through memory (``memfd``), never through a disk.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import ssl
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import NamedTuple

import attrs

from meshd.caches import put_newest
from meshd.certs.spiffe.svid import Identity, IdentitySource
from meshd.certs.tls.curves import cheap_curves, default_curves, set_curves
from meshd.certs.tls.peers import verify_times
from meshd.certs.x509.parser import (
    PEM_CERTIFICATE,
    certificates_of,
    fault_of_roots,
    leaf_first,
    read_certificate,
)
from meshd.errors import ConfigError, IdentityError, LinkFault
from meshd.internals.tls_chain import has_chains
from meshd.net.tls.context import NO_CHECK_TIME, LocalHandshakes, VerifyingSslContext
from meshd.pem import CERTIFICATE, PRIVATE_KEY, pem_problem
from meshd.protocol.snapshot.ciphers import DEFAULT_SUITES, tls12_entries

SECURITY_LEVEL = "@SECLEVEL=2"
"""OpenSSL: no RSA or DH below 2,048 bits, no SHA-1 signatures."""
MAX_CACHED_CONTEXTS = 256
"""The number of cached contexts for credentials and host names, besides one for each secret. Beyond it, the oldest is
removed and built again when necessary."""

_VERSIONS = {
    "": ssl.TLSVersion.TLSv1_2,
    "TLSv1_2": ssl.TLSVersion.TLSv1_2,
    "TLSv1_3": ssl.TLSVersion.TLSv1_3,
}
_OLD_VERSIONS = frozenset({"TLSv1_0", "TLSv1_1"})


@attrs.frozen
class Credential:
    """A certificate chain (leaf first) and its key, as PEM text."""

    chain_pem: str
    key_pem: str = attrs.field(repr=False)


class TlsSettings(NamedTuple):
    """The TLS settings that an operator may choose. A tuple, because each handshake finds its context with it.

    Versions are ``TLSv1_2`` or ``TLSv1_3``. ``cipher_suites`` are OpenSSL's names for TLS 1.2; an empty list means
    ``DEFAULT_SUITES``. ``ecdh_curves``: see ``certs/tls/curves.py``; an empty list means OpenSSL's default.
    """

    alpn: tuple[str, ...] = ()
    minimum_version: str = "TLSv1_2"
    maximum_version: str = "TLSv1_3"
    cipher_suites: tuple[str, ...] = ()
    ecdh_curves: tuple[str, ...] = ()


class TlsContexts:
    """Returns the context for each use. Created by the process, and used at every handshake.

    Args:
        source: The workload's identity, which the agent replaces. It may be empty if no mesh context is needed.
        wall_clock: Seconds since the epoch.
    """

    def __init__(self, source: IdentitySource, *, wall_clock: Callable[[], float]) -> None:
        self._source = source
        self.wall_clock = wall_clock
        self.reserved = 0
        """The number of secrets in the configuration."""
        self._loadable: dict[bytes, None] = {}
        """The digests of credentials that OpenSSL has accepted. It needs 3 ms for each."""
        self._built_for: Identity | None = None
        self._mesh_contexts: dict[tuple[object, ...], ssl.SSLContext] = {}
        self.local_handshakes = LocalHandshakes()
        """Those with the present mesh contexts."""
        self._other_contexts: dict[tuple[object, ...], ssl.SSLContext] = {}

    def identity(self) -> Identity:
        """The present identity.

        Raises:
            IdentityError: there is none, or it has expired.
        """
        identity = self._source.current
        if identity is None:
            raise IdentityError("this proxy has not received a certificate from the control plane yet")
        if self.wall_clock() >= identity.not_after:
            ended = datetime.fromtimestamp(identity.not_after, UTC).strftime("%Y-%m-%d %H:%M:%S")
            raise IdentityError(
                f"this proxy's certificate expired at {ended} UTC and could not be renewed: "
                "check that the control plane is reachable, and that the clocks are correct"
            ).with_link_fault(LinkFault.NO_CREDENTIAL)
        return identity

    def is_current(self, context: ssl.SSLContext) -> bool:
        """Whether a context of the mesh has the present certificate, roots, revocation lists and bans.

        Raises as ``identity``.
        """
        return self.identity() is self._built_for and context in self._mesh_contexts.values()

    def fault_of(self, credential: Credential) -> str:
        """Return why all peers would reject this certificate, "" if no reason is visible in it."""
        # Most sidecars have no such certificates.
        from meshd.certs.x509.paths import fault_of_leaf

        digest = hashlib.sha256(f"{credential.chain_pem}\0{credential.key_pem}".encode(errors="replace")).digest()
        try:
            if digest not in self._loadable:
                load_credential(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), credential)
                put_newest(self._loadable, digest, None, MAX_CACHED_CONTEXTS + self.reserved)
        except ConfigError as error:
            return str(error)
        return fault_of_leaf(credential.chain_pem, self.wall_clock())

    def fault_of_roots(self, pem: str) -> str:
        """Return why none of these roots can be used, or why a revocation list among them cannot; otherwise ""."""
        # Most sidecars verify only peers of the mesh.
        from meshd.certs.tls.trust import read_trust

        try:
            return fault_of_roots(read_trust(pem).roots, self.wall_clock(), pinned=True)
        except IdentityError as error:
            return str(error)

    def mesh_server(
        self,
        *,
        alpn: tuple[str, ...] = (),
        require_client_certificate: bool = True,
        minimum_version: str = "TLSv1_2",
        maximum_version: str = "TLSv1_3",
        cipher_suites: tuple[str, ...] = (),
    ) -> ssl.SSLContext:
        """Return a server context with the workload's own certificate, for clients of the mesh.

        Raises:
            IdentityError: there is no valid identity.
            ConfigError: the versions or cipher suites cannot be used.
        """
        settings = TlsSettings(alpn, minimum_version, maximum_version, cipher_suites)
        mode = ssl.CERT_REQUIRED if require_client_certificate else ssl.CERT_OPTIONAL
        return self._cached_mesh_context(settings, server=True, mode=mode)

    def mesh_client(self, *, alpn: tuple[str, ...] = (), minimum_version: str = "TLSv1_2") -> ssl.SSLContext:
        """Return a client context with the workload's own certificate, for servers of the mesh.

        Raises as ``mesh_server``.
        """
        # All servers of a mesh support P-256.
        settings = TlsSettings(alpn, minimum_version, ecdh_curves=cheap_curves(default_curves()))
        return self._cached_mesh_context(settings, server=False, mode=ssl.CERT_REQUIRED)

    def web_client(
        self,
        *,
        alpn: tuple[str, ...] = (),
        roots_pem: str | None = None,
        credential: Credential | None = None,
        verify_host: bool = True,
        insecure_skip_verify: bool = False,
        minimum_version: str = "TLSv1_2",
        cipher_suites: tuple[str, ...] = (),
        ecdh_curves: tuple[str, ...] = (),
        crl_pem: str = "",
    ) -> ssl.SSLContext:
        """Return a client context for servers outside the mesh: SIMPLE, or MUTUAL with a credential.

        ``roots_pem`` None trusts the system's roots. With ``verify_host`` the server's certificate must contain the
        ``server_hostname`` of the handshake; otherwise the caller checks names afterwards (``certs/tls/peers.py``).
        ``insecure_skip_verify`` accepts any server, if the operator has configured this. ``crl_pem`` are revocation
        lists, besides those among the roots.

        Raises:
            ConfigError: the credential, the roots or the revocation lists cannot be used.
        """
        settings = TlsSettings(alpn, minimum_version, cipher_suites=cipher_suites, ecdh_curves=ecdh_curves)
        key = ("client", credential, roots_pem, verify_host, insecure_skip_verify, settings, crl_pem)

        def build() -> ssl.SSLContext:
            context = new_context(settings, server=False)
            context.check_hostname = verify_host and not insecure_skip_verify
            context.verify_mode = ssl.CERT_NONE if insecure_skip_verify else ssl.CERT_REQUIRED
            if not insecure_skip_verify:
                self._load_server_trust(context, roots_pem, crl_pem)
            if credential is not None:
                load_credential(context, credential)
            return context

        return self.cached(key, build)

    def _load_server_trust(self, context: VerifyingSslContext, roots_pem: str | None, crl_pem: str) -> None:
        # Most sidecars verify only peers of the mesh.
        from meshd.certs.tls.system import environment_trust
        from meshd.certs.tls.trust import read_trust
        from meshd.certs.x509.crl import Revocations, read_lists

        try:
            trust = read_trust(roots_pem, crl_pem)
        except IdentityError as error:
            raise ConfigError(str(error)) from error
        lists = trust.lists
        if trust.roots:
            load_roots(context, trust.roots, self.wall_clock)
        else:
            context.load_default_certs(ssl.Purpose.SERVER_AUTH)
            environment = environment_trust()
            lists += environment.lists
            # OpenSSL has read the same file, unless it has another encoding or indented lines.
            if context.cert_store_stats()["x509"] < environment.roots.count("-----BEGIN"):
                load_roots(context, environment.roots, None)
        if lists:
            # The list of a private CA in the environment must not refuse the servers of all public ones.
            revocations = Revocations(read_lists(lists), strict=bool(trust.lists))
            context.check_peer = verify_times(self.wall_clock, revocations)

    def _cached_mesh_context(self, settings: TlsSettings, *, server: bool, mode: ssl.VerifyMode) -> ssl.SSLContext:
        identity = self.identity()
        if identity is not self._built_for:
            self._mesh_contexts, self._built_for = {}, identity
            self.local_handshakes = LocalHandshakes()
        key = (settings, server, mode)
        context = self._mesh_contexts.get(key)
        if context is None:
            context = mesh_context(identity, settings, server=server, mode=mode, wall_clock=self.wall_clock)
            self._mesh_contexts[key] = context
        return context

    def cached(self, key: tuple[object, ...], build: Callable[[], ssl.SSLContext]) -> ssl.SSLContext:
        """Return the cached context for this key, or create it with ``build``."""
        contexts = self._other_contexts
        return contexts.get(key) or put_newest(contexts, key, build(), MAX_CACHED_CONTEXTS + self.reserved)


def mesh_context(
    identity: Identity,
    settings: TlsSettings = TlsSettings(),
    *,
    server: bool,
    mode: ssl.VerifyMode = ssl.CERT_REQUIRED,
    wall_clock: Callable[[], float] | None = None,
) -> VerifyingSslContext:
    """Create a context for the mesh's mutual TLS. Without a wall clock, the machine's clock is used.

    Raises:
        IdentityError: the certificate, key or bundle cannot be used.
        ConfigError: the settings cannot be used.
    """
    context = new_context(settings, server=server)
    context.verify_mode = mode
    forbid_resumption(context, server=server)
    try:
        load_roots(context, identity.bundle_pem + identity.foreign_pem, wall_clock)
        if wall_clock is not None and has_chains():
            # The chains of a mesh have no copies, and ``verify_times`` has better messages.
            context.verify_flags |= NO_CHECK_TIME
        if identity.crl_pem and wall_clock is not None:
            # Only few meshes have revocation lists.
            from meshd.certs.x509.crl import Revocations, read_lists

            context.check_peer = verify_times(wall_clock, Revocations(read_lists(identity.crl_pem), strict=False))
        if identity.foreign_pem or identity.banned:
            from meshd.certs.spiffe.federation import verify_federation

            context.check_peer = verify_federation(
                identity.bundle_pem, identity.foreign_pem, identity.banned, context.check_peer
            )
        load_credential(context, Credential(_with_root(identity), identity.key_pem))
    except ConfigError as error:
        raise IdentityError(f"the identity {identity.spiffe_id} cannot be used: {error}") from error
    return context


def _with_root(identity: Identity) -> str:
    """Return the chain of an identity, with the root if the root itself has signed the certificate.

    The peer gets the same in both cases. But for a single certificate, OpenSSL searches the root and verifies the
    signature in every handshake, and ``ssl`` cannot switch this off.
    """
    try:
        chain, roots = certificates_of(identity.chain_pem), certificates_of(identity.bundle_pem)
    except (IdentityError, ValueError):
        # ``load_credential`` reports this.
        return identity.chain_pem
    issuers = [text for text, root in roots if len(chain) == 1 and root.subject == root.issuer == chain[0][1].issuer]
    # OpenSSL must choose among several roots with the same name.
    return f"{identity.chain_pem}\n{issuers[0]}\n" if len(issuers) == 1 else identity.chain_pem


def new_context(settings: TlsSettings, *, server: bool) -> VerifyingSslContext:
    """Create a context without roots and certificates.

    ``check_hostname`` is off, because ``verify_mode`` can be set only then.
    """
    context = VerifyingSslContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    # Only Envoy supports older versions. All other clients must still be able to connect.
    min_version = "TLSv1_2" if settings.minimum_version in _OLD_VERSIONS else settings.minimum_version
    context.minimum_version = _version(min_version)
    if settings.maximum_version:
        context.maximum_version = _version(settings.maximum_version)
    if context.maximum_version < context.minimum_version and settings.maximum_version:
        raise ConfigError(
            "the maximum TLS version is lower than the minimum, or cipherSuites has no supported suite for it: "
            "remove maxProtocolVersion"
        )
    _set_ciphers(context, settings.cipher_suites)
    if settings.ecdh_curves:
        set_curves(context, settings.ecdh_curves)
    if settings.alpn:
        context.set_alpn_protocols(list(settings.alpn))
    return context


def _version(name: str) -> ssl.TLSVersion:
    version = _VERSIONS.get(name)
    if version is None:
        raise ConfigError(f"the TLS version {name!r} is not supported: use TLSv1_2 or TLSv1_3")
    return version


def _set_ciphers(context: ssl.SSLContext, suites: tuple[str, ...]) -> None:
    """Set the cipher suites. Those of TLS 1.3 are fixed; their names in a list are accepted, as in Envoy."""
    chosen = tls12_entries(suites)
    try:
        context.set_ciphers(":".join([*(chosen or DEFAULT_SUITES), SECURITY_LEVEL]))
    except ssl.SSLError as error:
        raise ConfigError(
            f"{ssl.OPENSSL_VERSION} has no cipher suite for {':'.join(chosen)!r}: use OpenSSL's names of current suites"
        ) from error


def forbid_resumption(context: ssl.SSLContext, *, server: bool) -> None:
    """Disable session resumption, because it would skip the check of the peer."""
    context.options |= ssl.OP_NO_TICKET
    if server:
        context.num_tickets = 0


def load_roots(context: VerifyingSslContext, pem: str, wall_clock: Callable[[], float] | None) -> None:
    """Trust these roots. ``wall_clock`` determines their validity; without it, the machine's clock."""
    if "-----BEGIN CERTIFICATE-----" not in pem:
        raise ConfigError(
            f"there is no certificate among the trusted roots, whose text {pem_problem(pem, CERTIFICATE)}"
        )
    try:
        pem = pem if wall_clock is None else _drop_expired_roots(pem, wall_clock())
        context.load_verify_locations(cadata=pem)
    except (ssl.SSLError, ValueError) as error:
        raise ConfigError(f"the trusted roots are not PEM certificates: {_reason(error)}") from error
    # Trust every given authority itself, even if another one has signed it: as in Envoy, Go and Python's own contexts.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not has_chains():
        context.roots_pem = pem
    if wall_clock is not None:
        # OpenSSL prefers a valid intermediate to an expired copy only if it checks the times itself.
        if wall_clock is not time.time:  # noqa: TID251 - the clock is only compared
            context.verify_flags |= NO_CHECK_TIME
        context.check_peer = verify_times(wall_clock)


def _drop_expired_roots(pem: str, now: float) -> str:
    """Remove expired roots.

    Without a time check, OpenSSL might choose the expired one of two roots with the same key.
    """
    blocks = [match[0] for match in PEM_CERTIFICATE.finditer(pem)]
    try:
        current = [block for block in blocks if read_certificate(ssl.PEM_cert_to_DER_cert(block)).not_after > now]
    except IdentityError as error:
        raise ValueError(str(error)) from error
    return "\n".join(current or blocks)


def load_credential(context: ssl.SSLContext, credential: Credential) -> None:
    """Use this certificate for the context.

    Raises:
        ConfigError: the chain or key cannot be used.
    """
    if problem := pem_problem(credential.chain_pem, CERTIFICATE):
        raise ConfigError(f"the certificate chain contains no PEM certificate, because it {problem}")
    if problem := pem_problem(credential.key_pem, PRIVATE_KEY):
        raise ConfigError(f"the private key is not a PEM key, because it {problem}")
    if "BEGIN ENCRYPTED" in credential.key_pem or "Proc-Type: 4,ENCRYPTED" in credential.key_pem:
        raise ConfigError(
            "the private key is encrypted: provide it without a passphrase, in a file that only you can read"
        )
    try:
        chain = leaf_first(credential.chain_pem)
    except (IdentityError, ValueError) as error:
        raise ConfigError("the certificate chain cannot be read: expected PEM certificates") from error
    if isinstance(context, VerifyingSslContext):
        context.chain_pem = chain
    with secret_file(f"{chain}\n{credential.key_pem}") as path:
        try:
            # Without a password, OpenSSL would ask for one on the terminal.
            context.load_cert_chain(path, password="")
        except (ssl.SSLError, ValueError) as error:
            if getattr(error, "reason", "") == "KEY_VALUES_MISMATCH":
                raise ConfigError(
                    "the private key does not match the certificate: provide the key and the certificate of the "
                    "same pair"
                ) from error
            raise ConfigError(f"the certificate and its key cannot be used together: {_reason(error)}") from error


def _reason(error: ssl.SSLError | ValueError) -> str:
    reason = error.reason if isinstance(error, ssl.SSLError) else str(error)
    return (reason or "unreadable").replace("_", " ").lower()


@contextlib.contextmanager
def secret_file(text: str) -> Iterator[str]:
    """A path from which OpenSSL can read ``text`` within the block."""
    if hasattr(os, "memfd_create") and Path("/proc/self/fd").exists():
        with os.fdopen(os.memfd_create("meshd"), "wb") as file:
            file.write(text.encode())
            file.flush()
            yield f"/proc/self/fd/{file.fileno()}"
        return
    import tempfile

    fd, path = tempfile.mkstemp(prefix="meshd-")  # created with mode 0600
    try:
        with os.fdopen(fd, "wb") as file:
            file.write(text.encode())
        yield path
    finally:
        Path(path).unlink()
