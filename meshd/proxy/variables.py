"""Reads the variables that a proxy gets from its configuration instead of its environment. Pure.

ProxyConfigs and MeshConfig's ``proxyMetadata`` set them. They have the names of the flags' variables, so one resource
works on every platform.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Final

import attrs

from meshd.durations import parse_duration
from meshd.errors import ConfigError
from meshd.protocol.snapshot.variables import CERTIFICATE_TTL, LIMIT, LOG_FORMAT, LOG_LEVEL, flag_of
from meshd.proxy.flags import Setting, parse
from meshd.units import DAYS, MINUTES

LOG_LEVELS: Final = ("debug", "info", "warning", "error")
LOG_FORMATS: Final = ("text", "json")
MIN_CERTIFICATE_TTL: Final = 1 * MINUTES
MAX_CERTIFICATE_TTL: Final = 90 * DAYS
"""Source: Istio's MAX_WORKLOAD_CERT_TTL."""


@attrs.frozen
class Variables:
    """The valid values. The defaults stand for a variable that is not set."""

    limits: tuple[Setting, ...] = ()
    log_level: str = ""
    log_format: str = ""
    certificate_ttl: int = 0
    problems: Mapping[str, str] = attrs.field(factory=dict)
    """Why a value is invalid, by the name of its variable."""


def read_variables(variables: Iterable[tuple[str, str]]) -> Variables:
    """An invalid limit does not affect the others, because a newer control plane may know more of them."""
    limits: list[Setting] = []
    chosen = Variables()
    problems = {}
    for name, value in variables:
        is_list = flag_of(name) == LIMIT
        for word in value.split() if is_list else filter(None, [value.strip()]):
            try:
                if is_list:
                    limits.append(parse(word))
                else:
                    chosen = _with_value(chosen, name, word)
            except ConfigError as error:
                problems[name] = error.message
    return attrs.evolve(chosen, limits=tuple(limits), problems=problems)


def _with_value(variables: Variables, name: str, value: str) -> Variables:
    flag = flag_of(name)
    if flag == LOG_LEVEL:
        return attrs.evolve(variables, log_level=_choice(value, LOG_LEVELS))
    if flag == LOG_FORMAT:
        return attrs.evolve(variables, log_format=_choice(value, LOG_FORMATS))
    if name == CERTIFICATE_TTL:
        return attrs.evolve(variables, certificate_ttl=_certificate_ttl(value))
    return variables


def _choice(text: str, choices: Sequence[str]) -> str:
    if text.lower() not in choices:
        raise ConfigError(f"{text!r} is not one of {', '.join(choices)}")
    return text.lower()


def _certificate_ttl(text: str) -> int:
    # Istio's durations have no days, but --certificate-ttl has.
    days = re.fullmatch(r"([0-9]{1,9})d", text)
    try:
        seconds = int(days[1]) * DAYS if days else parse_duration(text)
    except ValueError as error:
        raise ConfigError(str(error)) from None
    if not MIN_CERTIFICATE_TTL <= seconds <= MAX_CERTIFICATE_TTL:
        raise ConfigError(f"{text!r} is not between 1m and 90d")
    return int(seconds)
