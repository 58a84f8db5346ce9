"""Copies the version of ``meshd/__init__.py`` to the files that repeat it: ``make version``.

These are the Helm chart, the manifests, the examples and the manual. The chart has the version that all of them have now.
"""

from __future__ import annotations

import re
from pathlib import Path

from meshd import __version__
from tools import chart

ROOT = Path(__file__).parents[1]
DIRECTORIES = ("deploy", "docs", "examples")
VERSION_IN_NAME = re.compile(
    rb"(?:\bmeshd(?:-[a-z]+|_service_mesh)?[-_:]|\.tar:|\bdist/)(\d+\.\d+\.\d+(?:(?:a|b|rc)\d+)?)"
)
"""The version in the name of the image, or of a file of a release."""


def named_versions() -> dict[Path, set[str]]:
    """The files with such names, and their versions."""
    files = (path for name in DIRECTORIES for path in sorted((ROOT / name).rglob("*")) if path.is_file())
    found = {path: {each.decode() for each in VERSION_IN_NAME.findall(path.read_bytes())} for path in files}
    return {path: versions for path, versions in found.items() if versions}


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
    for path in named_versions():
        path.write_bytes(VERSION_IN_NAME.sub(lambda name: name[0].replace(name[1], new.encode()), path.read_bytes()))


if __name__ == "__main__":
    main()
