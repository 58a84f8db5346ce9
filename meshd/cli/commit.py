"""The commit from which this meshd was built, for ``meshd version``.

A build stores it in ``meshd/commit.txt``: see ``tools/build_hook.py``, which also loads this file. So this module
imports only the standard library.
"""

from __future__ import annotations

import subprocess
from pathlib import Path


def find_commit(root: Path) -> str | None:
    """The commit of the directory that contains the package ``meshd``: an installation, a source archive or a clone.

    In a clone with changes that are not committed, the result ends in ``-dirty``. None if there is no information, for
    example without the program git.
    """
    try:
        return (root / "meshd" / "commit.txt").read_text(encoding="ascii").strip()
    except OSError:
        pass
    # Without this check, git could find the repository of another project around this directory.
    if not (root / ".git").exists():
        return None
    command = ("git", "-C", str(root), "describe", "--always", "--abbrev=40", "--dirty", "--exclude=*")
    try:
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.strip() or None  # noqa: S603
    except (OSError, subprocess.CalledProcessError):
        return None
