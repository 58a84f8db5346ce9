"""Istio's environment variables for scraping with mutual TLS, which injection passes to a proxy. Pure.

Source: Istio's task "Securing Prometheus Scraping", and ``OutputKeyCertToDir`` of its node agent.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

import attrs

from meshd.errors import ConfigError

OUTPUT_CERTS: Final = "OUTPUT_CERTS"
LOCALHOST_ONLY: Final = "METRICS_LOCALHOST_ACCESS_ONLY"
SECURE_PORT: Final = "ENVOY_SECURE_METRICS_PORT"
SECURE_MERGED_PORT: Final = "ENVOY_SECURE_MERGED_METRICS_PORT"
SCRAPING_VARIABLES: Final = (OUTPUT_CERTS, LOCALHOST_ONLY, SECURE_PORT, SECURE_MERGED_PORT)


@attrs.frozen
class ScrapingSettings:
    """Who reads the metrics of a proxy, and where a scraper beside it finds a certificate."""

    localhost_only: bool = False
    secure_port: int = 0
    secure_merged_port: int = 0
    certificate_directory: str = ""
    is_in_pod: bool = False
    """Containers of a pod have different users, and the pod decides which of them mount the directory."""


def scraping_settings(variables: Mapping[str, str]) -> ScrapingSettings:
    """Read the variables.

    Raises:
        ConfigError: a value is invalid.
    """
    text = variables.get(LOCALHOST_ONLY, "").lower()
    localhost_only = text in {"1", "t", "true"}
    if not localhost_only and text not in {"", "0", "f", "false"}:
        raise ConfigError(f"{LOCALHOST_ONLY} is {text[:40]!r}: write true or false")
    port, merged_port = _port(variables, SECURE_PORT), _port(variables, SECURE_MERGED_PORT)
    if port and port == merged_port:
        raise ConfigError(f"{SECURE_PORT} and {SECURE_MERGED_PORT} are both {port}: use two ports")
    directory = variables.get(OUTPUT_CERTS, "")
    return ScrapingSettings(
        localhost_only, port, merged_port, directory, bool(directory and variables.get("KUBERNETES_SERVICE_HOST"))
    )


def _port(variables: Mapping[str, str], name: str) -> int:
    text = variables.get(name) or "0"
    if not (text.isascii() and text.isdigit() and len(text) < 6 and int(text) < 65536):
        raise ConfigError(f"{name} is {text[:40]!r}: write a port such as 15091, or 0 for none")
    return int(text)
