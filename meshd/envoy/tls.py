"""TLS contexts of listeners and clusters, and their certificates, keys and roots as Envoy's secrets (SDS). Pure.

A secret has its name from the snapshot: ``default`` and ``ROOTCA`` (the workload's own certificate, and the mesh's
root certificates), ``kubernetes://x``, ``file-cert:CERTIFICATE~KEY``. The names of other root certificates continue
with ``|`` and their purpose, because one Secret may contain a certificate, root certificates and revocation lists,
which are several secrets in Envoy:

- ``clients``: to verify clients;
- ``servers``: to verify servers, with the system's root certificates if the secret has none;
- the name of further revocation lists: to verify peers with these lists, too.

Envoy gets the content of roots and lists, as ``certs/tls/trust.py`` reads it for meshd's own proxy.

Certificates and root certificates are secrets, so they can change without other resources. The allowed peers are part
of the transport socket (``sans.py``).
"""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import PurePath
from typing import Final

from meshd.certs.spiffe.federation import read_banned, read_federated_roots
from meshd.certs.spiffe.id import SpiffeId
from meshd.certs.spiffe.svid import Identity, SecretMaterial
from meshd.certs.tls.trust import TrustMaterial
from meshd.certs.tls.trust_source import TrustSource
from meshd.certs.x509.crl import read_lists
from meshd.certs.x509.parser import certificates_of, leaf_first
from meshd.envoy.context import EnvoySockets
from meshd.envoy.sans import (
    AcceptedIdentities,
    spiffe_id_matchers,
    subject_alt_name_matchers,
    trust_domain_matchers,
)
from meshd.envoy.values import Json, extension, non_empty, typed
from meshd.errors import ConfigError, IdentityError
from meshd.protocol.snapshot.ciphers import ECDH_CURVES, is_supported, leaves_suites, tls12_entries
from meshd.protocol.snapshot.cluster import Cluster, TlsMode, UpstreamTls
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MESH_ROOTS, WORKLOAD
from meshd.protocol.snapshot.names import REMOTE_ALPN, TCP_OFFER
from meshd.protocol.snapshot.root import (
    FILE_CERTIFICATE,
    Snapshot,
    certificate_files,
    root_file,
)

OWN_ROOTS: Final = "ROOTCA-alone"
"""The mesh's roots without the mesh's data about other trust domains and revoked certificates: for a gateway's clients."""
SYSTEM: Final = root_file("system")
"""The root certificates of this machine (Istio's name)."""
SERVERS: Final = "servers"
CLIENTS: Final = "clients"


# The names of secrets.


def certificate_of_client(tls: UpstreamTls) -> str:
    """The secret with the certificate that this proxy sends to servers, "" if there is none."""
    if tls.mode in {TlsMode.ISTIO_MUTUAL, TlsMode.AUTO}:
        return WORKLOAD
    if tls.mode is not TlsMode.MUTUAL:
        return ""
    return tls.credential or certificate_files(tls.client_certificate, tls.private_key)


def roots_of_servers(tls: UpstreamTls) -> str:
    """The secret that verifies a server's certificate, "" if every certificate is accepted."""
    if tls.mode in {TlsMode.ISTIO_MUTUAL, TlsMode.AUTO}:
        return MESH_ROOTS
    if tls.insecure_skip_verify or tls.mode is TlsMode.DISABLE:
        return ""
    source = TrustSource.of_servers(tls)
    return f"{source.roots or SYSTEM}|{source.lists or SERVERS}"


def roots_of_clients(tls: DownstreamTls) -> str:
    """The secret that verifies a client's certificate, "" if none is required, or if every certificate is accepted."""
    if tls.trust_anyone:
        return ""
    if not tls.validation or (tls.of_the_mesh and not tls.revocations):
        return tls.validation
    roots = OWN_ROOTS if tls.validation == MESH_ROOTS and not tls.of_the_mesh else tls.validation
    return f"{roots}|{TrustSource.of_clients(tls).lists or CLIENTS}"


def trust_source(name: str) -> TrustSource | None:
    """The operator's roots and lists in a secret. None for a certificate, and for the mesh's roots alone."""
    roots, _, purpose = name.partition("|")
    if not purpose:
        return None
    if roots in {MESH_ROOTS, OWN_ROOTS, SYSTEM}:
        roots = ""
    if purpose in {SERVERS, CLIENTS}:
        return TrustSource(roots, is_for_servers=purpose == SERVERS)
    return TrustSource(roots, purpose)


def names_of_mesh(snapshot: Snapshot) -> tuple[str, ...]:
    """Every name of the mesh's own trust domain."""
    domains = [domain for each in snapshot.clusters if each.tls is not None for domain in each.tls.trust_domains]
    chains = (chain for listener in snapshot.listeners for chain in listener.every_chain)
    domains += [domain for chain in chains if chain.tls is not None for domain in chain.tls.trust_domains]
    return tuple(dict.fromkeys((snapshot.trust_domain, *domains)))


# The content of secrets.


def secret(
    name: str,
    identity: Identity | None,
    secrets: Mapping[str, SecretMaterial],
    *,
    trust_domains: Iterable[str] = (),
    system_trust: Callable[[], TrustMaterial] = TrustMaterial,
) -> Json | None:
    """One secret of ``Resources.secrets``; None if it is not available yet.

    Envoy then opens no connection that needs it.

    Args:
        name: The name of the secret.
        identity: The identity of the workload, None before it has one.
        secrets: Secrets from the control plane and from files.
        trust_domains: The names of the mesh's own trust domain (``names_of_mesh``), besides that of ``identity``.
        system_trust: Reads the roots of this machine.

    Raises:
        ConfigError: Envoy does not support the verification that the mesh requires.
        IdentityError: A certificate cannot be read, or roots or revocation lists are missing.
    """
    if name != MESH_ROOTS and "|" not in name:
        certificate = _certificate(name, identity, secrets)
        return None if certificate is None else {"name": name, "tls_certificate": certificate}
    roots, _, purpose = name.partition("|")
    if roots in {MESH_ROOTS, OWN_ROOTS} and identity is None:
        return None
    trust = (trust_source(name) or TrustSource()).read(secrets)
    if identity is not None and roots == MESH_ROOTS:
        validation = _mesh_roots(identity, trust_domains, has_user_lists=purpose != "")
    elif identity is not None and roots == OWN_ROOTS:
        validation = _trusted_roots(identity.bundle_pem, "")
    elif trust.roots:
        validation = _trusted_roots(trust.roots, "")
    else:
        system = system_trust()
        validation = _trusted_roots(system.roots, system.lists)
    if trust.lists:
        validation["crl"] = {"inline_string": trust.lists}
    return {"name": name, "validation_context": validation}


def accepted_identities(identity: Identity | None) -> AcceptedIdentities:
    """The trusted domains and the bans in an identity.

    Envoy refuses only clients with revoked certificates. It still accepts such servers, so the caller must report this.
    """
    if identity is None:
        return AcceptedIdentities()
    banned = read_banned(identity.banned)
    return AcceptedIdentities(tuple(read_federated_roots(identity.foreign_pem)), banned.identities, banned.serials)


def _certificate(name: str, identity: Identity | None, secrets: Mapping[str, SecretMaterial]) -> Json | None:
    # Envoy notices only files that are moved into place, so it gets their content if the caller has it.
    if name.startswith(FILE_CERTIFICATE) and name not in secrets:
        chain, _, key = name.removeprefix(FILE_CERTIFICATE).partition("~")
        # Kubernetes replaces mounted Secrets with a symbolic link beside them.
        watched = {"path": str(PurePath(chain).parent)}
        return {"certificate_chain": _file(chain), "private_key": _file(key), "watched_directory": watched}
    if name == WORKLOAD:
        return None if identity is None else _certificate_with_key(identity.chain_pem, identity.key_pem)
    secret = secrets.get(name)
    return None if secret is None else _certificate_with_key(secret.certificate_pem, secret.key_pem)


def _certificate_with_key(chain: str, key: str) -> Json:
    try:
        chain = leaf_first(chain)
    except ValueError as error:
        raise IdentityError("the certificate chain is not readable: expected PEM certificates") from error
    return {"certificate_chain": {"inline_string": chain}, "private_key": {"inline_string": key}}


def _mesh_roots(identity: Identity, trust_domains: Iterable[str], *, has_user_lists: bool) -> Json:
    """The data that verifies workloads. ``has_user_lists``: there are also revocation lists from the user."""
    if not identity.foreign_pem:
        validation = _trusted_roots(identity.bundle_pem, identity.crl_pem)
        if identity.crl_pem and _revokes_only_leaves(identity):
            validation["only_verify_leaf_cert_crl"] = True
        return validation
    if identity.crl_pem or has_user_lists:
        raise ConfigError(
            "Envoy cannot use revocation lists together with root certificates of other trust domains: "
            "start this proxy without --envoy, or remove one of the two"
        )
    # The root certificates of each domain only verify its own workloads.
    local_domain = SpiffeId.parse(identity.spiffe_id).trust_domain
    bundles = dict.fromkeys((local_domain, *trust_domains), identity.bundle_pem) | dict(
        read_federated_roots(identity.foreign_pem)
    )
    domains = [{"name": domain, "trust_bundle": {"inline_string": pem}} for domain, pem in bundles.items()]
    kind = "envoy.extensions.transport_sockets.tls.v3.SPIFFECertValidatorConfig"
    return {"custom_validator_config": extension("envoy.tls.cert_validator.spiffe", kind, trust_domains=domains)}


def _revokes_only_leaves(identity: Identity) -> bool:
    """Whether the mesh's revocation lists only contain workloads, and no CAs above them.

    Envoy refuses every certificate whose CA has no revocation list. So it must know for which CAs there are none.
    """
    issuers_with_lists = {each.issuer for each in read_lists(identity.crl_pem)}
    signer, *parents = (fields.issuer for _, fields in certificates_of(leaf_first(identity.chain_pem)))
    if issuers_with_lists.issuperset((signer, *parents)):
        return False
    if signer not in issuers_with_lists or not issuers_with_lists.isdisjoint(parents):
        raise ConfigError(
            "Envoy refuses every certificate whose CA has no revocation list: add the lists of all CAs up "
            "to the root, or start this proxy without --envoy"
        )
    return True


def _trusted_roots(roots: str, lists: str) -> Json:
    """Verification with root certificates and revocation lists in PEM.

    If a root certificate was renewed with the same key, Envoy uses the first one, even if it has expired.
    """
    try:
        certificates = sorted(certificates_of(roots), key=lambda each: -each[1].not_after)
    except ValueError as error:
        raise IdentityError("the root certificates are not readable: expected PEM certificates") from error
    if not certificates:
        # Without root certificates, Envoy would accept every certificate.
        raise IdentityError("there are no root certificates")
    text = "\n".join(each for each, _ in certificates)
    return {"trusted_ca": {"inline_string": f"{text}\n{lists}" if lists else text}}


def _file(path: str) -> Json:
    return {"filename": path}


# TLS as Envoy's transport sockets: for servers, and for clients inside and outside the mesh.

CONTEXTS: Final = "envoy.extensions.transport_sockets.tls.v3"
SOCKET: Final = "envoy.transport_sockets.tls"
HTTP_FILTER_STATE: Final = "envoy.extensions.filters.http.set_filter_state.v3.Config"
TUNNEL_FILTER: Final = "meshd.tunnel"


def has_mesh_tls(cluster: Cluster) -> bool:
    """Whether the TLS connections of a cluster use the mesh's mutual TLS."""
    return cluster.tls is not None and cluster.tls.mode in {TlsMode.ISTIO_MUTUAL, TlsMode.AUTO}


def opaque_alpn(*, is_remote: bool = False) -> Json:
    """A network filter for chains that forward bytes, before their TCP proxy.

    For requests, a cluster offers their protocol with ALPN. For opaque bytes over the mesh's mutual TLS, the ALPN
    says that they are not HTTP. Servers with protocol detection use it. ``is_remote``: see ``REMOTE_ALPN``.
    """
    offer = (*TCP_OFFER, REMOTE_ALPN) if is_remote else TCP_OFFER
    kind = "envoy.extensions.filters.network.set_filter_state.v3.Config"
    return extension("envoy.filters.network.set_filter_state", kind, on_new_connection=[_tcp_offer(offer)])


def tunnel_filter() -> Json:
    """The HTTP filter that applies ``tunnel_alpn``. It does nothing for other routes."""
    return extension(TUNNEL_FILTER, HTTP_FILTER_STATE)


def tunnel_alpn() -> Json:
    """``opaque_alpn`` for a CONNECT route, or for one of its weighted clusters.

    With the cluster's own offer, the server would trust headers in the tunnel that no proxy has checked.
    """
    return {"typed_per_filter_config": {TUNNEL_FILTER: typed(HTTP_FILTER_STATE, on_request_headers=[_tcp_offer()])}}


def _tcp_offer(offer: tuple[str, ...] = TCP_OFFER) -> Json:
    return {
        "object_key": "envoy.network.application_protocols",
        "format_string": {"text_format_source": {"inline_string": ",".join(offer)}},
        "shared_with_upstream": "ONCE",
    }


def downstream_socket(
    tls: DownstreamTls, sockets: EnvoySockets, peers: AcceptedIdentities = AcceptedIdentities()
) -> Json:
    """A server's transport socket.

    Raises:
        ConfigError: Envoy does not support these settings for client certificates.
    """
    common = _common_tls_context(tls.minimum_version, tls.maximum_version, tls.cipher_suites, tls.alpn, tls.ecdh_curves)
    common["tls_certificate_sds_secret_configs"] = [
        _sds_reference(peers.secret_name(each), sockets) for each in (tls.certificate, *tls.certificates)
    ]
    result: Json = {"common_tls_context": common}
    if tls.trust_anyone:
        if tls.of_the_mesh:
            # Otherwise policies would either trust unverified identities, or ignore verified ones.
            raise ConfigError(
                "Envoy cannot distinguish verified callers from callers with any certificate: start this proxy "
                "without --envoy, or remove insecureSkipVerify"
            )
        if tls.require_client_certificate:
            raise ConfigError(
                "Envoy cannot require a certificate without verifying it: start this proxy without --envoy, "
                "remove insecureSkipVerify, or use OPTIONAL_MUTUAL"
            )
        common["validation_context"] = {"trust_chain_verification": "ACCEPT_UNTRUSTED"}
    elif tls.validation:
        allowed_peers = _allowed_clients(tls, peers)
        if allowed_peers and not tls.require_client_certificate:
            raise ConfigError(
                "Envoy cannot accept clients without a certificate if others must have certain names in theirs: "
                "start this proxy without --envoy, or require client certificates"
            )
        common |= _validation_context(peers.secret_name(roots_of_clients(tls)), allowed_peers, sockets)
        result["require_client_certificate"] = tls.require_client_certificate
        # Envoy does not verify the client again in a resumed session.
        result |= {"disable_stateless_session_resumption": True, "disable_stateful_session_resumption": True}
    return extension(SOCKET, f"{CONTEXTS}.DownstreamTlsContext", **result)


def _allowed_clients(tls: DownstreamTls, peers: AcceptedIdentities) -> Json:
    """The allowed clients among those with a valid certificate."""
    if not tls.of_the_mesh:
        names = subject_alt_name_matchers(tls.subject_alt_names)
    elif tls.subject_alt_names:
        names = spiffe_id_matchers(tls.subject_alt_names, peers)
    else:
        names = trust_domain_matchers(tls.trust_domains, peers)
    return non_empty(
        match_typed_subject_alt_names=names,
        verify_certificate_hash=list(tls.certificate_hashes),
        verify_certificate_spki=[_base64(each) for each in tls.key_hashes],
    )


def _base64(digest: str) -> str:
    try:
        return base64.b64encode(bytes.fromhex(digest)).decode()
    except ValueError:
        # The name was not readable when it was configured, so it matches no client.
        return base64.b64encode(bytes(32)).decode()


def mesh_client_socket(
    tls: UpstreamTls, identities: Sequence[str], alpn: Sequence[str], sockets: EnvoySockets, peers: AcceptedIdentities
) -> Json:
    """A transport socket for the mesh's own mutual TLS.

    Args:
        tls: The cluster's settings, with ``sni``.
        identities: The SPIFFE IDs of which the server must have one. Without any, every workload that the settings
            allow is accepted.
        alpn: The offered protocols.
        sockets: The address from which Envoy loads secrets.
        peers: The trusted domains and the bans.
    """
    common = _common_tls_context("TLSv1_2", "TLSv1_3", (), alpn)
    common["tls_certificate_sds_secret_configs"] = [_sds_reference(WORKLOAD, sockets)]
    # ISTIO_MUTUAL for a server without names also accepts other trust domains (Istio).
    other_domains = peers.domains if tls.mode is TlsMode.ISTIO_MUTUAL else ()
    allowed_peers = (
        spiffe_id_matchers(identities, peers)
        if identities
        else trust_domain_matchers((*tls.trust_domains, *other_domains), peers)
    )
    common |= _validation_context(roots_of_servers(tls), {"match_typed_subject_alt_names": allowed_peers}, sockets)
    kind = f"{CONTEXTS}.UpstreamTlsContext"
    return extension(SOCKET, kind, common_tls_context=common, sni=tls.sni, max_session_keys=0)


def web_client_socket(
    tls: UpstreamTls, service: str, sockets: EnvoySockets, peers: AcceptedIdentities = AcceptedIdentities()
) -> Json:
    """A transport socket for TLS with certificates from outside the mesh.

    Envoy sets the ALPN itself: it offers the protocol that it will use, and nothing for opaque bytes.

    Args:
        tls: The cluster's settings.
        service: The server name if neither the settings nor a request have one; "" or a pattern means no name.
        sockets: The address from which Envoy loads secrets.
        peers: The present names of the secrets.
    """
    common = _common_tls_context(tls.minimum_version, "TLSv1_3", tls.cipher_suites, (), tls.ecdh_curves)
    certificate, roots = certificate_of_client(tls), peers.secret_name(roots_of_servers(tls))
    if certificate:
        common["tls_certificate_sds_secret_configs"] = [_sds_reference(peers.secret_name(certificate), sockets)]
    name = tls.sni or ("" if service.startswith("*") else service)
    result = non_empty(common_tls_context=common, sni=name)
    if not roots:
        common["validation_context"] = {}
    elif tls.subject_alt_names:
        common |= _validation_context(
            roots, {"match_typed_subject_alt_names": subject_alt_name_matchers(tls.subject_alt_names)}, sockets
        )
    else:
        common |= _validation_context(roots, _wildcard_matchers(service) if not name else {}, sockets)
        result |= non_empty(auto_sni_san_validation=bool(name))
    return extension(SOCKET, f"{CONTEXTS}.UpstreamTlsContext", **result)


def _wildcard_matchers(service: str) -> Json:
    """For ``*.example.com``, every name that it covers is accepted."""
    if not service:
        return {}
    return {"match_typed_subject_alt_names": [{"san_type": "DNS", "matcher": {"suffix": service.removeprefix("*")}}]}


def _cipher_suites(configured: Sequence[str]) -> list[str]:
    """The entries that Envoy knows.

    Envoy tries suites and curves only when a certificate arrives, and then fails for all servers with that certificate.
    So an unusable list raises ConfigError here, which affects only its own server.
    """
    entries = tls12_entries(configured)
    if entries and not leaves_suites(entries):
        raise ConfigError(f"Envoy has no cipher suite for {':'.join(entries)!r}: add ECDHE+AESGCM")
    return list(filter(is_supported, entries))


def _curves(configured: Sequence[str]) -> list[str]:
    """The same for elliptic curves."""
    known = [each for each in configured if each in ECDH_CURVES]
    if configured and not known:
        raise ConfigError(f"Envoy supports none of the curves {', '.join(configured)}: add P-256 to ecdhCurves")
    return known


def _common_tls_context(
    minimum: str, maximum: str, ciphers: Sequence[str], alpn: Sequence[str], curves: Sequence[str] = ()
) -> Json:
    versions = non_empty(
        tls_minimum_protocol_version=minimum or "TLSv1_2",
        tls_maximum_protocol_version=maximum or "TLSv1_3",
        cipher_suites=_cipher_suites(ciphers),
        ecdh_curves=_curves(curves),
    )
    return non_empty(tls_params=versions, alpn_protocols=list(alpn))


def _validation_context(roots: str, allowed_peers: Json, sockets: EnvoySockets) -> Json:
    return {
        "combined_validation_context": {
            "default_validation_context": allowed_peers,
            "validation_context_sds_secret_config": _sds_reference(roots, sockets),
        }
    }


def _sds_reference(name: str, sockets: EnvoySockets) -> Json:
    return {"name": name, "sds_config": sockets.source("sds", name)}
