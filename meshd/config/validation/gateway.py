"""Validates Istio's Gateways, and the TLS settings of servers, which Sidecars have too. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from functools import partial

import attrs

from meshd.certs.local.names import is_local_name
from meshd.config.kinds.networking.proxies import Gateway, Port, Server, ServerTLSmode, ServerTLSSettings, TLSProtocol
from meshd.config.kinds.problems import Problem, error, no_effect, not_supported, warning, with_paths
from meshd.config.model.gateway_api.annotations import CREDENTIAL
from meshd.config.model.hosts import GATEWAY_NAMESPACE, is_ip
from meshd.config.validation import fields
from meshd.config.validation.services import UNIX
from meshd.config.yaml.annotations import REDIRECT_CODE_ANNOTATION
from meshd.config.yaml.document import Document, Path

SERVER_WITHOUT_CERTIFICATE = "MD0147"
_REDIRECT_CODES = ("301", "302", "303", "307", "308")
_OLD_VERSIONS = (TLSProtocol.TLSV1_0, TLSProtocol.TLSV1_1)
_VERSIONS = (*_OLD_VERSIONS, TLSProtocol.TLSV1_2, TLSProtocol.TLSV1_3)
_CERTIFICATE_MODES = (ServerTLSmode.SIMPLE, ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL)
_MUTUAL = (ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL)
_PASSTHROUGH = (ServerTLSmode.PASSTHROUGH, ServerTLSmode.AUTO_PASSTHROUGH)

MAX_CERTIFICATES = 2
"""One RSA certificate and one ECDSA certificate."""


_FILE_DESCRIPTIONS = {
    "serverCertificate": "server certificate",
    "privateKey": "private key",
    "caCertificates": "CA bundle",
    "caCrl": "revocation list",
}
_CREDENTIAL_FIELDS = ("credentialName", "credentialNames")
_CLIENT_RESTRICTIONS = ("subjectAltNames", "verifyCertificateSpki", "verifyCertificateHash")
_ALPN_PROTOCOL = re.compile(r"[!-+\--~]{1,255}")
"""The length is that of RFC 7301. Envoy would split a name at a comma."""
_HTTP_PROTOCOLS = frozenset({"h2", "http/1.1"})
_HASH = re.compile(r"[0-9A-Fa-f]{64}")
_KEY_HASH = re.compile(r"[0-9A-Za-z+/]{43}=")


def check_server_tls(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    """Istio's rules for ServerTLSSettings."""
    yield from _check_versions(tls, path)
    yield from fields.check_cipher_suites(with_paths(tls.cipherSuites, *path, "cipherSuites"))
    yield from fields.check_ecdh_curves(tls.ecdhCurves, (*path, "ecdhCurves"))
    for protocol_path, protocol in with_paths(tls.alpnProtocols, *path, "alpnProtocols"):
        if not _ALPN_PROTOCOL.fullmatch(protocol):
            message = "a protocol name has 1 to 255 ASCII characters, without spaces and commas: write h2 or http/1.1"
            yield error(protocol_path, message)
    for name in ("ecdhCurves", "alpnProtocols"):
        if getattr(tls, name) and tls.mode not in _CERTIFICATE_MODES:
            message = (
                f"it has no effect with {tls.mode}: only servers with their own certificate (SIMPLE, MUTUAL) use it"
            )
            yield no_effect((*path, name), message)
    if tls.mode is ServerTLSmode.ISTIO_MUTUAL:
        yield from _check_istio_mutual(tls, path)
    elif tls.mode in _PASSTHROUGH:
        yield from _check_passthrough(tls, path)
    elif tls.mode in _CERTIFICATE_MODES:
        yield from _check_certificates(tls, path)
    yield from _check_client_restrictions(tls, path)


def _check_http_alpn(names: Sequence[str], path: Path) -> Iterator[Problem]:
    """Istio accepts any name, so these are only warnings."""
    is_reachable = not _HTTP_PROTOCOLS.isdisjoint(names)
    effect = "a client that selects it fails" if is_reachable else "no browser or curl can connect"
    for name_path, name in with_paths(names, *path):
        if name not in _HTTP_PROTOCOLS and name != "http/1.0" and _ALPN_PROTOCOL.fullmatch(name):
            yield warning(name_path, f"an HTTPS server does not speak {name}, so {effect}: write h2 or http/1.1")


def _check_client_restrictions(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    """Restrictions on the client certificates."""
    for index, each in enumerate(tls.verifyCertificateHash):
        if not _HASH.fullmatch(each.replace(":", "")):
            message = (
                "it matches no certificate, because it is not a hexadecimal SHA-256: openssl x509 -noout -fingerprint -sha256 "
                "prints the right value"
            )
            yield no_effect((*path, "verifyCertificateHash", index), message, at_value=True)
    for index, each in enumerate(tls.verifyCertificateSpki):
        if not _KEY_HASH.fullmatch(each):
            message = "it matches no certificate, because it is not a Base64 SHA-256 (44 characters) of a certificate's public key"
            yield no_effect((*path, "verifyCertificateSpki", index), message, at_value=True)
    if tls.mode in (*_MUTUAL, ServerTLSmode.ISTIO_MUTUAL):
        if tls.insecureSkipVerify:
            ignored = [name for name in (*_CLIENT_RESTRICTIONS, "caCrl") if getattr(tls, name)]
            message = "the server accepts clients with any certificate"
            if ignored:
                message += f", and ignores {', '.join(ignored)}"
            yield no_effect((*path, "insecureSkipVerify"), message)
        elif tls.mode is ServerTLSmode.OPTIONAL_MUTUAL and (
            present := [name for name in _CLIENT_RESTRICTIONS if getattr(tls, name)]
        ):
            message = (
                "this restricts the certificates, so clients must send one: write mode: MUTUAL, or remove this field"
            )
            yield no_effect((*path, present[0]), message)
        return
    for name in _CLIENT_RESTRICTIONS:
        if getattr(tls, name):
            message = f"{tls.mode} requests no client certificate, so this has no effect: write mode: MUTUAL"
            yield no_effect((*path, name), message)


def _check_versions(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    minimum, maximum = tls.minProtocolVersion, tls.maxProtocolVersion
    if minimum in _VERSIONS and maximum in _VERSIONS and _VERSIONS.index(minimum) > _VERSIONS.index(maximum):
        yield error((*path, "minProtocolVersion"), f"the minimum version {minimum} is above the maximum, {maximum}")
    if minimum in _OLD_VERSIONS:
        yield warning(
            (*path, "minProtocolVersion"),
            f"meshd accepts only TLSV1_2 and TLSV1_3: only Envoy (--envoy) accepts {minimum}, if you set cipherSuites",
        )
    if maximum in _OLD_VERSIONS:
        yield warning(
            (*path, "maxProtocolVersion"),
            f"meshd does not support {maximum}, so it refuses all clients: remove this field",
        )


def check_secret_owner(name: str, namespace: str, path: Path) -> Iterator[Problem]:
    """A shared gateway has the Secrets of all Gateways that it serves. No other namespace may use their keys."""
    owner = name.removeprefix(CREDENTIAL).partition("/")[0]
    if name.startswith(CREDENTIAL) and namespace not in (owner, GATEWAY_NAMESPACE):
        yield error(path, f'"{name}" is in another namespace: write the name of a Secret in the gateway\'s namespace')


def _check_istio_mutual(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    for name in ("serverCertificate", "privateKey", "caCertificates", *_CREDENTIAL_FIELDS, "tlsCertificates"):
        if getattr(tls, name):
            yield error(
                (*path, name),
                f"ISTIO_MUTUAL TLS cannot have associated {_FILE_DESCRIPTIONS.get(name, name)}: it uses the certificate of the workload; remove this field",
            )


def _check_passthrough(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    unused = [name for name in (*_FILE_DESCRIPTIONS, *_CREDENTIAL_FIELDS, "tlsCertificates") if getattr(tls, name)]
    if unused:
        yield warning(
            (*path, unused[0]),
            f"{tls.mode} mode does not use certificates: remove {', '.join(unused)}, or write mode: SIMPLE to terminate TLS",
        )


def _check_certificates(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    """Exactly one complete way to set the certificates."""
    present = [name for name in (*_CREDENTIAL_FIELDS, "tlsCertificates") if getattr(tls, name)]
    if tls.serverCertificate and tls.privateKey:
        present.append("serverCertificate")
    if len(present) > 1:
        yield error(
            (*path, present[-1]),
            "only one of credential_name, credential_names, server certificate and key, or tls_certificates can be set "
            f"(here: {' and '.join(present)})",
            at_value=False,
        )
    if len(tls.tlsCertificates) > MAX_CERTIFICATES:
        yield warning(
            (*path, "tlsCertificates"),
            f"{tls.mode} TLS can support up to {MAX_CERTIFICATES} server certificates, one RSA and one ECDSA",
        )
    if tls.credentialName or tls.credentialNames:
        for name in ("privateKey", "caCertificates", "caCrl"):
            if getattr(tls, name):
                yield no_effect((*path, name), f"{name} has no effect if credentialName is set")
        return
    yield from fields.check_each(partial(_check_key_pair, tls.mode), tls.tlsCertificates, (*path, "tlsCertificates"))
    if not tls.tlsCertificates:
        yield from _check_key_pair(tls.mode, tls, path)
    if tls.mode in _MUTUAL and not tls.caCertificates and not tls.caCertCredentialName:
        yield error(
            path,
            f"{tls.mode} TLS requires a client CA bundle: set caCertificates (a file), or credentialName",
            at_value=False,
        )
    if tls.caCrl and tls.mode is ServerTLSmode.SIMPLE:
        yield error(
            (*path, "caCrl"), "a CRL is not supported with SIMPLE TLS, because it requests no client certificates"
        )


def _check_key_pair(mode: ServerTLSmode, pair: object, path: Path) -> Iterator[Problem]:
    for name in ("serverCertificate", "privateKey"):
        if not getattr(pair, name):
            reason = f"{mode} TLS requires a {_FILE_DESCRIPTIONS[name]}: set {name} (a file), or credentialName"
            yield error(path, reason, at_value=False)


# Servers that name no certificate. A gateway with --acme orders it.

ANY_CERTIFICATE = "acme"
"""Takes the place of the files of a certificate that will be ordered."""
_ACME_HINT = "start the control plane or the standalone gateway with --acme EMAIL to get one automatically"


def names_no_certificate(tls: ServerTLSSettings | None) -> bool:
    """Whether a server needs an automatic certificate."""
    named = tls is not None and (
        tls.credentialName or tls.credentialNames or tls.tlsCertificates or tls.serverCertificate or tls.privateKey
    )
    return tls is not None and tls.mode in _CERTIFICATE_MODES and not named


def _has_only_local_hosts(server: Server) -> bool:
    """Whether the local CA can issue all its certificates."""
    return all(is_local_name(host.rpartition("/")[2].lower()) for host in server.hosts)


def missing_certificate_warnings(gateway: Gateway) -> Iterator[Problem]:
    """A warning for each server that names no certificate."""
    for index, server in enumerate(gateway.servers):
        if names_no_certificate(server.tls) and not _has_only_local_hosts(server):
            message = "the server names no certificate, so the control plane or standalone gateway needs --acme EMAIL; without it, set credentialName"
            yield warning(("spec", "servers", index, "tls"), message, at_value=False, code=SERVER_WITHOUT_CERTIFICATE)


def with_any_certificates(gateway: Gateway) -> Gateway:
    """The Gateway as if all of its servers named a certificate."""
    if not any(names_no_certificate(server.tls) for server in gateway.servers):
        return gateway
    return attrs.evolve(gateway, servers=tuple(map(_with_any_certificate, gateway.servers)))


def _with_any_certificate(server: Server) -> Server:
    if server.tls is None or not names_no_certificate(server.tls):
        return server
    tls = attrs.evolve(server.tls, serverCertificate=ANY_CERTIFICATE, privateKey=ANY_CERTIFICATE)
    return attrs.evolve(server, tls=tls)


# Validation of a single Gateway.


def validate(document: Document) -> Iterator[Problem]:
    """Istio's rules for a Gateway."""
    gateway: Gateway = document.resource
    path: Path = ("spec",)
    if not fields.LABEL.fullmatch(document.name):
        yield error(
            ("metadata", "name"), f'"{document.name}" is not a valid name for a gateway: no dots, at most 63 characters'
        )
    if not gateway.servers:
        yield error(path, "there are no servers: a gateway needs at least one server", at_value=False)
    if document.annotations.get(REDIRECT_CODE_ANNOTATION, "301") not in _REDIRECT_CODES:
        message = f"it is not a redirect status: use one of {', '.join(_REDIRECT_CODES)}"
        yield error(("metadata", "annotations", REDIRECT_CODE_ANNOTATION), message, at_value=True)
    port_names: set[str] = set()
    names: set[str] = set()
    for server_path, server in with_paths(gateway.servers, *path, "servers"):
        yield from _check_server(server, server_path)
        if server.tls is not None:
            for name in (server.tls.credentialName, *server.tls.credentialNames):
                yield from check_secret_owner(name, document.namespace, (*server_path, "tls"))
        if server.port.name in port_names:
            yield error((*server_path, "port", "name"), f'the port name "{server.port.name}" appears twice')
        if server.name and server.name in names:
            reason = f'the server name "{server.name}" appears twice: use a different name for each'
            yield no_effect((*server_path, "name"), reason)
        port_names.add(server.port.name)
        names.add(server.name)
    yield from fields.as_warnings(fields.check_labels(gateway.selector, (*path, "selector")))
    if not gateway.selector:
        yield no_effect(path, "without a selector it applies to every workload; add selector: {istio: ingressgateway}")


def _check_server(server: Server, path: Path) -> Iterator[Problem]:
    yield from _check_port(server.port, server.bind, (*path, "port"))
    if not server.hosts:
        yield error(path, 'there are no hosts: list them, or write "*" for all', at_value=False)
    yield from fields.check_each(fields.check_scoped_host, server.hosts, (*path, "hosts"))
    yield from _check_bind(server, (*path, "bind"))
    protocol = fields.parse_protocol_name(server.port.protocol)
    tls = server.tls
    if tls is None:
        if protocol in fields.TLS:
            yield error(path, f"{protocol} needs TLS settings: add tls", at_value=False)
        return
    if names_no_certificate(tls) and not _has_only_local_hosts(server):
        message = (
            f"{tls.mode} TLS requires a server certificate and a private key: set serverCertificate and privateKey "
            f"(files), or credentialName; or {_ACME_HINT}"
        )
        yield error((*path, "tls"), message, at_value=False)
    yield from check_server_tls(_with_any_certificate(server).tls or tls, (*path, "tls"))
    if protocol == "HTTPS" and tls.mode in _CERTIFICATE_MODES:
        yield from _check_http_alpn(tls.alpnProtocols, (*path, "tls", "alpnProtocols"))
    if protocol in fields.OPAQUE or (protocol in fields.HTTP and not _only_redirects(tls)):
        reason = f"{protocol} cannot have TLS settings; write protocol {'HTTPS' if protocol in fields.HTTP else 'TLS'} to terminate TLS"
        yield error((*path, "tls"), reason, at_value=False)
    if tls.httpsRedirect and protocol not in fields.HTTP:
        yield warning(
            (*path, "tls", "httpsRedirect"),
            f"tls.httpsRedirect should only be used with http servers: {protocol or 'this server'} has nothing to redirect",
        )


def _only_redirects(tls: ServerTLSSettings) -> bool:
    """Whether the TLS settings of an HTTP server only redirect, so that TLS does not end there."""
    return tls.mode in _PASSTHROUGH and not (tls.serverCertificate or tls.privateKey or tls.caCertificates)


def _check_port(port: Port, bind: str, path: Path) -> Iterator[Problem]:
    if port.number or not bind.startswith(UNIX):
        yield from fields.check_port(port.number, (*path, "number"))
    protocol = fields.parse_protocol_name(port.protocol)
    if not port.protocol:
        yield error((*path, "protocol"), "the protocol is missing: for example HTTP", at_value=False)
    elif not protocol:
        yield error(
            (*path, "protocol"),
            f'invalid protocol "{port.protocol}": one of {", ".join(fields.GATEWAY_PROTOCOLS)}',
        )
    elif protocol not in fields.GATEWAY_PROTOCOLS:
        yield not_supported((*path, "protocol"), f"meshd does not support {protocol}: the server has no effect")
    if port.targetPort:
        yield error((*path, "targetPort"), "a gateway has no targetPort: the Service maps its ports")
    if not port.name:
        yield error((*path, "name"), "the port name is missing: set one", at_value=False)


def _check_bind(server: Server, path: Path) -> Iterator[Problem]:
    bind = server.bind
    if bind.startswith(UNIX):
        yield from fields.check_socket_path(bind, path)
        if server.port.number:
            yield error(path, "a Unix socket has no port: write port number 0")
    elif bind and not is_ip(bind):
        yield error(path, f"{bind} is not a valid IP address")
