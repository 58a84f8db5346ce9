"""A change of roots or revocation lists ends exactly the connections of the clients that it refuses."""

from __future__ import annotations

import json
from unittest.mock import Mock

import pytest
import trio

from meshd.errors import IdentityError, MeshdError
from meshd.net.tls.connection import wrap_client
from tests.support.builders.pki import make_ca, make_crl
from tests.support.builders.tls import CA, OTHER_CA, FakeSecret, issue, tls_client, web_secret
from tests.support.mesh.engine import EPOCH
from tests.support.mesh.proxies import CLIENT, GATEWAY, start_proxy

CONFIG = """
apiVersion: networking.istio.io/v1
kind: Gateway
metadata: {name: partners}
spec:
  selector: {istio: ingressgateway}
  servers:
  - {port: {number: 8443, name: a, protocol: HTTPS}, hosts: ["*"], tls: {mode: OPTIONAL_MUTUAL, credentialName: site}}
---
{apiVersion: v1, kind: Secret, metadata: {name: site-cacert, namespace: istio-system}, stringData: %s}
"""
CLIENTS = {"ann": issue(None, dns=["ann"]), "bob": issue(None, OTHER_CA, dns=["bob"]), "guest": None}
ROOTS = CA.pem + OTHER_CA.pem
LISTS = make_crl(CA, now=EPOCH) + make_crl(OTHER_CA, now=EPOCH)
REVOKING = make_crl(CA, now=EPOCH) + make_crl(OTHER_CA, CLIENTS["bob"], now=EPOCH)
RENEWED = make_ca(key=CA.key).pem + OTHER_CA.pem
CHANGES = {
    "the first list": ([(ROOTS, ""), (ROOTS, REVOKING)], {"bob"}),
    "a list among the roots": ([(ROOTS + LISTS, ""), (ROOTS + REVOKING, "")], {"bob"}),
    "a revocation does not wait": ([(ROOTS, LISTS), (ROOTS, REVOKING), (ROOTS, LISTS)], {"bob"}),
    "a removed list": ([(ROOTS, LISTS), (ROOTS, "")], set()),
    "a removed CA": ([(ROOTS, ""), (CA.pem, "")], {"bob"}),
    "a renewed CA": ([(ROOTS, ""), (RENEWED, "")], set()),
    "no CA": ([(ROOTS, ""), ("", "")], {"ann", "bob"}),
    "no CA for a moment": ([(ROOTS, ""), ("", ""), (ROOTS, "")], set()),
}


async def is_served(connection):
    try:
        await connection.send(b"HEAD / HTTP/1.1\r\nhost: a.test\r\n\r\n")
        return (await connection.receive()).startswith(b"HTTP/1.1 ")
    except MeshdError:
        return False


@pytest.mark.parametrize("change", CHANGES)
async def test_only_refused_clients_lose_their_connection(autojump_clock, nursery, change):
    (first, *later), expected = CHANGES[change]
    secrets = {"kubernetes://site": web_secret("a.test")}

    def publish(roots, lists):
        secrets["kubernetes://site-cacert"] = FakeSecret(ca_pem=roots, crl_pem=lists)
        return CONFIG % json.dumps({"ca.crt": roots, "ca.crl": lists})

    proxy = await start_proxy(nursery, publish(*first), GATEWAY, secrets)
    connections = {}
    for name, identity in CLIENTS.items():
        transport = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(8443))
        connections[name] = await wrap_client(transport, tls_client(identity), server_hostname="a.test")
        assert await is_served(connections[name])
    for step in later:
        await trio.sleep(1.1)
        proxy.load(publish(*step))
    await trio.sleep(proxy.running.engine.drain_timeout(stopping=False) + 2)
    assert {name for name, each in connections.items() if not await is_served(each)} == expected


@pytest.mark.parametrize("knows_chain", [True, False])
async def test_a_removed_ca_ends_a_connection_after_the_drain_time(autojump_clock, nursery, monkeypatch, knows_chain):
    if not knows_chain:
        monkeypatch.setattr(
            "meshd.proxy.downstream.certificates.verified_chain", Mock(side_effect=IdentityError("unknown"))
        )
        monkeypatch.setattr("meshd.certs.tls.contexts.has_chains", lambda: False)
    secrets = {"kubernetes://site": web_secret("a.test"), "kubernetes://site-cacert": FakeSecret(ca_pem=ROOTS)}
    proxy = await start_proxy(nursery, CONFIG % json.dumps({"ca.crt": ROOTS}), GATEWAY, secrets)
    connections = []
    for name in ("ann", "bob"):
        transport = await proxy.running.network.network.machine(CLIENT).connect(proxy.address(8443))
        connections.append(await wrap_client(transport, tls_client(CLIENTS[name]), server_hostname="a.test"))
        assert await is_served(connections[-1])
        # The review ends with its last client, and must begin again for the next one.
        connections[0].close()
        await trio.sleep(2)
    reviews = [acceptor._certificate_review for acceptor in proxy.running.engine.acceptors]
    assert [len(review._clients) for review in reviews if review] == [1], "a closed connection is forgotten"
    refused = connections[-1]
    secrets["kubernetes://site-cacert"] = FakeSecret(ca_pem=CA.pem)
    proxy.load(CONFIG % json.dumps({"ca.crt": CA.pem}))
    await trio.sleep(proxy.running.engine.drain_timeout(stopping=False) - 1)
    assert await is_served(refused)
    await trio.sleep(2.5)
    assert not await is_served(refused)
