"""TLS settings of listeners, and checks of the certificates that they refer to. Pure.

Restrictions on clients are never omitted: a listener whose CA certificates are not available is not served.

Source: Istio's ``pilot/pkg/config/kube/gateway/conversion.go`` (``buildTLS``, ``resolveGatewayTLS``,
``buildCaCertificateReference``, ``validateBackendClientCertificateRef``).
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

from meshd.config.kinds.gateway_api.gateway import (
    FrontendTLSValidation,
    FrontendValidationMode,
    GatewayTLSConfig,
    Listener,
    TLSMode,
)
from meshd.config.kinds.gateway_api.references import ObjectReference, SecretObjectReference
from meshd.config.kinds.kubernetes import Secret
from meshd.config.kinds.networking.proxies import ServerTLSmode, ServerTLSSettings
from meshd.config.model.discovery.networks import LISTENER_MODE, is_network_gateway_listener
from meshd.config.model.gateway_api.annotations import CONFIG_MAP, CREDENTIAL, OWN_CERTIFICATE
from meshd.config.model.gateway_api.backends import Grants
from meshd.config.model.secrets import CA_SUFFIX, secret_at, value_of
from meshd.config.yaml.document import Document, Key
from meshd.pem import CERTIFICATE, PRIVATE_KEY, pem_problem
from meshd.protocol.snapshot.ciphers import split_suites

TERMINATE_MODE: Final = "gateway.istio.io/tls-terminate-mode"
CIPHER_SUITES: Final = "gateway.istio.io/tls-cipher-suites"
OPTIONS: Final = frozenset({TERMINATE_MODE, CIPHER_SUITES, LISTENER_MODE})
"""The supported ``options`` of a listener."""

ISTIO_MODES: Final = {"ISTIO_SIMPLE": ServerTLSmode.SIMPLE, "ISTIO_MUTUAL": ServerTLSmode.ISTIO_MUTUAL}
"""Modes that use the gateway's own mesh certificate, without ``certificateRefs``."""
MODES: Final = {
    "SIMPLE": ServerTLSmode.SIMPLE,
    "MUTUAL": ServerTLSmode.MUTUAL,
    "OPTIONAL_MUTUAL": ServerTLSmode.OPTIONAL_MUTUAL,
    **ISTIO_MODES,
}


def frontend_of(tls: GatewayTLSConfig | None, port: int) -> FrontendTLSValidation | None:
    """How a Gateway verifies the clients of a port; settings for the port replace those for all ports."""
    if tls is None or tls.frontend is None:
        return None
    ports = (each.tls for each in tls.frontend.perPort if each.port == port)
    return next(ports, tls.frontend.default).validation


def accepts_invalid_certificates(tls: GatewayTLSConfig | None) -> bool:
    """Whether a Gateway accepts clients without a valid certificate on any port, although it verifies them."""
    if tls is None or tls.frontend is None:
        return False
    settings = (tls.frontend.default, *(each.tls for each in tls.frontend.perPort))
    return any(
        each.validation is not None and each.validation.mode is FrontendValidationMode.ALLOW_INSECURE_FALLBACK
        for each in settings
    )


def tls_of(listener: Listener, owner: Document, gateway: Document, grants: Grants) -> ServerTLSSettings | None:
    """The TLS settings of an HTTPS or TLS listener; None if they are not possible.

    Args:
        listener: One of the listeners of ``owner``.
        owner: The Gateway or ListenerSet; its namespace counts for references to certificates.
        gateway: The Gateway.
        grants: The ReferenceGrants.
    """
    tls = listener.tls
    if tls is None:
        return None
    if tls.mode is TLSMode.PASSTHROUGH:
        between_networks = is_network_gateway_listener(listener, owner.labels)
        return ServerTLSSettings(mode=ServerTLSmode.AUTO_PASSTHROUGH if between_networks else ServerTLSmode.PASSTHROUGH)
    terminate_mode = tls.options.get(TERMINATE_MODE, "")
    mode = MODES.get(terminate_mode, ServerTLSmode.SIMPLE)
    suites = split_suites((tls.options.get(CIPHER_SUITES, ""),))
    settings = ServerTLSSettings(mode=mode, cipherSuites=suites)
    if mode is ServerTLSmode.ISTIO_MUTUAL:
        return settings
    permitted = filter(None, (secret_name(each, owner, grants) for each in tls.certificateRefs))
    names = (OWN_CERTIFICATE,) if terminate_mode in ISTIO_MODES else tuple(permitted)
    if not names:
        return None
    settings = (
        attrs.evolve(settings, credentialName=names[0])
        if len(names) == 1
        else attrs.evolve(settings, credentialNames=names)
    )
    validation = frontend_of(gateway.resource.tls, listener.port)
    if validation is None:
        return settings
    authorities = client_ca_reference(validation, gateway, grants)
    return None if authorities is None else _with_client_validation(settings, validation, authorities)


def _with_client_validation(
    settings: ServerTLSSettings, validation: FrontendTLSValidation, authorities: str
) -> ServerTLSSettings:
    """The mode of a listener; it has priority over that of its Gateway."""
    mode, insecure = settings.mode, False
    if mode is ServerTLSmode.SIMPLE:
        insecure = validation.mode is FrontendValidationMode.ALLOW_INSECURE_FALLBACK
        mode = ServerTLSmode.OPTIONAL_MUTUAL if insecure else ServerTLSmode.MUTUAL
    return attrs.evolve(settings, mode=mode, caCertCredentialName=authorities, insecureSkipVerify=insecure or None)


def backend_certificate(gateway: Document, grants: Grants) -> str:
    """The certificate that a Gateway sends to backends; "" if it has none, or may not refer to it."""
    reference = _backend_reference(gateway.resource.tls)
    return "" if reference is None else secret_name(reference, gateway, grants)


def _backend_reference(tls: GatewayTLSConfig | None) -> SecretObjectReference | None:
    return tls.backend.clientCertificateRef if tls is not None and tls.backend is not None else None


def secret_name(reference: SecretObjectReference, owner: Document, grants: Grants) -> str:
    """The name of a Secret for servers and clients; "" if it is not a Secret, or if ``owner`` may not refer to it."""
    target = Key("", "Secret", reference.namespace or owner.namespace, reference.name)
    if (reference.group or "core", reference.kind) != ("core", "Secret"):
        return ""
    return f"{CREDENTIAL}{target.namespace}/{target.name}" if grants.permit(owner.key, target) else ""


def client_ca_reference(validation: FrontendTLSValidation, gateway: Document, grants: Grants) -> str | None:
    """The reference to the CA certificates for clients; None if the Gateway may not refer to any of them."""
    names = []
    for each in validation.caCertificateRefs:
        name = ca_secret_name(each, gateway.namespace)
        target = Key("", each.kind, each.namespace or gateway.namespace, each.name)
        if name is not None and grants.permit(gateway.key, target):
            names.append(name)
    return ",".join(names) or None


def ca_secret_name(reference: ObjectReference, namespace: str) -> str | None:
    """The name of a ConfigMap or Secret with CA certificates, for servers and clients; None for any other kind."""
    schemes = {"ConfigMap": CONFIG_MAP, "Secret": CREDENTIAL}
    if reference.group not in {"", "core"} or reference.kind not in schemes:
        return None
    return f"{schemes[reference.kind]}{reference.namespace or namespace}/{reference.name}{CA_SUFFIX}"


NOT_PERMITTED: Final = "RefNotPermitted"


@attrs.frozen
class Fault:
    """The reason why a reference is invalid, as a condition reports it."""

    reason: str
    message: str
    fatal: bool = False
    """Whether the whole object has no effect, and not only the reference."""


BAD_CERTIFICATE: Final = "InvalidCertificateRef"
BAD_AUTHORITY: Final = "InvalidCACertificateRef"
BAD_AUTHORITY_KIND: Final = "InvalidCACertificateKind"
BAD_CLIENT_CERTIFICATE: Final = "InvalidClientCertificateRef"
MAX_CERTIFICATES: Final = 2
"""The maximum for one listener: one certificate for each type of key."""

Secrets = Mapping[tuple[str, str], Secret]


def missing_grant(target: Key) -> Fault:
    """The fault of a reference into another namespace that is not permitted."""
    return Fault(NOT_PERMITTED, f"no ReferenceGrant allows the reference to the {target}")


def missing_authority(secret: Secret | None, name: str) -> Fault | None:
    """The fault of a reference to an object without a CA certificate."""
    if secret is None or "BEGIN CERTIFICATE" not in value_of(secret, "ca.crt", "cacert"):
        return Fault(BAD_AUTHORITY, f"there is no CA certificate in the {name}")
    return None


def listener_fault(
    listener: Listener, owner: Document, gateway: Document, grants: Grants, secrets: Secrets
) -> Fault | None:
    """The reason why the TLS settings of a listener are unusable; None if they are usable or not needed."""
    tls = listener.tls
    if tls is None or tls.mode is TLSMode.PASSTHROUGH or tls.options.get(TERMINATE_MODE) in ISTIO_MODES:
        return None
    if len(tls.certificateRefs) > MAX_CERTIFICATES:
        return Fault(BAD_CERTIFICATE, f"it refers to more than {MAX_CERTIFICATES} certificates")
    faults = [_certificate_fault(each, owner, grants, secrets) for each in tls.certificateRefs]
    if faults and all(faults):  # One usable certificate is enough.
        return faults[0]
    return _authority_fault(listener.port, gateway, grants, secrets)


def _certificate_fault(
    reference: SecretObjectReference, owner: Document, grants: Grants, secrets: Secrets
) -> Fault | None:
    target = Key("", "Secret", reference.namespace or owner.namespace, reference.name)
    # Without permission for the reference, the message must not reveal whether the Secret exists.
    if not grants.permit(owner.key, target):
        return missing_grant(target)
    reason = _certificate_problem(reference, target, secrets)
    return Fault(BAD_CERTIFICATE, reason) if reason else None


def _certificate_problem(reference: SecretObjectReference, target: Key, secrets: Secrets) -> str:
    """The error in a certificate with its key; "" if there is none."""
    name = f"{target.namespace}/{target.name}"
    if (reference.group or "core", reference.kind) != ("core", "Secret"):
        return f"the {reference.kind} {name} is not a Secret"
    secret = secrets.get((target.namespace, target.name))
    if secret is None:
        return f"there is no Secret {name}"
    certificate, key = value_of(secret, "tls.crt", "cert"), value_of(secret, "tls.key", "key")
    if "BEGIN CERTIFICATE" not in certificate:
        return f"the Secret {name} has no certificate with its key: tls.crt {pem_problem(certificate, CERTIFICATE)}"
    if "BEGIN" not in key:
        return f"the Secret {name} has no certificate with its key: tls.key {pem_problem(key, PRIVATE_KEY)}"
    return ""


def _authority_fault(port: int, gateway: Document, grants: Grants, secrets: Secrets) -> Fault | None:
    """The error in the CA certificates with which a Gateway verifies its clients."""
    validation = frontend_of(gateway.resource.tls, port)
    if validation is None or not validation.caCertificateRefs:
        return None
    if len(validation.caCertificateRefs) > 1:
        return Fault(BAD_AUTHORITY, "it has more than one reference to CA certificates for clients")
    reference = validation.caCertificateRefs[0]
    target = Key("", reference.kind, reference.namespace or gateway.namespace, reference.name)
    if not grants.permit(gateway.key, target):
        return missing_grant(target)
    name = ca_secret_name(reference, gateway.namespace)
    if name is None:
        return Fault(BAD_AUTHORITY_KIND, f"CA certificates must be in a ConfigMap or a Secret, not in the {target}")
    return missing_authority(secret_at(secrets, name, gateway.namespace), str(target))


def backend_fault(gateway: Document, grants: Grants, secrets: Secrets) -> Fault | None:
    """The error in the certificate that a Gateway sends to backends."""
    reference = _backend_reference(gateway.resource.tls)
    if reference is None:
        return None
    target = Key("", "Secret", reference.namespace or gateway.namespace, reference.name)
    if reason := _certificate_problem(reference, target, secrets):
        return Fault(BAD_CLIENT_CERTIFICATE, reason)
    return None if grants.permit(gateway.key, target) else missing_grant(target)
