"""The directories of the repository."""

from __future__ import annotations

import os
from pathlib import Path

ROOT = Path(__file__).parents[3]
DOCS = ROOT / "docs"
EXAMPLES = ROOT / "examples"
GOLDEN = ROOT / "tests" / "golden"
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "meshd-ci")
"""Programs and files that later runs use again."""
