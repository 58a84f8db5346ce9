"""The text of a release page: the section of the changelog for one version."""

from __future__ import annotations

import re

from packaging.version import Version

RELATIVE_LINK = re.compile(r"\[([^]]+)\]\((?![a-z]+:)([^)]+)\)")
ON_GITHUB = re.compile(r"(?:^|[@/])github\.com[:/]([\w.-]+/[\w.-]+?)(?:\.git)?/?$")


def section(changelog: str, title: str) -> str:
    """The text below a heading of the changelog; "" if there is none. A date may follow the title."""
    heading = rf"^## \[?{re.escape(title)}\]?(?: [^\n]*)?\n"
    found = re.search(rf"{heading}(.*?)(?=^## |\Z)", changelog, re.MULTILINE | re.DOTALL | re.IGNORECASE)
    return found[1].strip() if found else ""


def has_unreleased(changelog: str) -> bool:
    """Whether the changelog lists changes that belong to no version."""
    lines = section(changelog, "Unreleased").splitlines()
    return any(line.strip() and not line.startswith("#") for line in lines)


def text(changelog: str, version: str, origin: str = "") -> str:
    """The notes of a version. Earlier versions of a release, such as 0.2.0rc1 and 0.2.0.dev0, have those of the release.

    Relative links do not work outside of the repository. If the address ``origin`` is on GitHub, they lead to the files
    of the version's tag there. Otherwise the text names the file.
    """
    base_version = Version(version).base_version
    if not (found := section(changelog, base_version)):
        raise SystemExit(f"CHANGELOG.md has no section for version {base_version}")
    repository = ON_GITHUB.search(origin)

    def replace(link: re.Match[str]) -> str:
        path = f"CHANGELOG.md{link[2]}" if link[2].startswith("#") else link[2]
        if repository is None:
            return f"{link[1]} (`{path}`)"
        return f"[{link[1]}](https://github.com/{repository[1]}/blob/v{version}/{path})"

    return RELATIVE_LINK.sub(replace, found) + "\n"
