"""A proxy with workers is followed by another one, and not one request fails."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from tests.app.gateways import take_over

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(300),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux shares connections out among processes"),
]


def test_workers_take_over(tmp_path: Path) -> None:
    # From one process to workers, from workers to as many, and to more.
    take_over(tmp_path, (), *(("--workers", workers) for workers in ("2", "2", "3")))
