"""Gateways keep the stored certificates, and one of several control planes orders new ones."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.app.control.acme import LEASE_TTL, SharedHosts, StoredLease, open_gateway_certificates
from meshd.app.control.settings import ControlSettings
from meshd.app.control.startup import Startup
from meshd.app.settings import AcmeSettings
from meshd.config.model.secrets import acme_grants
from meshd.control.api.operator.serving import serving_proxies
from meshd.control.api.served_certs import CertificateJudge
from meshd.control.kubernetes.admission.service_name import ServiceAddress
from meshd.control.replicas.agreement import SingleControlPlane
from meshd.control.state.required import RequiredState
from meshd.protocol.snapshot.formats import FORMAT
from meshd.testing import Mesh
from meshd.testing.processes import API
from tests.support.builders.pki import make_ca
from tests.support.builders.resources import gateway, joined, resource
from tests.support.fakes.acme import NAME, AcmeSetup, setup, until
from tests.support.fakes.process import memory_dependencies
from tests.support.mesh.acme import restart_with_certificate
from tests.support.mesh.control_client import Client, identity_of

__all__ = ["setup"]


SITE = gateway("{port: {number: 443, name: https, protocol: HTTPS}, hosts: [shop.test], tls: {mode: SIMPLE}}")
ROUTE = resource(
    "VirtualService", "shop", "{hosts: [shop.test], gateways: [gw], http: [{directResponse: {status: 200}}]}"
)


@pytest.mark.slow
async def test_the_first_snapshot_has_the_stored_certificate(mesh: Mesh) -> None:
    ca = make_ca(not_before=mesh.wall_clock() - 60)

    async def keeps_serving() -> None:
        version = edge.proxy.version
        for _ in range(8):
            assert (await edge.call("GET https://shop.test/", trust=ca.pem)).status == 200
            assert edge.proxy.version == version
            await mesh.sleep(0.7)

    await restart_with_certificate(mesh, ca)
    await mesh.apply(SITE, ROUTE)
    edge = await mesh.gateway()
    await keeps_serving()
    await mesh.control.restart()
    await keeps_serving()
    assert [row["host"] for row in mesh.control.components.api_context.ordered.acme.rows()] == ["shop.test"]

    # Without a gateway, the control plane stops the renewal of the host, but keeps its certificate.
    await edge.proxy.stop()
    await mesh.sleep(5)
    assert not mesh.control.components.api_context.ordered.acme.rows()
    (waiting,) = mesh.control.components.api_context.ordered.acme.waiting_rows()
    assert (waiting["host"], bool(waiting["expires"])) == ("shop.test", True)
    assert "no running gateway" in waiting["error"]
    edge = await mesh.gateway()
    await keeps_serving()


IDENTITIES = ("istio-system/any", "shop/any", "dev/istio-ingressgateway", "default/any", "default/istio-ingressgateway")
OWNERS = {
    ("istio-system",): set(),
    ("shop",): {"shop/any"},
    ("dev", "shop"): {"shop/any"},
    ("default",): {"default/istio-ingressgateway"},
    ("shop", "dev"): set(),
}
"""By the namespaces of a host's Gateways, one change after the other: who gets its key, apart from istio-system."""


async def test_only_the_certificate_of_a_proxy_unlocks_private_material(mesh: Mesh) -> None:
    await restart_with_certificate(mesh, make_ca(not_before=mesh.wall_clock() - 60))
    components, pipeline = mesh.control.components, mesh.control.program.pipeline
    control = SimpleNamespace(clock=mesh.wall_clock, authority=components.authority)
    clients = {}
    for each in IDENTITIES:
        namespace, account = each.split("/")
        clients[each] = Client(
            control, identity_of(control, account, namespace=namespace), mesh.network.machine("10.9.0.1"), API
        )

    async def receivers(name):
        found = set()
        for identity, client in clients.items():
            send = partial(client.ask, meshd_node="istio-ingressgateway")
            claims = {"kind": "gateway", "labels": [["istio", "ingressgateway"]]}
            assert (await send("PUT", "/v1/registration", claims, meshd_format=str(FORMAT))).status == 200
            single = await send("POST", "/v1/secrets", {"names": [name]})
            (node,) = components.nodes
            # The lookup must also refuse a name that an older configuration has.
            assert bool(components.api_context.secrets(node.scope, name)) == (single.status == 200)
            if name.startswith("acme:"):
                assert (name in components.publisher.current(node.scope).secrets) == (single.status == 200)
            if single.json.get("key"):
                found.add(identity)
            await send("DELETE", "/v1/registration")
        return found

    server = "{port: {number: 443, name: https, protocol: HTTPS}, hosts: [./Shop.test], tls: {mode: SIMPLE}}"
    for namespaces, owners in OWNERS.items():
        mesh.put(joined(*(gateway(server, namespace=each) for each in namespaces)), "site.yaml")
        await mesh.sleep(2)
        secrets = dict.fromkeys(
            ("acme:shop.test", "acme:challenge:shop.test"),
            components.publisher.mesh.ordered_certificates.secrets["acme:shop.test"],
        )
        pipeline.on_certificates(attrs.evolve(components.publisher.mesh.ordered_certificates, secrets=secrets))
        for name in secrets:
            assert await receivers(name) == {"istio-system/any", *owners}, (namespaces, name)

    listener = "{name: a, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: web}]}}"
    resources = (
        "{apiVersion: v1, kind: Secret, metadata: {name: web, namespace: shop}, stringData: {tls.crt: a, tls.key: b}}\n",
        gateway(server.replace("SIMPLE", "SIMPLE, credentialName: web"), namespace="shop"),
        resource(
            "Gateway",
            "api",
            f"{{gatewayClassName: istio, listeners: [{listener}]}}",
            namespace="shop",
            api="gateway.networking.k8s.io/v1",
        ),
    )
    mesh.put(joined(*resources), "site.yaml")
    await mesh.sleep(2)
    assert await receivers("kubernetes://web") == {"shop/any"}
    assert await receivers("kubernetes-gateway://shop/web") == {"shop/any", "istio-system/any"}
    assert await receivers("htpasswd://shop/web") == await receivers("configmap://shop/web") == set()


async def test_a_host_stays_with_its_owner_after_a_restart(mesh: Mesh) -> None:
    await restart_with_certificate(mesh, make_ca(not_before=mesh.wall_clock() - 60))
    server = "{port: {number: 443, name: https, protocol: HTTPS}, hosts: [shop.test, new.test], tls: {mode: SIMPLE}}"
    for namespace in ("shop", "dev"):
        mesh.put(gateway(server, namespace=namespace), f"{namespace}.yaml")
        await mesh.sleep(2)
    await mesh.control.restart()
    components = mesh.control.components
    for namespace in ("shop", "dev"):
        scope = SimpleNamespace(namespace=namespace, service_account="any")
        assert bool(components.api_context.secrets(scope, "acme:shop.test")) == (namespace == "shop")
    # To name a host before it has a certificate gives no right.
    assert components.publisher.mesh.ordered_certificates.owners == (("shop", "shop.test"),)


@pytest.mark.slow
async def test_the_check_names_a_gateway_that_may_not_have_the_key(mesh: Mesh) -> None:
    await restart_with_certificate(mesh, make_ca(not_before=mesh.wall_clock() - 60))
    await mesh.apply(SITE, ROUTE)
    await mesh.gateway(namespace="dev")
    context = mesh.control.components.api_context
    (status,) = CertificateJudge().statuses(
        serving_proxies(context.publisher, context.secrets, context.nodes.connected()), mesh.wall_clock()
    )
    assert (status.state, "is not allowed to get its key" in status.problem) == ("error", True)
    await mesh.sleep(3)
    assert not context.ordered.acme.rows(), "it causes no order"
    assert "may have its key" in context.ordered.acme.waiting_rows()[0]["error"]


AUTOMATIC, SECRET = "mode: SIMPLE", "mode: SIMPLE, credentialName: site"
OVERLAPS = [
    # The host that dev wants, the server of another namespace, and whether dev gets the key.
    ("a.shop.test", "a.shop.test", SECRET, False),
    ("a.shop.test", "dev/A.Shop.test", SECRET, False),
    ("a.shop.test", "a.shop.test", "mode: SIMPLE, serverCertificate: /a, privateKey: /b", False),
    ("a.shop.test", "a.shop.test", "mode: MUTUAL, credentialName: site", False),
    ("a.shop.test", "a.shop.test", "mode: PASSTHROUGH", False),
    ("a.shop.test", "*.shop.test", AUTOMATIC, False),
    ("a.b.shop.test", "*.shop.test", SECRET, False),
    ("a.shop.test", "*", SECRET, False),
    ("*.shop.test", "a.shop.test", AUTOMATIC, False),
    ("*.shop.test", "a.shop.test", SECRET, False),
    ("a.shop.test", "b.shop.test", SECRET, True),
    ("shop.test", "*.shop.test", SECRET, True),
    ("*.shop.test", "shop.test", SECRET, True),
    ("*.dev.shop.test", "*.shop.test", AUTOMATIC, True),
    ("a.shop.test", "*", "httpsRedirect: true", True),
    ("a.shop.test", "*", "mode: ISTIO_MUTUAL", True),
]


async def test_a_namespace_gets_no_certificate_that_is_valid_for_a_host_of_another(mesh: Mesh) -> None:
    def site(namespace, host, tls):
        port = f"{{number: 443, name: a, protocol: {'HTTPS' if 'mode' in tls else 'HTTP'}}}"
        return gateway(f"{{port: {port}, hosts: ['{host}'], tls: {{{tls}}}}}", namespace=namespace)

    await restart_with_certificate(mesh, make_ca(not_before=mesh.wall_clock() - 60))
    for wanted, host, tls, is_granted in OVERLAPS:
        mesh.put(joined(site("dev", wanted, AUTOMATIC), site("shop", host, tls)), "site.yaml")
        await mesh.settled()
        gateways, grant = mesh.control.components.publisher.mesh.gateways, ("dev", wanted)
        assert [each.resource.servers[0].hosts for each in gateways] == [(wanted,), (host,)]
        assert (grant in acme_grants(gateways, "root", ())) == is_granted, (wanted, host, tls)
        assert grant in acme_grants(gateways, "root", [grant]), "a later Gateway takes no key away"


def lease(state: Path, name: str) -> StoredLease:
    return StoredLease(state, name, SingleControlPlane(), lambda: 1_800_000_000 + trio.current_time())


async def test_one_orders_until_it_ends(tmp_path: Path, autojump_clock: MockClock) -> None:
    one, other = lease(tmp_path, "one"), lease(tmp_path, "other")
    for _ in range(20):
        assert (await one.take(), await other.take()) == (True, False)
        await trio.sleep(one.interval)
    await trio.sleep(LEASE_TTL)
    assert await other.take()
    assert not await one.take()


async def test_a_restart_continues_at_once(tmp_path: Path, autojump_clock: MockClock) -> None:
    assert await lease(tmp_path, "one").take()
    assert await lease(tmp_path, "one").take()


async def test_the_hosts_of_all_gateways(tmp_path: Path, autojump_clock: MockClock) -> None:
    one, other = (SharedHosts(tmp_path, name, lambda: 1_800_000_000 + trio.current_time()) for name in ("one", "other"))
    assert one.exchange(("a", "b")) == ("a", "b")
    assert other.exchange(("c",)) == ("a", "b", "c")
    assert one.exchange(("a",)) == ("a", "c")
    for _ in range(10):
        await trio.sleep(LEASE_TTL / 2)
        assert one.exchange(("a",)) == ("a", "c")
        assert other.exchange(("c",)) == ("a", "c")
    await trio.sleep(LEASE_TTL + 1)
    assert other.exchange(()) == (), "the first one has ended"
    (tmp_path / "acme" / "hosts-x.json").write_text("[]")
    assert other.exchange(()) == ()


async def test_a_damaged_file(tmp_path: Path, autojump_clock: MockClock) -> None:
    await lease(tmp_path, "one").take()
    for text in ("", "[]", "{", '{"until": "x"}', '{"name": "two", "until": 1e300}'):
        (tmp_path / "acme" / "turn.json").write_text(text)
        assert await lease(tmp_path, "one").take(), text


@pytest.mark.parametrize("shared", [{}, {"state_key": Path("key")}, {"state_secret": ServiceAddress()}])
async def test_a_challenge_gets_time_to_reach_other_control_planes(tmp_path, shared):
    settings = ControlSettings(store=tmp_path, acme=AcmeSettings("a@example.com", "https://127.0.0.1/"), **shared)
    ca = SimpleNamespace(authority=SimpleNamespace(agreement=SingleControlPlane()), local=None)
    state = SimpleNamespace(directory=tmp_path, publisher=None, required=RequiredState())
    startup = Startup(settings, memory_dependencies(), ExitStack())
    gateways = open_gateway_certificates(startup, settings.acme, state, ca, None, on_change=lambda _: None)
    assert bool(gateways.certificates.lease.propagation_delay) == bool(shared)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tls-alpn-01", "http-01"])
async def test_the_others_answer_too_and_continue(
    setup: AcmeSetup, autojump_clock: MockClock, nursery: trio.Nursery, kind: str
) -> None:
    """Gateways are connected to any of the control planes, and the authority connects to any gateway."""
    one, other = setup.certificates(), setup.certificates()
    setup.authority.kinds = (kind,)
    seen = []

    async def publish() -> None:
        await trio.lowlevel.checkpoint()
        seen.append(other.additions)

    other.publish = publish
    one.lease, other.lease = lease(setup.state, "one"), lease(setup.state, "other")
    one.lease.propagation_delay = 4.0
    setup.authority.lifetime = 900
    with trio.move_on_after(60):
        async with trio.open_nursery() as first:
            first.start_soon(one.run)
            await until(lambda: one.rows()[0].get("state"))
            nursery.start_soon(other.run)
            await until(lambda: other.secret(NAME))
            assert one.secret(NAME) == other.secret(NAME)
            assert any(each.tls_challenges or each.http_challenges for each in seen)
    assert len(setup.authority.orders) == 1
    await trio.sleep(700)
    assert len(setup.authority.orders) == 2, "the other one renews it"
    assert len(setup.authority.accounts) == 1
