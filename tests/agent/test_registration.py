"""A proxy whose connections a load balancer gives to two control planes in turn."""

from __future__ import annotations

import itertools
import shutil

import pytest
import trio

from meshd.net.address import Address
from tests.support.mesh.control import CONTROL, RunningControl, make_agent, snapshot


@pytest.mark.parametrize("turns", [(0, 1), (0, 0, 1), (0, 1, 1)])
async def test_stays_with_one_replica_until_it_leaves(control, network, clock, nursery, monkeypatch, caplog, turns):
    token = control.token()
    shutil.copytree(control.state, control.state.with_name("other"))
    other = RunningControl(network.machine("10.9.0.2"), control.state.with_name("other"), clock)
    await other.start(nursery)
    other.publish(reviews=snapshot("one"))
    networks, connect = itertools.cycle(turns), network.connect

    async def connect_in_turn(address: Address, *, source: str = ""):
        return await (other.network.connect if next(networks) else connect)(CONTROL)

    monkeypatch.setattr(network, "connect", connect_in_turn)
    running = make_agent(network, clock, token=token, trust_bundle=control.authority.bundle.pem)
    async with trio.open_nursery() as proxy_nursery:
        proxy_nursery.start_soon(running.run)
        for seconds in (1, 70):
            await trio.sleep(seconds)
            assert running.agent.status.ready
            (node,) = (*control.nodes, *other.nodes)
        proxy_nursery.cancel_scope.cancel()
    assert "poll failed" not in caplog.text
    stranger = other if list(control.nodes) else control
    stranger.nodes.set_remote({node.key: node}, {node.key})
    await running.agent.leave()
    assert (*control.nodes, *other.nodes) == ()
