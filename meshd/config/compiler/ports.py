"""Listeners that cannot bind to their port because another listener uses it. Pure.

If a proxy cannot bind one address, it rejects the whole snapshot. So this module omits listeners with known
conflicts: ports that the proxy itself uses, and addresses that another listener already has. Validation warns about
the former (``MD0081``).
"""

from __future__ import annotations

from collections.abc import Iterable

from meshd.config.model.proxy import PROXY_PORTS
from meshd.protocol.snapshot import names
from meshd.protocol.snapshot.listener import Listener

WILDCARD_ADDRESSES = frozenset({"", "0.0.0.0", "::"})  # noqa: S104 - compared, not bound
BUILTIN_LISTENERS = frozenset({names.VIRTUAL_INBOUND, names.VIRTUAL_OUTBOUND})
"""Listeners that stay, whatever other listener has the same address."""


def bindable_listeners(listeners: Iterable[Listener]) -> tuple[Listener, ...]:
    """The listeners without those that cannot be bound; of two with the same address, the first one by name stays."""
    bindable: list[Listener] = []
    taken: dict[int, set[str]] = {}
    for listener in sorted(listeners, key=lambda each: (each.name not in BUILTIN_LISTENERS, each.name)):
        if listener.bound:
            is_builtin = listener.name in BUILTIN_LISTENERS
            hosts = taken.setdefault(listener.port, set())
            if not is_builtin and (listener.port in PROXY_PORTS or _has_conflict(listener.host, hosts)):
                continue
            hosts.add(listener.host)
        bindable.append(listener)
    return tuple(bindable)


def _has_conflict(host: str, taken: set[str]) -> bool:
    """Whether the sockets of a host conflict with the existing ones."""
    return bool(taken) and (host in taken or host in WILDCARD_ADDRESSES or not WILDCARD_ADDRESSES.isdisjoint(taken))
