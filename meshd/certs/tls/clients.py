"""The TLS settings for the clients of external services (``net/clients``)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Protocol, cast

from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.peers import verify_spiffe
from meshd.certs.tls.system import read_roots_file
from meshd.net.abc import Network, Resolver
from meshd.net.clients.http import ClientContext
from meshd.net.clients.service import Trust
from meshd.net.forward_proxy import ForwardProxy
from meshd.net.http.client import ClientTls
from meshd.net.timers import Timers


class Dependencies(Protocol):
    """The parts of a process or of a proxy that a client uses."""

    @property
    def network(self) -> Network: ...
    @property
    def resolver(self) -> Resolver: ...
    @property
    def timers(self) -> Timers: ...
    @property
    def forward_proxy(self) -> ForwardProxy: ...
    @property
    def rng(self) -> object:
        """A ``Random``. The filters of a proxy know it by a smaller protocol."""
        ...

    @property
    def wall_clock(self) -> Callable[[], float]: ...


def client_context(deps: Dependencies) -> ClientContext:
    """Return the context for clients of external services."""
    rng = cast("Random", deps.rng)
    return ClientContext(deps.network, deps.resolver, deps.timers, rng, deps.wall_clock, client_tls, deps.forward_proxy)


def client_tls(trust: Trust, alpn: tuple[str, ...], wall_clock: Callable[[], float]) -> Callable[[], ClientTls]:
    """The ``TlsFactory``. The returned function raises ``ConfigError`` for unusable roots or credentials."""
    # External services do not get the certificate of the workload, unless the configuration gives it as a credential.
    contexts = TlsContexts(SimpleNamespace(current=None), wall_clock=wall_clock)
    credential = Credential(trust.credential.chain_pem, trust.credential.key_pem) if trust.credential else None

    def settings() -> ClientTls:
        context = contexts.web_client(
            alpn=alpn,
            roots_pem=read_roots_file(trust.roots) if isinstance(trust.roots, Path) else trust.roots,
            credential=credential,
            verify_host=not trust.spiffe_id,
        )
        return ClientTls(context, verify_spiffe(ids=(trust.spiffe_id,)) if trust.spiffe_id else None)

    return settings
