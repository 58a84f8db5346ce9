"""An SSL context with checks that OpenSSL cannot do.

The class has a module of its own, because mypyc cannot compile a subclass of ``ssl.SSLContext``.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable

NO_CHECK_TIME = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME. The module ``ssl`` has no name for it."""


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
