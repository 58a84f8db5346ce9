"""Decides whether meshd uses a private interface: the user can switch it off, and its probe must pass."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from typing import Final

VARIABLE: Final = "MESHD_NO_INTERNALS"
NAMES: Final = (
    "accept",
    "bytecode",
    "classes",
    "clock",
    "patterns",
    "scheduler",
    "tls_chain",
    "tls_messages",
    "tls_records",
    "watcher",
)
"""The modules of this package that have an ``INTERNAL``."""


def is_switched_off(name: str, value: str) -> bool:
    """Whether a value of the variable covers a name. A value that is no list of names, such as 1, covers all."""
    words = set(value.lower().replace(",", " ").split()) - {"0", "false", "no"}
    return name in words or not words.issubset(NAMES)


def without_settings(environ: Mapping[str, str]) -> dict[str, str]:
    """The environment for a child that must not read the flags of its parent. The switch applies to children, too."""
    return {name: value for name, value in environ.items() if name == VARIABLE or not name.startswith("MESHD_")}


def as_assignments() -> list[str]:
    """The switch of this process as ``NAME=VALUE``, for a container; empty if it is not set."""
    return [f"{VARIABLE}={os.environ[VARIABLE]}"] if VARIABLE in os.environ else []


class Internal:
    """One private interface.

    Args:
        name: One of ``NAMES``.
        probe: Tries the interface without waiting, and returns whether it behaves as expected. It runs once, before
            the first use, so a process does not load a library only for its probe.
        is_needed: False if this version of Python has made the interface public.
        needs_linux: Whether the probe or the interface works only on Linux.
    """

    def __init__(
        self, name: str, probe: Callable[[], bool], *, is_needed: bool = True, needs_linux: bool = False
    ) -> None:
        self.name = name
        self._probe = probe
        self._problem: str | None = None if is_needed else "this Python has a public interface for it"
        if needs_linux and sys.platform != "linux":
            self._problem = "this system is not Linux"

    @property
    def is_active(self) -> bool:
        """Whether the interface may be used."""
        return not self.problem

    @property
    def problem(self) -> str:
        """Why the interface may not be used, or ""."""
        if self._problem is None:
            self._problem = self._find_problem()
        return self._problem

    def _find_problem(self) -> str:
        if is_switched_off(self.name, os.environ.get(VARIABLE, "")):
            return f"{VARIABLE} is set"
        try:
            return "" if self._probe() else "its probe got an unexpected result"
        except Exception as error:  # noqa: BLE001 - a private interface can change in any way
            return f"its probe raised {error!r}"
