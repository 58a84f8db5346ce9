"""Translates changes of the clusters that the mesh already has. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import attrs

from meshd.config.model.patches.effects import Change, Effect, SettingsTranslator, set_fields
from meshd.config.model.patches.listeners import DISABLED_TIMEOUT
from meshd.config.model.patches.manager import read_header_case
from meshd.config.model.patches.values import Message
from meshd.protocol.snapshot.cluster import Balancing, Cluster

_HTTP_OPTIONS: Final = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"
_KEEPALIVE_FIELDS: Final = ("keepalive_time", "keepalive_interval", "keepalive_probes")


def _read(value: Message) -> Iterator[Effect]:
    # This only limits memory: both proxies stop reading when a buffer is full.
    value.ignore("per_connection_buffer_limit_bytes")
    if seconds := value.duration("connect_timeout"):
        yield _limits_change(connect_timeout=seconds)
    if maximum := value.integer("max_requests_per_connection"):
        yield _limits_change(max_requests_per_connection=maximum)
    if seconds := value.duration("dns_refresh_rate"):
        yield set_fields(Cluster, dns_refresh=seconds)
    if policy := value.choice("lb_policy", tuple(Balancing)):
        yield set_fields(Cluster, balancing=Balancing(policy), hashing=None, utilization=None)
    keepalive = value.message("upstream_connection_options").message("tcp_keepalive")
    if any(settings := tuple(keepalive.integer(each) for each in _KEEPALIVE_FIELDS)):
        yield Change(Cluster, _with_keepalive, settings)
    yield from _read_common_options(value.message("common_http_protocol_options"))
    read_header_case(value.message("http_protocol_options"))
    if value.has("http2_protocol_options"):
        yield set_fields(Cluster, http2=True, client_protocol=False)
        yield from _read_http2_options(value.message("http2_protocol_options"))
    for entry in value.mapping("typed_extension_protocol_options").values():
        options = entry.unpacked()
        if options.type != _HTTP_OPTIONS:
            value.refuse("typed_extension_protocol_options", f"with the type {options.type}")
        yield from _read_http_options(options)


def _read_http_options(options: Message) -> Iterator[Effect]:
    yield from _read_common_options(options.message("common_http_protocol_options"))
    uses_client = options.has("use_downstream_protocol_config")
    versions = options.message("use_downstream_protocol_config" if uses_client else "explicit_http_config")
    if versions.present:
        yield set_fields(
            Cluster, http2=not uses_client and versions.has("http2_protocol_options"), client_protocol=uses_client
        )
    read_header_case(versions.message("http_protocol_options"))
    yield from _read_http2_options(versions.message("http2_protocol_options"))


def _read_common_options(options: Message) -> Iterator[Effect]:
    if options.has("idle_timeout"):
        yield _limits_change(idle_timeout=options.duration("idle_timeout") or DISABLED_TIMEOUT)
    if options.has("max_connection_duration"):
        yield _limits_change(max_connection_duration=options.duration("max_connection_duration"))
    if maximum := options.integer("max_requests_per_connection"):
        yield _limits_change(max_requests_per_connection=maximum)


def _read_http2_options(options: Message) -> Iterator[Effect]:
    if maximum := options.integer("max_concurrent_streams"):
        yield _limits_change(max_concurrent_streams=maximum)
    pings = options.message("connection_keepalive")
    interval, timeout = pings.duration("interval"), pings.duration("timeout")
    if interval and not timeout:
        options.refuse("connection_keepalive", "without a timeout")
    if interval:
        yield set_fields(Cluster, pings=(interval, timeout))


def _limits_change(**fields: float) -> Change:
    return Change(Cluster, _with_limits, tuple(fields.items()))


def _with_limits(cluster: Cluster, *fields: tuple[str, Any]) -> Cluster:
    return attrs.evolve(cluster, limits=attrs.evolve(cluster.limits, **dict(fields)))


def _with_keepalive(cluster: Cluster, after: int, interval: int, probes: int) -> Cluster:
    current = cluster.keepalive
    return attrs.evolve(cluster, keepalive=(after or current[0], interval or current[1], probes or current[2]))


CLUSTER: Final = SettingsTranslator(
    _read,
    "`connect_timeout`, `lb_policy`, `dns_refresh_rate`, `tcp_keepalive`, the version of HTTP, `idle_timeout`, "
    "`max_connection_duration`, `max_requests_per_connection`, `max_concurrent_streams`, `connection_keepalive`, "
    "`preserve_case`",
)
