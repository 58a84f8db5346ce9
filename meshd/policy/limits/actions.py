"""Creates the descriptors of a request from Envoy's rate limit actions. Pure.

Source: ``RateLimit.Action`` in ``envoy/config/route/v3/route_components.proto``.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from ipaddress import ip_address, ip_network
from urllib.parse import unquote_to_bytes

from meshd.policy.authz.attributes import remote_ip
from meshd.policy.matchers import compile_conditions
from meshd.policy.metadata import metadata_value
from meshd.protocol.snapshot.filters import ActionSource, RateLimitAction
from meshd.protocol.snapshot.matching import headers_for, query_value
from meshd.protocol.snapshot.route import Forward
from meshd.request.exchange import Exchange

Entries = list[tuple[str, str]]
"""Keys with their values, in the configured order."""
ReadValue = Callable[[Exchange], str | None]


class ActionDescriptor:
    """One compiled list of actions.

    Raises (when created):
        ConfigError: a regular expression is not valid RE2.
    """

    __slots__ = ("_actions",)

    def __init__(self, actions: tuple[RateLimitAction, ...]) -> None:
        self._actions = tuple((each, _reader(each)) for each in actions)

    def read(self, exchange: Exchange) -> Entries:
        """The entries for a request; empty if a required value is missing, or if the route does not forward."""
        if exchange.route is None or not isinstance(exchange.route.action, Forward):
            return []
        entries = []
        for action, read in self._actions:
            value = read(exchange)
            if value is not None:
                entries.append((action.key, value))
            elif not action.optional:
                return []
        return entries


def _reader(action: RateLimitAction) -> ReadValue:
    match action.source:
        case ActionSource.HEADER:
            name, headers = action.path[0].encode(), headers_for(action.path[0])
            return lambda exchange: next(map(_text, headers(exchange.request).get_all(name)), None)
        case ActionSource.PARAMETER:
            return lambda exchange: _parameter(exchange, action.path[0])
        case ActionSource.ADDRESS:
            return lambda exchange: _address(exchange, action.prefix_lengths)
        case ActionSource.METADATA:
            return lambda exchange: _metadata(exchange, action)
    holds = None if action.match is None else compile_conditions(action.match)
    return lambda exchange: action.value if (holds is None or bool(holds(exchange.request))) != action.invert else None


def _text(value: bytes) -> str:
    return value.decode("utf-8", "replace")


def _parameter(exchange: Exchange, name: str) -> str | None:
    value = query_value(exchange.request.query, name.encode())
    return None if value is None else _text(unquote_to_bytes(value))


def _address(exchange: Exchange, prefix_lengths: tuple[int, int] | None) -> str | None:
    try:
        address = ip_address(remote_ip(exchange))
    except ValueError:
        return None
    if prefix_lengths is None:
        return str(address)
    return str(ip_network((address, prefix_lengths[address.version == 6]), strict=False))


def _metadata(exchange: Exchange, action: RateLimitAction) -> str | None:
    value = metadata_value(exchange, action.path)
    return (value if isinstance(value, str) else "") or action.value or None


def describe_entries(entries: Entries) -> str:
    """The entries as one text, which differs for different entries."""
    return ", ".join(f"{key} {json.dumps(value)}" for key, value in entries)
