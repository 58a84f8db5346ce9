"""Combines the settings of ProxyConfig with the flags of a proxy. A flag has priority. Pure."""

from __future__ import annotations

from typing import Any

import attrs

from meshd.app.settings import ProxySettings
from meshd.protocol.snapshot.listener import FilterChain, HttpOverrides, Listener
from meshd.protocol.snapshot.root import ProcessSettings, Snapshot


def with_flags(snapshot: Snapshot, settings: ProxySettings) -> Snapshot:
    """The snapshot without the settings that have a flag, and with the other limits in its filter chains."""
    process = snapshot.process
    assert process is not None
    if settings.drain_timeout is not None:
        snapshot = attrs.evolve(snapshot, process=ProcessSettings())
    flags = {each.name for each in settings.limits}
    limits = {name: value for name, value in _given(process.limits).items() if name not in flags}
    if not limits:
        return snapshot

    def limited(chain: FilterChain) -> FilterChain:
        if chain.http is None:
            return chain
        # An EnvoyFilter is more specific than the settings of the mesh.
        overrides = HttpOverrides(**(limits | _given(chain.http.limits)))
        idle = chain.http.stream_idle_timeout or overrides.stream_idle_timeout or 0.0
        return attrs.evolve(chain, http=attrs.evolve(chain.http, limits=overrides, stream_idle_timeout=idle))

    def changed(listener: Listener) -> Listener:
        default = listener.default_chain and limited(listener.default_chain)
        return attrs.evolve(listener, chains=tuple(map(limited, listener.chains)), default_chain=default)

    return attrs.evolve(snapshot, listeners=tuple(map(changed, snapshot.listeners)))


def _given(limits: HttpOverrides | None) -> dict[str, Any]:
    return {} if limits is None else {name: value for name, value in attrs.asdict(limits).items() if value is not None}
