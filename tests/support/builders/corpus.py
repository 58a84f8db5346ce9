"""The Istio corpus, when it lies beside the project (or where ``MESHD_CORPUS`` says)."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(os.environ.get("MESHD_CORPUS") or Path(__file__).parents[4] / "shared" / "corpus")


def corpus_path(relative: str) -> Path:
    """A file or folder of the corpus; skips the test when it is absent."""
    path = ROOT / relative
    if not path.exists():
        pytest.skip(f"the Istio corpus is not here ({relative}); set MESHD_CORPUS to its folder")
    return path


def expectations(name: str) -> Any:
    """A table of Istio's tests; skips the test when it is absent."""
    return json.loads(corpus_path(f"expectations/{name}.json").read_bytes())


def corpus_cases(name: str) -> list[Any]:
    """The cases of such a table, as parameters of a test. Without the corpus, there are none."""
    return expectations(name)["cases"] if (ROOT / f"expectations/{name}.json").exists() else []
