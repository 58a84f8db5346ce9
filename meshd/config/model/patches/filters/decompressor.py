"""Translates Envoy's ``decompressor`` for responses with gzip. Pure.

Source: ``envoy/extensions/filters/http/decompressor/v3/decompressor.proto``.
"""

from __future__ import annotations

from typing import Final

from meshd.config.model.patches.effects import HttpTranslator
from meshd.config.model.patches.filters.compressor import is_enabled
from meshd.config.model.patches.filters.fields import FILTERS
from meshd.config.model.patches.values import Message
from meshd.protocol.snapshot.filters import ResponseDecompression

_GZIP: Final = "envoy.extensions.compression.gzip.decompressor.v3.Gzip"


def _read(config: Message) -> tuple[ResponseDecompression, ...]:
    config.message("decompressor_library").ignore("name")
    library = config.message("decompressor_library").typed()
    if library.type != _GZIP:
        config.refuse("decompressor_library", "with a library other than gzip")
    # These only define the sizes of Envoy's buffers.
    library.ignore("window_bits", "chunk_size")
    requests = config.message("request_direction_config")
    if is_enabled(requests.message("common_config"), "enabled"):
        config.refuse("request_direction_config", ", which must disable the decompression of requests")
    decompression = ResponseDecompression(requests.flag("advertise_accept_encoding", default=True))
    responses = config.message("response_direction_config").message("common_config")
    return (decompression,) if is_enabled(responses, "enabled") else ()


DECOMPRESSOR: Final = HttpTranslator(
    "envoy.filters.http.decompressor",
    (f"{FILTERS}.decompressor.v3.Decompressor",),
    _read,
    lambda filters, _site: filters,
    "responses with gzip",
)
