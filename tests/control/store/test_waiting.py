"""What `meshd wait` finds missing in a whole mesh on virtual time."""

from __future__ import annotations

import json
from contextlib import suppress

import attrs
import pytest
import trio

from meshd.control.store import changes, waiting
from meshd.errors import MeshdError
from meshd.protocol.messages.operator import RollbackRequest, WaitRequest, WaitResponse
from meshd.protocol.messages.proxy import read
from meshd.testing.processes import CONTROL_HOST
from tests.support.builders.resources import app_policy, http_gateway, resource, subsets
from tests.support.builders.tokens import Signer
from tests.support.mesh.shop import open_shop

__all__ = ["open_shop"]

pytestmark = pytest.mark.slow


def deny(app):
    return app_policy("AuthorizationPolicy", app, "action: DENY", "rules: [{to: [{operation: {methods: [PUT]}}]}]")


def route(host, *gateways):
    rules = "[{directResponse: {status: 200}}]"
    return resource("VirtualService", "r", f"{{hosts: [{host}], gateways: [{', '.join(gateways)}], http: {rules}}}")


async def wait(shop, seconds=20):
    return read(WaitResponse, json.dumps(await shop.ask("wait", WaitRequest("", seconds))).encode())


async def missing_after(shop, text):
    """Whether each missing part is certain, by the name of its workload. The change is then undone."""
    assert "version" in await shop.apply(text, force=True)
    response = await wait(shop)
    assert response.done, response
    await shop.ask("rollback", RollbackRequest(force=True))
    return {part.proxy.partition(".")[0]: part.is_certain for part in response.missing}


def cut_off(mesh, monkeypatch, ip):
    """The machine reaches everything but the control plane."""

    def stall(wire):
        if {wire.client.local.host, wire.server.local.host} == {ip, CONTROL_HOST}:
            wire.stall()

    for wire in mesh.wires():
        stall(wire)
    monkeypatch.setattr(mesh.network, "on_wire", stall)


async def call(mesh, seconds, caller="productpage"):
    for _ in range(seconds):
        with suppress(MeshdError), trio.move_on_after(15):
            await mesh.call(caller, "GET", "http://reviews:9080/")
        await trio.sleep(1)


async def test_a_cut_off_sidecar_counts_for_the_changes_that_select_it(mesh, open_shop, monkeypatch):
    shop = await open_shop(mesh)
    cut_off(mesh, monkeypatch, mesh.workload("reviews").ip)
    await trio.sleep(60)
    assert await missing_after(shop, deny("reviews")) == {"reviews": False}
    assert await missing_after(shop, deny("productpage")) == {}
    assert await missing_after(shop, route("reviews")) == {}
    await call(mesh, 20)
    assert await missing_after(shop, deny("reviews")) == {"reviews": True}
    assert (await wait(shop)).missing == (), "it has the configuration that is in force again"

    await shop.apply(deny("reviews"))
    await shop.apply(deny("productpage"))
    await mesh.control.restart()
    (part,) = (await wait(shop)).missing
    assert part.resources == ("AuthorizationPolicy default/reviews",)
    assert mesh.control.components.nodes.silent.forget(part.proxy, "default")
    assert (await wait(shop)).missing == ()


async def test_a_cut_off_caller_counts_for_the_routes_that_it_uses(mesh, open_shop, monkeypatch):
    shop = await open_shop(mesh)
    await call(mesh, 6)
    cut_off(mesh, monkeypatch, mesh.workload("productpage").ip)
    await call(mesh, 60)
    assert await missing_after(shop, route("reviews")) == {"productpage": True}
    assert await missing_after(shop, route("reviews", "door")) == {}
    assert await missing_after(shop, route("other.example")) == {}
    await trio.sleep(400)
    assert await missing_after(shop, route("reviews")) == {}


async def test_a_sidecar_that_its_callers_cannot_reach_does_not_count(mesh, open_shop):
    shop = await open_shop(mesh)
    await call(mesh, 6)
    with mesh.unplugged(mesh.workload("reviews").ip):
        await trio.sleep(60)
        await call(mesh, 3)
        await trio.sleep(10)
        assert await missing_after(shop, deny("reviews")) == {}


async def test_a_lost_replica_does_not_count_while_another_one_gets_the_calls(mesh, open_shop):
    shop = await open_shop(mesh)
    ratings = await mesh.service("ratings", v1=200, v2=200)
    with mesh.unplugged(ratings["v2"].ip):
        await trio.sleep(60)
        assert await missing_after(shop, deny("ratings")) == {}
        await shop.apply(subsets("ratings", "v1", "v2"))
        assert await missing_after(shop, deny("ratings")) == {"ratings-v2": False}


async def test_a_cut_off_gateway_counts_for_its_own_routes(mesh, open_shop):
    shop = await open_shop(mesh)
    gateway = await mesh.gateway()
    await shop.apply(http_gateway("door"))
    await wait(shop)
    with mesh.unplugged(gateway.ip):
        await trio.sleep(60)
        assert await missing_after(shop, route("shop.example", "door")) == {"istio-ingressgateway": False}
        assert await missing_after(shop, route("reviews")) == {}
        assert await missing_after(shop, deny("reviews")) == {}


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("AccessList", "action: DENY, url: 'http://10.9.9.9/list'"),
        ("AccessList", "action: DENY, file: blocked.txt"),
        ("RequestAuthentication", "jwtRules: [{issuer: me, jwksUri: 'http://10.9.9.9/keys'}]"),
        ("RequestAuthentication", "jwtRules: [{issuer: me, jwksUri: 'http://productpage:9080/keys'}]"),
        ("Adapter", "file: keys.py"),
    ],
)
async def test_a_policy_without_its_data_is_not_in_force(mesh, open_shop, kind, fields):
    shop = await open_shop(mesh)
    with mesh.unplugged("10.9.9.9"):
        assert "version" in (answer := await shop.apply(app_policy(kind, "reviews", fields))), answer
        (part,) = (await wait(shop)).rejected
        assert (part.resource, part.status, part.fails_wait) == (f"{kind} default/reviews", "NOT_LOADED", True)
        await shop.apply(deny("productpage"))
        assert [each.fails_wait for each in (await wait(shop)).rejected] == [False]


@pytest.mark.parametrize(
    ("kind", "wrong", "right"),
    [
        ("AccessList", "action: DENY, file: blocked.txt", "action: DENY, entries: [10.1.1.1]"),
        (
            "RequestAuthentication",
            "jwtRules: [{issuer: me, jwksUri: 'http://productpage:9080/keys'}]",
            "jwtRules: [{issuer: me, jwksUri: 'http://login:9080/keys'}]",
        ),
    ],
)
async def test_a_corrected_policy_is_in_force_at_once(mesh, open_shop, kind, wrong, right):
    shop = await open_shop(mesh)
    await mesh.service("login", v1=lambda _: Signer().jwks)
    await shop.apply(app_policy(kind, "reviews", wrong))
    assert (await wait(shop)).rejected
    assert "version" in (answer := await shop.apply(app_policy(kind, "reviews", right))), answer
    response = await wait(shop)
    assert (response.done, response.rejected) == (True, ())


async def test_an_error_that_arrives_with_a_valid_edit_fails_the_wait(mesh, open_shop):
    shop = await open_shop(mesh)
    (shop.store / "typo.yaml").write_text(deny("reviews").replace("action", "actoin"))
    for name, expected in (("first", ["typo.yaml"]), ("second", [])):
        (shop.store / f"{name}.yaml").write_text(route(f"{name}.example").replace("name: r", f"name: {name}"))
        await trio.sleep(5)
        assert [part.resource for part in (await wait(shop)).rejected if part.fails_wait] == expected


async def test_a_gateway_without_its_certificate_is_not_in_force(mesh, open_shop):
    shop = await open_shop(mesh)
    await mesh.gateway()
    server = (
        "{port: {number: 443, name: https, protocol: HTTPS}, hosts: [a.test], tls: {mode: SIMPLE, credentialName: a}}"
    )
    gateway = resource("Gateway", "door", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
    assert await missing_after(shop, gateway) == {"istio-ingressgateway": True}
    assert (await wait(shop)).missing == ()


async def test_a_control_plane_without_its_registrations_waits_for_the_proxies(mesh, open_shop):
    shop = await open_shop(mesh)
    await shop.apply(deny("reviews"))
    await trio.sleep(10)
    state = mesh.control.components.state
    await mesh.control.stop()
    (state / "nodes.json").unlink()
    await mesh.control.restart()
    assert "the control plane" in [each.name for each in (await wait(shop, 0)).waiting]
    assert attrs.astuple(await wait(shop))[1:3] == (True, 2)


@pytest.mark.parametrize("restarts", [1, 2])
async def test_a_restart_keeps_what_a_proxy_has_missed(mesh, open_shop, restarts):
    shop = await open_shop(mesh)
    await shop.apply(deny("productpage"))
    await trio.sleep(30)
    with mesh.unplugged(mesh.workload("reviews").ip):
        await shop.apply(deny("reviews"))
        assert not (await wait(shop, 2)).done
        # The file is already complete, in case the process is killed.
        await trio.sleep(0.5)
        assert b"current_until?" in (mesh.control.state / "nodes.json").read_bytes()
        with mesh.unplugged(mesh.workload("productpage").ip):
            for _ in range(restarts):
                await mesh.control.restart()
            await trio.sleep(40)
            assert [part.resources for part in (await wait(shop)).missing] == [("AuthorizationPolicy default/reviews",)]
    await trio.sleep(60)
    with mesh.unplugged(mesh.workload("reviews").ip):
        await mesh.control.restart()
        await trio.sleep(40)
        assert (await wait(shop)).missing == (), "it has got the change meanwhile"


def secret(kind, key):
    data = "data" if kind == "ConfigMap" else "stringData"
    return f"apiVersion: v1\nkind: {kind}\nmetadata: {{name: tls, namespace: shop}}\n{data}: {{{key}: text}}\n"


async def test_a_secret_of_another_namespace_concerns_the_proxies_that_may_use_it(mesh, open_shop):
    shop = await open_shop(mesh)
    gateway = await mesh.gateway()
    await call(mesh, 6)
    with mesh.unplugged(gateway.ip), mesh.unplugged(mesh.workload("productpage").ip):
        await trio.sleep(60)
        assert await missing_after(shop, secret("Secret", "tls.crt")) == {"istio-ingressgateway": False}
        assert {*await missing_after(shop, secret("ConfigMap", "ca.crt"))} == {"istio-ingressgateway", "productpage"}


async def test_a_proxy_has_missed_everything_before_the_oldest_recorded_change(mesh, open_shop, monkeypatch):
    monkeypatch.setattr(changes, "MAX_CHANGES", 3)
    shop = await open_shop(mesh)
    with mesh.unplugged(mesh.workload("reviews").ip):
        await trio.sleep(60)
        for app in ("reviews", "a", "b", "c", "d"):
            await shop.apply(deny(app))
        (part,) = (await wait(shop)).missing
        assert part.resources == ("AuthorizationPolicy default/reviews", waiting.UNRECORDED)


async def test_a_new_replica_does_not_make_a_problem_new(mesh, open_shop):
    shop = await open_shop(mesh)
    await mesh.service("ratings")
    rules = "jwtRules: [{issuer: me, jwksUri: 'http://10.9.9.9/keys'}]"
    with mesh.unplugged("10.9.9.9"):
        await shop.apply(resource("RequestAuthentication", "all", f"{{{rules}}}"))
        await shop.apply(app_policy("AccessList", "details", "action: DENY, file: blocked.txt"))
        await wait(shop)
        await shop.apply(deny("productpage"))
        await mesh.service("details")
        assert [each.fails_wait for each in (await wait(shop)).rejected] == [False, False]


async def test_a_new_gateway_does_not_make_a_missing_certificate_new(mesh, open_shop):
    shop = await open_shop(mesh)
    await mesh.gateway()
    server = "{port: {number: 443, name: a, protocol: HTTPS}, hosts: [a.test], tls: {mode: SIMPLE, credentialName: a}}"
    await shop.apply(resource("Gateway", "old", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}"))
    await wait(shop)
    await shop.apply(http_gateway("door"))
    await mesh.gateway("second", labels={"istio": "ingressgateway"})
    assert (await wait(shop)).missing == ()


async def test_the_limit_of_listed_proxies_hides_no_resource(mesh, open_shop, monkeypatch):
    monkeypatch.setattr(waiting, "MAX_LISTED_WAITING", 1)
    shop = await open_shop(mesh)
    with mesh.unplugged(mesh.workload("reviews").ip), mesh.unplugged(mesh.workload("productpage").ip):
        await trio.sleep(60)
        await shop.apply(deny("reviews"))
        await shop.apply(deny("productpage"))
        assert len((await wait(shop)).missing) == 2


async def test_a_repeated_request_compares_no_resource_with_a_proxy_again(mesh, open_shop):
    shop = await open_shop(mesh)
    waiter = mesh.control.components.api.operator_handlers.changes.rollout
    effect_of, compared = waiter.facts.effect_of, []

    def counted(document):
        return lambda proxy: compared.append(proxy) or effect_of(document)(proxy)

    waiter.facts = attrs.evolve(waiter.facts, effect_of=counted)
    with mesh.unplugged(mesh.workload("reviews").ip):
        await trio.sleep(60)
        await shop.apply(deny("reviews"))
        assert (await wait(shop)).missing
        compared.clear()
        assert (await wait(shop)).missing
        assert not compared
