"""Mutual TLS end to end: an outbound sidecar, an inbound one, and those who should not get in."""

from __future__ import annotations

import json
import ssl
from contextlib import suppress

import attrs
import pytest
import trio
import trio.testing

from meshd.certs.spiffe.federation import write_federated_roots
from meshd.certs.tls.contexts import Credential, TlsContexts
from meshd.certs.tls.servers import gateway_server
from meshd.errors import MeshdError
from meshd.net.address import Address
from meshd.net.memory import StaticResolver
from meshd.protocol.snapshot.cluster import Discovery, TlsMode, UpstreamTls
from meshd.protocol.snapshot.filters import Authorization, AuthorizationPolicy, AuthorizationRule, Source
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.matches import MatchKind, StringMatch
from meshd.protocol.snapshot.names import ANY_HTTP_OFFER, H2_OFFER, UNREAD_HTTP_OFFER
from meshd.protocol.snapshot.route import DirectResponse
from meshd.proxy.admin.server import Admin
from tests.support.builders.compiled import compiled
from tests.support.builders.pki import RATINGS, REVIEWS
from tests.support.builders.resources import resource
from tests.support.builders.snapshots import cluster, endpoint, forward, gateway, route, tcp
from tests.support.builders.tls import (
    CA,
    OTHER_CA,
    FakeSecret,
    IdentityHolder,
    issue,
    openssl_hello,
    proxy_tls,
    web_context,
    web_secret,
)
from tests.support.fakes.backends import answer
from tests.support.fakes.connections import cut_connections, receive_all
from tests.support.fakes.http2 import REQUEST, Peer
from tests.support.mesh.engine import EPOCH, RunningProxy
from tests.support.mesh.sidecars import SIDECAR, WEB, WEB_TLS, SidecarPair


@pytest.mark.parametrize(
    ("expected", "mode", "status"),
    [
        (RATINGS, TlsMode.AUTO, 503),
        (RATINGS, TlsMode.ISTIO_MUTUAL, 503),
        ("", TlsMode.AUTO, 503),
        ("", TlsMode.ISTIO_MUTUAL, 200),
        (RATINGS.replace("cluster.local", "other.example"), TlsMode.AUTO, 200),
    ],
)
async def test_nobody_of_another_trust_domain_stands_in_for_a_server(nursery, autojump_clock, expected, mode, status):
    mesh = SidecarPair()
    foreign = write_federated_roots({"other.example": OTHER_CA.pem})
    mesh.reviews.current = attrs.evolve(mesh.reviews.current, foreign_pem=foreign)
    mesh.ratings.current = issue(RATINGS.replace("cluster.local", "other.example"), OTHER_CA, bundle_pem=CA.pem)
    await mesh.start(nursery, expected=expected, mode=mode)
    assert (await mesh.call()).status == status


@pytest.mark.parametrize(
    ("domains", "status"), [(("new.example", "cluster.local"), 200), (("new.example", "older.example"), 503)]
)
async def test_a_server_may_still_be_called_as_before_the_mesh_was_renamed(nursery, autojump_clock, domains, status):
    mesh = SidecarPair()
    await mesh.start(nursery, expected=RATINGS.replace("cluster.local", "new.example"), domains=domains)
    assert (await mesh.call()).status == status


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
async def test_a_request_over_mutual_tls(nursery, autojump_clock, http2):
    mesh = await SidecarPair().start(nursery, http2=http2)
    for _ in range(3):
        got = await mesh.call()
        assert (got.status, got.body) == (200, b"app")
    (seen, *_) = mesh.app.requests
    value = seen.headers.get(b"x-forwarded-client-cert").decode()
    assert value.startswith(f"By={RATINGS};Hash=")
    assert value.endswith(f';Subject="";URI={REVIEWS}')
    assert b"x-meshd-peer-metadata" not in seen.headers
    assert mesh.server_side.engine.open_connections() == 1


@pytest.mark.parametrize(("expected", "status"), [(RATINGS, 200), (REVIEWS, 503)])
async def test_where_the_client_was_going_mutual_tls_is_spoken_too(nursery, autojump_clock, expected, status):
    mesh = SidecarPair()
    await mesh.start(nursery, expected=expected, discovery=Discovery.ORIGINAL_DESTINATION, service="ratings")
    assert (await mesh.call(host=SIDECAR)).status == status


async def test_both_sides_know_each_other_in_metrics(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery)
    for _ in range(2):
        await mesh.call()
    page = mesh.server_side.metrics()
    (line,) = [line for line in page.splitlines() if line.startswith("istio_requests_total{")]
    assert 'reporter="destination"' in line
    assert 'source_workload="gw"' in line
    assert f'source_principal="{REVIEWS}"' in line
    assert 'connection_security_policy="mutual_tls"' in line
    assert line.endswith(" 2")
    page = mesh.client_side.metrics()
    (line,) = [line for line in page.splitlines() if line.startswith("istio_requests_total{")]
    assert 'reporter="source"' in line
    assert 'destination_workload="ratings-v1"' in line


async def test_metadata_of_strangers_is_not_believed(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery, permissive=True)
    client = mesh.server_side.client
    got = await client.get(Address("10.0.0.2", 15006), headers=[(b"x-meshd-peer-metadata", b"w=admin")])
    assert got.status == 200
    assert b"x-meshd-peer-metadata" not in mesh.app.requests[0].headers
    assert 'source_workload="unknown"' in mesh.server_side.metrics()


async def test_a_server_that_is_someone_else_gets_nothing(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery, expected="spiffe://cluster.local/ns/default/sa/details")
    got = await mesh.call()
    assert got.status == 503
    reason = got.header("x-meshd-reason") or ""
    assert reason.startswith("UF; ")
    assert "ratings" in reason
    assert "details" in reason
    assert mesh.app.requests == []


@pytest.mark.parametrize(
    "identity",
    [issue(REVIEWS, OTHER_CA), issue("spiffe://elsewhere.example/ns/default/sa/reviews"), issue(None, dns=["reviews"])],
    ids=["other CA", "other trust domain", "no SPIFFE id"],
)
async def test_a_client_that_proves_nothing_does_not_get_in(nursery, autojump_clock, identity):
    mesh = SidecarPair()
    mesh.reviews.current = attrs.evolve(identity, bundle_pem=CA.root_pem)
    await mesh.start(nursery)
    got = await mesh.call()
    assert got.status == 503
    reason = got.header("x-meshd-reason") or ""
    assert reason.startswith("UF; ") or "a refused certificate" in reason
    assert mesh.app.requests == []
    await trio.testing.wait_all_tasks_blocked()
    assert 'reason="tls_handshake"}' in mesh.server_side.metrics()


async def test_strict_takes_no_plaintext(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery)
    with pytest.raises(MeshdError):
        await mesh.server_side.client.get(Address("10.0.0.2", 15006))
    assert mesh.app.requests == []


async def test_permissive_takes_both(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery, permissive=True)
    assert (await mesh.call()).status == 200
    plain = await mesh.server_side.client.get(
        Address("10.0.0.2", 15006), headers=[(b"x-forwarded-client-cert", b"URI=forged")]
    )
    assert plain.status == 200
    assert b"x-forwarded-client-cert" in mesh.app.requests[0].headers
    assert b"x-forwarded-client-cert" not in mesh.app.requests[1].headers


async def test_policies_see_who_asks(nursery, autojump_clock):
    def allow(principal: str) -> Authorization:
        rule = AuthorizationRule(sources=(Source(principals=(StringMatch(MatchKind.EXACT, principal),)),))
        return Authorization(allow=(AuthorizationPolicy("ns[default]-policy[p]", (rule,)),))

    for principal, status in ((REVIEWS, 200), (RATINGS, 403)):
        mesh = await SidecarPair().start(nursery, filters=(allow(principal.removeprefix("spiffe://")),))
        got = await mesh.call()
        assert got.status == status
        assert (got.body == b"RBAC: access denied") is (status == 403)


async def test_new_certificates_are_used_by_the_next_handshake(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery)
    await mesh.call()
    mesh.ratings.current = issue(RATINGS)
    mesh.reviews.current = issue(REVIEWS)
    await mesh.call()
    cut_connections(mesh.network, 15006)
    await trio.testing.wait_all_tasks_blocked()
    await mesh.call()
    first, reused, renewed = (each.headers.get(b"x-forwarded-client-cert") for each in mesh.app.requests)
    assert first == reused != renewed


async def test_without_a_certificate_nobody_is_served_and_the_proxy_says_why(nursery, autojump_clock):
    mesh = SidecarPair()
    mesh.ratings.current = None
    await mesh.start(nursery)
    assert mesh.server_side.engine.ready.reason == "the workload has no certificate yet"
    assert (await mesh.call()).status == 503
    mesh.ratings.current = issue(RATINGS)
    assert mesh.server_side.engine.ready
    assert (await mesh.call()).status == 200


async def test_a_slow_handshake_is_bounded(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery)
    connection = await mesh.network.machine("10.0.0.1").connect(Address("10.0.0.2", 15006))
    # The first bytes of a ClientHello are enough to be taken for TLS, never enough for a handshake.
    await connection.send(bytes.fromhex("16030100c8010000c40303"))
    start = trio.current_time()
    with suppress(MeshdError):
        assert await connection.receive() == b""
    assert trio.current_time() - start <= 26


async def test_a_client_that_never_ends_its_handshake_is_let_go(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery)
    connection = await mesh.network.machine("10.0.0.1").connect(Address("10.0.0.2", 15006))
    await connection.send(openssl_hello(alpn=("istio",)))
    start = trio.current_time()
    with suppress(MeshdError):
        await receive_all(connection)
    assert trio.current_time() - start == pytest.approx(10.0)
    await trio.testing.wait_all_tasks_blocked()
    assert 'reason="tls_handshake"} 1' in mesh.server_side.metrics()


# Gateways.


async def shop_gateway(nursery, tls: DownstreamTls = WEB_TLS) -> RunningProxy:
    keys = proxy_tls(IdentityHolder(None), {WEB: web_secret("shop.example")})
    return await RunningProxy.start(nursery, gateway(route(DirectResponse(200, "safe")), tls=tls), tls=keys)


async def test_a_gateway_terminates_tls(nursery, autojump_clock):
    proxy = await shop_gateway(nursery)
    assert proxy.engine.ready
    got = await proxy.get(context=web_context(), server_name="shop.example")
    assert (got.status, got.body) == (200, b"safe")


@pytest.mark.parametrize(
    ("offered", "served"),
    [
        ((), True),
        (("http/1.1",), True),
        (("spdy/3.1", "h2"), True),
        (("http/1.0",), True),
        (("acme-tls/1",), False),
        (("smtp", "imap"), False),
    ],
)
async def test_who_means_another_protocol_is_not_answered_by_http(nursery, autojump_clock, offered, served):
    proxy = await shop_gateway(nursery)
    context = web_context()
    context.set_alpn_protocols(list(offered))
    if served:
        assert (await proxy.get(context=context, server_name="shop.example", http2="h2" in offered)).status == 200
        return
    with pytest.raises(MeshdError) as caught:
        await proxy.get(context=context, server_name="shop.example")
    assert str(caught.value) == "the peer ended TLS with the alert: no application protocol"
    assert 'refused_total{listener="0.0.0.0_80",reason="tls_handshake"} 1' in proxy.metrics()


async def test_a_mutual_gateway_wants_a_certificate(nursery, autojump_clock):
    proxy = await shop_gateway(nursery, DownstreamTls(WEB, validation=WEB))
    with pytest.raises(MeshdError):
        await proxy.get(context=web_context(), server_name="shop.example")
    got = await proxy.get(context=web_context(issue(None, dns=["client"])), server_name="shop.example")
    assert got.status == 200


async def test_what_a_gateway_shows_is_on_its_page_and_no_key(nursery, autojump_clock):
    tls = DownstreamTls("web", validation="", require_client_certificate=False, certificates=("gone",))
    web = web_secret("shop.example")
    both = FakeSecret(web.key_pem + web.certificate_pem, web.key_pem)
    proxy = await RunningProxy.start(
        nursery, gateway(route(DirectResponse(200)), tls=tls), tls=proxy_tls(IdentityHolder(None), {"web": both})
    )
    admin = Admin(proxy.engine, None, lambda: EPOCH, quit=str, set_level=print, ready=str)
    page = admin.certs({})
    missing, shown = json.loads(page.body)["certificates"]
    assert missing == {"secret": "gone", "error": "the secret is missing or contains no certificate"}
    assert (shown["secret"], shown["hosts"], shown["seconds_left"]) == ("web", ["shop.example"], 86400)
    assert b"PRIVATE" not in page.body


async def test_a_gateway_without_its_secret_refuses_and_says_so(nursery, autojump_clock):
    proxy = await shop_gateway(nursery, attrs.evolve(WEB_TLS, certificate="kubernetes://gone"))
    with pytest.raises(MeshdError):
        await proxy.get(context=web_context(), server_name="shop.example")
    assert 'reason="tls_handshake"} 1' in proxy.metrics()


# TLS to the outside.


async def test_simple_tls_to_a_web_server(nursery, autojump_clock, tmp_path):
    roots = tmp_path / "roots.pem"
    roots.write_text(CA.root_pem)
    named = {"configmap://default/roots-cacert": FakeSecret("", "", CA.root_pem)}
    for sni, trusted, status in (
        ("api.example", {"ca_certificates": str(roots)}, 200),
        ("other.example", {"ca_certificates": str(roots)}, 503),
        ("api.example", {"validation": "configmap://default/roots-cacert"}, 200),
        ("other.example", {"validation": "configmap://default/roots-cacert"}, 503),
        ("api.example", {"validation": "configmap://default/gone-cacert"}, 503),
    ):
        tls = UpstreamTls(TlsMode.SIMPLE, sni=sni, **trusted)
        snapshot = gateway(route(forward("c")), clusters=[cluster("c", tls=tls)], endpoints={"c": ["10.0.0.9:443"]})
        proxy = await RunningProxy.start(nursery, snapshot, tls=proxy_tls(IdentityHolder(None), named))
        await proxy.upstream("10.0.0.9:443", context=Cdn("api.example").context)
        got = await proxy.get()
        assert got.status == status


class Cdn:
    """A server with a certificate for each of its names; notes what it is called."""

    def __init__(self, *names: str) -> None:
        contexts = TlsContexts(IdentityHolder(None), wall_clock=lambda: EPOCH + trio.current_time())
        self.called: list[str | None] = []
        self.contexts = {}
        for name in names:
            web = issue(None, dns=[name])
            context = gateway_server(contexts, Credential(web.chain_pem, web.key_pem), alpn=("http/1.1",))
            context.sni_callback = self._choose
            self.contexts[name] = context

    def _choose(self, tls: ssl.SSLObject, name: str | None, _context: ssl.SSLContext) -> None:
        self.called.append(name)
        if name in self.contexts:
            tls.context = self.contexts[name]

    def context(self) -> ssl.SSLContext:
        return next(iter(self.contexts.values()))


async def wildcard(nursery, tmp_path, *, tcp_only: bool = False, **settings: object) -> tuple[RunningProxy, Cdn]:
    roots = tmp_path / "roots.pem"
    roots.write_text(CA.root_pem)
    tls = UpstreamTls(TlsMode.SIMPLE, ca_certificates=str(roots))
    clusters = [cluster("c", service="*.cdn.example", tls=tls, **settings)]
    endpoints = {"c": ["10.0.0.9:443"]}
    snapshot = gateway(route(forward("c")), clusters=clusters, endpoints=endpoints)
    if tcp_only:
        snapshot = tcp(("c", 1), endpoints=endpoints, more=clusters)
    resolver = StaticResolver({"b.cdn.example": ["10.0.0.9"]})
    proxy = await RunningProxy.start(nursery, snapshot, tls=proxy_tls(IdentityHolder(None)), resolver=resolver)
    cdn = Cdn("a.cdn.example", "b.cdn.example")
    await proxy.upstream("10.0.0.9:443", behaviour=answer(200, b"cdn"), context=cdn.context)
    return proxy, cdn


async def test_the_server_of_a_pattern_is_called_what_the_request_calls_it(nursery, autojump_clock, tmp_path):
    proxy, cdn = await wildcard(nursery, tmp_path)
    hosts = ["a.cdn.example", "B.cdn.example:80", "a.cdn.example.", "b.cdn.example", "c.cdn.example"]
    got = [(await proxy.get(host=host)).status for host in hosts]
    assert got == [200, 200, 200, 200, 503]
    assert cdn.called == ["a.cdn.example", "b.cdn.example", "c.cdn.example"], (
        "a connection serves one name, and is kept"
    )


async def test_a_sidecar_starts_tls_for_each_host_of_a_wildcard_entry(nursery, autojump_clock, tmp_path):
    roots = tmp_path / "roots.pem"
    roots.write_text(CA.root_pem)
    entry = {
        "hosts": ["*.cdn.example"],
        "ports": [{"number": 80, "name": "http", "protocol": "HTTP", "targetPort": 443}],
        "resolution": "STATIC",
        "endpoints": [{"address": "10.0.0.9"}],
    }
    rule = {"host": "*.cdn.example", "trafficPolicy": {"tls": {"mode": "SIMPLE", "caCertificates": str(roots)}}}
    snapshot = compiled(resource("ServiceEntry", "cdn", entry) + resource("DestinationRule", "cdn", rule))
    proxy = await RunningProxy.start(nursery, snapshot, tls=proxy_tls(IdentityHolder(None)))
    hosts = ["a.cdn.example", "b.cdn.example"]
    cdn = Cdn(*hosts)
    await proxy.upstream("10.0.0.9:443", context=cdn.context)
    for host in hosts:
        assert (await proxy.client.get(proxy.address("virtualOutbound"), f"http://{host}/", host=host)).status == 200
    assert cdn.called == hosts


async def test_names_keep_their_connections_while_hosts_change(nursery, autojump_clock, tmp_path):
    proxy, cdn = await wildcard(nursery, tmp_path)
    await proxy.get(host="a.cdn.example")
    upstream = proxy.engine.upstreams["c"]
    upstream.set_endpoints([endpoint("10.0.0.9:443", weight=2), endpoint("10.0.0.8:443")])
    upstream.set_endpoints([endpoint("10.0.0.9:443")])
    await proxy.get(host="a.cdn.example")
    assert cdn.called == ["a.cdn.example"]
    upstream.set_endpoints([])
    await trio.testing.wait_all_tasks_blocked()
    assert upstream.usage.connections == 0


async def test_names_are_bounded(nursery, autojump_clock, tmp_path, monkeypatch):
    monkeypatch.setattr("meshd.proxy.upstream.views.MAX_SERVER_NAMES", 1)
    proxy, cdn = await wildcard(nursery, tmp_path)
    for name in ("a", "b", "a"):
        assert (await proxy.get(host=f"{name}.cdn.example")).status == 200
    assert len(cdn.called) == 3
    assert len(proxy.engine.upstreams["c"].hosts) == 2


async def test_bytes_to_a_pattern_call_no_name(nursery, autojump_clock, tmp_path):
    proxy, cdn = await wildcard(nursery, tmp_path, tcp_only=True)
    assert (await proxy.get()).body == b"cdn"
    assert cdn.called == [None]


async def test_where_the_client_was_going_has_the_name_that_it_called(nursery, autojump_clock, tmp_path):
    proxy, cdn = await wildcard(nursery, tmp_path, discovery=Discovery.ORIGINAL_DESTINATION)
    for _ in range(2):
        assert (await proxy.get(host="b.cdn.example:443")).status == 200
    assert cdn.called == ["b.cdn.example"]


@pytest.mark.parametrize(("name", "status"), [(RATINGS, 200), (REVIEWS, 503)])
async def test_configured_names_replace_the_identity_of_the_endpoint(nursery, autojump_clock, name, status):
    mesh = await SidecarPair().start(nursery, mode=TlsMode.ISTIO_MUTUAL, names=(name,))
    assert (await mesh.call()).status == status


@pytest.mark.parametrize("first", ["served", "reset", "invalid"])
async def test_every_stream_knows_the_caller_that_the_first_one_names(nursery, autojump_clock, first):
    mesh = await SidecarPair().start(nursery, http2=True)
    upstream = mesh.client_side.engine.upstreams["ratings"]
    peer = Peer(await upstream.open_tcp(upstream.only, H2_OFFER), client=True, lenient=True)
    await peer.start()
    fields = REQUEST[1:] if first == "invalid" else REQUEST
    peer.h2.send_headers(1, [*fields, (b"x-meshd-peer-metadata", b"w=shop")], end_stream=True)
    if first == "reset":
        peer.h2.reset_stream(1)
    for stream_id in range(3, 13, 2):
        peer.h2.send_headers(stream_id, REQUEST, end_stream=True)
    await peer.flush()
    await trio.sleep(1)
    lines = mesh.server_side.metrics().splitlines()
    (line,) = [each for each in lines if each.startswith("istio_requests_total{") and 'response_code="200"' in each]
    assert 'source_workload="shop"' in line


@pytest.mark.parametrize("http2", [False, True], ids=["h1", "h2"])
@pytest.mark.parametrize(("offer", "caller"), [(ANY_HTTP_OFFER, "shop"), (UNREAD_HTTP_OFFER, "unknown")])
async def test_an_envoy_can_name_the_caller_but_an_application_cannot(nursery, autojump_clock, http2, offer, caller):
    mesh = await SidecarPair().start(nursery)
    upstream = mesh.client_side.engine.upstreams["ratings"]
    connection = await upstream.open_tcp(upstream.only, offer)
    if http2:
        peer = Peer(connection, client=True)
        await peer.start()
        peer.h2.send_headers(1, [*REQUEST, (b"x-meshd-peer-metadata", b"w=shop")], end_stream=True)
        await peer.flush()
    else:
        await connection.send(b"GET / HTTP/1.1\r\nhost: ratings\r\nx-meshd-peer-metadata: w=shop\r\n\r\n")
    await trio.sleep(1)
    (line,) = [each for each in mesh.server_side.metrics().splitlines() if each.startswith("istio_requests_total{")]
    assert 'response_code="200"' in line
    assert f'source_workload="{caller}"' in line


async def test_the_caller_is_named_again_after_a_request_that_the_peer_has_not_read(nursery, autojump_clock):
    mesh = await SidecarPair().start(nursery, http2=True)
    mesh.app.script(answer(431), answer(200))
    for is_known in (False, True):
        await mesh.call()
        (pooled,) = mesh.client_side.engine.upstreams["ratings"].connector.pooled
        assert bool(pooled.sent_metadata) == is_known
