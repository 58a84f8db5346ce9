"""Skips the cases that docs/reference/internals.md lists as impossible with ``MESHD_NO_INTERNALS``.

``tests/certs/tls/test_chains.py`` tests what meshd does instead.
"""

from __future__ import annotations

import pytest

from meshd.internals import tls_chain, tls_messages

needs_chains = pytest.mark.skipif(not tls_chain.has_chains(), reason="the internal tls_chain is off")
needs_messages = pytest.mark.skipif(not tls_messages.INTERNAL.is_active, reason="the internal tls_messages is off")


def with_chains(names, needing):
    """The names of cases, of which one needs the peer's chain."""
    return [pytest.param(name, marks=needs_chains) if name == needing else name for name in names]
