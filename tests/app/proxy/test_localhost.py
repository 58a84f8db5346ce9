"""The addresses that count as a gateway's own machine."""

from __future__ import annotations

import socket
import sys

import pytest
import trio

from meshd.app.proxy.localhost import REFRESH_INTERVAL, LocalClients, MachineAddresses, container_host
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from tests.support.builders.documents import documents
from tests.support.builders.resources import ingress_routes
from tests.support.mesh.proxies import CLIENT, GATEWAY, SERVICES, start_proxy


def route(interface, destination, gateway, mask):
    numbers = (int.from_bytes(socket.inet_aton(each), sys.byteorder) for each in (destination, gateway, mask))
    return "{} {:08X} {:08X} 0003 0 0 0 {:08X} 0 0 0\n".format(interface, *numbers)


@pytest.mark.parametrize(
    ("mark", "interfaces", "environment", "expected"),
    [
        (".dockerenv", ["lo", "eth0", "eth1"], {}, ("172.18.0.1",)),
        ("other", ["lo", "eth1"], {}, ()),
        (".dockerenv", ["lo", "eth1", "docker0"], {}, ()),
        (".dockerenv", ["lo", "eth1"], {"KUBERNETES_SERVICE_HOST": "10.96.0.1"}, ()),
    ],
    ids=["container", "machine", "network of the host", "pod"],
)
def test_only_a_container_trusts_its_default_route(tmp_path, mark, interfaces, environment, expected):
    (tmp_path / mark).touch()
    (tmp_path / "proc/net").mkdir(parents=True)
    anywhere = socket.inet_ntoa(bytes(4))
    rows = route("eth1", "172.18.0.0", anywhere, "255.255.0.0") + route("eth1", anywhere, "172.18.0.1", anywhere)
    (tmp_path / "proc/net/route").write_text(f"Iface Destination Gateway\n{rows}")
    assert container_host(tmp_path, interfaces, environment) == expected


async def test_a_gateway_follows_the_address_of_its_host(nursery, autojump_clock):
    text = ingress_routes("shop.localhost", "{route: [{destination: {host: web}}]}")
    proxy = await start_proxy(nursery, text, GATEWAY)
    addresses = [MachineAddresses(container_host=(CLIENT,))]
    searches = []
    kernel, monitor = socket.socketpair(type=socket.SOCK_DGRAM)
    monitor.setblocking(False)
    clients = LocalClients(lambda: searches.append(1) or addresses[-1], lambda: monitor)

    def apply(snapshot):
        proxy.running.apply(clients.adapt(snapshot))
        clients.note_applied(snapshot)

    apply(compile_snapshot(Mesh.of((*SERVICES, *documents(text))), GATEWAY))
    nursery.start_soon(clients.follow, apply)
    assert await proxy.status(host="shop.localhost") == 200
    await trio.sleep(10 * REFRESH_INTERVAL)
    assert len(searches) == 2, "without a change, it does not read the interfaces again"
    addresses.append(MachineAddresses(container_host=("172.18.0.1",)))
    with kernel:
        kernel.send(b"a new route")
    await trio.sleep(2 * REFRESH_INTERVAL)
    assert await proxy.status(host="shop.localhost") == 403
