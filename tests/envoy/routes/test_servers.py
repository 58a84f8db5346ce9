"""A server never serves a host of another one, however many there are."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from meshd.envoy.routes.servers import MAX_LISTED_SERVERS, ServerNames
from meshd.protocol.snapshot.chains import other_owner
from meshd.protocol.snapshot.listener import DownstreamTls, FilterChain, FilterChainMatch, Listener
from meshd.protocol.snapshot.matches import Direction

HOSTS = ("a.test", "b.test", "a.shop.test", "b.shop.test", "a.example")
WILDCARDS = ("*.shop.test", "*.test", "*")
NAMES = st.sets(st.sampled_from((*HOSTS, *WILDCARDS)), min_size=1)


def listener_of(names):
    chains = (FilterChain(each, FilterChainMatch(server_names=(each,)), tls=DownstreamTls(each)) for each in names)
    return Listener("https", 443, Direction.GATEWAY, tuple(chains))


@given(NAMES, NAMES, st.sampled_from((0, MAX_LISTED_SERVERS)))
def test_the_same_hosts_are_served_as_without_envoy(names, routed, more):
    listener = listener_of([*sorted(names), *(f"h{number}.other" for number in range(more))])
    servers = ServerNames(listener)

    def domain_of(host, domains):
        return next((each for each in (host, *WILDCARDS) if each in domains and host.endswith(each.lstrip("*"))), None)

    for chain in listener.chains[: len(names)]:
        refused = servers.refused(chain, routed, ())
        for host in (*HOSTS, "c.shop.test", "c.test", "h1.other"):
            domain = domain_of(host, routed | refused)
            if other_owner(listener, chain, host) is not None:
                assert domain in refused
            elif host in routed:
                assert domain == host
                assert host not in refused


def test_a_server_among_many_does_not_list_the_others():
    listener = listener_of(f"h{number}.test" for number in range(MAX_LISTED_SERVERS + 1))
    assert ServerNames(listener).refused(listener.chains[0], ["h0.test"], ()) == {"*"}
