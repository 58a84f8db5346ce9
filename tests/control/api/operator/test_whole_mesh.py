"""Two control planes, each with its own proxies, answer operators and count limits as one."""

from __future__ import annotations

import json
from random import Random
from unittest.mock import Mock

import pytest
import trio

from meshd.app.process.runtime import ProcessDependencies
from meshd.certs.tls.clients import client_context
from meshd.control.api.operator.roles import Role
from meshd.control.api.operator.whole_mesh import WholeMesh
from meshd.control.api.requests import Refusal, Response
from meshd.control.api.server import ControlApi
from meshd.control.peers.client import PeerClient
from meshd.control.peers.directory import DirectoryRoster
from meshd.control.peers.exchange import GRACE_PERIOD, PeerExchange
from meshd.control.peers.table import LOSS_TIMEOUT, RENEW_INTERVAL, Peer, Peers
from meshd.control.quotas.leases import UsageDelta
from meshd.control.sources.files import inline
from meshd.net.memory import MemoryNetwork, StaticResolver
from meshd.net.timers import Timers
from meshd.protocol.messages.health import HealthResponse, Line
from meshd.protocol.messages.proxy import CONTROL_PATH
from tests.support.mesh.control import CONTROL, RunningControl, WallClock
from tests.support.mesh.control_client import (
    PLANS,
    REGISTRATION,
    Client,
    counting,
    identity_of,
    lease,
    registered_client,
)

PLANS_NAME = "default/plans"


class Replica:
    """A control plane in a network of its own."""

    def __init__(self, state, name, clock):
        admins = frozenset({f"spiffe://cluster.local{CONTROL_PATH}"})
        self.control, self.name = RunningControl(MemoryNetwork(), state, clock, quotas=(PLANS,), admins=admins), name

    async def start(self, nursery, other):
        control, timers, self.scope = self.control, Timers(), trio.CancelScope()
        peers = Peers(DirectoryRoster(control.state / "peers", control.clock), lambda: Peer(self.name, str(CONTROL)))
        control.options["peers"] = peers
        await control.start(nursery)
        control.publish(reviews=counting(PLANS), ratings=counting(PLANS))
        context = control.api.context
        clients = client_context(
            ProcessDependencies(other.control.network, timers, Random(1), control.clock, StaticResolver({}))
        )
        self.exchange = PeerExchange(
            peers,
            lambda peer: PeerClient(peer, lambda: control.identity.current, clients),
            control.nodes,
            context.graph,
            lambda _: None,
            inline,
            bool,
        )
        control.api = ControlApi(context, control.api.gate, WholeMesh(context, self.exchange))

        async def run():
            with self.scope:
                async with trio.open_nursery() as tasks:
                    for task in (timers.run, peers.run, self.exchange.run):
                        tasks.start_soon(task)

        nursery.start_soon(run)

    async def ask(self, method, path, body=b"", role=Role.EDITOR):
        name = f"{role.word}-{len(self.control.operators.list())}"
        credential = self.control.operators.add(name, role)[1]
        return await Client(self.control).ask(method, path, body, authorization=f"Bearer {credential}")

    @property
    def endpoints(self):
        return sorted(each.node for each in self.control.nodes.endpoints)


@pytest.fixture
async def pair(tmp_path, nursery, autojump_clock):
    clock = WallClock()
    one, other = Replica(tmp_path / "state", "a", clock), Replica(tmp_path / "state", "b", clock)
    await one.start(nursery, other)
    await other.start(nursery, one)
    assert other.exchange.unready_reason()
    await trio.sleep(RENEW_INTERVAL + 1)
    assert not other.exchange.unready_reason()
    one.proxy, other.proxy = (
        await registered_client(one.control, "reviews", "left"),
        await registered_client(other.control, "ratings", "right"),
    )
    await trio.sleep(1)
    return one, other


@pytest.mark.slow
async def test_each_one_has_the_proxies_and_the_endpoints_of_both(autojump_clock, pair):
    for replica in pair:
        assert replica.endpoints == ["left", "right"]
        assert [row["name"] for row in (await replica.ask("GET", "/v1/nodes")).json["nodes"]] == ["left", "right"]
        assert len((await replica.ask("GET", "/v1/registrations")).json["workloads"]) == 2
        for name in ("left", "right"):
            assert (await replica.ask("POST", "/v1/configuration", {"proxy": name})).status == 200
            assert (await replica.ask("POST", "/v1/requests", {"proxies": [name]})).json["asked"] == 1
        assert (await replica.ask("POST", "/v1/recall", {"id": "0123456789abcdef"})).json["asked"] == 2
        assert (await replica.ask("POST", "/v1/requests", {"proxies": ["nobody"]})).code == "no_proxy"
    await pair[1].proxy.ask("DELETE", "/v1/registration", meshd_node="right")
    await trio.sleep(1)
    assert pair[0].endpoints == ["left"]


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/verdict", "/v1/verdict?cached=1", "/v1/health"])
async def test_one_verdict_has_the_problems_of_both(autojump_clock, pair, path):
    one, other = pair
    asked = []

    async def healthy(_identity, *, cached=False):
        return HealthResponse(0.0)

    async def refusing(identity, *, cached=False):
        asked.append((identity, cached))
        return HealthResponse(0.0, (Line("proxies", "warning", "refused", ("203.0.113.7 calls",), check="requests"),))

    one.control.api.context.health.answer, other.control.api.context.health.answer = healthy, refusing
    for role, detail in ((Role.EDITOR, "203.0.113.7 calls"), (Role.VIEWER, "*** calls")):
        lines = {line["text"]: line.get("details") for line in (await one.ask("GET", path, role=role)).json["lines"]}
        assert lines["refused (at b)"] == [detail]
        assert ("2 proxies, all connected" in lines) == ("verdict" in path)
    assert set(asked) == {("", "cached" in path)}, "another control plane is no workload"


@pytest.mark.slow
async def test_a_proxy_that_has_moved_is_not_missing(autojump_clock, pair):
    one, other = pair
    moved = Client(other.control, identity_of(other.control, "reviews"))
    for _ in range(8):
        await moved.ask("PUT", "/v1/registration", REGISTRATION, meshd_node="left")
        await trio.sleep(one.control.nodes.limits.grace / 2)
    await trio.sleep(1)
    assert not one.control.nodes.silent.rows
    assert [row["name"] for row in (await one.ask("GET", "/v1/nodes")).json["nodes"]].count("left") == 1


@pytest.mark.slow
async def test_a_control_plane_that_does_not_respond_is_named(autojump_clock, pair):
    one, other = pair
    await other.control.stop()
    found = (await one.ask("GET", "/v1/nodes")).json
    assert "the control plane b" in found["incomplete"][0]
    assert "the control plane b" in next(row["reason"] for row in found["absent"] if row["name"] == "right")
    assert (await one.ask("POST", "/v1/requests", {"proxies": ["right"]})).json["silent"] == 1
    other.scope.cancel()
    await trio.sleep(LOSS_TIMEOUT + 2 * RENEW_INTERVAL)
    assert "right" in one.endpoints, "its proxies need time to come here"
    await trio.sleep(GRACE_PERIOD)
    assert "right" in [each.node for each in one.control.nodes.silent.endpoints.values()]


@pytest.mark.slow
async def test_the_proxies_of_a_silent_control_plane_are_unknown_until_it_is_lost(autojump_clock, pair):
    async def lines():
        return (await one.ask("GET", "/v1/verdict")).json["lines"]

    def errors(lines):
        return [line["text"] for line in lines if line["state"] == "error" and "right" in str(line.get("details"))]

    async def healthy(_identity, *, cached=False):
        return HealthResponse(0.0)

    one, other = pair
    one.control.api.context.health.answer = healthy
    await other.control.stop()
    found = await lines()
    assert not errors(found)
    assert [line["text"] for line in found if line.get("unknown")] == [
        "the proxies of another control plane cannot be checked"
    ]
    other.scope.cancel()
    await trio.sleep(LOSS_TIMEOUT + 2 * RENEW_INTERVAL + GRACE_PERIOD)
    assert "silent" in errors(await lines())[0]


@pytest.mark.slow
async def test_an_application_has_time_to_start_at_both(autojump_clock, pair):
    one, other = pair
    starting = REGISTRATION | {"address": "10.0.0.6", "healthy": False}
    assert (await other.proxy.ask("PUT", "/v1/registration", starting, meshd_node="new")).status == 200
    await trio.sleep(1)
    (node,) = (each for each in one.control.nodes.remote.values() if each.key.name == "new")
    assert node.start_deadline > trio.current_time()


@pytest.mark.slow
async def test_one_of_them_counts_a_limit_and_the_other_continues(autojump_clock, pair):
    one, other = pair
    granted = [
        (await lease(replica.proxy, node, wanted=80, needed=80))["granted"]
        for replica, node in ((other, "right"), (one, "left"))
    ]
    assert granted == [80, 20]
    await one.control.stop()
    assert (await lease(other.proxy, "right", key="b", wanted=5, needed=5))["granted"] == 5


@pytest.mark.slow
async def test_a_quota_is_shown_and_reset_at_the_control_plane_that_does_not_count(autojump_clock, pair):
    _, other = pair
    name = {"name": PLANS_NAME}
    await lease(other.proxy, "right", key="anna", used=100)
    assert (await other.ask("POST", "/v1/quotas", name)).json["quotas"][0]["used"] == [
        {"consumer": "anna", "used": 100}
    ]
    assert (await other.ask("POST", "/v1/quotas/reset", name | {"consumer": ["anna"]})).status == 200
    assert (await lease(other.proxy, "right", key="anna", used=100, wanted=5, needed=5))["granted"] == 5


@pytest.mark.slow
async def test_a_silent_proxy_is_forgotten_at_any_control_plane(autojump_clock, pair):
    one, other = pair
    await trio.sleep(other.control.nodes.limits.ttl + other.control.nodes.limits.grace + 5)
    assert [row.node.name for row in other.control.nodes.silent.rows] == ["right"]
    assert (await one.ask("POST", "/v1/forget", {"service": "right"})).json["proxies"]
    assert not other.control.nodes.silent.rows


@pytest.mark.slow
async def test_a_change_that_misses_a_control_plane_is_an_error(autojump_clock, pair):
    one, other = pair
    await lease(one.proxy, "left", key="anna", used=5)
    await other.control.stop()
    for path, body in (
        ("/v1/quotas/reset", {"name": PLANS_NAME, "consumer": ["anna"]}),
        ("/v1/forget", {"service": "x"}),
    ):
        response = await one.ask("POST", path, body)
        assert (response.status, response.code) == (503, "incomplete")
        assert "the control plane b" in response.json["message"]


@pytest.mark.slow
async def test_a_retry_reaches_the_control_plane_that_orders(autojump_clock, pair):
    one, other = pair
    object.__setattr__(other.control.api.context.ordered, "acme", Mock(retry=tuple))
    assert (await one.ask("POST", "/v1/certificates/retry", {"hosts": ["a.test"]})).json == {"hosts": ["a.test"]}


async def test_no_request_is_passed_on_without_the_right_for_it(autojump_clock, pair):
    one, other = pair
    other.control.requests.clear()
    assert (await one.proxy.ask("GET", "/v1/nodes")).status == 403
    for path, body in (("/v1/requests", {}), ("/v1/forget", {"service": "a"}), ("/v1/quotas/reset", {})):
        assert (await one.ask("POST", path, json.dumps(body).encode(), Role.VIEWER)).status == 403
    for path in ("/v1/peer/exchange", "/v1/peer/leases"):
        assert (await one.proxy.ask("POST", path, {})).status == 403
        assert (await one.ask("POST", path, {}, Role.ADMIN)).status == 403
    assert {path for _, path in other.control.requests} <= {"/v1/peer/exchange"}


@pytest.mark.slow
async def test_a_reset_is_subtracted_once_from_the_shared_state(autojump_clock, pair):
    one, other = (each.control.api.context.counters.accounts for each in pair)
    one.delta, other.delta = UsageDelta(), UsageDelta()
    await lease(pair[0].proxy, "left", key="anna", used=60)
    other.merge(*one.delta.take())
    assert (await pair[1].ask("POST", "/v1/quotas/reset", {"name": PLANS_NAME, "consumer": ["anna"]})).status == 200
    assert [row.used for row in (*one.delta.take(), *other.delta.take())] == [-60]


@pytest.mark.slow
async def test_a_page_is_requested_at_the_control_plane_of_the_proxy(autojump_clock, pair):
    answer = await pair[0].ask("POST", "/v1/page", {"proxy": "right", "page": "/stats"})
    assert (answer.code, answer.json["message"].partition(";")[0]) == ("no_page", "right.default: no response")


@pytest.mark.slow
async def test_a_guard_is_followed_at_the_control_plane_that_runs_it(autojump_clock, pair):
    async def unknown(_):
        raise Refusal(400, "no_guard", "the control plane does not know this guard")

    async def running(_):
        await trio.sleep(10)
        return Response(200, b'{"state": "passed"}')

    for replica, handler in zip(pair, (unknown, running), strict=True):
        replica.control.api._by_path[b"POST", "/v1/guard"] = handler
    assert (await pair[0].ask("POST", "/v1/guard", {"id": "1"})).json == {"state": "passed"}
    pair[1].control.api._by_path[b"POST", "/v1/guard"] = unknown
    assert (await pair[0].ask("POST", "/v1/guard", {"id": "1"})).code == "no_guard"


@pytest.mark.slow
async def test_the_graph_names_a_control_plane_that_does_not_respond(autojump_clock, pair):
    async def is_named():
        return any("control plane b" in gap for gap in (await one.ask("GET", "/v1/graph")).json.get("gaps", ()))

    one, other = pair
    assert not await is_named()
    await other.control.stop()
    await trio.sleep(10)
    assert await is_named()
