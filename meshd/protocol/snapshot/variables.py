"""The variables in ``ProcessSettings.variables``: their names, and how those of several resources combine. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

SIDECAR_PREFIX: Final = "MESHD_SIDECAR_"
GATEWAY_PREFIX: Final = "MESHD_GATEWAY_"
LIMIT: Final = "LIMIT"
LOG_LEVEL: Final = "LOG_LEVEL"
LOG_FORMAT: Final = "LOG_FORMAT"
CERTIFICATE_TTL: Final = "SECRET_TTL"
"""Istio's name, for sidecars and gateways."""


def flag_of(name: str) -> str:
    """The rest of the name of a sidecar's or gateway's variable; "" for another variable."""
    prefix = next((each for each in (SIDECAR_PREFIX, GATEWAY_PREFIX) if name.startswith(each)), name)
    return name.removeprefix(prefix)


def is_live(name: str) -> bool:
    """Whether a running proxy applies this variable of its configuration. It needs the others at its start."""
    return name == CERTIFICATE_TTL or flag_of(name) in {LIMIT, LOG_LEVEL, LOG_FORMAT}


def live_variables(environ: Mapping[str, str], prefix: str) -> dict[str, str]:
    """The variables with this prefix that have a value, and that a running proxy applies."""
    return {
        name: value for name, value in sorted(environ.items()) if name.startswith(prefix) and is_live(name) and value
    }


def merge_variables(general: Mapping[str, str], specific: Mapping[str, str]) -> dict[str, str]:
    """A specific value replaces a general one. A list of limits only replaces those that it names."""
    merged = {**general, **specific}
    for name in general.keys() & specific.keys():
        if flag_of(name) == LIMIT:
            merged[name] = f"{general[name]} {specific[name]}"
    return merged
