"""Translates the settings of Envoy's HTTP connection manager. Pure.

Istio merges messages as Protocol Buffers do: ``false``, 0 and the first member of an enumeration change nothing,
except in durations. So these values have no effect here either.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import attrs

from meshd.config.model.patches.effects import Change, Effect, SettingsTranslator, set_fields
from meshd.config.model.patches.upgrades import read_upgrades
from meshd.config.model.patches.values import Message
from meshd.policy.headers.edits import check_operations
from meshd.protocol.snapshot.envoy import CLIENT_CERT_MODES
from meshd.protocol.snapshot.listener import HttpManager, HttpOverrides
from meshd.protocol.snapshot.matches import HeaderOperations
from meshd.units import KIB

_FORWARDING: Final = {**CLIENT_CERT_MODES, "SANITIZE": ""}
_SERVER_HEADER: Final = {"OVERWRITE": "", "APPEND_IF_ABSENT": "if_absent", "PASS_THROUGH": "keep"}
_NORMALIZATIONS: Final = ("NONE", "BASE", "MERGE_SLASHES", "DECODE_AND_MERGE_SLASHES")
"""Each one includes those before it."""
_PRESERVE_CASE: Final = "PreserveCaseFormatterConfig"
_WINDOWS: Final = {"minimum": 65535, "maximum": 2**31 - 1}
"""The sizes of HTTP/2 windows that Envoy accepts."""


def _read(config: Message) -> Iterator[Effect]:
    config.ignore("stat_prefix")
    # meshd always does these.
    config.ignore("strip_trailing_host_dot", "generate_request_id")
    config.only_off("skip_xff_append", "strip_any_host_port", "always_set_request_id_in_response")
    if config.has("request_timeout"):
        yield set_fields(HttpManager, request_timeout=config.duration("request_timeout"))
    http1 = config.message("http_protocol_options")
    read_header_case(http1)
    server_name = config.text("server_name")
    check_operations(HeaderOperations(set=(("server", server_name.replace("%", "%%")),)), request=False)
    fields = {
        "use_remote_address": config.flag("use_remote_address"),
        "trusted_hops": config.integer("xff_num_trusted_hops"),
        "forward_client_cert": _FORWARDING[config.choice("forward_client_cert_details", _FORWARDING, "SANITIZE")],
        "keeps_request_id": config.flag("preserve_external_request_id"),
        "accept_http_10": http1.flag("accept_http_10"),
        "server_name": server_name,
        "server_header": _SERVER_HEADER[config.choice("server_header_transformation", _SERVER_HEADER, "OVERWRITE")],
    }
    yield set_fields(HttpManager, **{name: value for name, value in fields.items() if value})
    if config.has("stream_idle_timeout"):
        yield set_fields(HttpManager, stream_idle_timeout=config.duration("stream_idle_timeout"))
    if limits := tuple(_limits(config)):
        yield Change(HttpManager, _with_limits, limits)
    if level := _normalization(config):
        yield Change(HttpManager, _with_normalization, (level,))
    yield from read_upgrades(config, HttpManager)


def read_header_case(http1: Message) -> None:
    """Accept the formatter that keeps the case of header names, because meshd always keeps it."""
    formatter = http1.message("header_key_format").message("stateful_formatter")
    formatter.ignore("name")
    if formatter.present and not formatter.typed().type.endswith(_PRESERVE_CASE):
        formatter.refuse("typed_config", "with a formatter other than preserve_case")


def _limits(config: Message) -> Iterator[tuple[str, Any]]:
    common, http2 = config.message("common_http_protocol_options"), config.message("http2_protocol_options")
    for message, name, limit_name in (
        (config, "stream_idle_timeout", "stream_idle_timeout"),
        (config, "request_headers_timeout", "header_timeout"),
        (common, "idle_timeout", "idle_timeout"),
        (common, "max_connection_duration", "connection_age"),
    ):
        if message.has(name):
            yield limit_name, message.duration(name)
    underscores = common.choice("headers_with_underscores_action", ("REJECT_REQUEST",), "ALLOW")
    sizes = {
        "max_head": config.integer("max_request_headers_kb", maximum=8192) * KIB,
        "max_headers": common.integer("max_headers_count"),
        "max_requests": common.integer("max_requests_per_connection"),
        "h2_max_streams": http2.integer("max_concurrent_streams", maximum=2**31 - 1),
        "h2_stream_window": http2.integer("initial_stream_window_size", **_WINDOWS),
        "h2_connection_window": http2.integer("initial_connection_window_size", **_WINDOWS),
    }
    yield from ((name, value) for name, value in sizes.items() if value)
    if underscores != "ALLOW":
        yield "underscores", False


def _with_limits(http: HttpManager, *limits: tuple[str, Any]) -> HttpManager:
    return attrs.evolve(http, limits=attrs.evolve(http.limits or HttpOverrides(), **dict(limits)))


def _normalization(config: Message) -> int:
    """An index into ``_NORMALIZATIONS``."""
    escaped = config.choice("path_with_escaped_slashes_action", ("UNESCAPE_AND_FORWARD",))
    normalizes, merges = config.flag("normalize_path"), config.flag("merge_slashes")
    if escaped and not merges:
        config.refuse("path_with_escaped_slashes_action", "without merge_slashes")
    return 3 if escaped else 2 if merges else int(normalizes)


def _with_normalization(http: HttpManager, level: int) -> HttpManager:
    level = max(level, _NORMALIZATIONS.index(http.path_normalization))
    return attrs.evolve(http, path_normalization=_NORMALIZATIONS[level])


MANAGER: Final = SettingsTranslator(
    _read,
    "`xff_num_trusted_hops`, `use_remote_address`, `forward_client_cert_details`, `preserve_external_request_id`, "
    "`server_name`, `server_header_transformation`, `max_request_headers_kb`, `stream_idle_timeout`, "
    "`request_timeout`, `request_headers_timeout`, `normalize_path`, `merge_slashes`; "
    "`idle_timeout`, `max_connection_duration`, `max_headers_count`, `max_requests_per_connection`, refusal of "
    "underscores; `accept_http_10`, `preserve_case`, `upgrade_configs`; the streams and windows of HTTP/2",
)
