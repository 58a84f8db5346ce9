"""Translates Envoy's ``compressor`` into the compression of responses. Pure.

Source: ``envoy/extensions/filters/http/compressor/v3/compressor.proto``.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import attrs

from meshd.config.model.patches.effects import DISABLED, HttpTranslator, Site
from meshd.config.model.patches.filters.fields import FILTERS
from meshd.config.model.patches.values import Message
from meshd.protocol.snapshot.filters import Compression, ResponseCompression

MIN_BODY_SIZE: Final = 30
CONTENT_TYPES: Final = (
    *(f"text/{each}" for each in ("html", "plain", "css", "xml", "ecmascript", "jscript")),
    *(f"text/{prefix}{each}" for each in ("javascript", "js") for prefix in ("", "x-")),
    *(f"application/{prefix}{each}" for each in ("javascript", "json") for prefix in ("", "x-")),
    *(f"application/{each}" for each in ("ecmascript", "xml", "xhtml+xml")),
    "image/svg+xml",
)
"""Envoy's defaults, except gRPC-Web, which meshd never compresses."""
_LIBRARIES: Final = {
    "envoy.extensions.compression.gzip.compressor.v3.Gzip": "gzip",
    "envoy.extensions.compression.zstd.compressor.v3.Zstd": "zstd",
}
_TUNING: Final = ("memory_level", "window_bits", "compression_level", "compression_strategy", "strategy", "chunk_size")
"""These fields change the size of a compressed body, but not its content. meshd has its own values."""


@attrs.frozen
class _Settings:
    compression: ResponseCompression
    enabled: bool


@attrs.frozen
class _RouteSettings:
    enables: bool
    hide_accept_encoding: bool | None


def _read(config: Message) -> _Settings:
    config.message("compressor_library").ignore("name")
    library = config.message("compressor_library").typed()
    if library.type not in _LIBRARIES:
        config.refuse("compressor_library", "with a library other than gzip or zstd")
    library.ignore(*_TUNING)
    config.only_off("choose_first")
    requests = config.message("request_direction_config")
    if requests.present and is_enabled(requests.message("common_config"), "enabled"):
        config.refuse("request_direction_config", ", which compresses requests")
    requests.message("common_config").ignore("min_content_length", "content_type")
    if config.has("response_direction_config"):
        # Envoy then ignores the older fields.
        config.ignore("content_length", "content_type", "runtime_enabled")
        config.ignore("remove_accept_encoding_header", "disable_on_etag_header")
        config = config.message("response_direction_config")
        common, length, enabled = config.message("common_config"), "min_content_length", "enabled"
    else:
        common, length, enabled = config, "content_length", "runtime_enabled"
    types = tuple(each.strip().lower() for each in common.texts("content_type"))
    compression = ResponseCompression(
        "",
        Compression((_LIBRARIES[library.type],), types or CONTENT_TYPES, common.integer(length, MIN_BODY_SIZE)),
        hide_accept_encoding=config.flag("remove_accept_encoding_header"),
        skip_tagged=config.flag("disable_on_etag_header"),
    )
    return _Settings(compression, is_enabled(common, enabled))


def is_enabled(message: Message, name: str) -> bool:
    """A field with a ``RuntimeFeatureFlag``. meshd has no runtime values, so the default value applies."""
    message.message(name).ignore("runtime_key")
    return message.message(name).flag("default_value", default=True)


def _read_route(config: Message) -> _RouteSettings | str:
    if config.flag("disabled"):
        return DISABLED
    responses, name = config.message("overrides").message("response_direction_config"), "remove_accept_encoding_header"
    return _RouteSettings(responses.present, responses.flag(name) if responses.has(name) else None)


def _build(settings: _Settings, site: Site) -> Iterator[ResponseCompression]:
    route = site.route or _RouteSettings(enables=False, hide_accept_encoding=None)
    compression = attrs.evolve(settings.compression, resource=site.resource)
    if route.hide_accept_encoding is not None:
        compression = attrs.evolve(compression, hide_accept_encoding=route.hide_accept_encoding)
    if settings.enabled or route.enables:
        yield compression


COMPRESSOR: Final = HttpTranslator(
    "envoy.filters.http.compressor",
    (f"{FILTERS}.compressor.v3.Compressor",),
    _read,
    _build,
    "responses with gzip or zstd, at meshd's own compression level",
    (f"{FILTERS}.compressor.v3.CompressorPerRoute",),
    _read_route,
)
