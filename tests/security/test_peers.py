"""Which peers a real sidecar serves, also on connections that are older than a policy or a ban."""

from __future__ import annotations

from typing import Any

import attrs
import pytest
import trio
from cryptography import x509

from meshd.certs.spiffe.federation import write_banned, write_federated_roots
from tests.security.proxies import STRICT
from tests.support.builders.configurations import SITE
from tests.support.builders.envoy_filters import security
from tests.support.builders.pki import RATINGS, make_crl
from tests.support.builders.resources import mesh_config
from tests.support.builders.tls import (
    CA,
    FRIEND,
    OTHER_CA,
    PEER_CONTEXTS,
)
from tests.support.mesh.engine import EPOCH
from tests.support.mesh.proxies import CLIENT, CLOSED, GATEWAY, OWN_IDENTITY, SIDECAR, UNDECLARED, start_proxy

SERIAL = x509.load_pem_x509_certificate(FRIEND.chain_pem.encode()).serial_number
FOREIGN_ROOTS = write_federated_roots({"other.example": OTHER_CA.pem})


def allow(**source: Any) -> str:
    return security("AuthorizationPolicy", {"rules": [{"from": [{"source": source}]}]})


@pytest.mark.parametrize(
    ("text", "served"),
    [
        ("", {"plaintext", "friend", "other namespace"}),
        (STRICT, {"friend", "other namespace"}),
        (allow(namespaces=["default"]), {"friend"}),
        (
            mesh_config("trustDomainAliases: [other.example]") + allow(principals=[RATINGS.removeprefix("spiffe://")]),
            {"friend", "other domain"},
        ),
    ],
    ids=["permissive", "strict", "namespace", "alias"],
)
async def test_served_peers(nursery: trio.Nursery, autojump_clock, text: str, served: set[str]) -> None:
    proxy = await start_proxy(nursery, text)
    assert {name for name, each in PEER_CONTEXTS.items() if await proxy.status(context=each) == 200} == served


async def test_the_roots_of_another_domain_prove_only_its_identities(nursery: trio.Nursery, autojump_clock) -> None:
    roots = "caCertificates: [{spiffeBundleUrl: 'https://other.example', trustDomains: [other.example]}]"
    proxy = await start_proxy(nursery, mesh_config(roots))
    proxy.identity.current = attrs.evolve(OWN_IDENTITY, foreign_pem=FOREIGN_ROOTS)
    statuses = [await proxy.status(context=PEER_CONTEXTS[each]) for each in ("friend", "foreign", "impostor")]
    assert statuses == [200, 200, CLOSED]
    proxy.load(mesh_config(roots) + allow(principals=[RATINGS.removeprefix("spiffe://")]))
    assert [await proxy.status(context=PEER_CONTEXTS[each]) for each in ("friend", "foreign")] == [200, 403]


async def test_new_policies_apply_to_open_connections(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, "")
    assert [await proxy.status(context=each) for each in (None, PEER_CONTEXTS["friend"])] == [200, 200]
    proxy.load(allow(namespaces=["other"]))
    assert [await proxy.status(context=each) for each in (None, PEER_CONTEXTS["friend"])] == [403, 403]
    proxy.load(STRICT)
    # The open connection may serve one more request.
    await proxy.status()
    assert [await proxy.status(context=each) for each in (None, PEER_CONTEXTS["friend"])] == [CLOSED, 200]


@pytest.mark.parametrize(
    ("change", "served"),
    [
        ({}, [True, True]),
        ({"banned": write_banned([RATINGS], ())}, [False, True]),
        ({"banned": write_banned((), [SERIAL])}, [False, True]),
        ({"crl_pem": make_crl(CA, FRIEND, now=EPOCH, next_update=EPOCH + 60)}, [False, True]),
        ({"bundle_pem": OTHER_CA.pem}, [False, False]),
        ({"bundle_pem": CA.pem}, [True, True]),
    ],
    ids=["nothing", "ban", "ban of a certificate", "revocation list", "removed root", "another removed root"],
)
async def test_a_revocation_ends_open_connections(
    nursery: trio.Nursery, autojump_clock, change: dict[str, str], served: list[bool]
) -> None:
    proxy = await start_proxy(nursery, "")
    proxy.identity.current = attrs.evolve(OWN_IDENTITY, bundle_pem=CA.pem + OTHER_CA.pem)
    contexts = [PEER_CONTEXTS["friend"], PEER_CONTEXTS["other namespace"]]
    assert [await proxy.status(context=each) for each in contexts] == [200, 200]
    proxy.identity.current = attrs.evolve(proxy.identity.current, **change)
    proxy.running.engine.deps.tls.close_revoked()
    assert [await proxy.status(context=each) == 200 for each in contexts] == served
    # These requests have new connections.
    assert [await proxy.status(context=each) == 200 for each in contexts] == served


async def test_a_gateway_replaces_the_headers_that_name_the_client(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, SITE, GATEWAY)
    names = ("x-forwarded-client-cert", "x-real-ip", "x-envoy-internal", "x-envoy-external-address", "x-forwarded-for")
    assert await proxy.status("/", dict.fromkeys(names, "192.0.2.1")) == 200
    assert [proxy.received(each) for each in names] == [None, None, None, CLIENT, f"192.0.2.1,{CLIENT}"]


@pytest.mark.parametrize("sidecar", [SIDECAR, UNDECLARED, attrs.evolve(UNDECLARED, protocols=((9080, "http"),))])
@pytest.mark.parametrize("name", ["x-meshd-caller", "x_meshd-caller", "x.meshd.caller"])
async def test_only_a_declared_port_names_the_caller(nursery: trio.Nursery, autojump_clock, sidecar, name) -> None:
    proxy = await start_proxy(nursery, "", sidecar)
    assert await proxy.status("/", {name: "forged"}) == 200
    assert proxy.received(name) is None
    assert await proxy.status("/", {name: "forged"}, context=PEER_CONTEXTS["friend"]) == 200
    assert proxy.received("x-meshd-caller") == (None if sidecar is UNDECLARED else RATINGS)


async def test_only_the_connection_names_the_client_certificate(nursery: trio.Nursery, autojump_clock) -> None:
    proxy = await start_proxy(nursery, "")
    forged = {"x-forwarded-client-cert": "URI=spiffe://cluster.local/ns/a/sa/admin"}
    assert await proxy.status("/", forged) == 200
    assert proxy.received("x-forwarded-client-cert") is None
    assert await proxy.status("/", forged, context=PEER_CONTEXTS["friend"]) == 200
    assert proxy.received("x-forwarded-client-cert").endswith(f"URI={RATINGS}")
