"""Writes docs/reference/formats.md from the features of the snapshot."""

from __future__ import annotations

from typing import get_args

from meshd.protocol.snapshot.filters import SNAPSHOT_FEATURES, FilterSpec
from meshd.protocol.snapshot.formats import FIRST_FORMAT, FORMAT, Feature

HEAD = f"""# Settings that need a newer proxy

This page lists the settings that each [configuration format](compatibility.md#versions-of-meshd) added.
`make docs-reference` generates it.

`meshd version` prints a proxy's format, which is {FORMAT} in this version.
A proxy supports the settings of its own format and of all lower ones.
If its configuration has a newer setting, the proxy does one of these things:

| an older proxy | meaning |
|---|---|
| works without it | The proxy gets its configuration without the setting, and `meshd proxy-status` lists the setting. |
| accepts no changes | The proxy keeps its last configuration, and does not even get new authorization policies. Its status is `STALE` until you upgrade it. |
| refuses the requests | The proxy accepts changes, and refuses the requests that the setting applies to. |
"""
SUBSTITUTED = {kind.__name__ for kind in get_args(FilterSpec) if hasattr(kind, "substitute")}


def _effect(feature: Feature) -> str:
    if not feature.protects:
        return "works without it"
    return "refuses the requests" if SUBSTITUTED.issuperset(feature.covers) else "accepts no changes"


def page() -> str:
    """The text of the page."""
    text = HEAD
    for number in range(FORMAT, FIRST_FORMAT, -1):
        features = [each for each in SNAPSHOT_FEATURES if each.since == number and each.name]
        if features:
            text += f"\n## Format {number}\n\n| setting | an older proxy |\n|---|---|\n"
            features.sort(key=lambda each: each.name.lower())
            text += "".join(f"| {each.name} | {_effect(each)} |\n" for each in features)
    return text
