"""Collects what the connected proxies should serve and what they report, for ``control/api/served_certs.py``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import partial

import trio

from meshd.config.model.secrets import split_secret_name
from meshd.control.api.context import ApiContext
from meshd.control.api.served_certs import ServingProxy
from meshd.control.registry.status import Node, absence_reason


def serving_proxies(context: ApiContext, nodes: Iterable[Node]) -> Iterator[ServingProxy]:
    """Yield those of the proxies that are connected, and have certificates for clients outside the mesh."""
    now, ttl = trio.current_time(), context.nodes.limits.ttl
    for node in nodes:
        # A proxy without a configuration serves nothing, and has a line of its own.
        is_serving = node.status is not None and node.status.applied and not absence_reason(node, now, ttl)
        published = context.publisher.usable(node.scope) if is_serving else None
        if published is not None and published.servers:
            namespace = node.workload.namespace
            yield ServingProxy(
                node.full_name,
                published.servers,
                partial(context.secrets, node.scope),
                partial(_secret_name, namespace),
                node.certificates.rows,
                namespace=namespace,
                delivered=frozenset(published.secrets),
            )


def _secret_name(namespace: str, name: str) -> str:
    """Return the namespace and name of a Secret for operators."""
    return "/".join(split_secret_name(name, namespace) or (name,))
