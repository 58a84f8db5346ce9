"""An SSL context with checks that OpenSSL cannot do.

The class has a module of its own, because mypyc cannot compile a subclass of ``ssl.SSLContext``.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import cached_property
from typing import Any
from weakref import WeakKeyDictionary

from meshd.caches import put_newest
from meshd.internals.tls_chain import has_chains, verified_certificates
from meshd.net.abc import TlsInfo
from meshd.net.sniffing import SniffResult

NO_CHECK_TIME = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME. The module ``ssl`` has no name for it."""
MAX_CACHED_PEERS = 64
"""For each context. A peer needs about 5 KiB."""
MAX_CLIENT_CHAINS = 20_480
"""For each context; as many as OpenSSL keeps sessions of TLS 1.2. A chain needs about 1 KiB without its issuers."""


LocalHandshakes = WeakKeyDictionary[ssl.SSLContext, dict[ssl.SSLContext, ssl.SSLObject]]
"""One sidecar's side of its handshakes in memory (``net/local/tls.py``), by the peer's context and then by its own.

A context must not hold them, because the garbage collector does not see the reference from an ``SSLObject`` back to it.
"""


class ResumableSslObject(ssl.SSLObject):
    """An ``SSLObject`` that also has the client's chain after a resumed handshake."""

    resumed_chain: tuple[bytes, ...] = ()


def resumed_chain(tls: object) -> tuple[bytes, ...]:
    """The chain of a resumed session, leaf first, in DER. Empty after a full handshake, or if it is unknown."""
    return tls.resumed_chain if isinstance(tls, ResumableSslObject) else ()


class VerifyingSslContext(ssl.SSLContext):
    """A context with an additional check for all its handshakes.

    It is for checks that OpenSSL cannot do: OpenSSL uses only the machine's clock, and meshd passes its own
    (``certs/tls/contexts.py``).
    """

    sslobject_class = ResumableSslObject

    check_peer: Callable[[ssl.SSLObject], None] | None = None
    """Checks a finished handshake. Raises IdentityError."""
    identify_peer: Callable[[ssl.SSLObject], None] | None = None
    """The same for listeners that accept all clients. A client that fails this check has no identity."""
    roots_pem = ""
    chain_pem = ""
    """The trusted roots and the context's own certificates, for ``certs/tls/chains.py``."""

    @cached_property
    def _client_chains(self) -> dict[bytes, tuple[bytes, ...]]:
        """The last verified chain of each client certificate."""
        return {}

    @cached_property
    def _issuers(self) -> dict[tuple[bytes, ...], tuple[bytes, ...]]:
        """One copy of the certificates above the leaf, which are the same for most clients."""
        return {}

    def follow_client(self, tls: ssl.SSLObject) -> None:
        """Keep a client's chain after a full handshake, or restore it after a resumed one.

        With TLS 1.2, clients can resume by session ID, even those that ``check_peer`` has refused. ``ssl`` cannot
        switch this off, and reports only the leaf of such a session.
        """
        if self.check_peer is None or tls.version() != "TLSv1.2" or not has_chains():
            return
        leaf = tls.getpeercert(binary_form=True)
        if leaf is None:
            return
        if not tls.session_reused:
            issuers = tuple(verified_certificates(tls) or ())[1:]
            issuers = self._issuers.get(issuers) or put_newest(self._issuers, issuers, issuers, MAX_CACHED_PEERS)
            put_newest(self._client_chains, leaf, (leaf, *issuers), MAX_CLIENT_CHAINS)
        elif isinstance(tls, ResumableSslObject):
            tls.resumed_chain = self._client_chains.get(leaf, ())

    # These caches save only the decoding. They hold no verdict, so each handshake runs all checks. They belong to a
    # context, because one that does not verify its peers decodes nothing.

    @cached_property
    def decoded_certificates(self) -> dict[bytes, Any]:
        """The results of ``getpeercert`` by the certificate's DER."""
        return {}

    @cached_property
    def tls_infos(self) -> dict[tuple[object, ...], TlsInfo]:
        """The descriptions of connections with peers of the mesh."""
        return {}

    @cached_property
    def local_hellos(self) -> dict[str, SniffResult]:
        """The content of this client's ClientHello, by server name (``net/local/tls.py``)."""
        return {}


def decode_peer(tls: ssl.SSLObject, der: bytes) -> Any:
    """The same as ``tls.getpeercert()`` for a peer with this certificate. The caller must not change the result."""
    context = tls.context
    if not der or not isinstance(context, VerifyingSslContext):
        return tls.getpeercert()
    cache = context.decoded_certificates
    return cache.get(der) or put_newest(cache, der, tls.getpeercert(), MAX_CACHED_PEERS)
