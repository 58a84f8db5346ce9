"""The limits that ``--limit NAME=VALUE`` can set, and the default values for sidecars and gateways. Pure.

The names are the fields of ``HttpLimits``, ``ProxyLimits`` and ``DnsLimits``, with dashes.
``docs/reference/limits.md`` is generated from the same table.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any, Final

import attrs

from meshd.errors import ConfigError
from meshd.net.http.limits import HttpLimits
from meshd.proxy.limits import DnsLimits, ProxyLimits
from meshd.text import similar_names
from meshd.units import HOURS, MINUTES, SECONDS

FIELDS_WITH_FLAG: Final = frozenset({"drain_timeout"})
"""Fields with their own flag."""
SERVER_ONLY_FIELDS: Final = frozenset({"hostless"})
"""Fields that only other servers use."""
MIN_VALUES: Final = {
    "max_head": 1024,
    "max_headers": 8,
    "max_uri": 256,
    "max_response_head": 1024,
    "max_trailers": 64,
    "max_informational": 1,
    "max_chunk_line": 32,
    "max_chunk_extensions": 0,
    "requests_per_turn": 1,
    "h2_max_streams": 1,
    "h2_stream_window": 65_535,
    "h2_connection_window": 65_535,
    "h2_send_buffer": 16 * 1024,
    "h2_premature_resets": 1,
    "h2_idle_frames": 10,
    "connections": 1,
    "connections_per_listener": 1,
    "max_proxy_header": 128,
    "sniff_timeout": 0.01,
    "server_first_timeout": 0.01,
    "handshake_timeout": 0.01,
    "dns_refresh": 0.1,
    "dns_retry": 0.1,
    "destinations": 1,
    "tcp_half_close_timeout": 0.01,
    "tunnels": 1,
    "tunnel_connections": 1,
    "dns_questions": 1,
    "dns_connections": 1,
    "dns_timeout": 0.01,
    "dns_idle": 0.01,
}
"""The minimum values with which a proxy works. Other limits can be 0."""
MAX_VALUES: Final = {
    "h2_stream_window": 2**31 - 1,
    "h2_connection_window": 2**31 - 1,
    "h2_max_streams": 2**31 - 1,
    "tunnels": ProxyLimits().tunnels,
}
"""The maximum values of HTTP/2 (RFC 9113 section 6.5.2), and the tunnels that fit into a registration."""
SIZE_UNITS: Final = {"": 1, "k": 1024, "m": 1024**2, "g": 1024**3}
TIME_UNITS: Final = {"": 1.0, "ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


@attrs.frozen
class Limits:
    """All limits of a proxy."""

    http: HttpLimits = HttpLimits(stream_idle_timeout=1 * HOURS)
    proxy: ProxyLimits = ProxyLimits()
    dns: DnsLimits = DnsLimits()


SIDECAR: Final = Limits()
"""The defaults of a sidecar. Its clients belong to the mesh, and may keep silent streams for a long time."""
GATEWAY: Final = Limits(
    HttpLimits(stream_idle_timeout=1 * HOURS, send_timeout=5 * MINUTES, h2_max_streams=256),
    ProxyLimits(body_timeout=60 * SECONDS),
)
"""The defaults of a gateway. Its clients are not trusted."""


@attrs.frozen
class Setting:
    """One limit that a user has set."""

    name: str
    """The name of the field."""
    value: float


def fields() -> dict[str, attrs.Attribute[Any]]:
    """All fields that ``--limit`` can set, by name."""
    fields = (*attrs.fields(HttpLimits), *attrs.fields(ProxyLimits), *attrs.fields(DnsLimits))
    return {field.name: field for field in fields if field.name not in FIELDS_WITH_FLAG | SERVER_ONLY_FIELDS}


def parse(text: str) -> Setting:
    """Parse ``NAME=VALUE``.

    Raises:
        ConfigError: the text is not valid, there is no such limit, or the value is out of range.
    """
    written, equals, value = text.partition("=")
    name = written.strip().replace("-", "_")
    by_name = fields()
    if not equals:
        raise ConfigError(f"{text!r} is not a limit: expected NAME=VALUE, as in connections=1000")
    field = by_name.get(name)
    if field is None:
        similar = similar_names(name, by_name)
        hint = (
            f"did you mean {similar[0].replace('_', '-')}?" if similar else "docs/reference/limits.md lists all limits"
        )
        raise ConfigError(f"there is no limit {written!r}; {hint}")
    number = _parse_value(field, value.strip().lower())
    minimum, maximum = MIN_VALUES.get(name, 0), MAX_VALUES.get(name, 2**53)
    if number is None or not minimum <= number <= maximum:
        expected = {
            bool: "on or off",
            int: "a whole number, as in 500, 64k or 16m",
            float: "a duration, as in 90, 250ms or 5m",
        }
        at_least = f", at least {minimum}" if minimum else ""
        at_most = f", at most {maximum}" if number is not None and number > maximum else ""
        raise ConfigError(
            f"{written}: {value!r} is not valid; expected {expected[type(field.default)]}{at_least}{at_most}"
        )
    return Setting(name, number)


def _parse_value(field: attrs.Attribute[Any], text: str) -> float | None:
    if isinstance(field.default, bool):
        return {"on": 1, "true": 1, "off": 0, "false": 0}.get(text)
    units: dict[str, float] = dict(TIME_UNITS) if isinstance(field.default, float) else dict(SIZE_UNITS)
    match = re.fullmatch(r"([0-9]+(?:\.[0-9]+)?)(ms|[a-z]?)", text)
    if match is None or match[2] not in units:
        return None
    number = float(match[1]) * units[match[2]]
    return number if isinstance(field.default, float) else int(number) if number == int(number) else None


def with_settings(limits: Limits, settings: Iterable[Setting]) -> Limits:
    """The limits with these changes. If a name is given twice, the last value counts."""
    changed: dict[str, float] = {}
    for setting in settings:
        default = fields()[setting.name].default
        changed[setting.name] = bool(setting.value) if isinstance(default, bool) else setting.value

    def of(kind: type[attrs.AttrsInstance]) -> dict[str, Any]:
        return {name: value for name, value in changed.items() if name in attrs.fields_dict(kind)}

    return Limits(
        attrs.evolve(limits.http, **of(HttpLimits)),
        attrs.evolve(limits.proxy, **of(ProxyLimits)),
        attrs.evolve(limits.dns, **of(DnsLimits)),
    )
