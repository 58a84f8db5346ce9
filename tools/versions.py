"""Copies the version of ``meshd/__init__.py`` to the files that repeat it: ``make version``.

These are the Helm chart, the Kubernetes manifests and their page. The chart has the version that all of them have now.
"""

from __future__ import annotations

import re
from pathlib import Path

from meshd import __version__
from tools import chart

ROOT = Path(__file__).parents[1]
WITH_IMAGE = ("deploy", "docs", "examples")
"""The directories whose files name the image ``meshd:VERSION``."""


def files_with_image(version: str) -> list[Path]:
    """The files that name the image of a version."""
    files = (path for name in WITH_IMAGE for path in sorted((ROOT / name).rglob("*")) if path.is_file())
    return [path for path in files if f"meshd:{version}".encode() in path.read_bytes()]


def chart_version(version: str) -> str:
    """The same version for Helm, which needs the form of Semantic Versioning: ``0.2.0-rc.1`` for ``0.2.0rc1``."""
    return re.sub(r"(a|b|rc)(\d+)", r"-\1.\2", version)


def main() -> None:
    """Write all copies."""
    about = chart.CHART / "Chart.yaml"
    text = about.read_text(encoding="utf-8")
    (old,) = re.findall(r'^appVersion: "(\S+)"$', text, re.MULTILINE)
    # Development versions, such as 0.2.0.dev0, use the image and the chart of their release.
    new = __version__.partition(".dev")[0]
    text = text.replace(f'appVersion: "{old}"', f'appVersion: "{new}"')
    text = text.replace(f"\nversion: {chart_version(old)}\n", f"\nversion: {chart_version(new)}\n")
    about.write_text(text, encoding="utf-8")
    for path in files_with_image(old):
        path.write_bytes(path.read_bytes().replace(f"meshd:{old}".encode(), f"meshd:{new}".encode()))


if __name__ == "__main__":
    main()
