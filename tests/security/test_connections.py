"""Which connections a real proxy accepts, and to which servers it connects."""

from __future__ import annotations

import base64
import hashlib
from typing import Any

import attrs
import pytest
import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from meshd.certs.tls.contexts import TlsContexts
from meshd.net.address import Address
from meshd.proxy.limits import ProxyLimits
from tests.security.proxies import STRICT
from tests.support.builders.configurations import CUSTOM, PROVIDER, SITE, authorization
from tests.support.builders.envoy import typed
from tests.support.builders.envoy_filters import envoy_filter, guard, inserted, security
from tests.support.builders.pki import RATINGS
from tests.support.builders.resources import mesh_config
from tests.support.builders.tls import (
    CA,
    FRIEND,
    OTHER_PEER,
    PEER_CONTEXTS,
    IdentityHolder,
    der,
    issue,
    secret_of,
    tls_client,
)
from tests.support.fakes.backends import FakeUpstream, answer
from tests.support.mesh.engine import EPOCH
from tests.support.mesh.proxies import CLOSED, GATEWAY, HOST, UNDECLARED, start_proxy

NETWORKING = "networking.istio.io/v1"
WEB = {"selector": {"matchLabels": {"app": "web"}}}


async def test_each_captured_port_has_its_own_mode(nursery: trio.Nursery, autojump_clock) -> None:
    modes = {**WEB, "mtls": {"mode": "STRICT"}, "portLevelMtls": {"9080": {"mode": "PERMISSIVE"}}}
    proxy = await start_proxy(nursery, security("PeerAuthentication", modes))
    await proxy.running.upstream(f"{HOST}:9081")
    request = b"GET / HTTP/1.1\r\nhost: a.test\r\n\r\n"
    assert [await proxy.forwards(request, port=each) for each in (9080, 9081, 9080)] == [True, False, True]


async def test_policies_apply_to_the_connections_of_every_port(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, "", UNDECLARED)
    await proxy.running.upstream(f"{HOST}:9081")
    for text, is_served in (("", True), (authorization("DENY", {"ports": ["9080", "9081"]}), False)):
        proxy.load(text)
        assert [await proxy.forwards(port=each) for each in (9080, 9081)] == [is_served] * 2
    assert 'reason="denied"} 2' in proxy.running.metrics()


@pytest.mark.parametrize(("text", "checks"), [("", 0), (PROVIDER + CUSTOM, 1)], ids=["only policies", "authorizer"])
async def test_http_10_bypasses_no_filter(nursery: trio.Nursery, autojump_clock, text: str, checks: int) -> None:
    proxy = await start_proxy(nursery, text + authorization("DENY", {"ports": ["1"]}), UNDECLARED)
    proxy.login.script(answer(403))
    assert await proxy.forwards(b"GET /admin HTTP/1.0\r\nhost: a.test\r\n\r\n") == (not checks)
    assert len(proxy.login.requests) == checks


@pytest.mark.parametrize("is_idle", [False, True], ids=["busy", "idle"])
async def test_a_removed_trust_domain_ends_open_connections(
    nursery: trio.Nursery, autojump_clock, is_idle: bool
) -> None:
    proxy = await start_proxy(nursery, mesh_config("trustDomainAliases: [other.example]"))
    assert await proxy.status(context=PEER_CONTEXTS["other domain"]) == 200
    proxy.load("")
    if is_idle:
        await trio.sleep(ProxyLimits().drain_timeout + 1)
    else:
        await proxy.status(context=PEER_CONTEXTS["other domain"])
    assert await proxy.status(context=PEER_CONTEXTS["other domain"]) == CLOSED


async def test_the_certificate_of_a_port_does_not_replace_mutual_tls(nursery: trio.Nursery, autojump_clock) -> None:
    tls = {"mode": "SIMPLE", "serverCertificate": "/site.pem", "privateKey": "/site.key"}
    listener = {
        "port": {"number": 9080, "protocol": "HTTPS", "name": "a"},
        "defaultEndpoint": "0.0.0.0:9080",
        "tls": tls,
    }
    sidecar = guard(NETWORKING, "Sidecar", {"workloadSelector": {"labels": {"app": "web"}}, "ingress": [listener]})
    proxy = await start_proxy(nursery, sidecar + STRICT)
    assert [await proxy.status(context=each) for each in (PEER_CONTEXTS["friend"], tls_client())] == [200, CLOSED]


async def test_a_filter_before_the_policies_runs_before_them(nursery: trio.Nursery, autojump_clock) -> None:
    script = inserted(typed("lua.v3.Lua", inline_code="function envoy_on_request(h) h:headers():remove('x-role') end"))
    script["match"]["listener"]["filterChain"]["filter"]["subFilter"]["name"] = "envoy.filters.http.rbac"
    rules = [{"when": [{"key": "request.headers[x-role]", "values": ["admin"]}]}]
    proxy = await start_proxy(nursery, security("AuthorizationPolicy", {"rules": rules}) + envoy_filter(script))
    assert await proxy.status("/", {"x-role": "admin"}) == 403


def server(number: int, hosts: str = "*", **tls: Any) -> dict[str, Any]:
    port = {"number": number, "name": "a", "protocol": "HTTPS" if number == 443 else "HTTP"}
    return {"port": port, "hosts": [hosts], **({"tls": tls} if tls else {})}


def site(*servers: Any, host: str = "a.test", to: str = "web") -> str:
    """One Gateway for each server."""
    names = [f"site{index}" for index in range(len(servers))]
    routes = {"hosts": [host], "gateways": names, "http": [{"route": [{"destination": {"host": to}}]}]}
    return guard(NETWORKING, "VirtualService", routes) + "".join(
        guard(NETWORKING, "Gateway", {"selector": {"istio": "ingressgateway"}, "servers": [each]}, name=name)
        for name, each in zip(names, servers, strict=True)
    )


FRIEND_KEY = x509.load_der_x509_certificate(der(FRIEND)).public_key()
RESTRICTIONS = {
    "subjectAltNames": RATINGS,
    "verifyCertificateHash": hashlib.sha256(der(FRIEND)).hexdigest(),
    "verifyCertificateSpki": base64.b64encode(
        hashlib.sha256(FRIEND_KEY.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).digest()
    ).decode(),
}
SITE_SECRETS = dict.fromkeys(
    ("kubernetes://site", "kubernetes://site-cacert"), secret_of(issue(None, dns=["a.test"]), ca_pem=CA.root_pem)
)
CLIENTS = [tls_client(FRIEND), tls_client(OTHER_PEER), tls_client()]


@pytest.mark.parametrize("mode", ["MUTUAL", "OPTIONAL_MUTUAL", "ISTIO_MUTUAL"])
@pytest.mark.parametrize("field", RESTRICTIONS)
async def test_a_gateway_serves_only_the_listed_clients(
    nursery: trio.Nursery, autojump_clock, field: str, mode: str
) -> None:
    tls = {"mode": mode, field: [RESTRICTIONS[field]]} | ({} if mode == "ISTIO_MUTUAL" else {"credentialName": "site"})
    proxy = await start_proxy(nursery, site(server(443, **tls)), GATEWAY, SITE_SECRETS)
    assert [await proxy.status(port=443, context=each) for each in CLIENTS] == [200, CLOSED, CLOSED]


FORWARDING = {
    "SANITIZE": [False, False],
    "SANITIZE_SET": [False, False],
    "FORWARD_ONLY": [False, True],
    "APPEND_FORWARD": [False, True],
    "ALWAYS_FORWARD_ONLY": [True, True],
}
"""Whether the application gets the certificate header of a client without and with a certificate."""


@pytest.mark.parametrize("hops", [0, 1])
async def test_the_forwarding_of_certificates_keeps_no_other_header(
    nursery: trio.Nursery, autojump_clock, hops: int
) -> None:
    proxy = await start_proxy(nursery, "", GATEWAY, SITE_SECRETS)
    names = ("x-forwarded-client-cert", "x-forwarded-host", "x-envoy-internal", "x-meshd-peer-metadata")
    for mode, expected in FORWARDING.items():
        topology = {"gatewayTopology": {"numTrustedProxies": hops, "forwardClientCertDetails": mode}}
        proxy.load(
            mesh_config(f"defaultConfig: {topology}") + site(server(443, mode="OPTIONAL_MUTUAL", credentialName="site"))
        )
        for context, is_kept in zip((CLIENTS[-1], CLIENTS[0]), expected, strict=True):
            assert await proxy.status("/", dict.fromkeys(names, "forged"), port=443, context=context) == 200
            assert ["forged" in (proxy.received(each) or "") for each in names] == [
                is_kept,
                bool(hops),
                False,
                False,
            ], mode


async def test_another_server_does_not_remove_the_redirect_to_https(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, site(server(80, "*.test", httpsRedirect=True), server(80, "a.test")), GATEWAY)
    assert await proxy.status() == 301


async def test_an_open_connection_loses_the_trust_in_its_forwarded_address(
    nursery: trio.Nursery, autojump_clock
) -> None:
    rules = [{"from": [{"source": {"remoteIpBlocks": ["192.0.2.1"]}}]}]
    text = SITE + security("AuthorizationPolicy", {"rules": rules}, namespace="istio-system")
    proxy = await start_proxy(nursery, "", GATEWAY)
    for count, status in ((1, 200), (0, 403)):
        proxy.load(mesh_config(f"defaultConfig: {{gatewayTopology: {{numTrustedProxies: {count}}}}}") + text)
        assert await proxy.status("/", {"x-forwarded-for": "192.0.2.1"}) == status


def service(*endpoints: Any, **spec: Any) -> str:
    ports = [{"name": "http", "number": 80, "protocol": "HTTP"}]
    spec = {"hosts": ["b.test"], "ports": ports, "resolution": "STATIC", "location": "MESH_INTERNAL", **spec}
    return guard(NETWORKING, "ServiceEntry", {**spec, "endpoints": endpoints}) + site(server(80), to="b.test")


async def start_server(nursery: trio.Nursery, proxy: Any, identity: Any) -> FakeUpstream:
    """A server at 10.0.0.8. Without an identity it has no TLS."""
    contexts = TlsContexts(IdentityHolder(identity), wall_clock=lambda: EPOCH)
    upstream = FakeUpstream(context=identity and contexts.mesh_server)
    await nursery.start(upstream.run, proxy.running.network.network.machine("10.0.0.8"), Address("10.0.0.8", 80))
    return upstream


@pytest.mark.parametrize(
    ("peer", "status"), [(FRIEND, 200), (OTHER_PEER, 503), (None, 503)], ids=["own", "other", "plain"]
)
async def test_istio_mutual_reaches_only_the_identity_of_the_service(
    nursery: trio.Nursery, autojump_clock, peer: Any, status: int
) -> None:
    rule = guard(NETWORKING, "DestinationRule", {"host": "b.test", "trafficPolicy": {"tls": {"mode": "ISTIO_MUTUAL"}}})
    proxy = await start_proxy(nursery, service({"address": "10.0.0.8"}, subjectAltNames=[RATINGS]) + rule, GATEWAY)
    proxy = attrs.evolve(proxy, app=await start_server(nursery, proxy, peer))
    assert await proxy.status() == status


async def test_a_connection_ends_with_the_identity_of_its_endpoint(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, "", GATEWAY)
    proxy = attrs.evolve(proxy, app=await start_server(nursery, proxy, FRIEND))
    for account, status in (("ratings", 200), ("reviews", 503)):
        labels = {"security.istio.io/tlsMode": "istio"}
        proxy.load(service({"address": "10.0.0.8", "serviceAccount": account, "labels": labels}))
        assert await proxy.status() == status
