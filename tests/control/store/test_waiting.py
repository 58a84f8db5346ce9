"""What `meshd wait` finds missing in a whole mesh on virtual time."""

from __future__ import annotations

import json
from types import SimpleNamespace

import attrs
import pytest
import trio

from meshd.config.kinds.problems import Level
from meshd.config.model.findings import Finding
from meshd.control.api.requests import Refusal
from meshd.control.store import changes, waiting
from meshd.errors import ProblemKind
from meshd.protocol.messages.operator import RollbackRequest, SentText, WaitRequest, WaitResponse
from meshd.protocol.messages.proxy import read
from meshd.protocol.messages.reports import MAX_PROBLEMS, ReportedProblem
from meshd.testing.processes import CONTROL_HOST
from tests.support.builders.resources import app_policy, http_gateway, resource
from tests.support.builders.scopes import HASH
from tests.support.builders.tokens import Signer
from tests.support.mesh.shop import open_shop

__all__ = ["open_shop"]

pytestmark = pytest.mark.slow

SCOPE = "selector: {matchLabels: {istio: ingressgateway}}, to: [{operation: {hosts: [a.test]}}]"
LOGIN = resource("Password", "login", f"{{{SCOPE}, users: ['ann:{HASH}']}}", namespace="istio-system")


def deny(app):
    return app_policy("AuthorizationPolicy", app, "action: DENY", "rules: [{to: [{operation: {methods: [PUT]}}]}]")


def route(host, *gateways):
    rules = "[{directResponse: {status: 200}}]"
    return resource("VirtualService", "r", f"{{hosts: [{host}], gateways: [{', '.join(gateways)}], http: {rules}}}")


async def wait(shop, seconds=20, *, own=(), text=None):
    request = WaitRequest("", seconds, tuple(own), () if text is None else (SentText("own.yaml", text),))
    return read(WaitResponse, json.dumps(await shop.ask("wait", request)).encode())


async def succeeds(shop, *own, text=None):
    response = await wait(shop, 3, own=own, text=text)
    return response.done and not response.missing and not any(part.fails_wait for part in response.rejected)


def https_gateway(name, port=443):
    tls = f"{{mode: SIMPLE, credentialName: {name}}}"
    server = f"{{port: {{number: {port}, name: https, protocol: HTTPS}}, hosts: [{name}.test], tls: {tls}}}"
    return resource("Gateway", name, f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")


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


async def test_a_cut_off_sidecar_counts_for_the_changes_that_apply_to_it(mesh, open_shop, monkeypatch):
    shop = await open_shop(mesh)
    cut_off(mesh, monkeypatch, mesh.workload("reviews").ip)
    await trio.sleep(60)
    assert await missing_after(shop, deny("reviews")) == {"reviews": False}
    assert await missing_after(shop, deny("productpage")) == {}
    assert await missing_after(shop, route("other.example")) == {"reviews": False}, "it may call any host"
    assert await missing_after(shop, route("reviews", "door")) == {}
    private = "{hosts: [other.example], exportTo: [.], http: [{directResponse: {status: 200}}]}"
    assert await missing_after(shop, resource("VirtualService", "r", private, namespace="team")) == {}
    assert (await wait(shop)).missing == (), "it has the configuration that is in force again"

    await shop.apply(deny("reviews"))
    await shop.apply(deny("productpage"))
    await mesh.control.restart()
    (part,) = (await wait(shop)).missing
    assert part.resources == ("AuthorizationPolicy default/reviews",)
    assert await succeeds(shop, "AuthorizationPolicy default/productpage")
    assert not await succeeds(shop, "AuthorizationPolicy default/reviews")
    assert mesh.control.components.nodes.silent.forget(part.proxy, "default")
    assert (await wait(shop)).missing == ()


async def test_a_lost_replica_counts_although_another_one_gets_the_calls(mesh, open_shop):
    shop = await open_shop(mesh)
    ratings = await mesh.service("ratings", v1=200, v2=200)
    with mesh.unplugged(ratings["v2"].ip):
        await trio.sleep(60)
        assert await missing_after(shop, deny("ratings")) == {"ratings-v2": False}


async def test_a_proxy_that_is_behind_fails_only_the_resources_that_apply_to_it(mesh, open_shop):
    shop = await open_shop(mesh)
    moved = deny("reviews").replace("name: reviews", "name: moved")
    await shop.apply(moved)
    await wait(shop)
    with mesh.unplugged(mesh.workload("reviews").ip):
        for text in (deny("reviews"), deny("productpage"), moved.replace("app: reviews", "app: productpage")):
            await shop.apply(text)
        assert await succeeds(shop, "AuthorizationPolicy default/productpage")
        for own in (["AuthorizationPolicy default/reviews"], ["AuthorizationPolicy default/moved"], []):
            assert [each.status for each in (await wait(shop, 2, own=own)).waiting] == ["STALE"]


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
        assert not await succeeds(shop), "a later change hides no earlier failure"
        assert not await succeeds(shop, f"{kind} default/reviews")
        assert await succeeds(shop, "AuthorizationPolicy default/productpage")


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


async def test_an_error_fails_the_whole_store_and_its_resource_until_it_is_corrected(mesh, open_shop):
    shop = await open_shop(mesh)
    (shop.store / "typo.yaml").write_text(route("a.example").replace("directResponse", "directResponze"))
    for name in ("reviews", "productpage"):
        (shop.store / f"{name}.yaml").write_text(deny(name))
        assert [part.resource for part in (await wait(shop)).rejected if part.fails_wait] == [
            "VirtualService default/r"
        ]
        assert await succeeds(shop, text=deny(name))
    assert not await succeeds(shop, "VirtualService default/r")
    (shop.store / "typo.yaml").write_text(route("a.example"))
    assert await succeeds(shop)


async def test_a_wait_for_files_needs_their_content_in_the_store(mesh, open_shop):
    shop = await open_shop(mesh)
    old, new = deny("reviews"), deny("reviews").replace("PUT", "POST")
    assert not await succeeds(shop, text=old)
    (shop.store / "deny.yaml").write_text(old)
    assert await succeeds(shop, text=f"# another comment\n{old}")
    (part,) = (await wait(shop, text=new)).missing
    assert (part.resources, part.is_certain) == (("AuthorizationPolicy default/reviews",), True)
    (shop.store / "deny.yaml").write_text(new)
    assert await succeeds(shop, text=new)
    assert (await mesh.call("productpage", "POST", "http://reviews:9080/")).status == 403
    invalid = WaitRequest(texts=(SentText("own.yaml", new.replace("DENY", "DENNY")),))
    assert (await shop.ask("wait", invalid))["code"] == "unusable"
    with pytest.raises(Refusal, match="no resource for meshd"):
        await wait(shop, text="# nothing")


async def test_a_gateway_without_its_certificate_is_not_in_force(mesh, open_shop):
    shop = await open_shop(mesh)
    await mesh.gateway()
    await shop.apply(https_gateway("a"), force=True)
    await wait(shop)
    await shop.apply(http_gateway("door"))
    assert [part.is_certain for part in (await wait(shop)).missing] == [True]
    assert await succeeds(shop, "Gateway default/door")
    for name in ("Gateway default/a", "Secret istio-system/a"):
        assert not await succeeds(shop, name)


async def test_a_rejected_listener_fails_each_of_its_gateways(mesh, open_shop):
    shop = await open_shop(mesh)
    await mesh.gateway()
    await shop.apply(https_gateway("a") + https_gateway("b") + https_gateway("c", 8443), force=True)
    await wait(shop)
    gateway = next(node for node in mesh.control.components.nodes if node.scope.kind == "gateway")
    effects = mesh.control.components.api.operator_handlers.changes.rollout.facts.effects
    row = ReportedProblem("", "", ProblemKind.NOT_APPLIED, "listener 0.0.0.0_443")
    assert sorted(effects.causes_of(row, gateway.scope)) == ["Gateway default/a", "Gateway default/b"]
    assert "Gateway default/c" in effects.causes_of(attrs.evolve(row, key="another part"), gateway.scope)


async def test_a_full_report_confirms_no_other_resource_of_its_proxy(mesh, open_shop):
    shop = await open_shop(mesh)
    missing_list = app_policy("AccessList", "reviews", "action: DENY, file: blocked.txt")
    names = [f"list-{number}" for number in range(MAX_PROBLEMS + 1)]
    for name in names:
        await shop.apply(missing_list.replace("name: reviews", f"name: {name}"))
    await shop.apply(deny("productpage"))
    assert not any([await succeeds(shop, f"AccessList default/{name}") for name in names])
    assert await succeeds(shop, "AuthorizationPolicy default/productpage")


async def test_a_protection_with_an_error_of_the_analysis_is_not_in_force(mesh, open_shop):
    shop = await open_shop(mesh)
    await shop.apply(deny("reviews") + deny("productpage"))
    bypassed = Finding("MD0000", Level.ERROR, "a port bypasses it", "AuthorizationPolicy default/reviews")
    mesh.control.program.pipeline.finding_sources.append(lambda: (bypassed,))
    assert not await succeeds(shop)
    assert not await succeeds(shop, text=deny("reviews"))
    assert await succeeds(shop, text=deny("productpage"))


@pytest.mark.parametrize("step", ["next_report", "exposure_findings"])
async def test_a_failed_analysis_confirms_no_protection(mesh, open_shop, monkeypatch, expected_bugs, step):
    shop = await open_shop(mesh)
    with monkeypatch.context() as patches:
        patches.setattr(f"meshd.app.control.protections.{step}", lambda *_: 1 / 0)
        await shop.apply(deny("reviews"))
        response = await wait(shop, 3)
    assert [(part.problem, part.is_certain) for part in response.missing] == [
        ("it has not analyzed the security policies yet", False)
    ]
    assert expected_bugs()
    assert await succeeds(shop)


async def test_a_bypass_fails_the_route_that_opens_it_and_warns_others(mesh, open_shop):
    shop = await open_shop(mesh)
    mesh.gateway()
    await shop.apply(http_gateway("public") + LOGIN + deny("reviews") + route("a.test", "public"))
    assert await succeeds(shop, "VirtualService default/r")
    await shop.apply(route("a.test, b.test", "public"))
    assert not await succeeds(shop, "VirtualService default/r")
    assert await succeeds(shop, text=deny("reviews"))
    assert "MD0262" in (await wait(shop, text=deny("reviews"))).errors[0]


async def test_a_bypass_fails_the_deletion_of_a_strict_policy(mesh, open_shop):
    shop = await open_shop(mesh)
    mesh.gateway()
    await mesh.service("shop")
    permissive = resource("PeerAuthentication", "all", "{mtls: {mode: PERMISSIVE}}", namespace="istio-system")
    site = "{hosts: [a.test], gateways: [public], http: [{route: [{destination: {host: shop, port: {number: 80}}}]}]}"
    await shop.apply(http_gateway("public") + resource("VirtualService", "site", site) + LOGIN + permissive, force=True)
    assert not await succeeds(shop, "PeerAuthentication default/strict")
    assert await succeeds(shop, "PeerAuthentication other/strict")


async def test_a_store_that_is_gone_is_not_in_force(mesh, open_shop):
    shop = await open_shop(mesh)
    (shop.store / "deny.yaml").write_text(deny("reviews"))
    assert await succeeds(shop)
    shop.store.rename(shop.store.with_name("moved"))
    assert not await succeeds(shop)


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


async def test_the_limit_of_listed_proxies_hides_no_resource(mesh, open_shop, monkeypatch):
    monkeypatch.setattr(waiting, "MAX_LISTED_WAITING", 1)
    shop = await open_shop(mesh)
    with mesh.unplugged(mesh.workload("reviews").ip), mesh.unplugged(mesh.workload("productpage").ip):
        await trio.sleep(60)
        await shop.apply(deny("reviews"))
        await shop.apply(deny("productpage"))
        for app in ("reviews", "productpage"):
            assert not await succeeds(shop, f"AuthorizationPolicy default/{app}")


async def test_a_repeated_request_compares_no_resource_with_a_proxy_again(mesh, open_shop):
    shop = await open_shop(mesh)
    waiter = mesh.control.components.api.operator_handlers.changes.rollout
    effects, compared = waiter.facts.effects, []

    def counted(document):
        return lambda proxy: compared.append(proxy) or effects.applies_to(document)(proxy)

    waiter.facts = attrs.evolve(waiter.facts, effects=SimpleNamespace(applies_to=counted))
    with mesh.unplugged(mesh.workload("reviews").ip):
        await trio.sleep(60)
        await shop.apply(deny("reviews"))
        assert (await wait(shop)).missing
        compared.clear()
        assert (await wait(shop)).missing
        assert not compared
