"""A backend gets the attempts that the route says: directly, behind a sidecar, and with Envoy at each place.

The cases follow the conformance tests for retries of the Gateway API (GEP-1731).
"""

from __future__ import annotations

import itertools
from contextlib import ExitStack
from typing import NamedTuple

import pytest
import trio

from meshd.analysis.explain.text import retries_text
from meshd.config.compiler.snapshot import compile_snapshot
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.net.address import Address
from meshd.protocol.snapshot.route import CALLER_RETRIES_HEADER
from tests.interop.runs import real_gateway
from tests.support.builders.documents import documents
from tests.support.builders.resources import http_gateway, resource, static_service
from tests.support.fakes.backends import Behaviour, FakeClient, FakeUpstream, answer, hang, reset
from tests.support.fakes.connections import open_sockets
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.proxies import APP, GATEWAY, HOST, start_proxy
from tests.support.servers.envoy import envoy_path
from tests.support.system.ports import free_port
from tests.support.system.programs import NO_SERVERS, running_control, running_forked

API = "gateway.networking.k8s.io/v1"
LABEL = ("gateway.networking.k8s.io/gateway-name", "edge")
EDGE = ProxyAttributes("gateway", "default", labels=(LABEL,))
RULES = {
    "/codes": {"retry": {"attempts": 3, "codes": [500]}},
    "/resets": {"retry": {"attempts": 3}},
    "/tries": {"retry": {"attempts": 1}, "timeouts": {"backendRequest": "3s"}},
    "/total": {"retry": {"attempts": 5, "codes": [500]}, "timeouts": {"backendRequest": "3s", "request": "5s"}},
    "/pause": {"retry": {"attempts": 3, "codes": [500], "backoff": "1s"}, "timeouts": {"backendRequest": "3s"}},
}


class Case(NamedTuple):
    path: str
    failure: Behaviour
    failures: int
    status: int
    attempts: int
    method: str = "GET"


CASES = [
    Case("/codes", answer(500), 3, 200, 4),
    Case("/codes", answer(500), 4, 500, 4),
    Case("/codes", answer(503), 1, 503, 1),
    Case("/codes", answer(500), 1, 200, 2, "POST"),
    Case("/resets", reset(), 3, 200, 4),
    Case("/resets", reset(), 4, 503, 4),
    Case("/resets", reset(), 1, 503, 1, "POST"),
    Case("/resets", answer(500), 1, 500, 1),
    Case("/tries", hang(), 1, 200, 2),
    Case("/tries", hang(), 2, 504, 2),
    Case("/tries", hang(), 1, 504, 1, "POST"),
    Case("/total", hang(), 4, 504, 2),
]


def edge(address, port):
    listeners = [{"name": "http", "port": 80, "protocol": "HTTP"}]
    backend = {"group": "networking.istio.io", "kind": "Hostname", "name": "app.test", "port": 80}
    rules = [{"matches": [{"path": {"value": path}}], "backendRefs": [backend], **each} for path, each in RULES.items()]
    return (
        resource("Gateway", "edge", {"gatewayClassName": "istio", "listeners": listeners}, api=API)
        + resource("HTTPRoute", "app", {"parentRefs": [{"name": "edge"}], "rules": rules}, api=API)
        + static_service("app.test", address, target=port)
    )


def snapshot_of(text, attributes=EDGE):
    return compile_snapshot(Mesh.of(documents(text)), attributes)


async def send(client, address, path, method="GET"):
    return (await client.request(address, method, path, headers=((b"connection", b"close"),))).status


async def check(case, client, address, app):
    # Proxies also repeat a request if a used connection ends, so each of them gets several idle ones.
    app.script(*[answer(delay=0.2)] * 4)
    async with trio.open_nursery() as warm_nursery:
        for _ in range(4):
            warm_nursery.start_soon(send, client, address, "/codes")
    app.requests.clear()
    failures = iter([case.failure] * case.failures)

    async def behave(stream, received):
        await next(failures, answer())(stream, received)

    app.default = behave
    status = await send(client, address, case.path, case.method)
    app.default = answer()
    assert (status, len(app.requests)) == (case.status, case.attempts), case


async def start_chain(nursery, text, attributes=EDGE):
    """A gateway before the sidecar of an application."""
    sidecar = await start_proxy(nursery, "")
    config = snapshot_of(text(HOST, sidecar.address(9080).port), attributes)
    return await RunningProxy.start(
        nursery, config, network=sidecar.running.network.network.machine("10.0.0.1")
    ), sidecar.app


@pytest.mark.slow
@pytest.mark.parametrize("has_sidecar", [False, True])
async def test_the_conformance_cases(nursery, autojump_clock, has_sidecar):
    if has_sidecar:
        gateway, app = await start_chain(nursery, edge)
    else:
        gateway = await RunningProxy.start(nursery, snapshot_of(edge(HOST, 9080)))
        app = await gateway.upstream(APP)
    for case in CASES:
        await check(case, gateway.client, gateway.address(), app)
        assert not has_sidecar or all(CALLER_RETRIES_HEADER.encode() not in each.headers for each in app.requests)


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize(("failure", "duration"), [(answer(500), 0), (reset(), 0), (hang(), 3)])
async def test_no_retry_begins_before_the_backoff(nursery, autojump_clock, failure, duration):
    gateway, app = await start_chain(nursery, edge)
    await check(Case("/pause", failure, 3, 200, 4), gateway.client, gateway.address(), app)
    pauses = [later.at - earlier.at - duration for earlier, later in itertools.pairwise(app.requests)]
    assert pauses[0] == pytest.approx(1, abs=0.01)
    assert min(pauses) > 0.99


@pytest.mark.fast_sample(1)
@pytest.mark.parametrize("conditions", ["", "reset", "5xx", "connect-failure"])
async def test_a_virtual_service_counts_in_the_same_way(nursery, autojump_clock, conditions):
    def text(address, port):
        http = {"route": [{"destination": {"host": "app.test"}}], "retries": {"attempts": 3, "retryOn": conditions}}
        routes = resource("VirtualService", "app", {"hosts": ["*"], "gateways": ["door"], "http": [http]})
        return http_gateway("door") + routes + static_service("app.test", address, target=port)

    gateway, app = await start_chain(nursery, text, GATEWAY)
    for case in (Case("/", reset(), 3, 200, 4), Case("/", reset(), 4, 503, 4)):
        await check(case, gateway.client, gateway.address(), app)


async def test_a_caller_does_not_multiply_the_attempts_of_a_gateway(nursery, autojump_clock):
    gateway, app = await start_chain(nursery, edge)
    http = {"route": [{"destination": {"host": "edge.test"}}]}
    routes = resource("VirtualService", "app", {"hosts": ["*"], "gateways": ["door"], "http": [http]})
    config = snapshot_of(http_gateway("door") + routes + static_service("edge.test", "10.0.0.1"), GATEWAY)
    caller = await RunningProxy.start(nursery, config, network=gateway.network.network.machine("10.0.0.3"))
    await check(Case("/resets", reset(), 4, 503, 4), caller.client, caller.address(), app)


def test_explain_names_the_conditions_and_the_times():
    (table,) = snapshot_of(edge(HOST, 9080)).route_tables
    (route,) = (each for each in table.virtual_hosts[0].routes if each.match.path.value == "/pause")
    assert retries_text(route.action.retry) == (
        "3, on connect-failure, refused-stream, reset, retriable-status-codes, 500,"
        " 3 s for each attempt, after at least 1 s"
    )


@pytest.mark.parametrize(
    "envoys",
    [
        pytest.param(("gateway", "sidecar"), marks=pytest.mark.slow),
        *(pytest.param(each, marks=pytest.mark.long) for each in ((), ("gateway",), ("sidecar",))),
    ],
    ids=str,
)
async def test_real_programs(nursery, tmp_path, envoys):
    def flags(name):
        return ("--envoy", envoy_path(), "--workers", "1") if name in envoys else ()

    network, app, inbound = await open_sockets(nursery), FakeUpstream(), free_port()
    upstream = await nursery.start(app.run, network, Address("127.0.0.1", 0))
    role = ("--service", "app", "--upstream", f":{upstream.port}", "--protocol", "http")
    ports = ("--inbound", f"127.0.0.1:{inbound}", "--outbound", "127.0.0.1:0", *NO_SERVERS)
    with running_control(tmp_path), ExitStack() as stack:
        stack.enter_context(running_forked(tmp_path, "sidecar", *role, *ports, *flags("sidecar"))).wait_for(
            "INFO ready"
        )
        own = ("--label", "=".join(LABEL), "--namespace", "default", *flags("gateway"))
        gateway = real_gateway(tmp_path, edge("127.0.0.1", inbound), {"web": 80}, *own, forked=True)
        address, client = Address("127.0.0.1", stack.enter_context(gateway)["web"]), FakeClient(network, nursery)
        with trio.fail_after(60):
            while await send(client, address, "/codes") != 200:  # noqa: ASYNC110 - other processes
                await trio.sleep(0.1)
        for case in CASES:
            await check(case, client, address, app)
            assert all(CALLER_RETRIES_HEADER.encode() not in each.headers for each in app.requests)
