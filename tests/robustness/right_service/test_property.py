"""A call reaches the service that it names, whatever else is in the mesh."""

from __future__ import annotations

import random

import pytest
import trio

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.explain.decision import Verdict
from meshd.analysis.explain.hops import explain
from meshd.analysis.explain.request import ExplainRequest, RequestOptions
from meshd.config.compiler.snapshot import compile_halves
from meshd.config.model.mesh import Mesh
from meshd.config.model.proxy import ProxyAttributes
from meshd.envoy.listeners import addressed_listeners
from meshd.envoy.routes.tunnels import tunnels
from meshd.net.address import Address
from meshd.protocol.snapshot.encoder import merge_halves
from meshd.protocol.snapshot.names import PASSTHROUGH, outbound_cluster
from tests.robustness.right_service.caller import REFUSED, Call, Caller, answer
from tests.robustness.right_service.meshes import OUTSIDE, PORTS, generate
from tests.support.builders.packed import Sender
from tests.support.seeds import more_ranges, range_id

SPOKEN = {"auto": ("http", "tcp", "tls"), "http": ("http",), "tls": ("tls",), "tcp": ("tcp", "http"), "mysql": ("tcp",)}
SCHEMES = {"http": "http", "tls": "https", "tcp": "tcp"}
MAX_CALLS = 10
AFTER_DRAIN = 100
"""Seconds after which a drained connection has ended, and an idle one has not."""


def expected_answers(case, rng):
    """A sample of all ways to all ports, each with the server that must answer."""
    answers, misleading = {}, ["www.shop.example", *(each.host for each in case.services)]
    for member in case.members:
        for port, declared in member.ports:
            if member.source == "headless" and declared == "http" and case.is_taken(port, {"mysql"}):
                # Only the Host header names this service, and such a ServiceEntry allows no detection of HTTP.
                continue
            ways = {"bind": True, "connect": True, "dns": case.dns, "address": member.address}
            ways["http_proxy"] = declared in {"http", "auto"}
            for way in filter(ways.get, ways):
                name, protocol = (
                    rng.choice(member.names),
                    "http" if way == "http_proxy" else rng.choice(SPOKEN[declared]),
                )
                # The address of a workload does not name a service, and tls rules apply only to their server names.
                is_needed = way == "http_proxy" or member.source == "headless" or (declared == "tls" and member.rule)
                named = rng.choice(misleading) if not is_needed and rng.random() < 0.5 else name
                named = member.host if is_needed and protocol == "tls" else named
                call = Call(way, member.address if way == "address" else name, port, protocol, named)
                answers[call] = f"{member.server}:{port}"
    for port in PORTS:
        for way in () if case.is_taken(port) else ("address", "connect"):
            call = Call(way, OUTSIDE, port, rng.choice(SPOKEN["auto"]), "cloud.example")
            answers[call] = REFUSED if case.registry_only else f"{OUTSIDE}:{port}"
    return dict(rng.sample([*answers.items()], min(len(answers), MAX_CALLS)))


def explained(config, call):
    """The server that ``meshd explain`` names."""
    options = {"http": {"headers": (("host", call.named),)}, "tls": {"sni": call.named}, "tcp": {}}[call.protocol]
    url = f"{SCHEMES[call.protocol]}://{call.host}:{call.port}"
    request = ExplainRequest(url=url, sender="default/caller", mode="outbound", options=RequestOptions(**options))
    decision = explain(config, request).hops[0].decision
    if decision.verdict is not Verdict.ALLOW:
        return REFUSED
    return f"{call.host}:{call.port}" if decision.cluster == PASSTHROUGH else " ".join(decision.endpoints)


def check_envoy(case, caller, snapshot):
    """Envoy gets the chains of each service at its address, and for CONNECT to its name."""
    listeners = {(each.host, each.port): each for each in addressed_listeners(snapshot) if not each.bound}
    targets = tunnels(snapshot.listeners, "default")
    for member in case.members:
        for port, declared in member.ports:
            clusters = ((outbound_cluster(port, "primary" * member.rule, member.host), 1),)
            if declared not in {"http", "auto"}:
                assert {targets[f"{name}:{port}"].tcp.clusters for name in member.names} == {clusters}
            if member.source != "headless" and (case.dns or member.address):
                chain = listeners[member.address or caller.resolve(member.host), port].chains[0]
                if chain.tcp is None:
                    assert f"{member.host}:{port}" in (chain.http.virtual_host, chain.http.route_table)
                else:
                    assert chain.tcp.clusters == clusters


async def check_mesh(nursery, seed):
    case = generate(seed)
    answers, scope = (
        expected_answers(case, random.Random(seed)),
        ProxyAttributes(service_account="caller", dns=case.dns),
    )
    servers = [Address(ip, port) for each in case.services for ip in each.instances.values() for port, _ in each.ports]
    caller = await Caller.start(nursery, answers, (*servers, *(Address(OUTSIDE, each) for each in PORTS)), dns=case.dns)
    sender, connections = Sender(), {}
    for has_unrelated in (case.removes, not case.removes):
        documents = case.documents(unrelated=has_unrelated)
        config = MeshConfiguration(documents, Mesh.of(documents), complete=True, proxies=(scope,))
        if case.packs:
            caller.apply(sender.send_mesh(config.mesh, scope))
        else:
            halves = compile_halves(config.mesh, scope, sender.cache)
            check_envoy(case, caller, caller.apply(merge_halves(*(each.snapshot for each in halves))))
        await trio.sleep(AFTER_DRAIN if connections else 0)
        for call, connection in connections.items():
            # An idle HTTP connection to an unknown host ends with the last service of its port.
            may_end = case.removes and (call.host, call.protocol) == (OUTSIDE, "http")
            assert may_end or await answer(connection, call) == answers[call], f"the open connection of {call}"
        for call, server in answers.items():
            connections[call] = await caller.connect(call)
            assert await answer(connections[call], call) == server, call
            if has_unrelated:
                assert explained(config, call) == server, f"the explanation of {call}"


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds",
    [range(8), range(8, 30), pytest.param(range(30, 100), marks=pytest.mark.long), *more_ranges(100)],
    ids=range_id,
)
async def test_a_call_reaches_the_service_that_it_names(autojump_clock, seeds):
    for seed in seeds:
        try:
            async with trio.open_nursery() as nursery:
                await check_mesh(nursery, seed)
                nursery.cancel_scope.cancel()
        except Exception as error:
            error.add_note(f"mesh {seed}: {generate(seed)}")
            raise
