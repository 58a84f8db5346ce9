"""All tests use one machine, because its start takes minutes."""

from __future__ import annotations

import pytest

from tests.support.servers.machine import reason_against, started
from tests.support.servers.node import RELEASE


@pytest.fixture(scope="package")
def machine(tmp_path_factory):
    if reason := reason_against(RELEASE):
        pytest.skip(reason)
    with started(tmp_path_factory.mktemp("server"), RELEASE) as running:
        yield running
