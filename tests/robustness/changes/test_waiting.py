"""What `meshd wait` finds missing with two control planes."""

from __future__ import annotations

import os
from contextlib import asynccontextmanager
from functools import partial
from random import Random

import pytest
import trio

from meshd.control.api.operator.merge import merge_waits
from meshd.protocol.messages.operator import MissingPart, WaitingProxy, WaitRequest, WaitResponse
from meshd.protocol.messages.proxy import read, write
from meshd.testing.machines import unplugged
from tests.robustness.changes.mesh import ObservedMesh, write_etcd
from tests.robustness.changes.runner import EtcdRun
from tests.support.builders.resources import app_policy
from tests.support.mesh.shop import ANNA

pytestmark = pytest.mark.slow

IDENTITY = b"""
apiVersion: meshd.dev/v1
kind: WorkloadIdentity
metadata: {name: payments, namespace: shop}
spec: {serviceAccount: payments, nodes: ["*"], selectors: {users: [daemon]}}
"""


@asynccontextmanager
async def two_control_planes(directory, monkeypatch):
    monkeypatch.setattr(os, "fsync", lambda _descriptor: None)
    async with trio.open_nursery() as nursery:
        run = EtcdRun(ObservedMesh(nursery, directory), Random(1), monkeypatch)
        await run.start_controls({})
        await trio.sleep(10)
        yield run.mesh
        nursery.cancel_scope.cancel()


async def wait(*controls):
    apis = (each.components.api.operator_handlers.changes for each in controls)
    answers = [await api.answer(api.by_name["wait"], write(WaitRequest("", 0)), ANNA) for api in apis]
    return merge_waits([read(WaitResponse, each.body) for each in answers])


async def test_a_node_agent_counts_until_any_control_plane_has_given_it_the_change(
    autojump_clock, tmp_path, monkeypatch
):
    async with two_control_planes(tmp_path, monkeypatch) as pair:
        first, second = pair.controls
        token = await first.components.authority.agreement.settle(
            partial(first.token, "", namespace="", node="machine")
        )
        monkeypatch.setattr(first, "token", lambda *_, **__: token)
        agent = pair.agent("machine")
        await trio.sleep(10)
        async with pair.fail("cut off", agent):
            await write_etcd(first, {"identity.yaml": IDENTITY})
            await trio.sleep(2)
            assert [each.name for each in (await wait(first, second)).waiting] == ["machine"]
            await trio.sleep(40)
            (part,) = (await wait(first, second)).missing
            assert (part.proxy, part.resources) == ("machine", ("WorkloadIdentity shop/payments",))
            await first.kill()
        await trio.sleep(60)
        await first.restart()
        await trio.sleep(10)
        response = await wait(first, second)
        assert (response.done, response.missing) == (True, ())


async def test_the_proxies_of_a_lost_control_plane_count(autojump_clock, tmp_path, monkeypatch):
    async with two_control_planes(tmp_path, monkeypatch) as pair:
        await pair.add_proxy("web-0")
        await trio.sleep(10)
        lost, other = sorted(
            pair.controls, key=lambda each: not any(node.sent_bundle for node in each.components.nodes)
        )
        with unplugged(pair.machines.network, ["10.1.0.1"]):
            await lost.kill()
            await write_etcd(other, {"deny.yaml": app_policy("AuthorizationPolicy", "web", "rules: []").encode()})
            for _ in range(12):
                await trio.sleep(10)
                response = await wait(other)
                assert response.missing or not response.done
            assert [part.resources for part in response.missing] == [("AuthorizationPolicy default/web",)]


def test_a_node_agent_does_not_count_at_a_control_plane_that_it_has_left():
    left = WaitResponse("1", False, waiting=(WaitingProxy("a", "STALE"),), missing=(MissingPart("b", (), "", ""),))
    assert merge_waits([left, WaitResponse("1", True, current_agents=("a", "b"))]) == WaitResponse("1", True)
    assert merge_waits([left, WaitResponse("1", True)]) == left
