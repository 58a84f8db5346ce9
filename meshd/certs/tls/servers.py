"""SSL contexts of servers: gateways with configured credentials, and sidecars with mutual TLS.

Clients may resume a session if no client certificate was requested.
"""

from __future__ import annotations

import ssl
from collections.abc import Sequence

from meshd.certs.tls.contexts import (
    Credential,
    TlsContexts,
    TlsSettings,
    forbid_resumption,
    load_credential,
    load_roots,
    mesh_context,
    new_context,
)
from meshd.certs.tls.peers import verify_times
from meshd.errors import ConfigError, IdentityError
from meshd.net.tls.context import VerifyingSslContext


def select_certificates(credentials: Sequence[Credential], name: str) -> tuple[Credential, ...]:
    """Choose the certificates for a client that requests a host.

    For each type of key, this is the first one that is valid for the host. If none is valid for it, or the client
    names no host, all are equally suitable.

    Raises:
        IdentityError: one of the certificates cannot be read.
    """
    # Sidecars load this module too, and have one certificate.
    from meshd.certs.tls.pinning import leaf_of

    known = [(leaf_of(each.chain_pem), each) for each in credentials]
    name = name.lower().removesuffix(".")
    fitting = [(leaf, each) for leaf, each in known if leaf.covers(name)] or known
    chosen: dict[bytes, Credential] = {}
    for leaf, each in fitting:
        chosen.setdefault(leaf.key_kind, each)
    return tuple(chosen.values())


def gateway_server(
    contexts: TlsContexts,
    *credentials: Credential,
    alpn: tuple[str, ...] = (),
    client_roots_pem: str = "",
    require_client_certificate: bool = False,
    revocations_pem: str = "",
    anyone: bool = False,
    minimum_version: str = "TLSv1_2",
    maximum_version: str = "TLSv1_3",
    cipher_suites: tuple[str, ...] = (),
    ecdh_curves: tuple[str, ...] = (),
) -> ssl.SSLContext:
    """Return a server context with credentials, one for each type of key.

    Without client roots the mode is SIMPLE, with them OPTIONAL_MUTUAL or, if a certificate is required, MUTUAL.
    ``revocations_pem`` rejects revoked certificates. With ``anyone`` any client certificate is accepted, and the
    context is for one handshake.

    Raises:
        ConfigError: a credential, roots, lists, versions or suites cannot be used.
    """
    if require_client_certificate and not client_roots_pem and not anyone:
        raise ConfigError("client certificates are required, but there are no roots to verify them")
    settings = TlsSettings(alpn, minimum_version, maximum_version, cipher_suites, ecdh_curves)

    def build() -> ssl.SSLContext:
        context = new_context(settings, server=True)
        # Each ticket costs a tenth of a handshake. A client gets a new one with each connection, as from Go's servers.
        context.num_tickets = 1
        for credential in credentials:
            load_credential(context, credential)
        if client_roots_pem:
            load_roots(context, client_roots_pem, contexts.wall_clock)
        if client_roots_pem or anyone:
            context.verify_mode = ssl.CERT_REQUIRED if require_client_certificate else ssl.CERT_OPTIONAL
            forbid_resumption(context, server=True)
        return _with_checks(context, contexts, revocations_pem, anyone=anyone)

    if anyone:
        return build()
    key = ("server", credentials, client_roots_pem, require_client_certificate, revocations_pem, settings)
    return contexts.cached(key, build)


def mesh_server(
    contexts: TlsContexts,
    settings: TlsSettings,
    *,
    require_client_certificate: bool,
    revocations_pem: str,
    anyone: bool,
) -> ssl.SSLContext:
    """Return the context of ``TlsContexts.mesh_server`` with the additional settings of ``gateway_server``.

    It raises the errors of both.
    """
    identity = contexts.identity()
    mode = ssl.CERT_REQUIRED if require_client_certificate else ssl.CERT_OPTIONAL

    def build() -> ssl.SSLContext:
        context = mesh_context(identity, settings, server=True, mode=mode, wall_clock=contexts.wall_clock)
        return _with_checks(context, contexts, revocations_pem, anyone=anyone)

    return build() if anyone else contexts.cached(("mesh server", identity, mode, revocations_pem, settings), build)


def _with_checks(
    context: VerifyingSslContext, contexts: TlsContexts, revocations_pem: str, *, anyone: bool
) -> VerifyingSslContext:
    first_check = context.check_peer
    if anyone:
        from meshd.certs.tls.untrusted import trust_anyone

        context.check_peer, context.identify_peer = None, first_check
        trust_anyone(context)
    elif revocations_pem:
        from meshd.certs.x509.crl import Revocations, read_lists

        try:
            lists = Revocations(read_lists(revocations_pem))
        except IdentityError as error:
            raise ConfigError(f"the revocation lists for clients cannot be used: {error}") from error
        check_revocations = verify_times(contexts.wall_clock, lists)

        def check(tls: ssl.SSLObject) -> None:
            # The mesh's own checks also apply.
            if first_check is not None:
                first_check(tls)
            check_revocations(tls)

        context.check_peer = check
    return context
