"""The settings for a whole proxy. If it also has a flag for one of them, the proxy decides between the two. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from meshd.config.kinds.mesh.config import MeshConfig
from meshd.config.kinds.mesh.proxy_config import ConnectionSettings
from meshd.protocol.snapshot.listener import HttpOverrides
from meshd.protocol.snapshot.root import ProcessSettings
from meshd.protocol.snapshot.variables import CERTIFICATE_TTL, GATEWAY_PREFIX, SIDECAR_PREFIX, is_live

MIN_WINDOW_SIZE = 65_535
"""RFC 9113 section 6.9.2."""


def process_settings(mesh_config: MeshConfig, *, is_gateway: bool) -> ProcessSettings | None:
    """None if the configuration has no such setting."""
    config = mesh_config.defaultConfig
    reuses_tcp = mesh_config.tcpConnectionReuse
    if reuses_tcp is None:
        reuses_tcp = True
    settings = ProcessSettings(
        _seconds(config.terminationDrainDuration),
        _seconds(config.drainDuration),
        _limits(config.connectionSettings),
        reuses_tcp=reuses_tcp,
        variables=_variables(config.proxyMetadata, GATEWAY_PREFIX if is_gateway else SIDECAR_PREFIX),
    )
    return None if settings == ProcessSettings() else settings


def _variables(metadata: Mapping[str, str], prefix: str) -> tuple[tuple[str, str], ...]:
    names = (name for name in sorted(metadata) if name.startswith(prefix) or name == CERTIFICATE_TTL)
    return tuple((name, metadata[name] if is_live(name) else "") for name in names)


def _seconds(duration: float | None) -> float | None:
    return None if duration is None else max(0.0, float(duration))


def _at_least(minimum: int, value: int | None) -> int | None:
    return None if value is None else max(minimum, value)


def _limits(settings: ConnectionSettings | None) -> HttpOverrides | None:
    if settings is None:
        return None
    limits = HttpOverrides(
        header_timeout=_seconds(settings.httpRequestHeadersTimeout),
        idle_timeout=_seconds(settings.httpIdleTimeout),
        stream_idle_timeout=_seconds(settings.httpStreamIdleTimeout),
        connection_age=_seconds(settings.httpMaxConnectionDuration),
        h2_max_streams=_at_least(1, settings.httpMaxConcurrentStreams),
        h2_stream_window=_at_least(MIN_WINDOW_SIZE, settings.http2InitialStreamWindowSize),
        h2_connection_window=_at_least(MIN_WINDOW_SIZE, settings.http2InitialConnectionWindowSize),
    )
    return None if limits == HttpOverrides() else limits
