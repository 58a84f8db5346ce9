"""A version that an operator has aborted or held gets no request, whatever happens to the stable one."""

from __future__ import annotations

import attrs
import pytest

from meshd.config.model.discovery.split import Split
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.naming import MAX_GONE_BUILDS, follow_builds
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.record import from_record, to_record
from meshd.protocol.messages.outcomes import FAILED
from meshd.protocol.messages.rollouts import BY_DEPLOY, BY_OPERATOR, RolloutRequest
from tests.features.rollouts.releases.cluster import KEY, Cluster, instance, stable
from tests.features.rollouts.releases.deployment import START_TIME, Deployment
from tests.features.rollouts.releases.shop import LONG, Shop
from tests.features.rollouts.releases.simulation import QUICK, Calls, Service, percents, serve
from tests.support.builders.compiled import SIDECAR, compiled, endpoints
from tests.support.builders.documents import documents
from tests.support.builders.resources import app_service, http_gateway, resource

MANUAL = attrs.evolve(QUICK, manualStart=True)
MANUAL_SPEC = "{steps: [50], stepDuration: 1h, manualStart: true}"
each_block = pytest.mark.parametrize("block", ["aborted", "held"])
RELEASE = {"aborted": "retry", "held": "start"}


# The decisions.


def blocked_service(block):
    service = Service(MANUAL if block == "held" else QUICK)
    service.scale(v2=1)
    if block == "aborted":
        service.command("abort")
    return service


def blocked_update(block, replicas=1):
    deployment = Deployment(replicas, MANUAL if block == "held" else QUICK)
    deployment.apply("v2")
    serve(deployment, START_TIME)
    if block == "aborted":
        deployment.command("abort")
    return deployment


@each_block
def test_only_an_operator_ends_a_block(block):
    service = blocked_service(block)
    service.scale(v1=0)
    assert serve(service, 700)[1:] == ("v1", {})
    service.restart_control_plane()
    service.scale(v2=0)
    serve(service, 700)
    service.scale(v2=1)
    assert serve(service, 60)[1:] == ("v1", {})
    service.command(RELEASE[block])
    assert serve(service, 30)[1:] == ("v2", {"v2": 100})


@each_block
def test_a_blocked_version_is_not_compared_with_the_next_one(block):
    service = blocked_service(block)
    service.scale(v1=0)
    serve(service, 60)
    service.scale(v3=1)
    if block == "held":
        assert percents(service) == {}
        service.command("start")
    assert {version for _ in range(12) for version in serve(service, 5, v3=(Calls(outcome=FAILED),))[2]} == {"v3"}
    service.scale(v3=0)
    assert serve(service, 60)[2] == {}


def test_versions_that_start_together_are_all_held():
    service = Service(MANUAL)
    service.scale(v1=0, v2=1, v3=1)
    assert serve(service, 60) == ("held", "v1", {})


@each_block
def test_the_pods_stay_unready_without_the_stable_ones(block):
    deployment = blocked_update(block)
    deployment.sizes["v1"] = 0
    assert (serve(deployment, 700)[2], deployment.withheld) == ({}, ("v2",))


def test_an_abort_outlasts_an_undo_and_other_releases():
    deployment = blocked_update("aborted")
    deployment.apply("v3")
    assert serve(deployment, 120)[:2] == ("promoted", "v3")
    deployment.apply("v2")
    assert serve(deployment, 300) == ("failed", "v3", {"v3": 100})
    assert (deployment.progress.canary, deployment.progress.cause) == ("v2", BY_OPERATOR)


@pytest.mark.parametrize("is_undone", [False, True])
def test_an_abort_outlasts_a_restart_of_the_deployment(is_undone):
    deployment = blocked_update("aborted")
    if is_undone:
        deployment.apply("v1")
        serve(deployment, 30)
        deployment.apply("v2")
    restarted = deployment.restart()
    assert {version for _ in range(20) for version in serve(deployment, 5)[2]} == {"v1"}
    assert deployment.version_of(restarted) == "v2"
    deployment.command("retry")
    assert serve(deployment, 120)[1:] == ("v2", {"v2": 100})


def test_an_aborted_build_is_not_forgotten():
    old, bad = instance("a", "1.0"), instance("b", "1.1")
    progress = follow_builds(stable(old), (old, bad), 200).abort("1.1", "", 200)
    for number in range(MAX_GONE_BUILDS + 2):
        progress = follow_builds(progress, (old, instance(f"c{number}", f"2.{number}")), 300)
    assert follow_builds(progress, (old, bad), 400).version_of(bad.build.key) == "1.1"


@pytest.mark.parametrize(("details", "aborted"), [("", ("v2",)), (": too slow", ("v2",)), (f": {BY_DEPLOY}, x", ())])
def test_an_abort_is_read_from_a_record_of_0_8_0(details, aborted):
    progress = Progress(*KEY).with_stable("v1", 0).begin("v2", 0)
    record = to_record(progress.fail(BY_OPERATOR, f"anna has aborted the release{details}", 1))
    assert from_record(record).aborted_versions == aborted


# The endpoints that proxies get in Kubernetes.


def served_pods(cluster, subset=""):
    listed = endpoints(compiled(cluster.documents, SIDECAR), f"outbound|80|{subset}|{KEY[0]}")
    return {chr(int(endpoint.host.rpartition(".")[2])) for endpoint in listed}


async def blocked_cluster(directory, block, tag="1.1"):
    cluster = Cluster(directory)
    spec = MANUAL_SPEC if block == "held" else "{}"
    cluster.written = documents(app_service("shop", "{name: http, port: 80}") + resource("Rollout", "shop", spec))
    cluster.add("a", "1.0")
    await cluster.run()
    cluster.rollouts.set_intents(KEY, [Intent("shop", ("", "b"), 1)], {})
    cluster.add("b", tag)
    await cluster.run()
    if block == "aborted":
        await cluster.rollouts.command(RolloutRequest("abort", "shop"), "anna")
    return cluster


@each_block
async def test_a_restarted_pod_gets_no_request_before_or_after_it_has_a_name(tmp_path, autojump_clock, block):
    cluster = await blocked_cluster(tmp_path, block)
    cluster.pods.clear()
    cluster.add("c", "1.1", restarted="now")
    await cluster.run(0)
    assert (served_pods(cluster), cluster.is_withheld("c")) == (set(), True)
    # The control plane may see the pod before the change of its Deployment.
    await cluster.run()
    assert (served_pods(cluster), cluster.is_withheld("c")) == (set(), True)
    cluster.rollouts.set_intents(KEY, [Intent("shop", ("", "c"), 1, restart_of=("b",))], {})
    row = await cluster.run()
    assert (served_pods(cluster), cluster.is_withheld("c"), row.percent) == (set(), True, 0)
    assert f"meshd rollout {RELEASE[block]}" in row.hint


@pytest.mark.parametrize(
    ("restart_of", "digest", "phase"),
    [(("b",), "1", "failed"), (("b",), "2", "progressing"), (("a",), "1", "progressing")],
)
async def test_an_abort_covers_only_the_same_template_and_image(tmp_path, autojump_clock, restart_of, digest, phase):
    cluster = await blocked_cluster(tmp_path, "aborted", tag="1.0")
    cluster.rollouts.set_intents(KEY, [Intent("shop", ("", "c"), 1, restart_of=restart_of)], {})
    cluster.add("c", "1.0", restarted="now", digest=digest)
    assert (await cluster.run()).phase == phase


@pytest.mark.parametrize(
    ("block", "labels", "is_reached"),
    [("held", "{version: v2}", True), ("held", "{app: shop}", False), ("aborted", "{version: v2}", False)],
)
def test_only_the_subset_of_a_held_version_reaches_it(block, labels, is_reached):
    entry = resource("WorkloadEntry", "v2", "{address: 10.0.1.2, labels: {app: shop, version: v2}}")
    rule = resource("DestinationRule", "shop", f"{{host: shop, subsets: [{{name: some, labels: {labels}}}]}}")
    (rollout,) = documents(resource("Rollout", "shop", "{}"))
    rollout = attrs.evolve(rollout, status=Split("v1", **{block: ("v2",)}).to_status())
    snapshot = compiled((*documents(app_service("shop", "{name: http, port: 80}") + entry + rule), rollout), SIDECAR)
    assert bool(endpoints(snapshot, f"outbound|80|some|{KEY[0]}")) == is_reached


# Whole meshes.


async def blocked_shop(mesh, block, *resources, **options):
    shop = await Shop.open(mesh, MANUAL_SPEC if block == "held" else LONG, *resources, **options)
    await shop.start("v2")
    if block == "aborted":
        await shop.command("abort")
    return shop


@pytest.mark.slow
@each_block
async def test_no_restart_gives_it_a_request(mesh, block):
    route = "route: [{destination: {host: shop}}], mirror: {host: shop}, retries: {attempts: 3, retryOn: 5xx}"
    routes = resource(
        "VirtualService",
        "shop",
        f"{{hosts: [shop, shop.test], gateways: [mesh, istio-system/door], http: [{{{route}}}]}}",
    )
    shop = await blocked_shop(mesh, block, http_gateway("door", namespace="istio-system"), routes)
    gateway, new = await mesh.gateway(), shop.service["v2"]
    await shop.service["v1"].proxy.stop()
    for process in (new.proxy, mesh.workload("front").proxy, gateway.proxy, mesh.control):
        await process.restart()
        for pause in (0, 1, 30):
            await mesh.sleep(pause)
            statuses = [
                (await mesh.call(caller, "POST http://shop.test/" if caller is gateway else "POST http://shop/")).status
                for caller in ("front", gateway)
            ]
            assert (statuses, len(new.app.requests)) == ([503, 503], 0)
    (warning,) = await shop.warnings()
    reason = (await shop.send()).reason
    assert all(block in text for text in (warning, reason))
    assert all(f"`meshd rollout {RELEASE[block]}`" in text for text in (shop.row.hint, reason))
    await shop.command(RELEASE[block])
    assert await shop.served() == {"v2": 20}


@pytest.mark.slow
@pytest.mark.parametrize(("block", "served"), [("aborted", {503: 20}), ("held", {"v2": 20})])
async def test_testers_reach_a_held_version_but_no_aborted_one(mesh, block, served):
    rule = resource("DestinationRule", "shop", "{host: shop, subsets: [{name: v2, labels: {version: v2}}]}")
    routes = resource(
        "VirtualService", "shop", "{hosts: [shop], http: [{route: [{destination: {host: shop, subset: v2}}]}]}"
    )
    shop = await blocked_shop(mesh, block, rule, routes)
    assert await shop.served() == served
    assert ("v2 was aborted" in (await shop.send()).reason) == (block == "aborted")


@pytest.mark.slow
@each_block
async def test_a_subset_with_both_versions_is_no_way_around(mesh, block):
    rule = resource("DestinationRule", "shop", "{host: shop, subsets: [{name: all, labels: {app: shop}}]}")
    routes = resource(
        "VirtualService", "shop", "{hosts: [shop], http: [{route: [{destination: {host: shop, subset: all}}]}]}"
    )
    shop = await blocked_shop(mesh, block, rule, routes)
    assert await shop.served() == {"v1": 20}
    await shop.service["v1"].proxy.stop()
    await mesh.sleep(2)
    assert await shop.served() == {503: 20}


@pytest.mark.slow
async def test_an_abort_outlasts_the_instances_with_the_label(mesh):
    shop = await Shop.open(mesh, None, labels={"meshd.dev/rollout": "1h"})
    await shop.start("v2")
    await shop.command("abort")
    for version in ("v1", "v2"):
        await shop.service[version].proxy.stop()
    await mesh.control.restart()
    await mesh.sleep(300)
    assert shop.control.rows() == ()
    await shop.start("v2")
    assert (await shop.served(), shop.row.stable) == ({503: 20}, "v1")


async def test_an_abort_needs_no_instance_with_the_label_until_the_stable_version_runs_alone(tmp_path, autojump_clock):
    cluster = await blocked_cluster(tmp_path, "aborted")
    restarted = Cluster(tmp_path)
    restarted.written, restarted.pods = cluster.written[:1], {"b": cluster.pods["b"]}
    await restarted.run(0)
    assert served_pods(restarted) == set()
    autojump_clock.jump(300)
    assert (await restarted.run()).phase == "failed"
    restarted.pods = {"a": cluster.pods["a"]}
    with pytest.raises(IndexError):
        await restarted.run()
    assert restarted.files.read_all() == {}


async def test_an_abort_holds_while_the_file_of_its_rollout_is_replaced(tmp_path, autojump_clock):
    cluster = await blocked_cluster(tmp_path, "aborted")
    cluster.written, cluster.pods = cluster.written[:1], {"b": cluster.pods["b"]}
    await cluster.run(0)
    assert served_pods(cluster) == set()
    autojump_clock.jump(300)
    with pytest.raises(IndexError):
        await cluster.run()
    assert cluster.files.read_all() == {}
