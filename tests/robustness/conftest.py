"""A gateway before a backend that records and strictly parses what it gets."""

from __future__ import annotations

import pytest

from meshd.net.address import Address
from tests.support.builders.snapshots import gateway_to
from tests.support.fakes.raw_http import BACKEND, Recorder
from tests.support.mesh.engine import RunningProxy


@pytest.fixture
async def recorder() -> Recorder:
    return Recorder()


@pytest.fixture
async def proxy(nursery, recorder) -> RunningProxy:
    made = await RunningProxy.start(nursery, gateway_to(BACKEND, http={"path_normalization": "BASE"}))
    await nursery.start(recorder.upstream.run, made.network, Address.parse(BACKEND))
    return made
