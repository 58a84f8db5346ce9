"""A proxy with an Envoy follows another, and is followed, and clients notice nothing."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.app.gateways import take_over
from tests.support.servers.envoy import envoy_path
from tests.support.system.programs import needs_linux

pytestmark = [pytest.mark.slow, pytest.mark.timeout(300), needs_linux]


@pytest.mark.long
def test_envoys_take_over(tmp_path: Path) -> None:
    with_envoy = ("--envoy", envoy_path(), "--workers", "1")
    # From an Envoy to another, to a process of its own, and back.
    # On a busy machine, an Envoy may close its port before it has accepted every connection. Linux resets the others.
    take_over(tmp_path, with_envoy, with_envoy, (), with_envoy, lost=2)
