"""A call stays in memory only while the kernel would deliver it."""

from __future__ import annotations

import errno
import socket

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost
from meshd.features.docker.capture.messages import TUNNEL_PORT, InboundPorts, Peer
from meshd.features.docker.programs.local import (
    CHECK_INTERVAL,
    CHECK_TIMEOUT,
    LocalCalls,
    Probe,
    find_destination,
    send_probe,
)
from meshd.net.address import Address
from meshd.net.namespace import PROCESS_NAMESPACE
from tests.support.system.programs import needs_linux

DB = Peer(run="db", service="db", addresses=("10.1.0.2",), own_address="10.2.0.2", service_ports=(5432,))
ROUTE, TUNNEL = Address("10.1.0.2", 5432), Address("10.1.0.2", TUNNEL_PORT)


@attrs.define(eq=False)
class Connection:
    way: str
    local: Address
    is_closed: bool = False

    def close(self, _error=None):
        self.is_closed = True

    abort = close


@attrs.define
class Machine:
    """The kernel, whose firewall allows one port, and the listeners of the process."""

    source: str = "10.1.0.3"
    fault: object = None
    probes: int = 0

    async def send_probe(self, address, callee):
        self.probes += 1
        await self._pass(address)
        return Probe(self.source, (callee, address.host) == ("memory", ROUTE.host))

    async def connect(self, address):
        try:
            await self._pass(address)
        except OSError as error:
            raise ConnectionLost("no") from error
        return Connection("kernel", Address(self.source, 1))

    async def _pass(self, address):
        if self.fault == "drop" or address.port != ROUTE.port:
            await trio.sleep_forever()
        if self.fault:
            raise OSError(self.fault, "")

    def connect_in_memory(self, namespace, _listener, *, source, destination):
        return Connection(f"{namespace} {destination}", Address(source, 1))


@pytest.fixture
def machine():
    return Machine()


@pytest.fixture
async def calls(machine, nursery):
    ports = type("Ports", (), {"connect": staticmethod(machine.connect_in_memory)})
    return LocalCalls(machine, ports, {"db": "memory"}, nursery, machine.send_probe)


@pytest.mark.parametrize(
    ("fields", "route", "expected"),
    [
        ({}, ROUTE, ROUTE),
        ({"excluded_ports": (5432,)}, ROUTE, None),
        ({}, Address(ROUTE.host, 15000), None),
        ({}, TUNNEL, Address("10.2.0.2", 5432)),
        ({"service_ports": (80, 5432)}, TUNNEL, None),
        ({"inbound": InboundPorts(are_plaintext=True)}, TUNNEL, None),
    ],
)
def test_only_captured_ports_lead_to_the_sidecar(fields, route, expected):
    assert find_destination(attrs.evolve(DB, **fields), route) == expected


async def test_one_probe_serves_many_calls_and_an_idle_path_is_not_checked(autojump_clock, calls, machine):
    connections = [await calls.connect(DB, ROUTE) for _ in range(3)]
    assert {(each.way, each.local.host) for each in connections} == {("memory 10.1.0.2:5432", machine.source)}
    assert (await calls.connect(attrs.evolve(DB, run="elsewhere"), ROUTE)).way == "kernel"
    for each in connections:
        each.close()
    await trio.sleep(10 * CHECK_INTERVAL)
    assert machine.probes == 1


async def test_a_probe_must_arrive_at_the_callee_itself(calls):
    assert (await calls.connect(DB, Address("127.0.0.1", 5432))).way == "kernel"


async def test_an_open_port_proves_nothing_about_another_one(autojump_clock, calls):
    await calls.connect(DB, ROUTE)
    with pytest.raises(trio.TooSlowError), trio.fail_after(60):
        await calls.connect(DB, Address(ROUTE.host, 80))


@needs_linux
async def test_a_probe_of_another_listener_has_not_arrived():
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert await send_probe(Address(*server.getsockname()), PROCESS_NAMESPACE) == Probe("127.0.0.1", False)


@pytest.mark.parametrize(("fault", "error"), [("drop", trio.TooSlowError), (errno.EHOSTUNREACH, ConnectionLost)])
async def test_a_call_fails_as_in_the_kernel(autojump_clock, calls, machine, fault, error):
    machine.fault = fault
    with pytest.raises(error), trio.fail_after(60):
        await calls.connect(DB, ROUTE)


@pytest.mark.parametrize(
    ("change", "ends"),
    [
        ({}, False),
        ({"fault": errno.EMFILE}, False),
        ({"fault": "drop"}, True),
        ({"fault": errno.ENETUNREACH}, True),
        ({"source": "10.1.0.4"}, True),
    ],
)
async def test_open_connections_end_with_their_path_also_without_the_agent(
    autojump_clock, calls, machine, change, ends
):
    connection = await calls.connect(DB, ROUTE)
    for name, value in change.items():
        setattr(machine, name, value)
    await trio.sleep(CHECK_INTERVAL + CHECK_TIMEOUT + 1)
    assert connection.is_closed == ends


async def test_they_end_at_once_when_the_agent_reports_that_the_common_network_is_gone(calls):
    connection = await calls.connect(DB, ROUTE)
    calls.adopt([DB])
    assert not connection.is_closed
    calls.adopt([attrs.evolve(DB, addresses=())])
    assert connection.is_closed
