"""A part that cannot be loaded refuses its traffic, and no other part gets it."""

import attrs
import pytest

from meshd.errors import ConfigError
from meshd.net.address import Address
from meshd.protocol.snapshot.filters import Cors
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, HeaderMatch, MatchKind, RouteMatch, StringMatch
from meshd.proxy.addresses import Binding, Bindings
from meshd.proxy.isolation import Isolation, isolate_routes
from tests.support.builders.resources import ingress_routes
from tests.support.builders.snapshots import forward, route, table
from tests.support.mesh.proxies import GATEWAY, start_proxy


@pytest.mark.parametrize("part", ["action", "match"])
def test_an_invalid_route_is_replaced(part):
    valid, invalid = route(forward("a"), "/a"), route(forward("b"), "/b")

    def compile_host(host):
        if getattr(host.routes[0], part) == getattr(invalid, part):
            raise ConfigError("invalid")

    isolated, errors = isolate_routes(table(valid, invalid).virtual_hosts[0], compile_host)
    first, refusal = isolated.routes
    assert (first, refusal.action.status, len(errors)) == (valid, 503, 1)
    assert refusal.match == (invalid.match if part == "action" else RouteMatch())


def regex(pattern):
    return StringMatch(MatchKind.REGEX, pattern)


TEAM, BAD_HEADER = HeaderMatch("x-team", StringMatch(MatchKind.EXACT, "a")), HeaderMatch("x-a", regex("bad"))


@pytest.mark.parametrize(
    ("match", "expected"),
    [
        (RouteMatch(regex("/a/.*"), headers=(TEAM, BAD_HEADER)), RouteMatch(regex("/a/.*"), headers=(TEAM,))),
        (
            RouteMatch(regex("/a/(bad|b)"), headers=(TEAM,)),
            RouteMatch(StringMatch(MatchKind.PREFIX, "/a/b"), headers=(TEAM,)),
        ),
        (RouteMatch(regex("/ab?/bad")), RouteMatch(StringMatch(MatchKind.PREFIX, "/a"))),
        (RouteMatch(regex("/bad|/other")), RouteMatch(StringMatch(MatchKind.PREFIX, "/"))),
        (RouteMatch(regex("(?i)/a/bad")), RouteMatch(StringMatch(MatchKind.PREFIX, "/"))),
        (RouteMatch(regex("/a/(bad"), headers=(TEAM,)), RouteMatch(headers=(TEAM,))),
    ],
)
def test_the_refusal_for_an_invalid_match_keeps_its_other_conditions(match, expected):
    def compile_host(host):
        if "bad" in repr(host.routes[0].match):
            raise ConfigError("invalid")

    invalid = attrs.evolve(route(forward("b"), "/b"), match=match)
    isolated, _ = isolate_routes(table(invalid).virtual_hosts[0], compile_host)
    assert [(each.match, each.action.status) for each in isolated.routes] == [(expected, 503)]


async def test_a_chain_with_an_invalid_filter_does_not_keep_its_old_version(nursery, autojump_clock):
    proxy = await start_proxy(nursery, ingress_routes("a.test", "{route: [{destination: {host: web}}]}"), GATEWAY)
    engine, filters = proxy.running.engine, (Cors(origins=(StringMatch(MatchKind.REGEX, "("),)),)
    valid = engine.config.snapshot
    invalid = valid.listeners[0].map_chains(
        lambda each: attrs.evolve(each, http=attrs.evolve(each.http, filters=filters))
    )
    for snapshot, status in ((valid, 200), (attrs.evolve(valid, listeners=(invalid,)), 403), (valid, 200)):
        engine.commit(engine.prepare(snapshot, isolate=True))
        assert await proxy.status() == status


def test_only_invalid_and_conflicting_chains_fail():
    def check(listener):
        matches = [each.match for each in listener.chains]
        if len(set(matches)) < len(matches) or any(each.tcp == TcpProxy.to("invalid") for each in listener.chains):
            raise ConfigError("invalid")

    ports = {"old": 1, "invalid": 2, "new": 1, "other": 3}
    chains = tuple(FilterChain(name, FilterChainMatch(port), tcp=TcpProxy.to(name)) for name, port in ports.items())
    listener = Isolation().check_listener(Listener("a", 80, Direction.GATEWAY, chains), check)
    assert {each.tcp.clusters[0][0]: each.match.destination_port for each in listener.chains} == {
        "old": 1,
        "denied": 2,
        "other": 3,
    }


def test_the_port_of_an_option_stays_with_its_listener():
    wanted, failures = (("same port", 8080, ""), ("one address", 80, "10.0.0.1"), ("shared", 80, "")), {}
    listeners = [Listener(name, port, Direction.GATEWAY, (), host) for name, port, host in wanted]
    plan = Bindings(ports=((80, Binding(Address("", 8080))),)).plan(listeners, failures)
    assert (set(plan), set(failures)) == ({"shared"}, {"same port", "one address"})
