"""The source of a release: the files of one commit, without anything else that is in the checkout."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import attrs

from tools.artefacts.architectures import NATIVE, Architecture


@attrs.frozen
class Release:
    """What all artefacts of a release have in common."""

    source: Path
    """The exported files."""
    version: str
    commit: str
    time: int
    """The time of the commit, in seconds since 1970. All files have this time."""
    architecture: Architecture = NATIVE

    @property
    def identifier(self) -> str:
        """The version and the commit, as the name of a directory."""
        return f"{self.version}-{self.commit[:12]}"


def git(repository: Path, *arguments: str) -> str:
    """The output of a git command."""
    return subprocess.run(["git", "-C", repository, *arguments], capture_output=True, text=True, check=True).stdout


def commit_time(repository: Path, commit: str) -> int:
    """The time of a commit, in seconds since 1970."""
    return int(git(repository, "log", "-1", "--format=%ct", commit))


def export(repository: Path, target: Path) -> Release:
    """Write the files of the current commit into an empty directory."""
    commit = git(repository, "rev-parse", "HEAD").strip()
    archive = subprocess.run(["git", "-C", repository, "archive", commit], capture_output=True, check=True).stdout
    subprocess.run(["tar", "--extract", "--directory", target], input=archive, check=True)
    # The build hook takes the commit from this file, because there is no repository here.
    (target / "meshd" / "commit.txt").write_text(f"{commit}\n", encoding="ascii")
    (version,) = re.findall(r'^__version__ = "(.+)"', (target / "meshd/__init__.py").read_text("utf-8"), re.MULTILINE)
    return Release(target, version, commit, commit_time(repository, commit))
