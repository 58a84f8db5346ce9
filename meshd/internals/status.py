"""Shows which private interfaces this installation uses."""

from __future__ import annotations

from importlib import import_module

from meshd.internals.switch import NAMES


def probe_all() -> dict[str, str]:
    """For each name, why it is not active, or "". Some probes run Trio, so no task may call this function."""
    return {name: _problem(name) for name in NAMES}


def _problem(name: str) -> str:
    try:
        return str(import_module(f"meshd.internals.{name}").INTERNAL.problem)
    except Exception as error:  # noqa: BLE001 - users need `meshd version` most when a library fails
        return f"its import raised {error!r}"
