"""The log levels of the running program.

The sidecars of one process share its loggers, so a logger has the lowest level that any of them wants. Code whose
behaviour depends on the level therefore asks this module, and not the logger.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping
from contextvars import ContextVar
from typing import Final

OWN_LEVELS: Final = ContextVar[Mapping[str, int] | None]("levels of a program, by logger", default=None)
"""None for a program that has its process to itself."""


def given_level(name: str) -> int:
    """The level that was set for exactly this logger; 0 if there is none."""
    levels = OWN_LEVELS.get()
    return logging.getLogger(name).level if levels is None else levels.get(name, logging.NOTSET)


def effective_level(name: str) -> int:
    """The level of a logger, or of its nearest parent that has one."""
    levels = OWN_LEVELS.get()
    return logging.getLogger(name).getEffectiveLevel() if levels is None else find_level(levels, name)


def find_level(levels: Mapping[str, int], name: str) -> int:
    """As ``effective_level``, for any program."""
    while name and not levels.get(name):
        name = name.rpartition(".")[0]
    return levels[name] if name else logging.WARNING


def is_logged(logger: logging.Logger, level: int) -> bool:
    """Whether the program writes such a message."""
    return logger.isEnabledFor(level) and level >= effective_level(logger.name)
