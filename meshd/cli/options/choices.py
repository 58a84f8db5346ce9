"""The parser for one of a few words. Nearly all commands need it, and the other parsers load the settings of a proxy."""

from __future__ import annotations

import typer


def choice(text: str, choices: tuple[str, ...]) -> str:
    """Parse one of a few words."""
    if text not in choices:
        raise typer.BadParameter(f"{text!r} is not valid: expected {', '.join(choices)}")
    return text
