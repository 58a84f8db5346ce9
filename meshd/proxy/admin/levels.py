"""The log levels for the admin page ``/logging``. Parts of the proxy have the names of Envoy's loggers."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from typing import Final

from meshd.errors import ConfigError
from meshd.net.log_levels import effective_level, given_level

LEVELS: Final = ("debug", "info", "warning", "error", "critical")
_NEAREST_LEVELS: Final = {"trace": "debug", "warn": "warning", "off": "critical"}
LOGGERS: Final = {
    "config": "meshd.agent",
    "connection": "meshd.proxy.downstream",
    "filter": "meshd.policy",
    "http": "meshd.proxy.http",
    "rbac": "meshd.app.proxy.rbac_log",
    "upstream": "meshd.proxy.upstream",
}


def active_levels() -> dict[str, str]:
    """The level of each logger. ``default`` stands for all other messages."""
    return {name: _level(logger) for name, logger in {"default": "meshd", **LOGGERS}.items()}


def _level(logger: str) -> str:
    return str(logging.getLevelName(effective_level(logger))).lower()


def changed_levels(query: Mapping[str, str], initial: str) -> str:
    """All levels after a request, as ``LEVEL,MODULE:LEVEL``. A new worker needs only this text.

    Args:
        query: ``level=LEVEL`` for all loggers, ``LOGGER=LEVEL``, ``paths=LOGGER:LEVEL,...``, or ``reset``.
        initial: The level at the start.

    Raises:
        ConfigError: a logger or a level is unknown.
    """
    wanted = {"level": initial} if "reset" in query else {}
    wanted |= {name: level for name, level in query.items() if name not in {"paths", "reset"}}
    for each in filter(None, query.get("paths", "").split(",")):
        name, _, level = each.strip().replace("=", ":").rpartition(":")
        wanted[name or "level"] = level
    wanted = {name: _NEAREST_LEVELS.get(level.lower(), level.lower()) for name, level in wanted.items()}
    for name, level in wanted.items():
        if name not in {"level", "default", *LOGGERS}:
            raise ConfigError(f"there is no logger {name[:40]!r}: expected one of default, {', '.join(LOGGERS)}")
        if level not in LEVELS:
            raise ConfigError(f"the level must be one of {', '.join(LEVELS)}")
    levels = [wanted.get("default") or wanted.get("level") or _level("meshd")]
    for name, logger in LOGGERS.items():
        if name in wanted or given_level(logger):
            levels.append(f"{logger}:{wanted.get(name, 'notset' if 'level' in wanted else _level(logger))}")
    return ",".join(levels)
