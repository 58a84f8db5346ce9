"""Writes docs/reference/formats.md from the gates of the snapshot."""

from __future__ import annotations

from typing import get_args

from meshd.protocol.snapshot.filters import FilterSpec
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FIRST_RELEASE, FORMAT, GATES, Gate

HEAD = f"""# Settings that need a newer proxy

This page lists the settings that proxies of release {FIRST_RELEASE} do not support.
`make docs-reference` generates it.

`meshd version` prints a proxy's [configuration format](compatibility.md#versions-of-meshd), which is {FORMAT} in this version and {FIRST_FORMAT} in {FIRST_RELEASE}.
If its configuration has a setting of a newer format, the proxy does one of these things:

| an older proxy | meaning |
|---|---|
| works without it | The proxy gets its configuration without the setting, and `meshd proxy-status` lists the setting. |
| accepts no changes | The proxy keeps its last configuration, and does not even get new authorization policies. Its status is `STALE` until you upgrade it. |
| refuses the requests | The proxy accepts changes, and refuses the requests that the setting applies to. |
"""
SUBSTITUTED = {kind.__name__ for kind in get_args(FilterSpec) if hasattr(kind, "substitute")}


def _effect(gate: Gate) -> str:
    if not gate.protects:
        return "works without it"
    return "refuses the requests" if SUBSTITUTED.issuperset(gate.covers) else "accepts no changes"


def _is_for_proxies(gate: Gate) -> bool:
    """Only control planes read a registration."""
    return bool(gate.name) and not all(part.startswith("Registration.") for part in gate.covers)


def page() -> str:
    """The text of the page."""
    gates = sorted(filter(_is_for_proxies, GATES), key=lambda gate: gate.name.lower())
    if not gates:
        return f"{HEAD}\nThis version has no such setting.\n"
    rows = "".join(f"| {gate.name} | {_effect(gate)} |\n" for gate in gates)
    return f"{HEAD}\n## Settings\n\n| setting | an older proxy |\n|---|---|\n{rows}"
