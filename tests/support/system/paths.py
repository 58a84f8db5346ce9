"""The directories of the repository."""

from __future__ import annotations

import fcntl
import os
from contextlib import contextmanager
from pathlib import Path

ROOT = Path(__file__).parents[3]
DOCS = ROOT / "docs"
EXAMPLES = ROOT / "examples"
GOLDEN = ROOT / "tests" / "golden"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "meshd-ci")
"""Programs and files that later runs use again."""


@contextmanager
def locked(path):
    """Let only one worker or test run build this entry of the cache."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.with_name(f"{path.name}.lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
