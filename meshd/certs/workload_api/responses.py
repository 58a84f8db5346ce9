"""Builds the responses of the Workload API and of SDS from the credentials that the node agent holds. Pure.

The names are SPIRE's: ``default`` is the caller's first certificate, ``ROOTCA`` the roots of its trust domain,
``ALL`` those of every trust domain. A SPIFFE ID is the certificate with this ID, and ``spiffe://example.org`` the
roots of that trust domain. A request without names gets all secrets, each by its ID.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import attrs

from meshd.certs.spiffe.id import SCHEME
from meshd.certs.spiffe.svid import Identity
from meshd.certs.workload_api.identities import JwtIdentity, KeyringSnapshot
from meshd.certs.workload_api.messages import SECRETS, WORKLOAD
from meshd.certs.x509.roots import TrustBundle, der, split_pem
from meshd.protocol.messages.node import Entry

_BLOCK = re.compile(r"-----BEGIN [A-Z0-9 ]+-----(.+?)-----END", re.DOTALL)


@attrs.frozen
class IssuedIdentity:
    """An identity that a caller may have."""

    entry: Entry
    identity: Identity


def issued_identities(snapshot: KeyringSnapshot, entries: Sequence[Entry]) -> tuple[IssuedIdentity, ...]:
    """Return the caller's entries that have a certificate; the first is the default."""
    return tuple(
        IssuedIdentity(entry, snapshot.identities[entry.name])
        for entry in drop_duplicate_hints(entries)
        if entry.name in snapshot.identities
    )


def drop_duplicate_hints(entries: Iterable[Entry]) -> list[Entry]:
    """Leave out entries with the same hint as an earlier one.

    A hint must identify one identity (section 5.2.1).
    """
    unique: list[Entry] = []
    hints: set[str] = set()
    for entry in entries:
        if entry.hint not in hints:
            unique.append(entry)
        if entry.hint:
            hints.add(entry.hint)
    return unique


def x509_svids(snapshot: KeyringSnapshot, identities: Sequence[IssuedIdentity]) -> bytes:
    """Return an ``X509SVIDResponse``."""
    local_bundle = snapshot.bundles.get(snapshot.trust_domain)
    response = WORKLOAD.X509SVIDResponse(crl=_revocation_lists(snapshot))
    for each in identities:
        identity = each.identity
        response.svids.add(
            spiffe_id=identity.spiffe_id,
            x509_svid=_joined_der(split_pem(identity.chain_pem)),
            x509_svid_key=_decode_pem(identity.key_pem)[0],
            bundle=_joined_der(local_bundle.roots if local_bundle is not None else split_pem(identity.bundle_pem)),
            hint=each.entry.hint,
        )
    for name, bundle in snapshot.bundles.items():
        if name != snapshot.trust_domain:
            response.federated_bundles[SCHEME + name] = _joined_der(bundle.roots)
    return _serialize(response)


def x509_bundles(snapshot: KeyringSnapshot, _: Sequence[IssuedIdentity]) -> bytes:
    """Return an ``X509BundlesResponse``."""
    response = WORKLOAD.X509BundlesResponse(crl=_revocation_lists(snapshot))
    for name, bundle in snapshot.bundles.items():
        response.bundles[SCHEME + name] = _joined_der(bundle.roots)
    return _serialize(response)


def jwt_bundles(snapshot: KeyringSnapshot, _: Sequence[IssuedIdentity]) -> bytes:
    """Return a ``JWTBundlesResponse``."""
    response = WORKLOAD.JWTBundlesResponse()
    for name, keys in snapshot.jwks.items():
        response.bundles[SCHEME + name] = keys.encode()
    return _serialize(response)


def jwt_svids(tokens: Iterable[tuple[Entry, JwtIdentity]]) -> bytes:
    """Return a ``JWTSVIDResponse``."""
    response = WORKLOAD.JWTSVIDResponse()
    for entry, token in tokens:
        response.svids.add(spiffe_id=token.spiffe_id, svid=token.token, hint=entry.hint)
    return _serialize(response)


def _revocation_lists(snapshot: KeyringSnapshot) -> list[bytes]:
    """Return the revocation lists of all trust domains. Clients find the right one by its issuer."""
    return [each for bundle in snapshot.bundles.values() for each in _decode_pem(bundle.revocations)]


def _decode_pem(pem: str) -> list[bytes]:
    return [base64.b64decode("".join(block.split())) for block in _BLOCK.findall(pem)]


def _joined_der(certificates: Iterable[str]) -> bytes:
    return b"".join(map(der, certificates))


def _serialize(response: Any) -> bytes:
    """Serialize a response deterministically, because the order of maps is not defined."""
    return bytes(response.SerializeToString(deterministic=True))


DEFAULT, ROOTS, ALL_ROOTS = "default", "ROOTCA", "ALL"

PLAIN_ROOTS_KEY = "disable_spiffe_cert_validation"
"""Envoy requests plain roots with this field in its node metadata (SPIRE)."""

_TLS = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3"
SECRET = f"{_TLS}.Secret"

SecretsByName = Mapping[str, bytes]
"""The ``Secret`` messages by requested name."""


@attrs.frozen
class SecretRequest:
    """The secrets that an Envoy requests."""

    names: tuple[str, ...] = ()
    plain_roots: bool = False
    """Whether to send the roots as a plain list, without Envoy's SPIFFE validator, which accepts each root only for its
    own trust domain."""


def parse_discovery_request(request: Any) -> SecretRequest:
    """Return the content of a ``DiscoveryRequest``."""
    # The operator [] would add the field.
    value = request.node.metadata.fields.get(PLAIN_ROOTS_KEY)
    plain = value is not None and (value.bool_value or value.string_value.lower() in ("true", "t", "1"))
    return SecretRequest(tuple(sorted({name for name in request.resource_names if name})), plain)


def secrets_for(
    requested: SecretRequest, snapshot: KeyringSnapshot, identities: Sequence[IssuedIdentity]
) -> SecretsByName:
    """Return the requested secrets that the caller may have. Some of the requested names may be missing."""
    certificates = {each.identity.spiffe_id: each for each in reversed(identities)}
    roots: dict[str, Sequence[str]] = {SCHEME + name: (name,) for name in snapshot.bundles}
    names = requested.names or (*certificates, *roots)
    if identities:
        certificates.setdefault(DEFAULT, identities[0])
    roots[ROOTS] = (snapshot.trust_domain,)
    if not requested.plain_roots:
        # Without the validator, any authority could issue certificates for any trust domain.
        roots[ALL_ROOTS] = sorted(snapshot.bundles)
    secrets: dict[str, bytes] = {}
    for name in names:
        if name in certificates:
            secrets[name] = _certificate(name, certificates[name])
        elif name in roots and all(each in snapshot.bundles for each in roots[name]):
            secrets[name] = _roots(name, [snapshot.bundles[each] for each in roots[name]], plain=requested.plain_roots)
    return secrets


def refused_names(requested: SecretRequest, secrets: SecretsByName, entries: Iterable[Entry]) -> list[str]:
    """Return the requested names that the caller will never get.

    They do not include certificates that will arrive later.
    """
    expected = {DEFAULT, ROOTS, *(entry.spiffe_id for entry in entries)}
    return [name for name in requested.names if name not in secrets and name not in expected]


def discovery_response(secrets: SecretsByName, *, version: str = "", nonce: str = "") -> bytes:
    """Return a ``DiscoveryResponse``."""
    response = SECRETS.DiscoveryResponse(version_info=version, type_url=SECRET, nonce=nonce)
    for secret in secrets.values():
        response.resources.add(type_url=SECRET, value=secret)
    return bytes(response.SerializeToString())


def _certificate(name: str, issued: IssuedIdentity) -> bytes:
    secret = SECRETS.Secret(name=name)
    secret.tls_certificate.certificate_chain.inline_bytes = issued.identity.chain_pem.encode()
    secret.tls_certificate.private_key.inline_bytes = issued.identity.key_pem.encode()
    return bytes(secret.SerializeToString())


def _roots(name: str, bundles: Sequence[TrustBundle], *, plain: bool) -> bytes:
    secret = SECRETS.Secret(name=name)
    context = secret.validation_context
    if plain:
        context.trusted_ca.inline_bytes = "".join(bundle.pem for bundle in bundles).encode()
        return bytes(secret.SerializeToString())
    validator = SECRETS.SpiffeValidator()
    for bundle in bundles:
        domain = validator.trust_domains.add(name=bundle.trust_domain)
        domain.trust_bundle.inline_bytes = bundle.pem.encode()
    context.custom_validator_config.name = "envoy.tls.cert_validator.spiffe"
    context.custom_validator_config.typed_config.type_url = f"{_TLS}.SPIFFECertValidatorConfig"
    context.custom_validator_config.typed_config.value = validator.SerializeToString()
    return bytes(secret.SerializeToString())
