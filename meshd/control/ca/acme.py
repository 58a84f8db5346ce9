"""The certificates of gateways that the control plane orders itself, as its other parts use them."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import attrs

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.messages.proxy import SecretResponse
from meshd.protocol.snapshot.encoder import Half


@attrs.define(eq=False)
class OrderedCertificates:
    """By default there are none. With ``--acme``, the control plane's mode sets the functions before it starts."""

    add: Callable[[Half, ProxyAttributes], Half] = lambda half, _scope: half
    """Adds them to a proxy's own part of its configuration."""
    secret: Callable[[str], SecretResponse | None] = lambda _name: None
    """Returns a certificate by its name in the configuration."""
    rows: Callable[[], Sequence[Mapping[str, str]]] = tuple
    """Returns one row for each host, for operators."""
