"""Explains why the proxy refused a connection: plain text, TLS, server name, ALPN, or the client's certificate. Pure."""

from __future__ import annotations

from typing import Final

import attrs

from meshd.errors import TlsFault
from meshd.protocol.snapshot.chains import ConnectionProperties, select_chain
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, Listener
from meshd.protocol.snapshot.matches import Direction

PLAIN: Final = "raw_buffer"
TLS: Final = "tls"
MAX_LISTED_NAMES: Final = 3
"""Maximum number of server names in one text."""
_TLS_HANDSHAKE: Final = b"\x16"
"""The first byte of TLS (RFC 8446, section 5.1)."""
_POSTGRES_REQUESTS: Final = (bytes.fromhex("0000000804d2162f"), bytes.fromhex("0000000804d21630"))
"""PostgreSQL's SSLRequest and GSSENCRequest, with which a client asks for encryption in plaintext."""
_HINTS: Final = {
    TlsFault.EXPIRED: "renew the client's certificate",
    TlsFault.NOT_YET_VALID: "compare the clocks of both hosts",
    TlsFault.TRUST_DOMAIN: (
        "if the client's trust domain may call this one, add it to trustDomainAliases of the MeshConfig"
    ),
    TlsFault.REVOKED: "issue a new certificate for the client",
    TlsFault.VERSION: "the client must support a newer version of TLS (minProtocolVersion)",
    TlsFault.CIPHER: "the client must support one of the server's cipher suites",
    TlsFault.ALERT: "it probably refused this proxy's certificate; see the client's log",
    TlsFault.CLOSED: "it probably does not trust this proxy's certificate",
    TlsFault.ALPN: "use a client that supports one of them",
}


@attrs.frozen
class RefusalReason:
    """Why a connection was refused, and how to change that."""

    text: str
    is_strict_mtls: bool = False
    """The client has no certificate, and the port requires mutual TLS of the mesh."""


def no_chain_reason(listener: Listener, properties: ConnectionProperties, first_bytes: bytes) -> RefusalReason:
    """Why no filter chain accepts a connection that begins with these bytes, and how to change that."""
    port = properties.destination_port
    chains = [each for each in listener.chains if each.match.destination_port == port] or [
        each for each in listener.chains if not each.match.destination_port
    ]
    plaintext = properties.transport_protocol != TLS
    strict = next((each.strict for each in chains if each.strict), "")
    if plaintext and all(each.tls is not None or each.match.transport_protocol == TLS for each in chains):
        has_own_tls = any(each.tls is not None and not each.tls.of_the_mesh for each in chains)
        if listener.direction is Direction.INBOUND and not has_own_tls:
            return _strict_mtls_reason("plaintext", port, strict)
        return _plaintext_reason(port, first_bytes)
    if listener.direction is Direction.INBOUND:
        return RefusalReason(
            f"the client sent its own TLS, but port {port} accepts only plaintext and the mesh's mutual TLS:"
            " send plaintext, or call the service through a sidecar"
        )
    if plaintext:
        return _plaintext_reason(port, first_bytes)
    if not any(_accepts_tls(each) for each in chains):
        return _unexpected_tls_reason(port, chains)
    return RefusalReason(_wrong_name_reason(listener, chains, properties))


def _plaintext_reason(port: int, first_bytes: bytes) -> RefusalReason:
    problem = f"port {port} accepts only TLS"
    plain_port = "use a port with the protocol TCP"
    if first_bytes.startswith(_POSTGRES_REQUESTS):
        return RefusalReason(
            f"the client began with PostgreSQL's request for encryption, but {problem}: {plain_port}, or set"
            " sslnegotiation=direct (libpq and PostgreSQL 17) at a port with PASSTHROUGH"
        )
    if not first_bytes:
        return RefusalReason(
            f"the client sent nothing, but {problem}: if it waits for a greeting (MySQL, SMTP), {plain_port}"
        )
    is_http = first_bytes.startswith(b"PRI * ") or b" HTTP/1." in first_bytes
    if is_http:
        return RefusalReason(f"the client sent plaintext, but {problem}: use https://")
    return RefusalReason(f"the client sent plaintext, but {problem}: let it begin with TLS, or {plain_port}")


def _unexpected_tls_reason(port: int, chains: list[FilterChain]) -> RefusalReason:
    hint = "use http://" if any(each.http is not None for each in chains) else "connect without TLS"
    return RefusalReason(
        f"the client sent TLS, but port {port} accepts only plaintext: {hint}, or add `tls` to the server"
    )


def _accepts_tls(chain: FilterChain) -> bool:
    return chain.tls is not None or chain.match.transport_protocol == TLS or bool(chain.match.server_names)


def _wrong_name_reason(listener: Listener, chains: list[FilterChain], properties: ConnectionProperties) -> str:
    without_alpn = attrs.evolve(properties, application_protocols=())
    offered = ", ".join(properties.application_protocols)
    if offered and select_chain(listener, without_alpn) is not None:
        return f"no server of port {properties.destination_port} uses one of the client's protocols {offered} (ALPN)"
    names = list(dict.fromkeys(name for each in chains for name in each.match.server_names))
    requested = f"for the host {properties.server_name!r}"
    hint = "use one of them, or add the host to the Gateway"
    if not properties.server_name:
        requested = "without a server name (SNI), as clients do for an IP address"
        hint = "connect with one of these names"
        if any(each.tls is not None for each in chains):
            hint += ", or add the IP address to the hosts of a server whose certificate has it"
    if not names:
        hint = "add a rule for this host to a VirtualService of the Gateway"
        if not properties.server_name:
            hint = "connect with a name that a VirtualService of the Gateway has"
        return f"the client sent TLS {requested}, but no route of port {properties.destination_port} accepts it: {hint}"
    listed = ", ".join(names[:MAX_LISTED_NAMES]) + (", ..." if len(names) > MAX_LISTED_NAMES else "")
    return (
        f"the client sent TLS {requested}, but the servers of port {properties.destination_port} have only the hosts"
        f" {listed}: {hint}"
    )


def _strict_mtls_reason(sent: str, port: int, policy: str) -> RefusalReason:
    origin = f", set by {policy}" if policy else ""
    hint = "call the service through a sidecar, or set the mode to PERMISSIVE"
    text = f"the client sent {sent}, but mutual TLS is STRICT for port {port}{origin}: {hint}"
    return RefusalReason(text, is_strict_mtls=True)


def _mesh_handshake_reason(sent: str, port: int, chain: FilterChain) -> RefusalReason:
    if chain.strict:
        return _strict_mtls_reason(sent, port, chain.strict)
    # A PERMISSIVE port whose client has offered the mesh's ALPN, or a gateway's server with ISTIO_MUTUAL.
    return RefusalReason(
        f"the client sent {sent}, but the mesh's mutual TLS on port {port} requires a mesh certificate: call the service"
        " through a sidecar"
    )


def handshake_reason(
    error: str, fault: TlsFault | None, chain: FilterChain, port: int, first_bytes: bytes | None = None
) -> RefusalReason:
    """Why a TLS handshake with a client failed, and how to change that.

    Args:
        error: The message of the error.
        fault: Its cause, if that is known.
        chain: The filter chain of the connection.
        port: The port of the connection.
        first_bytes: What the client has begun with, if that is known.
    """
    tls = chain.tls
    assert tls is not None
    # A client that was silent at first may still have begun a handshake.
    stayed_silent = first_bytes == b"" and fault in {None, TlsFault.CLOSED}
    if stayed_silent or (first_bytes and not first_bytes.startswith(_TLS_HANDSHAKE)):
        return _plaintext_reason(port, first_bytes or b"")
    if fault is TlsFault.PLAIN_TEXT:
        if tls.of_the_mesh:
            return _mesh_handshake_reason("plaintext", port, chain)
        return RefusalReason(f"the client sent plaintext, but port {port} accepts only TLS: use https://")
    if fault is TlsFault.NO_CERTIFICATE:
        if tls.of_the_mesh:
            return _mesh_handshake_reason("TLS without a certificate", port, chain)
        return RefusalReason(
            f"the client sent no certificate, but port {port} requires one (tls.mode MUTUAL of the Gateway): configure a"
            " client certificate"
        )
    message = error.replace("the peer's", "the client's").replace("the peer", "the client")
    if fault is None:
        return RefusalReason(message)
    return RefusalReason(f"{message}: {_issuer_hint(tls) if fault is TlsFault.UNKNOWN_ISSUER else _HINTS[fault]}")


def _issuer_hint(tls: DownstreamTls) -> str:
    if tls.of_the_mesh:
        return "join the client to this mesh, or add its root certificate to caCertificates of the MeshConfig"
    secret = tls.validation.removeprefix("kubernetes://").removesuffix("-cacert")
    return f"use a certificate from a CA in the Secret {secret}, or add the client's CA there (ca.crt)"
