"""Writes the table at the end of docs/traffic/envoy-filters.md from the table of translators."""

from __future__ import annotations

from pathlib import Path

from meshd.config.model.patches.registry import HTTP_FILTERS, SETTINGS

PAGE = Path(__file__).parents[2] / "docs" / "traffic" / "envoy-filters.md"
HEAD = "| patch | supported settings |\n|---|---|\n"
PARTS = {"HttpConnectionManager": "connection manager", "TcpProxy": "`tcp_proxy`", "new CLUSTER": "new `CLUSTER`"}


def page() -> str:
    """The page with a new table."""
    rows = [(f"`{each.name.rpartition('.')[2]}`", each.summary) for each in HTTP_FILTERS]
    rows += ((PARTS.get(part, f"`{part}`"), "; ".join(one.summary for one in each)) for part, each in SETTINGS.items())
    text = PAGE.read_text(encoding="utf-8").partition(HEAD)[0]
    return text + HEAD + "".join(f"| {name} | {summary} |\n" for name, summary in rows)
