"""Validates Gateways and Sidecars, and the TLS settings of their listeners. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import attrs

from meshd.config.kinds.networking.proxies import (
    CaptureMode,
    Gateway,
    IstioEgressListener,
    IstioIngressListener,
    OutboundTrafficPolicy,
    OutboundTrafficPolicyMode,
    Port,
    Server,
    ServerTLSmode,
    ServerTLSSettings,
    Sidecar,
    SidecarPort,
    TLSProtocol,
)
from meshd.config.kinds.problems import FIELD_NOT_SUPPORTED, FIELD_WITHOUT_EFFECT, Problem, error, warning
from meshd.config.model.proxy import PROXY_PORTS
from meshd.config.validation import fields
from meshd.config.validation.destination_rule import connection_pool
from meshd.config.validation.services import UNIX, labels_selector
from meshd.config.validation.virtual_service import destination
from meshd.config.yaml.document import Document, Path

# Validation of the TLS settings of a server, in a Gateway or in a Sidecar's inbound listener.

SERVER_WITHOUT_CERTIFICATE = "MD0147"
_OLD_VERSIONS = (TLSProtocol.TLSV1_0, TLSProtocol.TLSV1_1)
_VERSIONS = (*_OLD_VERSIONS, TLSProtocol.TLSV1_2, TLSProtocol.TLSV1_3)
_OWN_CERTIFICATE = (ServerTLSmode.SIMPLE, ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL)
_MUTUAL = (ServerTLSmode.MUTUAL, ServerTLSmode.OPTIONAL_MUTUAL)
_PASSED_ON = (ServerTLSmode.PASSTHROUGH, ServerTLSmode.AUTO_PASSTHROUGH)

MOST_CERTIFICATES = 2
"""One RSA certificate and one ECDSA certificate."""

CIPHER_SUITES = frozenset(
    {
        "ECDHE-ECDSA-AES128-GCM-SHA256",
        "ECDHE-RSA-AES128-GCM-SHA256",
        "ECDHE-ECDSA-AES256-GCM-SHA384",
        "ECDHE-RSA-AES256-GCM-SHA384",
        "ECDHE-ECDSA-CHACHA20-POLY1305",
        "ECDHE-RSA-CHACHA20-POLY1305",
        "ECDHE-ECDSA-AES128-SHA",
        "ECDHE-RSA-AES128-SHA",
        "ECDHE-ECDSA-AES256-SHA",
        "ECDHE-RSA-AES256-SHA",
        "AES128-GCM-SHA256",
        "AES256-GCM-SHA384",
        "AES128-SHA",
        "AES256-SHA",
        "DES-CBC3-SHA",
    }
)
"""BoringSSL's names of the supported cipher suites."""

_MEANS = {
    "serverCertificate": "server certificate",
    "privateKey": "private key",
    "caCertificates": "CA bundle",
    "caCrl": "revocation list",
}
_NAMES = ("credentialName", "credentialNames")
_JUDGING = ("subjectAltNames", "verifyCertificateSpki", "verifyCertificateHash")
_HASH = re.compile(r"[0-9A-Fa-f]{64}")
_KEY_HASH = re.compile(r"[0-9A-Za-z+/]{43}=")


def server_tls(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    """Istio's rules for ServerTLSSettings."""
    yield from _versions(tls, path)
    yield from _ciphers(tls, path)
    yield from fields.ecdh_curves(tls.ecdhCurves, (*path, "ecdhCurves"))
    if tls.ecdhCurves and tls.mode not in _OWN_CERTIFICATE:
        message = f"it has no effect with {tls.mode}: only servers with their own certificate (SIMPLE, MUTUAL) use it"
        yield warning((*path, "ecdhCurves"), message, code=FIELD_WITHOUT_EFFECT)
    if tls.mode is ServerTLSmode.ISTIO_MUTUAL:
        yield from _own_identity(tls, path)
    elif tls.mode in _PASSED_ON:
        yield from _passed_on(tls, path)
    elif tls.mode in _OWN_CERTIFICATE:
        yield from _certificates(tls, path)
    yield from _clients(tls, path)


def _clients(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    """Restrictions on the client certificates."""
    for index, each in enumerate(tls.verifyCertificateHash):
        if not _HASH.fullmatch(each.replace(":", "")):
            message = (
                "it matches no certificate, because it is not a hexadecimal SHA-256: openssl x509 -noout -fingerprint -sha256 "
                "prints the right value"
            )
            yield warning((*path, "verifyCertificateHash", index), message, at_value=True, code=FIELD_WITHOUT_EFFECT)
    for index, each in enumerate(tls.verifyCertificateSpki):
        if not _KEY_HASH.fullmatch(each):
            message = "it matches no certificate, because it is not a Base64 SHA-256 (44 characters) of a certificate's public key"
            yield warning((*path, "verifyCertificateSpki", index), message, at_value=True, code=FIELD_WITHOUT_EFFECT)
    if tls.mode in (*_MUTUAL, ServerTLSmode.ISTIO_MUTUAL):
        if tls.insecureSkipVerify:
            ignored = [name for name in (*_JUDGING, "caCrl") if getattr(tls, name)]
            message = "the server accepts clients with any certificate"
            if ignored:
                message += f", and {', '.join(ignored)} has no effect"
            yield warning((*path, "insecureSkipVerify"), message, code=FIELD_WITHOUT_EFFECT)
        elif tls.mode is ServerTLSmode.OPTIONAL_MUTUAL and (given := [name for name in _JUDGING if getattr(tls, name)]):
            message = (
                "this restricts the certificates, so clients must send one: write mode: MUTUAL, or remove this field"
            )
            yield warning((*path, given[0]), message, code=FIELD_WITHOUT_EFFECT)
        return
    for name in _JUDGING:
        if getattr(tls, name):
            message = f"{tls.mode} requests no client certificate, so this has no effect: write mode: MUTUAL"
            yield warning((*path, name), message, code=FIELD_WITHOUT_EFFECT)


def _versions(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    least, most = tls.minProtocolVersion, tls.maxProtocolVersion
    if least in _VERSIONS and most in _VERSIONS and _VERSIONS.index(least) > _VERSIONS.index(most):
        yield error((*path, "minProtocolVersion"), f"the minimum version {least} is above the maximum, {most}")
    if least in _OLD_VERSIONS:
        yield warning(
            (*path, "minProtocolVersion"),
            f"meshd accepts only TLSV1_2 and TLSV1_3: only an Envoy (--envoy) accepts {least}, if you set cipherSuites",
        )
    if most in _OLD_VERSIONS:
        yield warning(
            (*path, "maxProtocolVersion"),
            f"meshd does not support {most}, so it refuses all clients: remove this field",
        )


def _ciphers(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    seen: set[str] = set()
    for index, suite in enumerate(tls.cipherSuites):
        here = (*path, "cipherSuites", index)
        # A sign or another operator before a name belongs to BoringSSL's own syntax.
        if suite and suite != "ALL" and suite[0].isalnum() and suite not in CIPHER_SUITES:
            yield warning(here, f'proxies do not support the cipher suite "{suite}" and ignore it', at_value=True)
        elif suite in seen:
            yield warning(here, f'"{suite}" is here twice', at_value=True)
        seen.add(suite)


def _own_identity(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    for name, means in _MEANS.items():
        if name != "caCrl" and getattr(tls, name):
            yield error(
                (*path, name),
                f"ISTIO_MUTUAL TLS cannot have associated {means}: it uses the certificate of the workload; remove this field",
            )
    for name in (*_NAMES, "tlsCertificates"):
        if getattr(tls, name):
            yield error(
                (*path, name),
                f"ISTIO_MUTUAL TLS cannot have associated {name}: it uses the certificate of the workload; remove this field",
            )


def _passed_on(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    unused = [name for name in (*_MEANS, *_NAMES, "tlsCertificates") if getattr(tls, name)]
    if unused:
        yield warning(
            (*path, unused[0]),
            f"{tls.mode} mode does not use certificates: {', '.join(unused)} ignored; write mode: SIMPLE to terminate",
        )


def _certificates(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    """Exactly one complete way to set the certificates."""
    given = [name for name in (*_NAMES, "tlsCertificates") if getattr(tls, name)]
    if tls.serverCertificate and tls.privateKey:
        given.append("serverCertificate")
    if len(given) > 1:
        yield error(
            (*path, given[-1]),
            "only one of credential_name, credential_names, server certificate and key, or tls_certificates can be set "
            f"(here: {' and '.join(given)})",
            at_value=False,
        )
    if len(tls.tlsCertificates) > MOST_CERTIFICATES:
        yield warning(
            (*path, "tlsCertificates"),
            f"{tls.mode} TLS can support up to {MOST_CERTIFICATES} server certificates, one RSA and one ECDSA",
        )
    if tls.credentialName or tls.credentialNames:
        for name in ("privateKey", "caCertificates", "caCrl"):
            if getattr(tls, name):
                yield warning(
                    (*path, name), f"{name} has no effect if credentialName is set", code=FIELD_WITHOUT_EFFECT
                )
        return
    if tls.tlsCertificates:
        for index, pair in enumerate(tls.tlsCertificates):
            yield from _pair(tls.mode, pair.serverCertificate, pair.privateKey, (*path, "tlsCertificates", index))
    else:
        yield from _pair(tls.mode, tls.serverCertificate, tls.privateKey, path)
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


def _pair(mode: ServerTLSmode, certificate: str, key: str, path: Path) -> Iterator[Problem]:
    for value, name, means in (
        (certificate, "serverCertificate", "server certificate"),
        (key, "privateKey", "private key"),
    ):
        if not value:
            yield error(path, f"{mode} TLS requires a {means}: set {name} (a file), or credentialName", at_value=False)


# Servers that name no certificate. A gateway with --acme orders it.

ANY_CERTIFICATE = "acme"
"""Takes the place of the files of a certificate that will be ordered."""


def _names_no_certificate(tls: ServerTLSSettings | None) -> bool:
    named = tls is not None and (
        tls.credentialName or tls.credentialNames or tls.tlsCertificates or tls.serverCertificate or tls.privateKey
    )
    return tls is not None and tls.mode in _OWN_CERTIFICATE and not named


def servers_without_certificate(gateway: Gateway) -> Iterator[Problem]:
    """A warning for each server that names no certificate."""
    for index, server in enumerate(gateway.servers):
        if _names_no_certificate(server.tls):
            message = (
                "the server names no certificate: start the gateway with --acme, which orders it, or set credentialName"
            )
            yield warning(("spec", "servers", index, "tls"), message, at_value=False, code=SERVER_WITHOUT_CERTIFICATE)


def with_any_certificates(gateway: Gateway) -> Gateway:
    """The Gateway as if all of its servers named a certificate."""
    if not any(_names_no_certificate(server.tls) for server in gateway.servers):
        return gateway
    return attrs.evolve(gateway, servers=tuple(map(_with_any_certificate, gateway.servers)))


def _with_any_certificate(server: Server) -> Server:
    if server.tls is None or not _names_no_certificate(server.tls):
        return server
    tls = attrs.evolve(server.tls, serverCertificate=ANY_CERTIFICATE, privateKey=ANY_CERTIFICATE)
    return attrs.evolve(server, tls=tls)


# Validation of a single Gateway.

UNIX_BIND = "unix://"


def validate_gateway(document: Document) -> Iterator[Problem]:
    """Istio's rules for a Gateway."""
    gateway: Gateway = document.resource
    path: Path = ("spec",)
    if not fields.LABEL.fullmatch(document.name):
        yield error(
            ("metadata", "name"), f'"{document.name}" is not a valid name for a gateway: no dots, at most 63 characters'
        )
    if not gateway.servers:
        yield error(path, "there are no servers: a gateway needs at least one server", at_value=False)
    port_names: set[str] = set()
    names: set[str] = set()
    for index, server in enumerate(gateway.servers):
        here = (*path, "servers", index)
        yield from _server(server, here)
        if server.port.name in port_names:
            yield error((*here, "port", "name"), f'the port name "{server.port.name}" is here twice')
        if server.name and server.name in names:
            why = f'the server name "{server.name}" is here twice: use a different name for each'
            yield warning((*here, "name"), why, code=FIELD_WITHOUT_EFFECT)
        port_names.add(server.port.name)
        names.add(server.name)
    yield from fields.as_warnings(fields.labels(gateway.selector, (*path, "selector")))
    if not gateway.selector:
        yield warning(
            path,
            "without a selector it applies to every workload; add selector: {istio: ingressgateway}",
            code=FIELD_WITHOUT_EFFECT,
        )


def _server(server: Server, path: Path) -> Iterator[Problem]:
    yield from _port(server.port, server.bind, (*path, "port"))
    if not server.hosts:
        yield error(path, 'there are no hosts; "*" matches all', at_value=False)
    for index, host in enumerate(server.hosts):
        yield from fields.scoped_host(host, (*path, "hosts", index))
    yield from _bind(server, (*path, "bind"))
    protocol = fields.parse_protocol_name(server.port.protocol)
    tls = server.tls
    if tls is None:
        if protocol in fields.TLS:
            yield error(path, f"{protocol} needs TLS settings: add tls", at_value=False)
        return
    yield from server_tls(tls, (*path, "tls"))
    if protocol in fields.HTTP and not _only_redirects(tls):
        yield error(
            (*path, "tls"), f"{protocol} has no TLS settings; write protocol HTTPS to terminate TLS", at_value=False
        )
    elif protocol in fields.OPAQUE:
        yield error(
            (*path, "tls"), f"{protocol} has no TLS settings; write protocol TLS to terminate TLS", at_value=False
        )
    if tls.httpsRedirect and protocol not in fields.HTTP:
        yield warning(
            (*path, "tls", "httpsRedirect"),
            f"tls.httpsRedirect should only be used with http servers: {protocol or 'this server'} has nothing to redirect",
        )


def _only_redirects(tls: ServerTLSSettings) -> bool:
    """Whether the TLS settings of an HTTP server only redirect, so that TLS does not end there."""
    return tls.mode in (ServerTLSmode.PASSTHROUGH, ServerTLSmode.AUTO_PASSTHROUGH) and not (
        tls.serverCertificate or tls.privateKey or tls.caCertificates
    )


def _port(port: Port, bind: str, path: Path) -> Iterator[Problem]:
    if port.number or not bind.startswith(UNIX_BIND):
        yield from fields.port(port.number, (*path, "number"))
    protocol = fields.parse_protocol_name(port.protocol)
    if not port.protocol:
        yield error((*path, "protocol"), "the protocol is missing: for example HTTP", at_value=False)
    elif not protocol:
        yield error(
            (*path, "protocol"),
            f'invalid protocol "{port.protocol}": one of {", ".join(fields.OF_GATEWAYS)}',
        )
    elif protocol not in fields.OF_GATEWAYS:
        yield warning(
            (*path, "protocol"),
            f"meshd does not support {protocol}: the server has no effect",
            code=FIELD_NOT_SUPPORTED,
        )
    if port.targetPort:
        yield error((*path, "targetPort"), "a gateway has no targetPort: the Service maps its ports")
    if not port.name:
        yield error((*path, "name"), "the port name is missing: set one", at_value=False)


def _bind(server: Server, path: Path) -> Iterator[Problem]:
    bind = server.bind
    if bind.startswith(UNIX_BIND):
        yield from fields.socket_path(bind, path)
        if server.port.number:
            yield error(path, "a Unix socket has no port: write port number 0")
    elif bind and not fields.is_address(bind):
        yield error(path, f"{bind} is not a valid IP address")


# Validation of a single Sidecar.

_LOCAL = ("", "127.0.0.1", "0.0.0.0", "::1", "::")  # noqa: S104  Istio's forms; nothing is bound here
PORT_OF_THE_PROXY = "MD0081"
_NOT_IN_SIDECARS = ("subjectAltNames", "httpsRedirect", "credentialName", "credentialNames", "tlsCertificates")


def validate_sidecar(document: Document) -> Iterator[Problem]:
    """Istio's rules for a Sidecar."""
    sidecar: Sidecar = document.resource
    path: Path = ("spec",)
    yield from labels_selector(sidecar.workloadSelector, (*path, "workloadSelector"))
    if not (sidecar.egress or sidecar.ingress or sidecar.outboundTrafficPolicy or sidecar.inboundConnectionPool):
        yield error(
            path,
            "the Sidecar is empty: set egress, ingress, outboundTrafficPolicy or inboundConnectionPool",
            at_value=False,
        )
    ports: set[int] = set()
    for index, ingress in enumerate(sidecar.ingress):
        here = (*path, "ingress", index)
        yield from _ingress(ingress, here)
        if ingress.port.number in ports:
            yield error((*here, "port", "number"), f"port {ingress.port.number} is here twice")
        ports.add(ingress.port.number)
    if sidecar.inboundConnectionPool is not None:
        yield from connection_pool(sidecar.inboundConnectionPool, (*path, "inboundConnectionPool"))
    yield from _egress(sidecar.egress, (*path, "egress"), document.namespace)
    if sidecar.outboundTrafficPolicy is not None:
        yield from _outbound(sidecar.outboundTrafficPolicy, (*path, "outboundTrafficPolicy"))


def _free(listener: IstioIngressListener | IstioEgressListener, path: Path) -> Iterator[Problem]:
    """The port of a listener must not be a port of the proxy itself."""
    port = listener.port
    if port is not None and port.number in PROXY_PORTS and listener.captureMode is CaptureMode.NONE:
        why = f"the proxy itself listens on port {port.number}, so it ignores this listener: use another port"
        yield warning((*path, "port", "number"), why, code=PORT_OF_THE_PROXY)


def _ingress(listener: IstioIngressListener, path: Path) -> Iterator[Problem]:
    port = listener.port
    yield from _free(listener, path)
    yield from _named(port, (*path, "port"))
    yield from fields.port(port.number, (*path, "port", "number"))
    if listener.bind and not fields.is_address(listener.bind):
        yield error((*path, "bind"), f'"{listener.bind}" is not a valid IP address')
    yield from _default_endpoint(listener.defaultEndpoint, (*path, "defaultEndpoint"))
    if listener.tls is not None:
        yield from _tls(listener.tls, (*path, "tls"))
        if fields.parse_protocol_name(port.protocol) not in fields.TLS:
            why = f"{port.protocol or 'a port without a protocol'} has no TLS settings: write protocol HTTPS or TLS"
            yield error((*path, "tls"), why, at_value=False)
    if listener.connectionPool is not None:
        here = (*path, "connectionPool")
        yield from connection_pool(listener.connectionPool, here)
        if listener.connectionPool.http is not None and fields.parse_protocol_name(port.protocol) not in fields.HTTP:
            yield warning(
                (*here, "http"),
                f"port {port.number} is not HTTP ({port.protocol or 'no protocol'}): only tcp has an effect",
            )


def _named(port: SidecarPort, path: Path) -> Iterator[Problem]:
    if port.name and not fields.LABEL.fullmatch(port.name):
        yield error((*path, "name"), f'"{port.name}" is not a valid port name')
    if port.protocol and not fields.parse_protocol_name(port.protocol):
        yield error((*path, "protocol"), f'"{port.protocol}" is not a protocol: {", ".join(fields.ALL)}')
    if port.targetPort:
        yield error((*path, "targetPort"), "a Sidecar has no targetPort: remove it")


def _default_endpoint(text: str, path: Path) -> Iterator[Problem]:
    if not text:
        return
    if text.startswith(UNIX):
        yield from fields.socket_path(text, path)
        why = "meshd does not support applications on Unix sockets yet: requests to this port fail"
        yield warning(path, why, code=FIELD_NOT_SUPPORTED)
        return
    host, colon, port = text.rpartition(":")
    plain = host[1:-1] if host.startswith("[") and host.endswith("]") else host
    if not colon or plain not in _LOCAL or (":" in host and plain == host):
        yield error(
            path,
            f'"{text}" is not an address of the workload: 127.0.0.1:PORT, 0.0.0.0:PORT, [::1]:PORT, [::]:PORT or unix://PATH',
        )
    else:
        yield from fields.port_text(port, path)


def _tls(tls: ServerTLSSettings, path: Path) -> Iterator[Problem]:
    for name in _NOT_IN_SIDECARS:
        if getattr(tls, name):
            yield error((*path, name), f"{name} is not supported for a Sidecar: use files")
    if tls.mode in (ServerTLSmode.ISTIO_MUTUAL, ServerTLSmode.AUTO_PASSTHROUGH):
        yield error((*path, "mode"), f"{tls.mode} is not possible for the listener of a Sidecar: use SIMPLE or MUTUAL")
    yield from server_tls(tls, path)


def _egress(listeners: Sequence[IstioEgressListener], path: Path, namespace: str) -> Iterator[Problem]:
    taken: set[int | str] = set()
    for index, listener in enumerate(listeners):
        here = (*path, index)
        if listener.port is None:
            if index != len(listeners) - 1:
                yield error(
                    here,
                    "a listener without a port gets the traffic that no other listener matches: move it to the end",
                    at_value=False,
                )
            if listener.bind and not fields.is_address(listener.bind):
                yield error((*here, "bind"), f'"{listener.bind}" is not a valid IP address')
        else:
            yield from _egress_port(listener, listener.port, here)
            own = listener.port.number or listener.bind
            if own in taken:
                yield error(
                    (*here, "port", "number"), f"two listeners have {f'port {own}' if own else 'the same socket'}"
                )
            taken.add(own)
        yield from _egress_hosts(listener.hosts, (*here, "hosts"), namespace)


def _egress_port(listener: IstioEgressListener, port: SidecarPort, path: Path) -> Iterator[Problem]:
    yield from _free(listener, path)
    yield from _named(port, (*path, "port"))
    if port.number:
        yield from fields.port(port.number, (*path, "port", "number"))
        if listener.bind and not fields.is_address(listener.bind):
            yield error((*path, "bind"), f'"{listener.bind}" is not a valid IP address')
        return
    if not listener.bind.startswith(UNIX):
        yield error((*path, "port"), "port 0 needs a Unix socket as bind: unix:///path/to/socket", at_value=False)
    else:
        yield from fields.socket_path(listener.bind, (*path, "bind"))
        why = "meshd does not support listeners on Unix sockets yet: it ignores this one"
        yield warning((*path, "bind"), why, code=FIELD_NOT_SUPPORTED)
    if listener.captureMode is CaptureMode.IPTABLES:
        yield error((*path, "captureMode"), "traffic to a Unix socket cannot be captured: use DEFAULT or NONE")


def _egress_hosts(hosts: Sequence[str], path: Path, namespace: str) -> Iterator[Problem]:
    if not hosts:
        yield error(path, 'there are no hosts; "*/*" matches all services, "~/*" none')
    seen: dict[str, set[str]] = {}
    for index, text in enumerate(hosts):
        here = (*path, index)
        yield from fields.scoped_host(text, here, sidecar=True)
        space, slash, name = text.partition("/")
        if not slash or space.startswith("~"):
            continue
        own = seen.setdefault(namespace if space == "." else space, set())
        if own and (name in own or "*" in own or name == "*"):
            yield warning(here, f'"{text}" is here twice, or another entry includes it', at_value=True)
        own.add(name)
    if "*" in seen.get("*", ()) and len(seen) > 1:
        yield warning(path, '"*/*" matches all services: remove the other entries')


def _outbound(policy: OutboundTrafficPolicy, path: Path) -> Iterator[Problem]:
    proxy = policy.egressProxy
    if proxy is None:
        return
    here = (*path, "egressProxy")
    if policy.mode is not OutboundTrafficPolicyMode.ALLOW_ANY:
        yield error(here, "an egressProxy needs mode: ALLOW_ANY", at_value=False)
        return
    yield from destination(proxy, here)
    if proxy.host.startswith("*"):
        yield error((*here, "host"), f'"{proxy.host}" is a wildcard: write one host')
    if proxy.port is None:
        yield error(here, "the egressProxy needs a port: port: {number: ...}", at_value=False)
