"""Machines, a shell and a cluster in which tests follow the pages of the manual."""

from __future__ import annotations

import pytest

from tests.support.servers.kubernetes import kubernetes
from tests.support.system.machines import machines
from tests.support.system.pages import environ

__all__ = ["environ", "machines"]


@pytest.fixture
def cluster(tmp_path):
    with kubernetes(tmp_path / "kubernetes") as started:
        yield started
