"""``meshd intercept --path``: requests without a mark, such as webhooks."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.app.proxy.intercept import _mark_path, run
from meshd.app.proxy.mark_file import hold_mark
from meshd.errors import MeshdError
from meshd.testing import Mesh, respond
from tests.support.mesh.intercepts import SHOP, SITE, Laptop, audit, intercept_line, open_shop, refusal, server_of

HOOKS = ("/api/webhooks",)
TO_API = SITE.replace("host: web", "host: api").replace(
    "timeout: 5s",
    "match: [{uri: {prefix: /}}], rewrite: {uri: /api/}, timeout: 5s, headers: {response: {set: {cache-control: max-age=600}}}",
)
SECOND_SERVICE = """
apiVersion: v1
kind: Service
metadata: {name: api-public, namespace: staging}
spec: {selector: {app: api}, ports: [{name: http, port: 80, targetPort: 9080}]}
"""


async def test_all_requests_below_the_path_reach_the_laptop(mesh: Mesh):
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api", paths=HOOKS)
    bob = await Laptop(mesh, "bob").intercept("api")
    below = ("/api/webhooks", "/api/webhooks/", "/api/webhooks/a/b?c=1", "/api/%77ebhooks?a", "/a/../api/webhooks/b")
    beside = ("/", "/api", "/api/webhooks2", "/a?/api/webhooks", "/api/webhooks/../admin", "/api/webhooks/..%2Fadmin")
    servers = {path: await server_of(mesh, {}, f"POST http://api{path}") for path in (*below, *beside)}
    assert servers == dict.fromkeys(below, "ann") | dict.fromkeys(beside, "api")
    assert await server_of(mesh, ann.mark) == "ann"
    assert await server_of(mesh, bob.mark, "GET http://api/api/webhooks") == "bob"
    assert await server_of(mesh, {}, "GET http://web/api/webhooks") == "api"
    await mesh.workload("api").app.stop()
    assert await server_of(mesh, {}, "POST http://api/api/webhooks") == "ann"


async def test_these_requests_are_those_of_a_developer(mesh: Mesh):
    gateway = await open_shop(mesh, site=TO_API)
    await Laptop(mesh, "ann", respond(500, delay=7)).intercept("api", paths=HOOKS)
    answer = await gateway.call(f"POST {SHOP}/webhooks/stripe", timeout=20)
    answer.expect(status=500, headers={"cache-control": "private, no-store", "x-meshd-served-by": "intercept of ann"})
    (await mesh.call("web", "POST http://api/api/webhooks", timeout=20)).expect(status=500)
    (await gateway.call(f"GET {SHOP}/")).expect(body="api", headers={"cache-control": "max-age=600"})
    await trio.sleep(1)
    for proxy in mesh.proxies:
        assert b'response_code="500"' not in b"".join(proxy.engine.deps.registry.render())


async def test_one_person_has_a_path_at_a_time(mesh: Mesh):
    await open_shop(mesh, SECOND_SERVICE)
    ann, bob = await Laptop(mesh, "ann").intercept("api", paths=HOOKS), Laptop(mesh, "bob")
    assert "and all requests below /api/webhooks " in (await intercept_line(mesh, ann))["text"]
    for service, path in (("api", "/api/webhooks"), ("api", "/"), ("api", "/api/webhooks/a"), ("api-public", "/api")):
        error = await refusal(bob.plan(service, paths=("/other", path)))
        assert "ann already intercepts all requests below /api/webhooks of api.staging" in str(error)
    await bob.plan("api", paths=("/api/webhooks2",))
    await bob.plan("web", paths=HOOKS)
    started, refused = audit(mesh)[:2]
    assert (started["paths"], refused["event"], refused["by"]) == ("/api/webhooks", "intercept_refused", "bob")

    await ann.sidecar.stop()
    await bob.intercept("api", paths=HOOKS)
    assert await server_of(mesh, {}, "POST http://api/api/webhooks") == "bob"


async def test_a_second_run_on_one_machine_is_refused_at_once(mesh: Mesh, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "laptop"))
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api", paths=HOOKS)
    assert not (await ann.plan("api", paths=("/other",))).own_conflict
    second = attrs.evolve(ann.settings, plan=await ann.plan("api", paths=HOOKS))
    with hold_mark(_mark_path(second), renew=False), pytest.raises(MeshdError, match="ann already intercepts all"):
        run(second, ["true"], new_mark=False)


@pytest.mark.slow
async def test_a_laptop_that_has_slept_waits_for_its_path(mesh: Mesh, caplog):
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api", paths=HOOKS)
    with mesh.unplugged(ann.ip):
        await trio.sleep(60)
        bob = await Laptop(mesh, "bob").intercept("api", paths=("/api",))
    await trio.sleep(60)
    assert await server_of(mesh, {}, "POST http://api/api/webhooks") == "bob"
    assert any("bob already intercepts" in str(vars(record)) for record in caplog.records)
    await bob.sidecar.stop()
    await trio.sleep(60)
    assert await server_of(mesh, {}, "POST http://api/api/webhooks") == "ann"


@pytest.mark.parametrize("end", ["stop", "kill"])
async def test_the_next_run_has_the_mark_and_the_path_at_once(mesh: Mesh, end):
    await open_shop(mesh)
    ann = await Laptop(mesh, "ann").intercept("api", paths=HOOKS)
    assert await server_of(mesh, ann.mark) == "ann"
    await getattr(ann.sidecar, end)()
    ended = mesh.now()
    await ann.intercept("api", paths=HOOKS, mark=ann.settings.mark)
    assert await server_of(mesh, ann.mark, "POST http://api/") == "ann"
    assert await server_of(mesh, {}, "POST http://api/api/webhooks") == "ann"
    assert mesh.now() < ended + 5
