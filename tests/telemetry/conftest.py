from __future__ import annotations

import pytest

from meshd.telemetry.metrics.prometheus import Registry


@pytest.fixture
def registry() -> Registry:
    return Registry()
