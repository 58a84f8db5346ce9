"""Writes the generated pages of docs/reference: ``make docs-reference``."""

from __future__ import annotations

from pathlib import Path

from tools.reference import analysis, cli, fields, formats, ingress_nginx, limits, patches

REFERENCE = Path(__file__).parents[2] / "docs" / "reference"
FOLDERS = ("cli", "fields")
"""The folders that contain only generated pages."""


def pages() -> dict[str, str]:
    """The text of each generated page, by its path below docs/reference."""
    return {
        "analysis.md": analysis.page(),
        "formats.md": formats.page(),
        "ingress-nginx-index.md": ingress_nginx.page(),
        "limits.md": limits.page(),
        "../traffic/envoy-filters.md": patches.page(),
        **cli.pages(),
        **fields.pages(),
    }


def main() -> None:
    """Write all pages, and delete those of commands and kinds that no longer exist."""
    texts = pages()
    for folder in FOLDERS:
        (REFERENCE / folder).mkdir(exist_ok=True)
        for path in (REFERENCE / folder).iterdir():
            path.unlink()
    for name, text in texts.items():
        (REFERENCE / name).write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
