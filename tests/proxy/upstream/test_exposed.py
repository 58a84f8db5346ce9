"""An east-west gateway finds only the current instances of the named service."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.errors import ConnectionLost, UpstreamError
from meshd.protocol.snapshot.cluster import Cluster, Discovery, Endpoint, EndpointGroup
from meshd.protocol.snapshot.instances import instance_server_name
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import Snapshot
from meshd.proxy.limits import ProxyLimits
from meshd.proxy.upstream.exposed import INSTANCE_WAIT, find_named_instance
from tests.support.builders.snapshots import tcp
from tests.support.builders.tls import openssl_hello
from tests.support.fakes.backends import upper_case
from tests.support.mesh.engine import RunningProxy

SHOP, BANK, ANYWHERE = (f"outbound_.80_._.{name}.default.svc.cluster.local" for name in ("shop", "bank", "anywhere"))
SNAPSHOT = Snapshot(
    clusters=(Cluster(ANYWHERE, Discovery.ORIGINAL_DESTINATION), Cluster(BANK), Cluster(SHOP)),
    endpoints=(EndpointGroup(BANK, (Endpoint("10.0.0.2", 80),)), EndpointGroup(SHOP, (Endpoint("10.0.0.1", 80),))),
)


async def find(proxy, service, address, port=80):
    _, host = await find_named_instance(proxy.engine.upstreams[service], instance_server_name(address, port, service))
    return host.name


def test_the_server_name_never_changes():
    assert instance_server_name("10.0.0.1", 80, SHOP) == f"7e289cca9e0d0b43.{SHOP}"


async def test_other_addresses_are_refused(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, SNAPSHOT)
    assert await find(proxy, SHOP, "10.0.0.1") == "10.0.0.1:80"
    assert await find(proxy, BANK, "10.0.0.2") == "10.0.0.2:80"
    for named in ((SHOP, "10.0.0.2"), (SHOP, "10.0.0.1", 22), (ANYWHERE, "10.0.0.1")):
        with pytest.raises(UpstreamError, match="no current instance"):
            await find(proxy, *named)


async def test_a_removed_instance_is_awaited_once(nursery, autojump_clock):
    proxy = await RunningProxy.start(nursery, SNAPSHOT)
    assert await find(proxy, SHOP, "10.0.0.1")
    proxy.engine.upstreams[SHOP].adopt(Cluster(SHOP), ())
    began = trio.current_time()
    for _ in range(3):
        with pytest.raises(UpstreamError, match="no current instance"):
            await find(proxy, SHOP, "10.0.0.1")
    assert trio.current_time() - began == pytest.approx(INSTANCE_WAIT)


async def test_a_connection_for_an_instance_reaches_no_other_one(nursery, autojump_clock):
    snapshot = tcp((SHOP, 1), endpoints={SHOP: ["10.0.1.1:8080", "10.0.1.2:8080"]})
    chain = FilterChain("shop", FilterChainMatch(server_names=(f"*.{SHOP}",)), tcp=TcpProxy(((SHOP, 1),)))
    listeners = (Listener("0.0.0.0_80", 80, Direction.GATEWAY, (chain,)),)
    proxy = await RunningProxy.start(
        nursery, attrs.evolve(snapshot, listeners=listeners), limits=ProxyLimits(endpoint_wait=4.0)
    )
    await proxy.raw_upstream("10.0.1.1:8080", upper_case())
    running, stopped = (openssl_hello(instance_server_name(each, 8080, SHOP)) for each in ("10.0.1.1", "10.0.1.2"))
    assert await (await proxy.connect(running)).receive() == running.upper()
    with pytest.raises(ConnectionLost):
        await (await proxy.connect(stopped)).receive()
