"""The network of all tests in this folder."""

from __future__ import annotations

import pytest

from tests.robustness.silent_sources.network import SourceNetwork


@pytest.fixture
async def sources(nursery, tmp_path) -> SourceNetwork:
    return SourceNetwork(nursery, tmp_path)
