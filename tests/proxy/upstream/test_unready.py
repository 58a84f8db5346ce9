"""An unready workload of a headless Service gets the calls to its address, and no balanced ones."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.net.address import Address
from tests.support.builders.resources import resource
from tests.support.mesh.proxies import SIDECAR, start_proxy

FIRST, SECOND = "10.0.1.1", "10.0.1.2"
CLUSTER = "outbound|7000||db.default.svc.cluster.local"
SERVICE = resource("Service", "db", "{clusterIP: None, selector: {app: db}, ports: [{port: 7000, name: tcp}]}")
SERVICE += resource("WorkloadEntry", "db-1", "{address: 10.0.1.2, labels: {app: db}}")


def in_slice(*, ready):
    return f"""{SERVICE}
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {{name: db, labels: {{kubernetes.io/service-name: db}}}}
addressType: IPv4
ports: [{{port: 7000, name: tcp}}]
endpoints: [{{addresses: [{FIRST}], conditions: {{ready: {str(ready).lower()}}}}}]
"""


def in_endpoints(*, ready):
    return f"""{SERVICE}
apiVersion: v1
kind: Endpoints
metadata: {{name: db}}
subsets: [{{{"addresses" if ready else "notReadyAddresses"}: [{{ip: {FIRST}}}], ports: [{{port: 7000, name: tcp}}]}}]
"""


def on_machine(*, ready, account=""):
    return f"""{SERVICE}
apiVersion: networking.istio.io/v1
kind: WorkloadEntry
metadata: {{name: db-0, annotations: {{proxy.istio.io/health-checks-enabled: "true"}}}}
spec: {{address: {FIRST}, labels: {{app: db}}, serviceAccount: "{account}"}}
status: {{conditions: [{{type: Healthy, status: "{ready}"}}]}}
"""


async def call_first(proxy):
    return await proxy.running.connect_captured(proxy.running.address("virtualOutbound"), Address(FIRST, 7000))


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("listed", [in_slice, in_endpoints, on_machine])
async def test_connections_stay_and_balanced_calls_leave(nursery, autojump_clock, listed):
    proxy = await start_proxy(nursery, listed(ready=True))
    listener = proxy.running.network.network.machine(FIRST).listen(Address(FIRST, 7000))
    client, server = await call_first(proxy), await listener.accept()
    for ready, balanced in ((False, {SECOND}), (True, {FIRST, SECOND})):
        proxy.load(listed(ready=ready))
        await trio.sleep(100)
        await client.send(b"query")
        assert await server.receive() == b"query"
        upstream = proxy.running.engine.upstreams[CLUSTER]
        assert {each.address.host for each in upstream._balancer.hosts} == balanced


async def test_a_new_connection_has_mutual_tls(nursery, autojump_clock):
    proxy = await start_proxy(nursery, on_machine(ready=False, account="db"))
    listener = proxy.running.network.network.machine(FIRST).listen(Address(FIRST, 7000))
    await (await call_first(proxy)).send(b"\0query")
    assert b"istio" in await (await listener.accept()).receive()


async def test_envoy_gets_neither_the_endpoint_nor_its_listener(nursery):
    engine = (await start_proxy(nursery, in_slice(ready=False), attrs.evolve(SIDECAR, envoy=True))).running.engine
    assert [each.address.host for each in engine.upstreams[CLUSTER].hosts.values()] == [SECOND]
    assert [name for name in engine.config.listeners if name.endswith("_7000")] == [f"{SECOND}_7000"]
