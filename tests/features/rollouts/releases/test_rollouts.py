"""Releases in a whole mesh, on virtual time."""

from __future__ import annotations

import base64
import json
from collections import Counter
from contextlib import closing, suppress

import pytest
import trio

from meshd.errors import ConfigError, MeshdError
from meshd.features.rollouts.control import RolloutMetrics
from meshd.features.rollouts.releases.files import ProgressFiles
from meshd.protocol.messages.rollouts import RolloutRequest
from meshd.telemetry.metrics.prometheus import Registry
from meshd.testing import hang, respond
from meshd.testing.apps import reset_at_once
from tests.features.rollouts.releases.shop import LONG, QUICK, Shop
from tests.support.builders.resources import (
    app_policy,
    http_gateway,
    ingress_policy,
    resource,
    route_to,
    subsets,
    virtual_service,
)
from tests.support.mesh.control_client import audit_lines

pytestmark = pytest.mark.slow


async def test_a_good_version_is_promoted(mesh):
    shop = await Shop.open(mesh, QUICK)
    assert (shop.row.phase, shop.row.stable) == ("stable", "v1")
    await shop.start("v2")
    assert (shop.row.phase, shop.row.canary, shop.row.percent) == ("progressing", "v2", 25)
    assert set(await shop.load()) == {"v1", "v2"}
    assert (shop.row.phase, shop.row.stable, shop.row.cause) == ("promoted", "v2", "passed")
    assert await shop.served() == {"v2": 20}
    # The old version is no new one, also after a restart.
    await shop.service["v1"].proxy.restart()
    await mesh.sleep(3)
    assert (shop.row.phase, await shop.served(), await shop.warnings()) == ("promoted", {"v2": 20}, [])
    events = [each for each in audit_lines(mesh.control.components.state) if each["event"] == "rollout"]
    assert [each["phase"] for each in events] == ["stable", *["progressing"] * 3, "promoted"]
    assert [each for each in mesh.control.findings if each.level.name != "INFO"] == []


async def test_a_failed_deployment_is_shown_until_the_next_release(mesh):
    def is_exported():
        metrics.update([shop.row])
        return b"meshd_rollout_deploy_failure_timestamp_seconds{" in b"".join(registry.render())

    registry = Registry()
    metrics = RolloutMetrics(registry)
    shop = await Shop.open(mesh, LONG)
    await shop.control.command(RolloutRequest("report_failure", "shop", reason="v2 has exited"), "anna")
    assert (shop.row.message, is_exported()) == ("v2 has exited; v1 is stable", True)
    await shop.start("v2")
    assert (shop.row.phase, is_exported()) == ("progressing", False)


BAD_VERSIONS = {
    "500": (500, "errors", "requests failed"),
    "503": (503, "errors", "requests failed"),
    "404": (404, "errors", "got a 4xx status"),
    "403": (403, "errors", "got a 4xx status"),
    "redirects": (respond(302, headers={"location": "/setup"}), "errors", "were redirected"),
    "redirect loop": (respond(301, headers={"location": "/"}), "errors", "requests failed"),
    "hanging": (hang(), "errors", "requests failed"),
    "slow": (respond(200, "v2", delay=0.2), "latency", "latency was"),
}


@pytest.mark.sample(4)
@pytest.mark.parametrize("kind", BAD_VERSIONS)
async def test_a_bad_version_is_rolled_back(mesh, kind):
    behaviour, cause, reason = BAD_VERSIONS[kind]
    shop = await Shop.open(mesh, v2=behaviour)
    await shop.start("v2")
    results = await shop.load(timeout=2)
    assert (shop.row.phase, shop.row.stable, shop.row.cause) == ("failed", "v1", cause)
    assert reason in shop.row.message
    # Requests that their clients give up count only once the route has had no response for 10 seconds.
    # Redirects are no failures, so their verdict needs more requests, and can come with a later report.
    assert kind == "slow" or results.total() - results["v1"] <= (40 if kind in ("hanging", "redirects") else 20)
    assert await shop.served() == {"v1": 20}


async def test_a_request_that_its_client_gives_up_is_no_failure(mesh):
    shop = await Shop.open(mesh, LONG, v2=["v2", respond(200, "v2", delay=3)] * 200)
    await shop.start("v2")
    results = await shop.load(40, timeout=1)
    assert (shop.row.phase, results["lost"] > 20) == ("progressing", True)
    await mesh.apply(resource("Rollout", "shop", "{steps: [50], stepDuration: 5s}"))
    await shop.load(timeout=1)
    assert (shop.row.phase, shop.row.cause) == ("failed", "latency")


@pytest.mark.sample(1)
@pytest.mark.parametrize("death", ["application", "sidecar", "stop"])
async def test_a_dead_version_is_rolled_back(mesh, death):
    shop = await Shop.open(mesh, LONG)
    await shop.start("v2")
    workload = shop.service["v2"]
    await {"application": workload.app.stop, "sidecar": workload.proxy.kill, "stop": workload.proxy.stop}[death]()
    results = await shop.load(60)
    assert shop.row.phase == "failed"
    assert results.total() - results["v1"] <= 20


async def test_grpc_errors_count(mesh):
    failing = respond(200, "", headers={"content-type": "application/grpc"}, trailers={"grpc-status": "13"})
    working = respond(200, "", headers={"content-type": "application/grpc"}, trailers={"grpc-status": "0"})
    shop = await Shop.open(mesh, LONG, protocol="grpc", v1=working, v2=failing)
    await shop.start("v2")
    shop.send = lambda: mesh.call("front", "POST http://shop:9080/shop.Cart/Get", protocol="grpc")
    await shop.load(30)
    assert (shop.row.phase, shop.row.cause) == ("failed", "errors")


async def test_retries_and_ejections_do_not_hide_errors(mesh):
    retries = virtual_service(
        "  - {retries: {attempts: 3, retryOn: 5xx}, route: [{destination: {host: shop}}]}", "shop"
    )
    outliers = resource("DestinationRule", "shop", "{host: shop, trafficPolicy: {outlierDetection: {}}}")
    shop = await Shop.open(mesh, LONG, retries, outliers, v2=500)
    await shop.start("v2")
    await shop.load(30)
    assert shop.row.phase == "failed"


async def test_a_gateway_with_a_rate_limit_and_a_quota(mesh):
    """The gateway's own refusals count for no version, and each request counts once."""
    site = (
        http_gateway("web", namespace="istio-system"),
        route_to("shop", "shop.example.com", "shop", gateway="istio-system/web", port=80),
    )
    limit = ingress_policy("RateLimit", "all", "limits: [{requests: 3, per: second}]")
    quota = ingress_policy("Quota", "all", "amount: 10000", "per: month")
    gateway = mesh.gateway()
    shop = await Shop.open(mesh, QUICK, *site, limit, quota)
    shop.send = lambda: gateway.call("GET http://shop.example.com/")
    await shop.start("v2")
    results = await shop.load()
    assert (shop.row.phase, set(results)) == ("promoted", {"v1", "v2", 429})
    assert len(shop.service.requests) == results["v1"] + results["v2"]


async def test_requests_that_the_caller_refuses_prove_nothing(mesh):
    site = (
        http_gateway("web", namespace="istio-system"),
        route_to("shop", "shop.example.com", "shop", gateway="istio-system/web", port=80),
    )
    limit = ingress_policy("RateLimit", "all", "limits: [{requests: 1, per: hour}]")
    gateway = mesh.gateway()
    shop = await Shop.open(mesh, QUICK, *site, limit, v2=500)
    shop.send = lambda: gateway.call("GET http://shop.example.com/")
    await shop.start("v2")
    await shop.served(80)
    await mesh.sleep(15)
    assert (shop.row.phase, shop.row.percent) == ("progressing", 25)


async def test_requests_that_the_server_refuses_prove_nothing(mesh):
    shop = await Shop.open(mesh, QUICK, app_policy("AuthorizationPolicy", "shop"), v2=500)
    await shop.start("v2")
    for _ in range(3):
        assert await shop.served(120) == {403: 120}
        await mesh.sleep(11)
    assert (shop.row.phase, "waiting for successful requests" in shop.row.message) == ("progressing", True)


async def test_the_calls_of_a_version_without_a_label_count_for_no_other(mesh):
    mesh.service("front")
    shop = Shop(mesh, await mesh.service("shop", versions={"": "old", "v2": "v2"}))
    await mesh.apply(resource("Rollout", "shop", LONG))
    await shop.command("promote", "")
    await shop.command("retry", "v2")
    await shop.service["v2"].proxy.stop()
    await mesh.sleep(1)
    assert await shop.served() == {"old": 20}
    await mesh.sleep(6)
    shop.service["v2"].proxy.start()
    await shop.service["v2"].proxy.ready()
    await mesh.sleep(1)
    assert "not reported requests to both versions" in shop.row.message


async def test_a_retry_after_the_rollback_reaches_the_stable_version(mesh):
    shop = await Shop.open(mesh, LONG)
    await shop.start("v2")
    results = Counter()

    async def send():
        results.update(await shop.served(1, timeout=60))

    with mesh.unplugged(shop.service["v2"].ip):
        async with trio.open_nursery() as nursery:
            for _ in range(12):
                nursery.start_soon(send)
            await mesh.sleep(1)
            await shop.command("abort")
    assert results == {"v1": 12}


async def test_too_few_requests_mean_waiting(mesh):
    shop = await Shop.open(mesh)
    await shop.start("v2")
    await shop.served(10)
    await mesh.sleep(60)
    assert (shop.row.phase, shop.row.percent) == ("progressing", 25)
    assert "waiting for more requests" in shop.row.message


async def test_an_outage_of_both_versions_decides_nothing(mesh):
    shop = await Shop.open(mesh)
    await shop.start("v2")
    shop.service.behave(500)
    await shop.load(30)
    assert (shop.row.phase, shop.row.percent) == ("progressing", 25)
    shop.service.behave(200)
    await shop.load()
    assert shop.row.phase == "promoted"


async def test_the_sticky_label_keeps_visitors_without_cookies_through_the_steps(mesh):
    shop = await Shop.open(mesh, "{steps: [10], stepDuration: 1h}", labels={"meshd.dev/sticky": "true"})

    async def visit(users):
        return [(await shop.send(headers={"user-agent": f"browser {user}"})).text for user in users]

    await visit(range(20))
    await shop.start("v2")
    first = await visit(range(20, 80))
    await mesh.apply(resource("Rollout", "shop", "{steps: [50], stepDuration: 1h}"))
    await mesh.sleep(2)
    assert (await visit(range(20)), await visit(range(20, 80))) == (["v1"] * 20, first)
    assert set(await visit(range(80, 120))) == {"v1", "v2"}
    await shop.command("promote")
    assert await visit(range(20)) == ["v2"] * 20


async def test_a_session_that_has_lost_its_instance_does_not_count_against_the_next(mesh):
    shop = await Shop.open(mesh, LONG, STICKY["session"], v2=400)
    await shop.start("v2")
    gone = base64.b64encode(b"192.0.2.1:80").decode()
    await shop.load(30, headers={"x-session": gone})
    assert shop.row.phase == "progressing"


async def test_a_frontend_that_needs_the_new_api_gets_a_second_try(mesh):
    def calling(path):
        async def serve(request):
            answer = await request.call(f"GET http://api{path}")
            return 200 if answer.status == 200 else 500

        return serve

    api = await mesh.service("api", versions={"v1": lambda request: 200 if request.path == "/" else 404, "v2": "v2"})
    await api["v2"].proxy.stop()
    shop = await Shop.open(mesh, QUICK, v1=calling("/"), v2=calling("/new"))
    await mesh.apply(resource("Rollout", "api", "{manualStart: true}"))
    await mesh.sleep(2)
    api["v2"].proxy.start()
    await api["v2"].proxy.ready()
    await shop.start("v2")
    await shop.load()
    assert (shop.row.phase, "while api had a release" in shop.row.message) == ("held", True)
    await shop.control.command(RolloutRequest("promote", "api"), "anna")
    await mesh.sleep(3)
    await shop.load()
    assert (shop.row.phase, shop.row.stable) == ("promoted", "v2")


STICKY = {
    "hash": resource(
        "DestinationRule",
        "shop",
        "{host: shop, trafficPolicy: {loadBalancer: {consistentHash: {httpHeaderName: x-user}}}}",
    ),
    "session": resource(
        "Service",
        "shop",
        "{selector: {app: shop}, ports: [{name: http, port: 80, targetPort: 9080}]}",
        labels={"istio.io/persistent-session-header": "x-session"},
    ),
}


@pytest.mark.parametrize("kind", STICKY)
async def test_users_stay_with_their_version(mesh, kind):
    shop = await Shop.open(mesh, LONG, STICKY[kind])
    await shop.start("v2")
    users = {}
    for user in range(16):
        first = await shop.send(headers={"x-user": str(user)})
        headers = {"x-user": str(user), "x-session": first.headers.get("x-session", "")}
        assert await shop.served(3, headers=headers) == {first.text: 3}
        users[first.text] = headers
    assert set(users) == {"v1", "v2"}
    # The only user is at the new version when it breaks.
    shop.service["v2"].app.behave(500)
    await shop.load(30, headers=users["v2"])
    assert (shop.row.phase, await shop.served(3, headers=users["v2"])) == ("failed", {"v1": 3})


@pytest.mark.parametrize("kind", STICKY)
async def test_a_retry_at_the_other_version_hides_no_error(mesh, kind):
    retries = virtual_service(
        "  - {retries: {attempts: 9, retryOn: 5xx}, route: [{destination: {host: shop}}]}", "shop"
    )
    shop = await Shop.open(mesh, LONG, STICKY[kind], retries, v2=500)
    await shop.start("v2")
    await shop.load(30)
    assert (shop.row.phase, shop.row.cause) == ("failed", "errors")


async def test_a_gateway_without_the_subsets_reports_outcomes(mesh):
    site = (
        http_gateway("web", namespace="istio-system"),
        route_to("shop", "shop.example.com", "shop", gateway="istio-system/web", port=80),
    )
    gateway = mesh.gateway()
    shop = await Shop.open(mesh, LONG, STICKY["hash"], *site, v2=500)
    shop.send = lambda: gateway.call("GET http://shop.example.com/")
    await shop.start("v2")
    await shop.load(30)
    assert (shop.row.phase, shop.row.cause) == ("failed", "errors")


async def test_a_version_that_hangs_without_a_timeout_is_rolled_back(mesh):
    shop = await Shop.open(mesh, LONG, v2=hang())
    await shop.start("v2")
    with trio.move_on_after(35):
        await shop.load(timeout=600)
    assert (shop.row.phase, shop.row.cause) == ("failed", "errors")


async def test_testers_try_a_held_version_and_count_in_its_release(mesh):
    rules = (
        "  - {match: [{uri: {prefix: /beta}}], route: [{destination: {host: shop, subset: v2}}]}\n"
        "  - {route: [{destination: {host: shop}}]}"
    )
    spec = "{steps: [50], manualStart: true}"
    shop = await Shop.open(mesh, spec, subsets("shop", "v2"), virtual_service(rules, "shop"), v2=500)
    await shop.start("v2")
    assert (shop.row.phase, await shop.served()) == ("held", {"v1": 20})
    shop.send = lambda: mesh.call("front", "GET http://shop/beta")
    assert await shop.served(1) == {500: 1}
    await shop.command("start")
    assert await shop.served() == {500: 20}
    await mesh.sleep(11)
    assert (shop.row.phase, shop.row.cause) == ("failed", "errors")


ZONE = (
    resource("DestinationRule", "shop", "{host: shop, subsets: [{name: east, labels: {zone: east}}]}"),
    virtual_service("  - {route: [{destination: {host: shop, subset: east}}]}", "shop"),
)


@pytest.mark.parametrize(("new", "phase", "serving"), [("v2", "promoted", "v2"), (500, "failed", "v1")])
async def test_a_subset_with_both_versions_is_divided(mesh, new, phase, serving):
    shop = await Shop.open(mesh, QUICK, *ZONE, labels={"zone": "east"}, v2=new)
    await shop.start("v2")
    assert 10 < (await shop.served(100))["v1"] - 50 < 45
    await shop.load()
    assert (shop.row.phase, await shop.served()) == (phase, {serving: 20})
    assert not [each for each in mesh.control.findings if each.code == "MD0213"]


async def test_the_status_names_routes_that_leave_a_rollout_without_effect(mesh):
    routes = virtual_service(
        "  - {match: [{uri: {prefix: /}}], route: [{destination: {host: shop, subset: v1}}]}", "shop"
    )
    shop = await Shop.open(mesh, QUICK, subsets("shop", "v1"), routes)
    await mesh.sleep(5)
    assert shop.row.message.startswith("v1 is stable; it cannot shift the requests that VirtualService default/shop")


@pytest.mark.parametrize(("crashing", "phase"), [(["v2"], "failed"), (["v2", "v1"], "progressing")])
async def test_an_application_on_a_plain_machine_crashes_after_serving(mesh, crashing, phase):
    shop = await Shop.open(mesh, LONG)
    await shop.start("v2")
    await shop.load(20)
    for version in crashing:
        await shop.service[version].proxy.kill()
        await shop.start(version)
    await mesh.sleep(25)
    assert (shop.row.phase, "crashed after serving" in shop.row.message) == (phase, phase == "failed")


async def test_a_restart_by_an_operator_is_no_crash(mesh):
    shop = await Shop.open(mesh, LONG)
    await shop.start("v2")
    await shop.load(20)
    await shop.service["v2"].proxy.stop()
    await shop.start("v2")
    await mesh.sleep(25)
    assert shop.row.phase == "progressing"


@pytest.mark.parametrize(("behaviour", "cause"), [("v2", "serving"), (500, "errors")])
async def test_a_replacement_is_not_judged(mesh, behaviour, cause):
    shop = await Shop.open(mesh, v2=behaviour)
    await shop.service["v1"].proxy.stop()
    await shop.start("v2")
    assert shop.row.percent == 100
    await shop.load()
    await mesh.sleep(1)
    assert (shop.row.phase, shop.row.stable, shop.row.cause) == ("unjudged", "v2", cause)
    assert len(await shop.warnings()) == (cause == "errors")


@pytest.mark.parametrize(("behaviour", "phase"), [(b"v2", "promoted"), (reset_at_once, "failed")])
async def test_connections_are_judged_by_their_response(mesh, behaviour, phase):
    front = mesh.service("front", binds=["shop:5432"]).workload
    shop = Shop(mesh, await mesh.service("shop", protocol="tcp", port=5432, v1=b"v1", v2=behaviour))
    await mesh.apply(resource("Rollout", "shop", "{stable: v1, steps: [50], stepDuration: 1s, maxErrorIncrease: 50}"))
    await mesh.sleep(2)
    with trio.fail_after(300):
        while shop.row.phase == "progressing":
            with closing(await front.connect("shop:5432")) as connection, suppress(MeshdError):
                await connection.receive()
            await mesh.sleep(0.5)
    assert shop.row.phase == phase


async def test_a_response_in_progress_survives_each_change(mesh):
    shop = await Shop.open(mesh, LONG, v1=respond(200, "v1", delay=20), v2=respond(200, "v2", delay=20))
    results = Counter()

    async def send():
        results.update(await shop.served(1))

    async with trio.open_nursery() as nursery:
        nursery.start_soon(send)
        await shop.start("v2")
        for _ in range(12):
            nursery.start_soon(send)
        await mesh.sleep(1)
        await shop.command("promote")
    assert set(results) == {"v1", "v2"}


async def test_a_third_version_restarts_the_release(mesh):
    shop = await Shop.open(mesh, v2=500, v10="v10")
    await shop.start("v2")
    await shop.served(8)
    await shop.start("v10")
    assert (shop.row.canary, shop.row.percent) == ("v10", 25)
    assert set(await shop.load()) == {"v1", "v10"}
    assert shop.row.stable == "v10"


async def test_a_failed_version_serves_only_without_the_stable_one(mesh):
    shop = await Shop.open(mesh, LONG, v2=500)
    await shop.start("v2")
    await shop.load()
    assert shop.row.cause == "errors"
    shop.service["v2"].app.behave("v2")
    await shop.service["v2"].proxy.restart()
    await mesh.sleep(2)
    assert (await shop.served(), await shop.warnings()) == ({"v1": 20}, [])
    await shop.service["v1"].proxy.stop()
    await mesh.sleep(2)
    (warning,) = await shop.warnings()
    assert (await shop.served(), "v1, has no ready instance" in warning) == ({"v2": 20}, True)
    await shop.command("promote")
    assert (shop.row.stable, await shop.warnings()) == ("v2", [])


async def test_a_retry_does_not_count_the_earlier_failures(mesh):
    shop = await Shop.open(mesh, v2=500)
    await shop.start("v2")
    await shop.served(60)
    await shop.command("abort")
    shop.service["v2"].app.behave("v2")
    await shop.command("retry")
    assert set(await shop.load()) == {"v1", "v2"}
    assert shop.row.phase == "promoted"
    with pytest.raises(ConfigError, match="no release is in progress"):
        await shop.command("abort")
    await shop.command("promote", "v1")
    assert await shop.served() == {"v1": 20}


async def test_the_progress_survives_a_restart(mesh):
    shop = await Shop.open(mesh, "{steps: [25, 50], stepDuration: 20s, maxErrorIncrease: 30}", v2=500, v3="v3")
    await shop.start("v2")
    await shop.load()
    await shop.start("v3")
    await shop.load(27)
    before = shop.row
    assert before.percent == 50
    await mesh.control.restart()
    assert (shop.row.percent, shop.row.since, shop.row.inactive) == (50, before.since, before.inactive)
    assert set(await shop.load()) == {"v1", "v3"}
    assert shop.row.stable == "v3"


async def test_a_full_disk_does_not_prevent_a_rollback(mesh, monkeypatch):
    shop = await Shop.open(mesh, v2=500)
    await shop.start("v2")

    def fail(*_):
        raise OSError("No space left on device")

    with monkeypatch.context() as patch:
        patch.setattr(ProgressFiles, "write", fail)
        await shop.load()
        (warning,) = await shop.warnings()
        assert (await shop.served(), "cannot be stored" in warning) == ({"v1": 20}, True)
    await mesh.sleep(3)
    await mesh.control.restart()
    assert (shop.row.phase, await shop.served(), await shop.warnings()) == ("failed", {"v1": 20}, [])


async def test_the_first_stable_version(mesh):
    mesh.service("front")
    shop = Shop(mesh, await mesh.service("shop", versions={"": "old", "v2": "v2"}))
    await mesh.apply(resource("Rollout", "release", "{service: shop}"))
    await mesh.sleep(2)
    (warning,) = await shop.warnings()
    assert (set(await shop.served()), "the stable version is unknown" in warning) == ({"old", "v2"}, True)
    await shop.command("promote", "")
    assert await shop.served() == {"old": 20}
    shop.service["v2"].app.behave(500)
    await shop.command("retry", "v2")
    await shop.load()
    assert (shop.row.phase, await shop.served()) == ("failed", {"old": 20})


async def test_a_deleted_rollout_is_forgotten(mesh):
    shop = await Shop.open(mesh, None)
    mesh.put(resource("Rollout", "shop", LONG), "rollout")
    await mesh.sleep(2)
    await shop.start("v2")
    await shop.command("abort")
    await mesh.delete("rollout")
    # The abort holds for a moment, because the file may only be replaced.
    assert set(await shop.served()) == {"v1"}
    await mesh.sleep(15)
    assert set(await shop.served()) == {"v1", "v2"}
    await mesh.apply(resource("Rollout", "shop", "{stable: v2}"))
    await mesh.sleep(2)
    assert (shop.row.stable, shop.row.canary) == ("v2", "v1")


async def test_a_label_is_a_rollout(mesh):
    shop = await Shop.open(mesh, None, labels={"meshd.dev/rollout": "30s"}, v3=500)
    await mesh.sleep(30)
    await shop.command("promote", "v1")
    await shop.start("v3")
    await shop.command("retry", "v3")
    await shop.load()
    assert (shop.row.name, shop.row.phase) == ("shop", "failed")
    # The state stays while all containers are stopped.
    for version in ("v3", "v1"):
        await shop.service[version].proxy.stop()
    await mesh.sleep(60)
    for version in ("v3", "v1"):
        await shop.start(version)
    assert await shop.served() == {"v1": 20}
    await mesh.apply(resource("Rollout", "written", "{service: shop, steps: [50]}"))
    await shop.command("retry")
    assert (shop.row.name, shop.row.percent) == ("written", 50)
    assert [each for each in mesh.control.findings if each.level.name != "INFO"] == []


async def test_an_invalid_label_is_reported(mesh):
    shop = Shop(mesh, await mesh.service("shop", v1="v1", labels={"meshd.dev/rollout": "30"}))
    await mesh.sleep(2)
    (warning,) = await shop.warnings()
    assert (shop.row.stable, "invalid value '30', so the defaults apply" in warning) == ("v1", True)


async def test_explain_and_the_metrics_have_the_reason(mesh):
    shop = await Shop.open(mesh, v2=500)
    await shop.start("v2")
    components = mesh.control.components

    async def explained():
        request = {"calls": [{"url": "http://shop/", "from": "front"}], "text": {}}
        return json.loads(
            await components.api_context.explainer().answer(json.dumps(request).encode(), components.api.list_nodes)
        )[0]["text"]

    assert "v2 gets 25% of the requests, and v1 the others" in await explained()
    await shop.load()
    assert "v2 was rolled back to v1: " in await explained()
    await components.check_metrics.update()
    page = b"".join(components.registry.render()).decode()
    assert 'phase="failed",stable="v1",canary="v2",cause="errors"}' in page


async def test_the_status_names_a_version_until_it_is_ready(mesh):
    shop = await Shop.open(mesh, LONG)
    await shop.service["v2"].app.stop()
    shop.service["v2"].proxy.start()
    await mesh.sleep(5)
    assert (shop.row.phase, shop.row.unready) == ("stable", ("v2",))
    shop.service["v2"].app.start()
    await mesh.sleep(10)
    assert (shop.row.phase, shop.row.unready) == ("progressing", ())
