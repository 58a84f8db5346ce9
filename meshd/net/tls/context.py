"""An SSL context with checks that OpenSSL cannot do.

The class has a module of its own, because mypyc cannot compile a subclass of ``ssl.SSLContext``.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import cached_property
from typing import Any

from meshd.caches import put_newest
from meshd.net.abc import TlsInfo

NO_CHECK_TIME = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME. The module ``ssl`` has no name for it."""
MAX_CACHED_PEERS = 64
"""For each context. A peer needs about 5 KiB."""


class VerifyingSslContext(ssl.SSLContext):
    """A context with an additional check for all its handshakes.

    It is for checks that OpenSSL cannot do: OpenSSL uses only the machine's clock, and meshd passes its own
    (``certs/tls/contexts.py``).
    """

    check_peer: Callable[[ssl.SSLObject], None] | None = None
    """Checks a finished handshake. Raises IdentityError."""
    identify_peer: Callable[[ssl.SSLObject], None] | None = None
    """The same for listeners that accept all clients. A client that fails this check has no identity."""
    roots_pem = ""
    chain_pem = ""
    """The trusted roots and the context's own certificates, for ``certs/tls/chains.py``."""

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


def decode_peer(tls: ssl.SSLObject, der: bytes) -> Any:
    """The same as ``tls.getpeercert()`` for a peer with this certificate. The caller must not change the result."""
    context = tls.context
    if not der or not isinstance(context, VerifyingSslContext):
        return tls.getpeercert()
    cache = context.decoded_certificates
    return cache.get(der) or put_newest(cache, der, tls.getpeercert(), MAX_CACHED_PEERS)
