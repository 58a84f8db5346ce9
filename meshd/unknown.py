"""The third result of a judgment, beside yes and no: meshd could not tell. Pure.

A known "no" wins over an unknown part, and an unknown part wins over "yes".
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import attrs

from meshd.errors import StartError

UNKNOWN: Final = 4
"""The exit code of every command whose result is unknown."""
UNCERTAIN_CODE: Final = "uncertain"
"""The ``code`` of an error of the API, if the control plane cannot tell whether it has made a change."""


@attrs.frozen
class Unknown:
    """Why a result is unknown. Messages of the API and the JSON output of commands list these in ``unknown``."""

    missing: str
    """What meshd would have to know."""
    hint: str
    """How the user can get it."""

    def __str__(self) -> str:
        return f"{self.missing}; {self.hint}"


class UnknownResult(StartError):
    """Ends a command that could not tell its result.

    Args:
        reasons: At least one.
        consequence: What the command has done or left, such as ``nothing is applied``.
    """

    def __init__(self, reasons: Iterable[Unknown], consequence: str = "") -> None:
        self.reasons = tuple(reasons)
        heading = "the result is unknown"
        if consequence:
            heading += f", and {consequence}"
        separator = " " if len(self.reasons) == 1 else "\n  "
        details = "".join(f"{separator}{reason}" for reason in self.reasons)
        super().__init__(f"{heading}:{details}", exit_code=UNKNOWN)
