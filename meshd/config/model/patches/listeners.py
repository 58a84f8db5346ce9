"""Translates the settings of listeners and TCP proxies, and the listener filter for the PROXY protocol. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.patches.effects import Change, Effect, SettingsTranslator, set_fields
from meshd.config.model.patches.values import Message, Untranslatable
from meshd.protocol.snapshot.listener import FilterChain, Listener, TcpProxy

DISABLED_TIMEOUT: Final = 10 * 365 * 86400.0
"""Seconds for a timeout that Envoy disables with 0, where 0 is the default of meshd."""
_PROXY_PROTOCOL: Final = ("ProxyProtocol", "proxy_protocol")
_BUILT_IN_FILTERS: Final = ("TlsInspector", "tls_inspector", "HttpInspector", "http_inspector")
"""meshd inspects connections whenever a filter chain needs it."""
_KEEPALIVE: Final = (1, 9)
_PROBES: Final = ((6, 4), (6, 5), (6, 6))
"""Linux's levels and numbers of SO_KEEPALIVE, and of TCP_KEEPIDLE, TCP_KEEPINTVL and TCP_KEEPCNT."""


def _read_listener_filter(value: Message) -> Iterator[Effect]:
    name, config = value.text("name"), value.typed()
    kind = (config.type or name).rpartition(".")[2]
    if kind in _PROXY_PROTOCOL:
        config.ignore("stat_prefix")
        yield Change(Listener, _with_proxy_protocol, (config.flag("allow_requests_without_proxy_protocol"),))
    elif kind not in _BUILT_IN_FILTERS:
        raise Untranslatable(value.path, f"the filter {name or config.type}")


def _with_proxy_protocol(listener: Listener, optional: bool) -> Listener:  # noqa: FBT001 - arguments of a Change
    # With two such filters, Envoy demands the header if one of them does.
    demanded = listener.proxy_protocol and not listener.proxy_protocol_optional
    return attrs.evolve(listener, proxy_protocol=True, proxy_protocol_optional=optional and not demanded)


def _read_listener(value: Message) -> Iterator[Effect]:
    for each in value.messages("listener_filters"):
        yield from _read_listener_filter(each)
    value.ignore("stat_prefix")
    if value.has("listener_filters_timeout"):
        value.only("continue_on_listener_filters_timeout", True)  # noqa: FBT003 - a value of the field
        yield set_fields(Listener, detection_timeout=value.duration("listener_filters_timeout") or DISABLED_TIMEOUT)
    if limit := value.integer("per_connection_buffer_limit_bytes"):
        yield Change(Listener, _with_buffer_limit, (limit,))
    options = dict(map(_socket_option, value.messages("socket_options")))
    if options.get(_KEEPALIVE, 1) == 0:
        value.refuse("socket_options", "without keep-alive")
    if any(probes := tuple(options.get(each, 0) for each in _PROBES)):
        yield set_fields(Listener, keepalive=probes)


def _socket_option(option: Message) -> tuple[tuple[int, int], int]:
    option.ignore("description", "state")
    number = (option.integer("level"), option.integer("name"))
    if number != _KEEPALIVE and number not in _PROBES:
        option.refuse("name", "with a socket option other than keep-alive")
    return number, option.integer("int_value")


def _with_buffer_limit(listener: Listener, limit: int) -> Listener:
    def limited(chain: FilterChain) -> FilterChain:
        return attrs.evolve(chain, http=chain.http and attrs.evolve(chain.http, buffer_limit=limit))

    return listener.map_chains(limited)


def _read_tcp_proxy(config: Message) -> Iterator[Effect]:
    config.ignore("stat_prefix")
    if config.has("idle_timeout"):
        yield set_fields(TcpProxy, idle_timeout=config.duration("idle_timeout") or DISABLED_TIMEOUT)


LISTENER_FILTER: Final = SettingsTranslator(
    _read_listener_filter,
    "`proxy_protocol` with `allow_requests_without_proxy_protocol`; `tls_inspector` and `http_inspector` are built in",
)
LISTENER: Final = SettingsTranslator(
    _read_listener,
    "`listener_filters`, `listener_filters_timeout`, `socket_options` for keep-alive, "
    "`per_connection_buffer_limit_bytes` (the largest body for a retry or a script)",
)
TCP_PROXY: Final = SettingsTranslator(_read_tcp_proxy, "`idle_timeout`")
