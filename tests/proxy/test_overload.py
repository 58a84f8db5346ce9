"""Short of memory: refusing early, cheaply, and not for ever."""

from __future__ import annotations

import pytest
import trio
import trio.testing

from meshd.errors import MeshdError
from meshd.proxy.limits import Memory
from tests.support.builders.snapshots import HELLO, A, gateway_to, tcp
from tests.support.mesh.engine import MEMORY_LIMITS, MIB, FakeMemory, RunningProxy


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_requests_are_refused_and_taken_again(nursery, autojump_clock, http2):
    machine = FakeMemory()
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=machine.memory)
    assert (await proxy.get(http2=http2)).status == 200
    machine.used = 101 * MIB
    await trio.sleep(1.01)
    for _ in range(2):
        got = await proxy.get(http2=http2)
        assert (got.status, got.body) == (503, b"overloaded")
        assert got.header("x-meshd-reason") == "OM"
        assert got.header("retry-after") == "1"
    assert "meshd_overload_active 1" in proxy.metrics()
    assert 'meshd_overload_requests_refused_total{listener="0.0.0.0_80"} 2' in proxy.metrics()
    assert [line["response_flags"] for line in await proxy.logs()] == ["-", "OM", "OM"]
    machine.used = 95 * MIB
    held = await proxy.connect()
    await trio.sleep(0.3)
    assert (await proxy.get(http2=http2)).status == 503, "not before it is a tenth below"
    machine.used = 89 * MIB
    await trio.sleep(0.11)
    assert (await proxy.get(http2=http2)).status == 200
    assert "meshd_overload_active 0" in proxy.metrics()
    held.close()


async def test_connections_that_were_refused_end(nursery, autojump_clock):
    machine = FakeMemory()
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=machine.memory)
    await proxy.get()
    machine.used = 200 * MIB
    await trio.sleep(1.01)
    assert (await proxy.get()).status == 503
    await trio.testing.wait_all_tasks_blocked()
    assert proxy.engine.open_connections() == 0


async def test_opaque_connections_are_not_taken(nursery, autojump_clock):
    machine = FakeMemory()
    proxy = await RunningProxy.start(
        nursery, tcp(("c", 1), endpoints={"c": [A]}), limits=MEMORY_LIMITS, memory=machine.memory
    )
    holder = await proxy.upstream(A)
    first = await proxy.connect()
    machine.used = 200 * MIB
    await trio.sleep(1.01)
    connection = await proxy.connect()
    with pytest.raises(MeshdError):
        await connection.receive()
    assert 'reason="overload"} 1' in proxy.metrics()
    assert holder.requests == []
    first.close()


async def test_garbage_is_given_back_before_anything_is_refused(nursery, autojump_clock):
    machine = FakeMemory()
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=machine.memory)
    assert (await proxy.get()).status == 200
    machine.used, machine.garbage = 120 * MIB, 60 * MIB
    await trio.sleep(1.01)
    assert machine.shrunk == 1
    assert (await proxy.get()).status == 200


async def test_a_limit_below_what_the_proxy_needs_by_itself_does_not_stop_it_for_ever(nursery, autojump_clock, caplog):
    machine = FakeMemory(used=150 * MIB)
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=machine.memory)
    await trio.sleep(5)
    assert (await proxy.get()).status == 200, "no connection was open: it is not clients that fill it"
    await trio.sleep(1)
    assert (await proxy.get()).status == 503
    await trio.sleep(1)
    assert (await proxy.get()).status == 200
    for _ in range(20):
        await proxy.get()
        await trio.sleep(0.2)
    assert len([record for record in caplog.records if "the proxy refuses requests" in record.getMessage()]) <= 2


async def test_a_new_configuration_does_not_end_it(nursery, autojump_clock):
    machine = FakeMemory()
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=machine.memory)
    held = await proxy.connect()
    machine.used = 200 * MIB
    await trio.sleep(1.01)
    proxy.apply(gateway_to(A, version="2"))
    assert (await proxy.get()).status == 503
    assert proxy.engine.config is not None
    assert proxy.engine.config.snapshot.version == "2"
    held.close()


async def test_without_a_limit_nothing_is_looked_at(nursery, autojump_clock):
    def used() -> int:
        raise AssertionError("nobody asked")

    await RunningProxy.start(nursery, HELLO, memory=Memory(used, used))
    await trio.sleep(100)


async def test_the_memory_is_read_only_while_a_connection_is_open(nursery, autojump_clock):
    readings = []
    memory = Memory(lambda: readings.append(trio.current_time()) or MIB, lambda: None)
    proxy = await RunningProxy.start(nursery, HELLO, limits=MEMORY_LIMITS, memory=memory)
    for _ in range(2):
        readings.clear()
        await trio.sleep(10)
        assert not readings
        connection = await proxy.connect()
        await trio.sleep(3.5)
        assert len(readings) >= 3
        connection.close()
        await trio.sleep(2)
