"""A proxy with workers is followed by another one, and not one request fails."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.app.gateways import take_over
from tests.support.system.programs import needs_linux

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_linux]


def test_workers_take_over(tmp_path: Path) -> None:
    # From one process to workers, from workers to as many, and to more.
    take_over(tmp_path, (), *(("--workers", workers) for workers in ("2", "2", "3")))
