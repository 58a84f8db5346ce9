"""An application of the demo over real sockets, and the client it asks others with."""

from __future__ import annotations

import json
from contextlib import closing

import pytest
import trio

from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.app.settings import ListenAddress
from meshd.errors import ConnectionLost, MeshdError, ProtocolError, StartError
from meshd.features.up.demo.service import Service, demo_client
from meshd.features.up.runner.ports import PORT_RANGE, PortReservations
from meshd.net.address import Address
from meshd.net.http.headers import Headers, RequestHead
from tests.support.system.programs import needs_linux

NOBODY = Address("127.0.0.1", 1)


def head(path: str, method: bytes = b"GET", **headers: bytes) -> RequestHead:
    items = [(name.replace("_", "-").encode(), value) for name, value in headers.items()]
    return RequestHead(method, path.encode(), b"details:9080", Headers.of(items))


async def started(nursery: trio.Nursery, deps: ProcessDependencies, service: str, mesh: Address = NOBODY) -> Address:
    with closing(PortReservations()) as claims:
        address = Address("127.0.0.1", claims.take(1, deps.rng)[0])
    nursery.start_soon(Service(service, "v2", address, mesh).run, deps)
    while True:
        try:
            (await deps.network.connect(address)).close()
        except ConnectionLost:
            await trio.lowlevel.checkpoint()
        else:
            return address


async def test_an_application_answers() -> None:
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        address = await started(nursery, deps, "details")
        client = demo_client(deps)
        for _ in range(2):
            response = await client.send(address, head("/details/0"), max_body=10_000)
            assert response.status == 200
            assert json.loads(response.body)["hops"][0]["version"] == "v2"
        response = await client.send(address, head("/none"), max_body=10_000)
        assert response.status == 404
        client.close()
        nursery.cancel_scope.cancel()


async def test_one_application_asks_another() -> None:
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        ratings = await started(nursery, deps, "ratings")
        reviews = await started(nursery, deps, "reviews", mesh=ratings)
        client = demo_client(deps)
        response = await client.send(reviews, head("/reviews/0", traceparent=b"x"), max_body=10_000)
        client.close()
        assert json.loads(response.body)["reviews"][0]["rating"] == {"stars": 5, "color": "black"}
        nursery.cancel_scope.cancel()


async def test_an_answer_that_is_too_long() -> None:
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        address = await started(nursery, deps, "details")
        with pytest.raises(ProtocolError, match="more than 10 bytes"):
            await demo_client(deps).send(address, head("/details/0"), max_body=10)
        nursery.cancel_scope.cancel()


async def test_nobody_there(deps: ProcessDependencies) -> None:
    with pytest.raises(MeshdError):
        await demo_client(deps).send(NOBODY, head("/"), max_body=10)


@pytest.mark.slow
@needs_linux
async def test_two_demos_choose_different_ports(deps: ProcessDependencies) -> None:
    with closing(PortReservations()) as one, closing(PortReservations()) as other:
        first = one.take(400, deps.rng)
        second = other.take(400, deps.rng)
        assert not set(first) & set(second)
        gateway_address = one.take_address(ListenAddress(Address("127.0.0.1", first[0])))
        assert gateway_address.port != first[0], "it is taken, and was not asked for"


@pytest.mark.parametrize("port", [0, 8080])
def test_an_address_of_another_machine(port: int) -> None:
    with closing(PortReservations()) as ports, pytest.raises(StartError, match=r"; use an IP address of this machine$"):
        ports.take_address(ListenAddress(Address("192.0.2.1", port), explicit=True))


@needs_linux
def test_a_port_of_another_launcher_is_not_bound_for_a_check(monkeypatch: pytest.MonkeyPatch) -> None:
    any_port, checked = ListenAddress(Address("127.0.0.1", 0), explicit=True), []
    with closing(PortReservations()) as one, closing(PortReservations()) as other:
        reserved = one.take_address(any_port)
        monkeypatch.setattr(
            "meshd.features.up.runner.ports.bind_problem_at", lambda address: checked.append(address) or ""
        )
        other.take_address(any_port)
    assert reserved not in checked


@needs_linux
def test_no_outgoing_connection_or_other_demo_can_take_the_free_port() -> None:
    any_port = ListenAddress(Address("127.0.0.1", 0), explicit=True)
    with closing(PortReservations()) as one, closing(PortReservations()) as other:
        ports = {each.take_address(any_port).port for each in (one, other)}
    assert len(ports) == 2
    assert all(port in PORT_RANGE for port in ports)
