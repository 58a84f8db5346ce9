"""TLS settings of clusters and listeners, and the certificates that they refer to. Pure.

For a cluster, a DestinationRule with ``tls`` decides. Without one, a BackendTLSPolicy decides. Without both, mTLS is
automatic: the client uses it for all endpoints that support it, if the service belongs to the mesh, the mesh enables
it, and no PeerAuthentication of the service's namespace or of the mesh disables it. Source: Istio's
``pilot/pkg/networking/core/cluster_tls.go``, ``pilot/pkg/model/push_context.go`` (``BestEffortInferServiceMTLSMode``)
and, for BackendTLSPolicies, ``pilot/pkg/model/destination_rule.go`` (``mergeBackendPolicyTrafficPolicy``).

Source for listeners: Istio's ``pilot/pkg/networking/core/{gateway,listener}.go`` (``BuildListenerTLSContext``).
"""

from __future__ import annotations

import base64
from collections.abc import Iterable, Mapping
from functools import lru_cache
from typing import Final, TypeVar

import attrs

from meshd.config.compiler.http import ConnectionSettings, TlsDefaults
from meshd.config.compiler.policies.authn import Policy, mode_at
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.networking.destination_rule import ClientTLSmode, ClientTLSSettings, DestinationRule
from meshd.config.kinds.networking.proxies import ServerTLSmode, ServerTLSSettings, TLSProtocol
from meshd.config.kinds.security import MutualTLSMode
from meshd.config.model.discovery.services import Service
from meshd.config.model.discovery.workloads import Backends
from meshd.config.model.gateway_api.annotations import CONFIG_MAP, CREDENTIAL, OWN_CERTIFICATE
from meshd.config.model.resource import NamedResource
from meshd.config.model.secrets import (
    CA_SUFFIX,
    KUBERNETES_PREFIX,
    PASSWORD_PREFIXES,
    secret_at,
    value_of,
    version,
)
from meshd.config.validation.fields import known_curves
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.ciphers import allowed_suites
from meshd.protocol.snapshot.cluster import TlsMode, UpstreamTls, names_of
from meshd.protocol.snapshot.listener import DownstreamTls, Listener
from meshd.protocol.snapshot.matches import MESH_ROOTS, WORKLOAD, single_secrets
from meshd.protocol.snapshot.root import (
    FILE_CERTIFICATE,
    FILE_LISTS,
    FILE_ROOT,
    SecretRef,
    certificate_files,
    revocation_list_file,
    root_file,
)


def credential(name: str) -> str:
    """The reference for a ``credentialName``: a Secret in the proxy's own namespace."""
    return name if "://" in name else f"{KUBERNETES_PREFIX}{name}"


def secret_refs(
    secret_names: Iterable[str], namespace: str, secrets: Mapping[tuple[str, str], Secret]
) -> tuple[SecretRef, ...]:
    """References by name to Secrets, and to files on the proxy's machine.

    For a file, and for a missing Secret, the version is "".
    """
    wanted = sorted({single for each in secret_names for single in single_secrets(each)})
    pairs = ((name, secret_at(secrets, name, namespace)) for name in wanted if name.startswith(_SECRET_PREFIXES))
    return tuple([_secret_ref(name, "" if secret is None else version(secret)) for name, secret in pairs])


_SECRET_PREFIXES = (
    KUBERNETES_PREFIX,
    CREDENTIAL,
    CONFIG_MAP,
    FILE_CERTIFICATE,
    FILE_ROOT,
    FILE_LISTS,
    *PASSWORD_PREFIXES,
)
_secret_ref = lru_cache(maxsize=1 << 14)(SecretRef)
"""An unchanged reference stays the same object, so it is not encoded again."""


def secret_names_of_listeners(listeners: Iterable[Listener]) -> set[str]:
    """The secrets that listeners need."""
    settings: list[DownstreamTls] = [
        chain.tls for listener in listeners for chain in listener.every_chain if chain.tls is not None
    ]
    return {name for tls in settings for name in (tls.certificate, *tls.certificates, tls.validation, tls.revocations)}


# The TLS settings of a client for a service, with the reason.

EXTERNAL_SERVICE = "the service is MESH_EXTERNAL"
AUTO_MTLS_DISABLED = "automatic mTLS is disabled in the mesh's configuration (enableAutoMtls: false)"
PLAIN_WORKLOADS = (
    "requests go to the client's original destination, and not all workloads there are known to support mTLS"
)


def plaintext_reason(policies: tuple[Policy, ...], namespace: str, passthrough: Backends | None) -> str:
    """Why clients use plain text for the workloads of a service; "" if mTLS is possible, as far as a client can know.

    Args:
        policies: The PeerAuthentications for the service's namespace.
        namespace: The namespace of the service.
        passthrough: Its workloads, if requests go to the client's original
            destination: then there must be some, and all of them must support mTLS. Else None.
    """
    if passthrough is not None:
        listed = [backend for _, group in passthrough for backend in group]
        if not listed or not all(backend.mtls for backend in listed):
            return PLAIN_WORKLOADS
    without_selector = tuple(each for each in policies if each.resource.selector is None)
    if mode_at(without_selector, namespace, (), 0) is MutualTLSMode.DISABLE:
        return "a PeerAuthentication for the whole namespace or mesh disables mTLS (DISABLE)"
    return ""


@attrs.frozen
class TlsClientProperties:
    """The properties of one client that matter for TLS."""

    trust_domains: tuple[str, ...]
    plaintext_reason: str
    """Why automatic mTLS is not possible; "" if it is."""
    credentials: bool
    """Whether it may use the credentials that a DestinationRule names. Gateways may, and so may sidecars if the rule has
    a workload selector."""
    rule: str
    """The DestinationRule whose policy counts, for the reason."""
    ambient: bool = False
    """Whether it runs in ambient mode, where a DestinationRule cannot disable mTLS."""
    tls_defaults: TlsDefaults = TlsDefaults()


def upstream_tls(
    service: Service, port: int, subset: str, settings: ClientTLSSettings | None, client: TlsClientProperties
) -> tuple[UpstreamTls | None, str]:
    """The TLS settings for one cluster, None for plain text, and the reason; the reason is "" for automatic mTLS."""
    service_names = tuple(name for each in service.subject_alt_names for name in names_of(each, client.trust_domains))
    mtls = UpstreamTls(
        mode=TlsMode.AUTO,
        sni=names.server_name(port, subset, service.host),
        subject_alt_names=service_names,
        trust_domains=client.trust_domains,
    )
    if settings is None or (client.ambient and settings.mode is ClientTLSmode.DISABLE):
        plain = EXTERNAL_SERVICE if service.external else client.plaintext_reason
        return (None, plain) if plain else (mtls, "")
    reason = f"{client.rule} says {settings.mode.value}"
    if settings.mode is ClientTLSmode.DISABLE:
        return None, reason
    sans = settings.subjectAltNames or service.subject_alt_names
    if settings.mode is ClientTLSmode.ISTIO_MUTUAL:
        mode = TlsMode.ISTIO_MUTUAL
        sans_of_mesh = settings.subjectAltNames or service_names
        return attrs.evolve(mtls, mode=mode, sni=settings.sni or mtls.sni, subject_alt_names=sans_of_mesh), reason
    return web_tls(settings, sans, client.tls_defaults, credentials=client.credentials), reason


def web_tls(
    settings: ClientTLSSettings, sans: tuple[str, ...], defaults: TlsDefaults, *, credentials: bool
) -> UpstreamTls:
    """The settings for SIMPLE or MUTUAL, with certificates from outside of the mesh.

    Args:
        settings: The settings in the document.
        sans: The server's certificate must have one of these names; () means the name of the host.
        defaults: The mesh's settings.
        credentials: Whether the proxy may use the named Secrets.
    """
    mutual = settings.mode is ClientTLSmode.MUTUAL
    secret = settings.credentialName if credentials and not settings.credentialName.startswith(CONFIG_MAP) else ""
    ca_secret = ca_credential(settings, credentials=credentials)
    tls = UpstreamTls(
        mode=TlsMode.MUTUAL if mutual else TlsMode.SIMPLE,
        sni=settings.sni,
        subject_alt_names=sans,
        ca_certificates=settings.caCertificates,
        client_certificate=settings.clientCertificate if mutual else "",
        private_key=settings.privateKey if mutual else "",
        credential=credential(secret) if secret and mutual else "",
        insecure_skip_verify=bool(settings.insecureSkipVerify),
        validation="" if settings.insecureSkipVerify or not ca_secret else f"{credential(ca_secret)}{CA_SUFFIX}",
        revocations="" if settings.insecureSkipVerify else settings.caCrl,
        ecdh_curves=defaults.ecdh_curves,
    )
    return with_cipher_suites(tls, defaults.cipher_suites)


def ca_credential(settings: ClientTLSSettings, *, credentials: bool) -> str:
    """The Secret or ConfigMap with the CAs of a server; "" if there is none. ``credentials``: as in ``web_tls``."""
    names = filter(None, (settings.caCertCredentialName, settings.credentialName))
    # CA certificates are not secret, so all proxies may use a ConfigMap with them.
    return next((name for name in names if credentials or name.startswith(CONFIG_MAP)), "")


_Tls = TypeVar("_Tls", UpstreamTls, DownstreamTls)


def with_cipher_suites(tls: _Tls, configured: tuple[str, ...]) -> _Tls:
    """Apply a list of ``cipherSuites``. One without a supported suite leaves only TLS 1.3, and not the default suites."""
    suites = allowed_suites(configured)
    if suites is None:
        return attrs.evolve(tls, minimum_version="TLSv1_3")
    return attrs.evolve(tls, cipher_suites=suites) if suites else tls


# TLS termination with the settings of a Gateway's server or of a Sidecar's ingress listener.

VERSIONS: Final = {
    TLSProtocol.TLSV1_0: "TLSv1_0",
    TLSProtocol.TLSV1_1: "TLSv1_1",
    TLSProtocol.TLSV1_2: "TLSv1_2",
    TLSProtocol.TLSV1_3: "TLSv1_3",
}
CLIENT_MODES: Final = frozenset({ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL})


def downstream_tls(
    settings: ServerTLSSettings,
    trust_domains: tuple[str, ...],
    *,
    http: bool,
    connection_settings: ConnectionSettings | None = None,
) -> DownstreamTls:
    """The settings of a server that terminates TLS, for HTTP or for bytes.

    Args:
        settings: The settings in the document.
        trust_domains: The trust domains that ISTIO_MUTUAL accepts.
        http: Whether the connection contains HTTP.
        connection_settings: The mesh's defaults.
    """
    defaults = connection_settings or ConnectionSettings()
    alpn = ("h2", "http/1.1") if http else ()
    if settings.mode is ServerTLSmode.ISTIO_MUTUAL:
        return _istio_mutual_tls(settings, trust_domains, alpn, defaults)
    verifies = settings.mode in CLIENT_MODES
    certificate, *others = certificate_names(settings)
    insecure = verifies and bool(settings.insecureSkipVerify)
    # As in Envoy, a restriction by name or hash requires a client certificate.
    restrictions = settings.subjectAltNames or settings.verifyCertificateHash or settings.verifyCertificateSpki
    required = settings.mode is ServerTLSmode.MUTUAL or (verifies and bool(restrictions) and not insecure)
    tls = DownstreamTls(
        certificate=certificate,
        validation=_roots(settings) if verifies else "",
        require_client_certificate=required,
        alpn=settings.alpnProtocols or alpn,
        minimum_version=VERSIONS.get(settings.minProtocolVersion, defaults.min_version),
        maximum_version=VERSIONS.get(settings.maxProtocolVersion, "TLSv1_3"),
        ecdh_curves=known_curves(settings.ecdhCurves) or defaults.tls_defaults.ecdh_curves,
        subject_alt_names=settings.subjectAltNames if verifies else (),
        certificates=tuple(others),
        revocations=_revocation_lists(settings) if verifies else "",
        certificate_hashes=_certificate_hashes(settings) if verifies else (),
        key_hashes=_key_hashes(settings) if verifies else (),
        trust_anyone=insecure,
    )
    return with_cipher_suites(tls, settings.cipherSuites or defaults.tls_defaults.cipher_suites)


def _istio_mutual_tls(
    settings: ServerTLSSettings,
    trust_domains: tuple[str, ...],
    alpn: tuple[str, ...],
    connection_settings: ConnectionSettings,
) -> DownstreamTls:
    tls = DownstreamTls(
        WORKLOAD,
        MESH_ROOTS,
        alpn=alpn,
        minimum_version=VERSIONS.get(settings.minProtocolVersion, connection_settings.mesh_min_version),
        maximum_version=VERSIONS.get(settings.maxProtocolVersion, "TLSv1_3"),
        trust_domains=trust_domains,
        subject_alt_names=settings.subjectAltNames,
        revocations=revocation_list_file(settings.caCrl) if settings.caCrl else "",
        certificate_hashes=_certificate_hashes(settings),
        key_hashes=_key_hashes(settings),
        trust_anyone=bool(settings.insecureSkipVerify),
    )
    return with_cipher_suites(tls, settings.cipherSuites or connection_settings.mesh_ciphers)


def with_revocation_lists(
    tls: DownstreamTls, secrets: Mapping[tuple[str, str], Secret], namespace: str
) -> DownstreamTls:
    """The same settings, with the revocation lists that are in the Secrets of the client CA certificates.

    Args:
        tls: The settings.
        secrets: By namespace and name (``Mesh.secrets``).
        namespace: The namespace of the proxy.
    """
    if tls.revocations:
        return tls
    found = (secret_at(secrets, name, namespace) for name in single_secrets(tls.validation))
    has_lists = any(secret is not None and value_of(secret, "ca.crl", "crl") for secret in found)
    return attrs.evolve(tls, revocations=tls.validation) if has_lists else tls


def certificate_names(settings: ServerTLSSettings) -> list[str]:
    """The references to the server's certificates; at least one."""
    if settings.credentialName == OWN_CERTIFICATE:
        return [WORKLOAD]
    secrets = [credential(name) for name in (settings.credentialName, *settings.credentialNames) if name]
    files = [certificate_files(each.serverCertificate, each.privateKey) for each in settings.tlsCertificates]
    return secrets or files or [certificate_files(settings.serverCertificate, settings.privateKey)]


def _certificate_hashes(settings: ServerTLSSettings) -> tuple[str, ...]:
    """Plain hexadecimal. Documents may have capital letters and colons, as OpenSSL prints them."""
    return tuple(each.replace(":", "").lower() for each in settings.verifyCertificateHash)


def _key_hashes(settings: ServerTLSSettings) -> tuple[str, ...]:
    """Hexadecimal. An invalid value stays unchanged and matches no certificate."""
    hashes = []
    for each in settings.verifyCertificateSpki:
        try:
            hashes.append(base64.b64decode(each, validate=True).hex())
        except ValueError:
            hashes.append(each)
    return tuple(hashes)


def _revocation_lists(settings: ServerTLSSettings) -> str:
    """Revocation lists in a file; those of Secrets are in the Secrets (Istio)."""
    named = settings.credentialName or settings.credentialNames
    return revocation_list_file(settings.caCrl) if settings.caCrl and not named else ""


def _roots(settings: ServerTLSSettings) -> str:
    """The CA certificates for clients: a Secret of its own beside that of the certificate, or a file."""
    if settings.caCertCredentialName:
        return credential(settings.caCertCredentialName)
    if settings.credentialName == OWN_CERTIFICATE:
        return MESH_ROOTS
    for name in (settings.credentialName, *settings.credentialNames):
        if name:
            return credential(name) + CA_SUFFIX
    if settings.caCertificates:
        return root_file(settings.caCertificates)
    return next((root_file(each.caCertificates) for each in settings.tlsCertificates if each.caCertificates), "")


# TLS settings from BackendTLSPolicies, for services without TLS settings in a DestinationRule.


def backend_tls(rules: Iterable[NamedResource[DestinationRule]], port: int) -> tuple[ClientTLSSettings, str] | None:
    """The settings for one port, and their policy. A policy for the port has priority over one for all ports."""
    of_all_ports = None
    for rule in rules:
        policy = rule.resource.trafficPolicy
        if not rule.gateway_api or policy is None:
            continue
        for each in policy.portLevelSettings:
            if each.tls is not None and each.port is not None and each.port.number == port:
                return each.tls, str(rule)
        if of_all_ports is None and policy.tls is not None:
            of_all_ports = policy.tls, str(rule)
    return of_all_ports
