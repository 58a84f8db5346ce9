"""Combines the variables of a proxy's configuration with its flags, which have priority."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Final

import attrs

from meshd.app.settings import Logging, ProxySettings
from meshd.errors import StartError
from meshd.protocol.snapshot.variables import LIMIT, flag_of, is_live
from meshd.proxy.flags import Limits
from meshd.proxy.variables import Variables, read_variables

NEEDS_START: Final = "needs it at its start, so replace the pod, or set the variable where the proxy runs"


@attrs.frozen
class CurrentSettings:
    """The settings of a proxy with certain variables."""

    settings: ProxySettings
    limits: Limits
    variables: tuple[tuple[str, str], ...] = ()
    certificate_ttl: int = 0
    """0 for the lifetime that the control plane chooses."""
    problems: Mapping[str, str] = attrs.field(factory=dict)
    """A message for each variable that has no effect, by its name."""


SettingsWith = Callable[[tuple[tuple[str, str], ...]], CurrentSettings]
"""``with_variables`` for one proxy."""


def with_variables(
    start: CurrentSettings,
    variables: tuple[tuple[str, str], ...],
    compute_limits: Callable[[ProxySettings], Limits],
    environment: Collection[str],
) -> CurrentSettings:
    """The settings of the proxy's start with these variables. ``environment``: the names of the process's own ones."""
    wanted, flags = read_variables(variables), start.settings
    reasons = dict(wanted.problems)
    for name, _ in variables:
        if not is_live(name) and name not in environment:
            reasons[name] = f"the proxy {NEEDS_START}"
    settings = attrs.evolve(flags, logging=_combine_logging(flags.logging, wanted))
    limits = start.limits
    if wanted.limits:
        limited = attrs.evolve(settings, limits=(*wanted.limits, *flags.limits))
        try:
            settings, limits = limited, _changed_limits(limited, start.limits, compute_limits)
        except StartError as error:
            reasons[next(name for name, _ in variables if flag_of(name) == LIMIT)] = str(error)
    problems = {name: f"{name} of the configuration has no effect: {reason}" for name, reason in reasons.items()}
    return CurrentSettings(settings, limits, variables, wanted.certificate_ttl, problems)


def _changed_limits(settings: ProxySettings, at_start: Limits, compute: Callable[[ProxySettings], Limits]) -> Limits:
    limits = compute(settings)
    if settings.envoy and limits != at_start:
        raise StartError(f"Envoy {NEEDS_START}")
    return limits


def _combine_logging(logging: Logging, wanted: Variables) -> Logging:
    """A flag with its default value has no priority, because injection always passes one."""
    default = Logging()
    if wanted.log_level and logging.level == default.level:
        logging = attrs.evolve(logging, level=wanted.log_level)
    if wanted.log_format and logging.format == default.format:
        logging = attrs.evolve(logging, format=wanted.log_format)
    return logging
