"""Translates Envoy's ``grpc_web``, which has no settings. Pure."""

from __future__ import annotations

from typing import Final

from meshd.config.model.patches.effects import HttpTranslator
from meshd.config.model.patches.filters.fields import FILTERS
from meshd.protocol.snapshot.filters import GrpcWeb

GRPC_WEB: Final = HttpTranslator(
    "envoy.filters.http.grpc_web",
    (f"{FILTERS}.grpc_web.v3.GrpcWeb",),
    lambda _config: None,
    lambda _settings, _site: (GrpcWeb(),),
    "binary and text calls",
)
