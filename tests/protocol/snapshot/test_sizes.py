"""The encoder replaces what a reader would reject as too large, and the replacement refuses its traffic."""

import pytest

from meshd.protocol.snapshot import encoder
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup
from meshd.protocol.snapshot.decoder import decode
from meshd.protocol.snapshot.formats import FORMAT
from meshd.protocol.snapshot.listener import FilterChain, FilterChainMatch, Listener, TcpProxy
from meshd.protocol.snapshot.matches import Direction, MatchKind, RouteMatch, StringMatch
from meshd.protocol.snapshot.merkle import Limits
from meshd.protocol.snapshot.root import Snapshot
from meshd.protocol.snapshot.route import DirectResponse, Origin, Route, RouteTable, VirtualHost

LIMIT = 40_000
LARGE = "x" * LIMIT


@pytest.fixture(params=[FORMAT, FORMAT + 1])
def send(request, monkeypatch):
    for name, size in (("MAX_LEAF_SIZE", LIMIT), ("MAX_BRANCH_SIZE", LIMIT), ("SMALL_LEAF_SIZE", LIMIT // 4)):
        monkeypatch.setattr(encoder, name, size)

    def send(**parts):
        encoded = encoder.encode(Snapshot(**parts), reader=request.param)
        return decode(encoded.manifest, encoded.parts.__getitem__, limits=Limits(part_size=LIMIT, total_size=3 * LIMIT))

    return send


def route(team, body="", path="/a"):
    return Route("", RouteMatch(StringMatch(MatchKind.EXACT, path)), DirectResponse(200, body), origin=Origin(team))


def routes_after(send, *hosts):
    table = RouteTable("t", tuple(VirtualHost(str(at), (str(at),), each) for at, each in enumerate(hosts)))
    return [each for host in send(route_tables=(table,)).route_tables[0].virtual_hosts for each in host.routes]


def test_the_largest_resource_of_a_host_is_refused(send):
    *refused, kept = routes_after(send, (*[route("a", LARGE[:2000])] * 20, route("b")))
    assert ({(each.action.status, each.match) for each in refused}, kept) == ({(503, kept.match)}, route("b"))


def test_no_later_route_gets_the_requests_of_a_large_condition(send):
    (only,) = routes_after(send, (route("a", path=LARGE), route("b")))
    assert (only.action.status, only.match) == (503, RouteMatch())


def test_the_sum_of_hosts_is_limited(send):
    routes = routes_after(send, *[(route("a", LARGE[:30_000]),)] * 5, (route("b"),))
    assert [each.action.status for each in routes] == [200, 200, 503, 503, 503, 200]


@pytest.mark.parametrize("count", [2, encoder.MIN_REUSED_CHAINS])
def test_the_largest_chain_is_closed(send, count):
    chains = tuple(
        FilterChain(str(each), FilterChainMatch(each + 1), tcp=TcpProxy.to("b" if each else LARGE))
        for each in range(count)
    )
    closed, *kept = send(listeners=(Listener("a", 80, Direction.GATEWAY, chains),)).listeners[0].chains
    assert (closed.match, closed.tcp.clusters, tuple(kept)) == (chains[0].match, (("denied", 1),), chains[1:])


def test_a_large_cluster_leads_nowhere(send):
    snapshot = send(clusters=(Cluster("a", service=LARGE),), endpoints=(EndpointGroup("b", (Endpoint(LARGE, 1),)),))
    assert (snapshot.clusters[0].name, snapshot.endpoints[0].endpoints) == ("a (too large)", ())
