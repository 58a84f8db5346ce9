"""A captured client must connect again if the address that it has chosen is unreachable."""

from __future__ import annotations

import pytest

from meshd.net.address import Address
from tests.support.builders.resources import resource, workload_entry
from tests.support.mesh.proxies import start_proxy

SERVICE = "{clusterIP: %s, selector: {app: db}, ports: [{name: http, port: 80}]}"
SERVICES = (
    resource("ServiceEntry", "entry", "{hosts: [entry.test], ports: [{name: http, number: 80, protocol: HTTP}]}")
    + resource("Service", "headless", SERVICE % "None")
    + resource("Service", "balanced", SERVICE % "10.96.0.1")
    + workload_entry("db", "10.0.0.7", "app: db")
)


@pytest.mark.fast_sample(2)
@pytest.mark.parametrize(
    ("host", "address", "closes"),
    [
        (b"unknown.test", "192.0.2.1", True),
        (b"entry.test", "192.0.2.1", True),
        (b"headless", "10.0.0.7", True),
        (b"balanced", "10.96.0.1", False),
    ],
)
async def test_the_connection_ends_with_the_503(nursery, autojump_clock, host, address, closes):
    proxy = (await start_proxy(nursery, SERVICES)).running
    connection = await proxy.connect_captured(proxy.address("virtualOutbound"), Address(address, 80))
    await connection.send(b"GET / HTTP/1.1\r\nhost: %b\r\n\r\n" % host)
    response = await connection.receive()
    assert response.startswith(b"HTTP/1.1 503")
    assert (b"connection: close" in response) == closes
