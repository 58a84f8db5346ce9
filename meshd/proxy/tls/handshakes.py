"""TLS handshakes with clients and with upstream servers, and the certificates for them."""

from __future__ import annotations

import ssl
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, cast

import attrs

from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import IdentitySource, SecretMaterial
from meshd.certs.tls.contexts import Credential, TlsContexts, TlsSettings
from meshd.certs.tls.curves import curves_for_client
from meshd.certs.tls.peers import verify_host_pattern, verify_names, verify_spiffe
from meshd.certs.tls.pinning import check_hashes
from meshd.certs.tls.servers import gateway_server, mesh_server, select_certificates
from meshd.certs.tls.trust import TrustMaterial
from meshd.certs.tls.trust_source import TrustSource
from meshd.errors import IdentityError, describe_os_error
from meshd.net.abc import Connection
from meshd.net.sniffing import inspect
from meshd.net.tcp import is_local
from meshd.net.tls.connection import TlsConnection, Verify, wrap_client, wrap_server
from meshd.net.tls.context import VerifyingSslContext
from meshd.protocol.snapshot.cluster import Endpoint, TlsMode, UpstreamTls, names_of
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MESH_ROOTS, WORKLOAD
from meshd.protocol.snapshot.names import (
    ANY_HTTP_ALPN,
    INTERCEPT_SERIAL_TAG,
    REMOTE_ALPN,
    TUNNEL_ALPN,
    is_intercept_certificate,
)
from meshd.protocol.snapshot.root import (
    ACME_CERTIFICATE,
    FILE_CERTIFICATE,
    certificate_files,
)

if TYPE_CHECKING:
    from meshd.net.local.connection import LocalConnection

    SecuredConnection = TlsConnection | LocalConnection


@attrs.frozen(eq=False)
class TlsKeys:
    """The current certificates."""

    contexts: TlsContexts
    source: IdentitySource
    secrets: Mapping[str, SecretMaterial]
    """The secrets by name, as in ``DownstreamTls`` and ``UpstreamTls``."""
    read_file: Callable[[str], str]
    """Reads files that a DestinationRule names; raises OSError."""
    pending: Callable[[str], str] = lambda _name: ""
    """See ``TlsProvider.pending``."""

    @property
    def local_uri(self) -> str:
        """The SPIFFE ID of the workload. "" before it has a certificate."""
        current = self.source.current
        return current.spiffe_id if current is not None else ""

    @property
    def other_domains(self) -> tuple[str, ...]:
        """Other trust domains whose root certificates are known."""
        current = self.source.current
        if current is None or not current.foreign_pem:
            return ()
        from meshd.certs.spiffe.federation import read_federated_roots

        return tuple(read_federated_roots(current.foreign_pem))

    def missing(self, certificate: str) -> str:
        """Why no certificate is available under this name yet, or ""."""
        if certificate == WORKLOAD:
            return "" if self.source.current is not None else "the workload has no certificate yet"
        return "" if certificate in self.secrets else f"the secret {certificate} is missing"

    def is_still_valid(self, connection: TlsConnection) -> bool:
        """See ``TlsProvider.is_still_valid``."""
        context = connection.ssl_object.context
        try:
            if not self.contexts.is_current(context):
                return False
            if isinstance(context, VerifyingSslContext) and context.check_peer is not None:
                context.check_peer(connection.ssl_object)
        except IdentityError:
            return False
        return True

    def credential(self, name: str) -> Credential:
        """The certificate and the key of a secret.

        Raises:
            IdentityError: the secret is missing.
        """
        try:
            secret = self.secrets[name]
        except KeyError as error:
            secret = None
            reason = error.__cause__
            if isinstance(reason, OSError):
                # The name of such a secret consists of the names of its files.
                raise IdentityError(f"{reason.filename} cannot be read: {describe_os_error(reason)}") from error
        if secret is None and name.startswith(ACME_CERTIFICATE):
            host = name.removeprefix(ACME_CERTIFICATE)
            raise IdentityError(f"there is no certificate for {host} yet; `meshd cert list` shows the reason")
        if secret is None:
            raise IdentityError(f"the secret {name} is missing: create it, or allow this gateway to read it")
        if not secret.certificate_pem:
            if (own := self.source.current) is not None and own.serial.startswith(INTERCEPT_SERIAL_TAG.hex()):
                raise IdentityError(f"an intercept does not get the private key of the secret {name}")
            place = (
                "its file is empty" if name.startswith(FILE_CERTIFICATE) else "tls.crt is empty, absent or too large"
            )
            raise IdentityError(f"the secret {name} has no certificate: {place}")
        return Credential(secret.certificate_pem, secret.key_pem)

    def trust(self, tls: DownstreamTls | UpstreamTls) -> TrustMaterial:
        """The operator's roots and revocation lists for the peers of these settings.

        Raises:
            IdentityError: they are missing or invalid.
        """
        if isinstance(tls, UpstreamTls):
            return TrustMaterial() if tls.insecure_skip_verify else TrustSource.of_servers(tls).read(self.secrets)
        try:
            return TrustSource.of_clients(tls).read(self.secrets)
        except IdentityError:
            if tls.trust_anyone:
                return TrustMaterial()
            raise

    def file(self, path: str) -> str:
        """The content of a file that the configuration names.

        Raises:
            IdentityError: the file cannot be read.
        """
        try:
            return self.read_file(path)
        except OSError as error:
            raise IdentityError(f"{path} cannot be read: {error.strerror or error}") from error


# The client side of the proxy's TLS: handshakes with servers inside and outside the mesh.


def check_client_settings(keys: TlsKeys, tls: UpstreamTls) -> str:
    """Why no handshake with a server can succeed with these settings, or ""."""
    if tls.mode not in {TlsMode.SIMPLE, TlsMode.MUTUAL}:
        return ""
    try:
        credential = _credential(keys, tls)
        roots = keys.trust(tls).roots
    except IdentityError as error:
        return str(error)
    problem = keys.contexts.fault_of(credential) if credential is not None else ""
    return problem or (keys.contexts.fault_of_roots(roots) if roots else "")


async def _connect_in_mesh(
    keys: TlsKeys,
    connection: Connection,
    tls: UpstreamTls,
    endpoint: Endpoint,
    *,
    alpn: tuple[str, ...],
    server_name: str,
) -> SecuredConnection:
    # Certificates with the old trust domain stay valid after the trust domain changes.
    endpoint_names = names_of(endpoint.identity, tls.trust_domains) if endpoint.identity else ()
    expected_ids = tls.subject_alt_names or endpoint_names
    # As in Istio, an explicit ISTIO_MUTUAL without names for the server also accepts other trust domains. Automatic
    # mutual TLS accepts only this mesh, so that no server from elsewhere can take the place of a workload.
    other_domains = keys.other_domains if not expected_ids and tls.mode is TlsMode.ISTIO_MUTUAL else ()
    verify = (
        verify_spiffe(ids=expected_ids)
        if expected_ids
        else verify_spiffe(trust_domains=(*tls.trust_domains, *other_domains))
    )
    context = keys.contexts.mesh_client(alpn=alpn)
    if is_local(connection):
        from meshd.net.local.tls import offer_handshake

        local = cast("LocalConnection", connection)
        if await offer_handshake(
            local,
            context,
            keys.contexts.local_handshakes,
            server_name=server_name,
            verify=verify,
            local_uri=keys.local_uri,
        ):
            return local
    return await wrap_client(
        connection, context, server_hostname=server_name or None, verify=verify, local_uri=keys.local_uri
    )


async def connect(
    keys: TlsKeys,
    connection: Connection,
    tls: UpstreamTls,
    endpoint: Endpoint,
    *,
    mutual: bool,
    alpn: tuple[str, ...],
    server_name: str,
    own_name: str = "",
) -> SecuredConnection:
    """The client side of a handshake, with the arguments and errors of ``TlsProvider.connect``."""
    if mutual:
        return await _connect_in_mesh(keys, connection, tls, endpoint, alpn=alpn, server_name=server_name)
    sans = tls.subject_alt_names
    pattern = ""
    if server_name.startswith("*"):
        pattern = server_name
        server_name = ""
    elif own_name and own_name != server_name and not sans:
        sans = (server_name, own_name)
    trust = keys.trust(tls)
    context = keys.contexts.web_client(
        alpn=tuple(name for name in alpn if not name.startswith("istio") and name != REMOTE_ALPN),
        roots_pem=trust.roots or None,
        credential=_credential(keys, tls),
        # As in Istio: without a server name and without SANs, only the certificate chain is verified.
        verify_host=bool(server_name) and not sans,
        insecure_skip_verify=tls.insecure_skip_verify,
        minimum_version=tls.minimum_version,
        cipher_suites=tls.cipher_suites,
        ecdh_curves=tls.ecdh_curves,
        crl_pem=trust.lists,
    )
    verify = None
    if not tls.insecure_skip_verify and (sans or pattern):
        verify = verify_names(sans) if sans else verify_host_pattern(pattern)
    return await wrap_client(connection, context, server_hostname=server_name or None, verify=verify)


def _credential(keys: TlsKeys, tls: UpstreamTls) -> Credential | None:
    if tls.mode is not TlsMode.MUTUAL:
        return None
    if tls.credential:
        return keys.credential(tls.credential)
    # While only one of the two files is replaced, this secret keeps the last valid pair, as for a gateway's certificate.
    name = certificate_files(tls.client_certificate, tls.private_key)
    if name in keys.secrets:
        return keys.credential(name)
    return Credential(keys.file(tls.client_certificate), keys.file(tls.private_key))


# The server side of the proxy's TLS: handshakes with clients, with the current certificates.


def check_server_settings(keys: TlsKeys, tls: DownstreamTls) -> str:
    """Why no handshake with a client can succeed, or "". The agent checks the certificate of the workload."""
    problems = []
    if tls.certificate.startswith(ACME_CERTIFICATE) and tls.certificate not in keys.secrets:
        # The log contains the state of the order.
        return ""
    try:
        if tls.certificate != WORKLOAD:
            problems = [keys.contexts.fault_of(keys.credential(each)) for each in (tls.certificate, *tls.certificates)]
        if tls.of_the_mesh and not tls.revocations:
            return ""
        if not tls.trust_anyone and (roots := keys.trust(tls).roots):
            problems.append(keys.contexts.fault_of_roots(roots))
    except IdentityError as error:
        return str(error)
    return next((problem for problem in problems if problem), "")


async def accept(keys: TlsKeys, connection: Connection, tls: DownstreamTls, server_name: str) -> SecuredConnection:
    """The server side of a handshake, with the arguments and errors of ``TlsProvider.accept``."""
    if not tls.of_the_mesh and (curves := await _curves(connection, tls)) != tls.ecdh_curves:
        tls = attrs.evolve(tls, ecdh_curves=curves)
    context = _mesh_context(keys, tls) if tls.of_the_mesh else _gateway_context(keys, tls, server_name)
    verify = _verify(tls)
    if tls.trust_anyone:
        return await _accept_any_client(connection, context, verify, server_name)
    local_uri = keys.local_uri if tls.of_the_mesh else ""
    secured: SecuredConnection | None = None
    if is_local(connection) and tls.of_the_mesh and not tls.revocations:
        from meshd.net.local.tls import accept_handshake

        local = cast("LocalConnection", connection)
        if accept_handshake(
            local, context, keys.contexts.local_handshakes, server_name=server_name, verify=verify, local_uri=local_uri
        ):
            secured = local
    if secured is None:
        secured = await wrap_server(connection, context, verify=verify, server_name=server_name, local_uri=local_uri)
    if local_uri and secured.tls is not None and is_intercept_certificate(secured.tls.peer_certificate):
        _confine_intercept(secured, secured.tls.peer_uri, local_uri, tls)
    return secured


def _confine_intercept(secured: Connection, peer_uri: str, local_uri: str, tls: DownstreamTls) -> None:
    """A laptop may also reach a proxy without its tunnel. Raises IdentityError outside of its namespace."""
    namespace = SpiffeId.parse(peer_uri).namespace
    if TUNNEL_ALPN not in tls.alpn and namespace != SpiffeId.parse(local_uri).namespace:
        secured.close()
        raise IdentityError(f"the peer is an intercept, which may call only the namespace {namespace}")


async def _curves(connection: Connection, tls: DownstreamTls) -> tuple[str, ...]:
    """The curves for one client, because older versions of Python can set only one (``certs/tls/curves.py``)."""
    if not tls.ecdh_curves and (tls.validation or tls.trust_anyone):
        # With TLS 1.2, a restriction would also apply to the key in the client's certificate.
        return ()
    hello = (await inspect(connection, tls=True, http=False)).hello
    if hello is None:
        return tls.ecdh_curves
    return curves_for_client(tls.ecdh_curves, hello.curves, has_tls13=tls.maximum_version != "TLSv1_2")


def _mesh_context(keys: TlsKeys, tls: DownstreamTls) -> ssl.SSLContext:
    """Context with the workload's own certificate."""
    # Snapshots lack this name, because only meshd's own proxy supports it.
    alpn = (*tls.alpn, ANY_HTTP_ALPN) if tls.alpn and tls.of_the_mesh else tls.alpn
    if tls.revocations or tls.trust_anyone:
        return mesh_server(
            keys.contexts,
            TlsSettings(alpn, tls.minimum_version, tls.maximum_version, tls.cipher_suites),
            require_client_certificate=tls.require_client_certificate,
            revocations_pem=keys.trust(tls).lists,
            anyone=tls.trust_anyone,
        )
    return keys.contexts.mesh_server(
        alpn=alpn,
        require_client_certificate=tls.require_client_certificate,
        minimum_version=tls.minimum_version,
        maximum_version=tls.maximum_version,
        cipher_suites=tls.cipher_suites,
    )


def _gateway_context(keys: TlsKeys, tls: DownstreamTls, server_name: str) -> ssl.SSLContext:
    """Context with certificates of the operator."""
    credentials = _credentials(keys, tls, server_name)
    trust = keys.trust(tls)
    return gateway_server(
        keys.contexts,
        *credentials,
        alpn=tls.alpn,
        client_roots_pem=_mesh_roots(keys) if tls.validation == MESH_ROOTS else trust.roots,
        require_client_certificate=tls.require_client_certificate,
        revocations_pem=trust.lists,
        anyone=tls.trust_anyone,
        minimum_version=tls.minimum_version,
        maximum_version=tls.maximum_version,
        cipher_suites=tls.cipher_suites,
        ecdh_curves=tls.ecdh_curves,
    )


def _credentials(keys: TlsKeys, tls: DownstreamTls, server_name: str) -> tuple[Credential, ...]:
    """The certificates for this client. If there are several, those for the requested server name."""
    if tls.certificate == WORKLOAD:
        identity = keys.contexts.identity()
        return (Credential(identity.chain_pem, identity.key_pem),)
    if not tls.certificates:
        return (keys.credential(tls.certificate),)
    available = [each for each in (tls.certificate, *tls.certificates) if each in keys.secrets]
    return select_certificates([keys.credential(each) for each in available or [tls.certificate]], server_name)


def _mesh_roots(keys: TlsKeys) -> str:
    current = keys.source.current
    if current is None:
        raise IdentityError("the proxy has not received its certificate or the mesh's trust bundle yet")
    return current.bundle_pem


def _verify(tls: DownstreamTls) -> Verify | None:
    """The check of the client's identity, in addition to the check of its certificate authority."""
    optional = not tls.require_client_certificate
    check_names: Verify | None = None
    if tls.of_the_mesh:
        check_names = verify_spiffe(ids=tls.subject_alt_names, trust_domains=tls.trust_domains, optional=optional)
    elif tls.subject_alt_names:
        check_names = verify_names(tls.subject_alt_names, optional=optional)
    if not tls.certificate_hashes and not tls.key_hashes:
        return check_names

    def verify(peer: ssl.SSLObject) -> str:
        certificate = peer.getpeercert(binary_form=True)
        if certificate is not None:
            check_hashes(certificate, tls.certificate_hashes, tls.key_hashes)
        return check_names(peer) if check_names is not None else ""

    return verify


async def _accept_any_client(
    connection: Connection, context: ssl.SSLContext, verify: Verify | None, server_name: str
) -> TlsConnection:
    """A handshake that accepts all clients.

    Only clients that a strict check would accept have an identity afterwards.
    """
    from meshd.certs.tls.untrusted import is_client_chain_verified

    verified = False

    def check(peer: ssl.SSLObject) -> str:
        nonlocal verified
        verified = is_client_chain_verified(peer)
        try:
            if verified and isinstance(context, VerifyingSslContext) and context.identify_peer is not None:
                context.identify_peer(peer)
            return verify(peer) if verified and verify is not None else ""
        except IdentityError:
            verified = False
            return ""

    secured = await wrap_server(connection, context, verify=check, server_name=server_name)
    if secured.tls is not None and not verified:
        secured.tls = attrs.evolve(secured.tls, trusted=False)
    return secured
