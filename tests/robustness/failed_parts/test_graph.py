"""Two control planes show the same figures."""

from __future__ import annotations

import json

import pytest
import trio

from tests.robustness.failed_parts.mesh import open_failing_mesh, start_etcd


@pytest.mark.slow
async def test_each_counts_a_call_once_also_after_a_failover(autojump_clock, tmp_path, monkeypatch):
    async def counts(control):
        await trio.sleep(20)
        graph = json.loads((await control.components.api.graph.show("seconds=600&services=1")).body)
        return [round(call["rate"] * graph["seconds"]) for call in graph["calls"]]

    async with open_failing_mesh(tmp_path) as mesh:
        _, _, settings = start_etcd(mesh, monkeypatch)
        first, second = [await mesh.control(name, **settings) for name in "ab"]
        _, web = [await mesh.sidecar(name) for name in ("shop", "web")]
        await trio.sleep(5)
        for _ in range(7):
            assert (await web.call("GET http://shop:9080/")).status == 200
        assert await counts(first) == await counts(second) == [7]
        await first.kill()
        for _ in range(3):
            await web.call("GET http://shop:9080/")
        await trio.sleep(10)
        assert await counts(second) == [10]
