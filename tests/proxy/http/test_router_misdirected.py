"""A connection made to one server of a gateway is no way into another."""

from __future__ import annotations

import attrs
import pytest

from meshd.net.address import Address
from meshd.protocol.snapshot.filters import HeaderPolicies, HeaderRule
from meshd.protocol.snapshot.listener import (
    FilterChain,
    HttpManager,
    Listener,
)
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.http.router import is_shared, misdirected_reply
from meshd.proxy.limits import ProxyLimits
from tests.support.builders.snapshots import (
    HTTPS_LISTENER,
    LOCKED_CHAIN,
    OPEN_CHAIN,
    PASSTHROUGH_CHAIN,
    assemble,
    https_chain,
    route,
    table,
)
from tests.support.builders.tls import IdentityHolder, issue, proxy_tls, web_context, web_secret
from tests.support.mesh.engine import RunningProxy

REST = https_chain("rest")


async def gateway(nursery, listener: Listener = HTTPS_LISTENER, **deps: object) -> RunningProxy:
    secrets = {"kubernetes://open": web_secret("*.example.com"), "kubernetes://locked": web_secret("*.example.com")}
    tables = (table(route(DirectResponse(200, "in")), name="t"),)
    snapshot = assemble((listener,), tables, (), {"c": ["10.0.0.1:1"]})
    return await RunningProxy.start(nursery, snapshot, tls=proxy_tls(IdentityHolder(None), secrets), **deps)


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_the_way_round_a_client_certificate_is_closed(nursery, autojump_clock, http2):
    proxy = await gateway(nursery)
    context = web_context()
    context.set_alpn_protocols(["h2" if http2 else "http/1.1"])
    at = Address("127.0.0.1", 443)

    async def ask(host: str):
        return await proxy.client.get(at, host=host, context=context, server_name="www.example.com", http2=http2)

    assert (await ask("www.example.com")).status == 200
    assert (await ask("other.example.com:443")).status == 200, "the same server's"
    assert (await ask("shop.example.org")).status == 200, "the same server's"
    for host in ("admin.example.com", "ADMIN.example.com:443", "admin.example.com.", "db.example.com"):
        got = await ask(host)
        assert (got.status, got.body) == (421, b"Misdirected Request"), host
        assert got.header("x-meshd-reason") == "NR", "strangers are told the flag alone"
    assert (await ask("www.example.com")).status == 200, "the connection is as good as before"
    assert 'misdirected_requests_total{listener="0.0.0.0_443"} 4' in proxy.metrics()
    logs = [line for line in await proxy.logs() if line["response_code_details"] == "misdirected_request"]
    assert [line["response_code"] for line in logs] == [421] * 4


async def test_a_host_that_a_header_policy_has_made_is_judged_as_one_that_was_asked(nursery, autojump_clock):
    to_admin = HeaderRule("HeaderPolicy default/some", 0, host="admin.example.com")
    policies = HeaderPolicies((to_admin,), reroute=True)
    assert OPEN_CHAIN.http is not None
    rewriting = attrs.evolve(OPEN_CHAIN, http=attrs.evolve(OPEN_CHAIN.http, filters=(policies,)))
    proxy = await gateway(nursery, attrs.evolve(HTTPS_LISTENER, chains=(rewriting, LOCKED_CHAIN, PASSTHROUGH_CHAIN)))
    got = await proxy.client.get(
        Address("127.0.0.1", 443), host="www.example.com", context=web_context(), server_name="www.example.com"
    )
    assert got.status == 421


async def test_the_right_connection_gets_in(nursery, autojump_clock):
    proxy = await gateway(nursery)
    context = web_context(issue(None, dns=["client"]))
    got = await proxy.client.get(
        Address("127.0.0.1", 443), host="admin.example.com", context=context, server_name="admin.example.com"
    )
    assert got.status == 200


async def test_the_check_can_be_switched_off(nursery, autojump_clock):
    proxy = await gateway(nursery, limits=ProxyLimits(refuse_misdirected=False))
    got = await proxy.client.get(
        Address("127.0.0.1", 443), host="admin.example.com", context=web_context(), server_name="www.example.com"
    )
    assert got.status == 200


def test_whose_a_host_is():
    listener = Listener("l", 443, Direction.GATEWAY, (OPEN_CHAIN, LOCKED_CHAIN, REST))
    for chain, host, refused in (
        (OPEN_CHAIN, b"a.example.com", False),
        (OPEN_CHAIN, b"elsewhere.net", True),
        (REST, b"elsewhere.net", False),
        (REST, b"admin.example.com", True),
        (LOCKED_CHAIN, b"admin.example.com:8443", False),
        (LOCKED_CHAIN, b"a.example.com", True),
        (OPEN_CHAIN, b"", False),
    ):
        reply = misdirected_reply(listener, chain, host)
        assert (reply is not None) is refused, (chain.name, host)
    without_rest = Listener("l", 443, Direction.GATEWAY, (OPEN_CHAIN, LOCKED_CHAIN))
    assert misdirected_reply(without_rest, OPEN_CHAIN, b"elsewhere.net") is None, "nobody's: an ordinary 404"


def test_where_nothing_has_to_be_looked_up():
    plain = FilterChain("plain", http=HttpManager(route_table="t"))
    assert not is_shared(Listener("l", 80, Direction.GATEWAY, (plain,)), plain)
    alone = https_chain("alone", "a.example")
    assert not is_shared(Listener("l", 443, Direction.GATEWAY, (alone,)), alone)
    assert not is_shared(Listener("l", 15006, Direction.INBOUND, (OPEN_CHAIN, LOCKED_CHAIN)), OPEN_CHAIN)


def test_only_servers_of_ingress_nginx_without_client_certificates_share_hosts():
    def shared(chain: FilterChain) -> FilterChain:
        return attrs.evolve(chain, http=attrs.evolve(chain.http, shares_hosts=True))

    own, plain = shared(OPEN_CHAIN), https_chain("plain", "plain.test")
    chains = (own, shared(https_chain("other", "other.test")), shared(LOCKED_CHAIN), plain)
    listener = attrs.evolve(HTTPS_LISTENER, chains=chains)
    assert misdirected_reply(listener, own, b"other.test") is None
    for chain, host in ((own, b"admin.example.com"), (own, b"plain.test"), (plain, b"other.test")):
        assert misdirected_reply(listener, chain, host).status == 421
