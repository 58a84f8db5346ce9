"""Explanations against what serves: the same decision for whatever configuration and request."""

from __future__ import annotations

import json
from random import Random
from typing import Any

import attrs
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.hops import Explanation, explain
from meshd.analysis.explain.request import Call, ExplainRequest
from meshd.errors import ProtocolError
from meshd.net.http.headers import RequestHead
from meshd.net.http.paths import normalizer
from meshd.protocol.snapshot.listener import FilterChain, HttpManager, Listener
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.matching import strip_trailing_dot
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import RouteTable
from meshd.proxy.http.router import RouteEntry, Router
from meshd.testing import Answer, Mesh
from tests.support.builders.compiled import decide
from tests.support.builders.random_mesh import RANDOM_RULES_BASE, RandomRules
from tests.support.builders.resources import manifest
from tests.support.builders.routes import REQUESTS, tables


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(tables(), st.lists(REQUESTS, min_size=1, max_size=4))
def test_an_explanation_takes_the_router_s_route(table: RouteTable, requests: list[RequestHead]) -> None:
    manager = HttpManager(route_table=table.name, use_remote_address=True)
    chain = FilterChain("http", http=manager)
    snapshot = Snapshot(listeners=(Listener("0.0.0.0_80", 80, Direction.GATEWAY, (chain,)),), route_tables=(table,))
    select = Router.compile([table]).selector(manager)
    for head in requests:
        # The dry run refuses what the proxy's parser refuses.
        head.method = b"A" if head.method == b"A" else b"GET"
        head.target = b"/" + head.target.removeprefix(b"/")
        head.authority = head.authority.translate(None, b"/*,").removesuffix(b":") or b"a"
        call = Call(
            head.method.decode(),
            head.authority.decode(),
            head.target.decode("latin-1"),
            headers=tuple((name.decode(), value.decode("latin-1")) for name, value in head.headers.items()),
            client="192.0.2.1",
        )
        routed = head.copy()
        routed.scheme, routed.authority = b"http", strip_trailing_dot(head.authority)
        decision = decide(snapshot, Direction.GATEWAY, call)
        try:
            routed.target = normalizer(manager.path_normalization)(head.target)
        except ProtocolError:
            assert (decision.verdict, decision.status) == (Verdict.DENY, 400)
            continue
        found = select(routed)
        if isinstance(found, RouteEntry):
            assert decision.route is not None
            assert (decision.virtual_host, decision.route.name) == (found.virtual_host, found.route.name)
            assert [step.name for step in decision.steps if step.at == "route" and step.matched] == [found.route.name]
        else:
            assert decision.route is None
            assert decision.status == found.status


def check(mesh: Mesh, found: Explanation, answer: Answer) -> None:
    """The answer is the one that was explained."""
    first = found.hops[0].decision
    if found.status:
        assert answer.status == found.status
    else:
        assert found.verdict is Verdict.ALLOW
        assert answer.status == 200
    if first.location:
        assert answer.headers.get("location") == first.location
    if first.shares:
        assert answer.cluster in {each.cluster for each in first.shares if each.percent} | {""}
    if found.verdict is not Verdict.ALLOW:
        # The access log may name the destination of the route, to which the request was not sent.
        return
    assert answer.cluster
    assert answer.mtls == (first.mtls.mode == "mutual")
    received = next(each for each in mesh.workload(answer.served_by).requests[::-1])
    assert received.path == (first.rewritten.path or received.path)
    assert received.host == (first.rewritten.host or received.host)
    if len([each for each in first.shares if each.percent]) == 1:
        up = dict(first.headers)
        assert {name: received.headers.get(name) for name in ("x-set", "end-user")} == {
            name: up.get(name) for name in ("x-set", "end-user")
        }


async def compare(mesh: Mesh, dice: RandomRules, caller: Any, rounds: int) -> set[Verdict]:
    """Random configurations, each with random requests; which verdicts there were."""
    verdicts = set()
    for _ in range(rounds):
        texts = [json.dumps(each) for each in dice.documents()]
        mesh.put("\n---\n".join(texts), "random.yaml")
        await mesh.settled()
        # Connections of chains that have left may serve one request more, for as long as a drain takes.
        await mesh.sleep(60)
        configuration = MeshConfiguration.of(mesh.control.program.pipeline.documents, complete=True)
        # Whether a sidecar accepts plaintext depends on its flags, which no document has.
        scopes = tuple(node.scope for node in mesh.control.components.nodes)
        configuration = attrs.evolve(configuration, proxies=scopes)
        for _ in range(4):
            question = dice.request()
            found = explain(configuration, question)
            answer = await mesh.call(caller, question.method, question.url, headers=dict(question.options.headers))
            verdicts.add(found.verdict)
            try:
                check(mesh, found, answer)
            except AssertionError as error:
                raise AssertionError("\n".join((str(question), *texts, str(found.to_json()), str(answer)))) from error
    return verdicts


ALL = {
    Verdict.ALLOW,
    Verdict.DENY,
    Verdict.RESET,
    Verdict.NO_ROUTE,
    Verdict.REDIRECT,
    Verdict.DIRECT_RESPONSE,
    Verdict.NO_HEALTHY_UPSTREAM,
}


# These seeds show every verdict within a few rounds. The others are for `make test-long`.
@pytest.mark.slow
@pytest.mark.parametrize(("seed", "rounds"), [(103, 8), pytest.param(11, 60, marks=pytest.mark.long)])
async def test_an_explanation_is_what_happens(mesh: Mesh, seed: int, rounds: int) -> None:
    mesh.apply(RANDOM_RULES_BASE)
    mesh.service("reviews", v1=b"one", v2=b"two")
    mesh.service("ratings")
    mesh.service("productpage")
    assert await compare(mesh, RandomRules(Random(seed)), "productpage", rounds) >= ALL


class GatewayDice(RandomRules):
    """The same by way of a gateway."""

    def virtual_service(self) -> dict[str, Any]:
        hosts = self.any(["shop.example.com"], ["*.example.com"], ["*"])
        return super().virtual_service() | {"hosts": hosts, "gateways": ["door"]}

    def documents(self) -> list[dict[str, Any]]:
        server = {
            "port": {"number": 80, "name": "http", "protocol": "HTTP"},
            "hosts": [self.any("*", "*.example.com", "shop.example.com", "default/shop.example.com")],
            **({"tls": {"httpsRedirect": True}} if self.any(1, 0, 0, 0, 0) else {}),
        }
        spec = {"selector": {"istio": "ingressgateway"}, "servers": [server]}
        return [manifest("Gateway", "door", spec, namespace="default"), *super().documents()]

    def request(self) -> ExplainRequest:
        asked = super().request()
        host = self.any("shop.example.com", "shop.example.com", "SHOP.example.com", "other.example.com", "else.org")
        path = asked.url.partition("//")[2].partition("/")[2]
        return attrs.evolve(asked, url=f"http://{host}/{path}", sender="", through="ingressgateway")


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "rounds"), [(101, 8), pytest.param(12, 60, marks=pytest.mark.long)])
async def test_an_explanation_of_a_gateway_is_what_happens(mesh: Mesh, seed: int, rounds: int) -> None:
    mesh.apply(RANDOM_RULES_BASE)
    mesh.service("reviews", v1=b"one", v2=b"two")
    mesh.service("ratings")
    gateway = mesh.gateway()
    assert await compare(mesh, GatewayDice(Random(seed)), gateway, rounds) >= ALL
