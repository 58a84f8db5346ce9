"""``meshd check`` names an instance that reaches the control plane, but that no caller can reach."""

from __future__ import annotations

import pytest

from meshd.protocol.messages.reports import FAILED_CONNECT_TTL

pytestmark = [pytest.mark.slow, pytest.mark.undisturbed(reason="the reports of callers must arrive")]


async def alarms(mesh):
    lines = (await mesh.control.components.api_context.health.answer("")).lines
    return [(line.state, *line.details) for line in lines if "--tunnel" in line.hint]


async def start(mesh, **versions):
    await mesh.service("reviews", **versions)
    await mesh.service("web")
    await mesh.sleep(10)
    return mesh.workload("reviews-v1").ip


async def call(mesh, count=1):
    for _ in range(count):
        await mesh.call("web", "GET http://reviews/", timeout=60)
    await mesh.sleep(15)


@pytest.mark.parametrize("versions", [{"v1": 200}, {"v1": 200, "v2": 200}], ids=["alone", "hidden by retries"])
async def test_an_instance_behind_nat_is_named_until_a_caller_reaches_it(mesh, versions):
    address = await start(mesh, **versions)
    mesh.network.silent.add(address)
    assert not await alarms(mesh)
    for _ in range(2):
        await call(mesh, 3 * len(versions))
    [(state, detail)] = await alarms(mesh)
    assert state == "error"
    assert f"no caller can connect to {address}:15006 (from web." in detail
    mesh.network.silent.remove(address)
    await call(mesh, 30)
    assert not await alarms(mesh)


async def test_old_failures_say_nothing(mesh):
    mesh.network.silent.add(await start(mesh, v1=200))
    await call(mesh, 2)
    assert await alarms(mesh)
    await mesh.sleep(FAILED_CONNECT_TTL)
    assert not await alarms(mesh)


async def test_an_instance_that_another_caller_reaches_is_not_named(mesh):
    address = await start(mesh, v1=200)
    await mesh.service("other")
    await mesh.call("other", "GET http://reviews/")
    mesh.network.silent.add(address)
    for _ in range(4):
        # Its connection is still open.
        await mesh.call("other", "GET http://reviews/")
        await call(mesh)
        assert not await alarms(mesh)


async def test_the_failures_during_an_outage_do_not_count_after_it(mesh):
    with mesh.unplugged(await start(mesh, v1=200)):
        await call(mesh, 2)
        assert not await alarms(mesh)
    for _ in range(20):
        await mesh.sleep(3)
        assert not await alarms(mesh)
