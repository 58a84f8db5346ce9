"""Builds become versions: from the objects of a cluster and the labels of containers to rows and snapshots."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Platform
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.naming import MAX_BUILDS, MAX_GONE_BUILDS, follow_builds
from meshd.features.rollouts.releases.states import (
    Returning,
)
from meshd.features.rollouts.releases.steps import MAX_START_TIME
from meshd.features.rollouts.releases.updates import split_with_holds
from meshd.protocol.messages.builds import build_key, creation_time, image_tag
from meshd.protocol.messages.proxy import MAX_LABELS, Registration
from meshd.protocol.messages.rollouts import BY_DEPLOY, RolloutRequest
from tests.features.rollouts.releases.cluster import KEY, NEW, Cluster, instance, stable
from tests.support.builders import instances as builders
from tests.support.builders.compiled import SIDECAR, compiled, endpoints
from tests.support.features import needs_features


def versions(progress, *instances):
    progress = follow_builds(progress, instances, 300)
    assert follow_builds(progress, instances, 301) == progress
    return [progress.version_of(each.build.key) for each in instances]


@pytest.mark.parametrize(
    ("image", "tag"),
    [
        ("shop:1.2", "1.2"),
        ("registry:5000/team/shop", "latest"),
        ("registry:5000/shop:1.2@sha256:0123456789abcdef", "1.2"),
        ("shop@sha256:0123456789abcdef", "0123456789ab"),
        ("sha256:0123456789abcdef", "0123456789ab"),
        (f"shop:_{'a' * 100}", "a" * 62),
    ],
)
def test_the_tag_of_an_image(image, tag):
    assert image_tag(image) == tag


@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [
        (instance("a", "1.0"), instance("b", "1.1"), ["1.0", "1.1"]),
        (instance("a"), instance("b"), ["latest", "latest-b"]),
        (instance("a", label="v1"), instance("b", label="v2"), ["v1", "v2"]),
        (instance("a", label="v1"), instance("b", label="v1"), ["v1", "v1-b"]),
        (instance("a", "1.0", "v1"), instance("b", "1.1", "v1"), ["v1", "1.1"]),
        (instance("a"), instance("b", owner="copy"), ["latest", "latest-b"]),
        (instance("a"), instance("b", place="second"), ["latest", "latest"]),
        (instance("a", label="v1"), instance("b", label="v1", owner="east"), ["v1", "v1"]),
        (instance("a", "1.0", "v1"), instance("b", "1.1", "v1", "copy"), ["v1", "1.1"]),
        (instance("a", content="1"), instance("b", owner="spot", content="1"), ["latest", "latest"]),
        # The build of the old container is unknown.
        (instance("", "", "v1", ""), instance("b", "1.1", "v1"), ["v1", "1.1"]),
        (instance("", "", "v1", ""), instance("b", "1.1", "v1", created=50), ["v1", "v1"]),
        (instance("", "", "", ""), instance("b", created=50), ["", ""]),
    ],
)
def test_the_name_of_a_second_build(old, new, expected):
    assert versions(stable(old), old, new) == expected


def test_deployments_that_were_one_version_are_released_together():
    east, west = instance("a", "1.0", owner="east"), instance("b", "1.0", owner="west")
    new = instance("c", "1.1", owner="east"), instance("d", "1.1", owner="west")
    assert versions(stable(east, west), east, west, *new) == ["1.0", "1.0", "1.1", "1.1"]


def test_an_edit_of_the_old_deployment_does_not_release_it_over_the_new_one():
    old, new = instance("a", label="v1"), instance("b", label="v2", owner="copy")
    progress = stable(old, new).promote("v2", "anna", 150)
    edits = instance("c", label="v1"), instance("d", label="v2", owner="copy")
    assert versions(progress, old, new, *edits) == ["v1", "v2", "v1", "v2-d"]


@pytest.mark.parametrize("has_pods", [True, False])
@pytest.mark.parametrize(("failed", "restarted"), [("1", "1"), ("2", "2"), ("2", "1")])
def test_a_restart_after_a_failure_is_judged_even_if_it_cannot_be_held(has_pods, failed, restarted):
    instances = instance("a", content="1"), instance("b", content=failed)
    progress = stable(*instances).begin("latest-b", 200).fail("errors", "", 200)
    restart = instance("c", content=restarted, restarted_at="now")
    assert versions(progress, *instances[: 1 + has_pods], restart)[-1] == "latest-c"


@pytest.mark.parametrize(("content", "expected"), [("1", "1.0"), ("other", "1.0-d")])
def test_a_return_may_keep_the_annotation_of_a_restart(content, expected):
    progress = stable(instance("a", "1.0", content="1"), instance("b", "1.1", content="2")).promote("1.1", "anna", 100)
    restart = instance("c", "1.1", content="2", restarted_at="now")
    back, edit = (instance(build_id, "1.0", content=content, restarted_at="now") for build_id in "de")
    assert versions(stable(restart, progress=progress), restart, back, edit) == ["1.1", expected, "1.0-e"]


def test_an_upgrade_keeps_a_stored_release():
    running = NEW.with_stable("", 0).begin("v2", 0)
    instances = instance("a", "1.0"), instance("b", "1.1"), instance("c", "1.2", "v2")
    assert versions(running, *instances) == ["", "", "v2"]
    assert attrs.evolve(follow_builds(running, instances, 1), builds=(), builds_since=0) == running


def old_container(label):
    """Its registration names no build."""
    return builders.instance(label, Platform.DOCKER, build=Build(label, ""))


def upgraded():
    """v2 has failed, and v3 is being released."""
    progress = NEW.with_stable("v1", 0).begin("v2", 0).fail("errors", "", 0).begin("v3", 0)
    return stable(*map(old_container, ("v1", "v2", "v3")), progress=progress)


@pytest.mark.parametrize("before", [upgraded(), upgraded().promote("v3", "anna", 100)])
def test_containers_that_are_created_again_after_an_upgrade_keep_their_versions(before):
    labels = ["v1", "v2", "v3"]
    progress, instances = follow_builds(before, (), 150), []
    for label in reversed(labels):
        instances.insert(0, instance(f"of-{label}", label=label, owner=label))
        progress = follow_builds(progress, instances, 200)
    assert versions(progress, *instances) == labels
    assert attrs.evolve(progress, builds=before.builds) == before
    assert versions(progress, instance("next", "1.1", "v3", "v3")) == ["1.1"]


@pytest.mark.parametrize(("progress", "expected"), [(upgraded(), "v1"), (upgraded().fail("errors", "", 100), "1.1")])
def test_a_build_beside_an_old_stable_container_is_new_only_between_releases(progress, expected):
    assert versions(progress, old_container("v1"), instance("b", "1.1", "v1")) == ["v1", expected]


@pytest.mark.parametrize(
    ("cause", "created", "is_new"), [("no_instance", 500, True), ("no_instance", 200, False), ("errors", 500, False)]
)
def test_a_failed_build_that_is_created_again_is_new_only_if_it_was_absent(cause, created, is_new):
    old = instance("a", "1.0")
    failed = follow_builds(stable(old), (old, instance("b", "1.1")), 200).begin("1.1", 200).fail(cause, "", 300)
    returned = (old, instance("b", "1.1", created=created))
    assert follow_builds(failed, returned, 500) == failed, "it was never absent"
    progress = follow_builds(follow_builds(failed, (old,), 400), returned, 500)
    assert bool(progress.new_versions(["1.1"])) == is_new


def test_no_verdict_stops_the_return_to_an_earlier_version():
    old, new = instance("a", "1.0"), instance("b", "1.1")
    progress = follow_builds(stable(old, new).promote("1.1", "anna", 200), (new,), 300)
    assert follow_builds(progress, (new, instance("a", "1.0", created=400)), 400).state == Returning("1.0")


def test_the_pods_of_another_deployment_stay_ready():
    instances = instance("a", "1.0"), instance("b", "1.1", owner="copy")
    assert split_with_holds(stable(*instances).begin("1.1", 200).fail("errors", "", 300), instances).withheld == ()


def test_the_stored_builds_are_bounded():
    old = instance("a")
    progress = stable(old)
    for number in range(MAX_GONE_BUILDS + 5):
        progress = follow_builds(progress, (instance(f"b{number}"),), 200)
    assert (len(progress.builds), progress.version_of(old.build.key)) == (MAX_GONE_BUILDS + 2, "latest")


def test_running_builds_are_bounded_too():
    machines = [instance("a", place=f"{number}") for number in range(MAX_BUILDS)]
    builds = [instance(f"b{number}", "1.1") for number in range(MAX_BUILDS // 2 + 1)]
    progress = follow_builds(NEW, (*machines, *builds), 100)
    assert (len(progress.builds), progress.version_of(("", "b0"))) == (MAX_BUILDS, "1.1")


@needs_features("docker")
def test_a_container_has_a_new_build_only_with_a_new_image_or_configuration():
    from meshd.features.docker.capture.containers import Container, registered_labels, workload_of

    def build(image="sha256:1", configuration="1", number="1"):
        labels = {"com.docker.compose.config-hash": configuration, "com.docker.compose.container-number": number}
        created = f"2026-01-0{number}T10:00:00.123456789Z"
        container = Container(id=number, name="web", image=image, image_name="shop", labels=labels, created_at=created)
        registered = Registration(labels=registered_labels(container, workload_of(container), "fd00::")).labels
        assert creation_time(dict(registered))
        return build_key(dict(registered))

    assert build() == build(number="2")
    assert len({build(), build(image="sha256:2"), build(configuration="2")}) == 3


@pytest.fixture
async def cluster(tmp_path, autojump_clock):
    cluster = Cluster(tmp_path)
    cluster.add("a", "1.0")
    assert (await cluster.run()).message == "1.0 is stable"
    return cluster


async def test_a_new_template_is_released_under_its_own_name(cluster, autojump_clock):
    cluster.add("b", "1.0", ready=False, digest="")
    assert (await cluster.run()).unready == ("1.0-b",)
    cluster.add("b", "1.0")
    row = await cluster.run()
    assert (row.canary, row.percent, row.newest_version("1.0")) == ("1.0-b", 10, "1.0-b")
    snapshot = compiled(cluster.documents, SIDECAR)
    (endpoint,) = endpoints(snapshot, f"outbound|80|rollout_canary|{KEY[0]}")
    assert (endpoint.host, endpoint.peer.version) == ("10.0.1.98", "1.0-b")
    assert (await cluster.rollouts.command(RolloutRequest("abort", "shop", version="1.0"), "anna")).phase == "failed"


@pytest.mark.parametrize(("digest", "restart_of", "percent"), [("1", ("a",), 50), ("2", ("a",), 10), ("1", (), 10)])
async def test_a_restart_is_held_and_is_short_only_with_the_same_template_and_image(
    cluster, autojump_clock, digest, restart_of, percent
):
    cluster.rollouts.set_intents(KEY, [Intent("shop", ("", "b"), 1, restart_of=restart_of)], {})
    await cluster.run()
    cluster.add("b", "1.0", restarted="now", digest=digest)
    row = await cluster.run()
    assert (row.canary, row.percent, cluster.is_withheld("b")) == ("1.0-b", percent, True)


async def test_the_restart_of_one_deployment_takes_no_requests_from_the_other_zones(cluster, autojump_clock):
    cluster.add("w", "1.0", owner="west")
    intents = [Intent("shop", ("", "b"), 1, restart_of=("a",)), Intent("west", ("", "w"), 1)]
    cluster.rollouts.set_intents(KEY, intents, {})
    await cluster.run()
    cluster.add("b", "1.0", restarted="now")
    await cluster.run()
    row = await cluster.rollouts.command(RolloutRequest("promote", "shop"), "anna")
    assert ({build.version for build in row.builds}, row.stable, row.inactive) == ({"1.0-b"}, "1.0-b", ())


async def test_a_stable_version_without_a_running_pod_is_failing(cluster, autojump_clock):
    assert not (await cluster.run()).failing
    cluster.add("a", "1.0", ready=False, waiting={"reason": "CrashLoopBackOff"})
    assert "no ready pod: CrashLoopBackOff" in (await cluster.run()).failing


@pytest.mark.parametrize(("reason", "seconds"), [("ImagePullBackOff", 50), ("CreateContainerConfigError", 600)])
async def test_the_status_has_the_reason_of_kubernetes(cluster, autojump_clock, reason, seconds):
    cluster.add("b", "typo", ready=False, digest="", waiting={"reason": reason, "message": "not found"})
    row = await cluster.run()
    assert row.message.endswith(f"a pod of typo: {reason} in the container web (not found)")
    autojump_clock.jump(seconds - 10)
    assert not (await cluster.run()).warning
    autojump_clock.jump(10)
    row = await cluster.run()
    assert (reason in row.warning, reason in row.inactive[-1].reason, "application" in row.hint) == (True, True, False)


@pytest.mark.parametrize(
    ("change", "phase"), [({}, "stable"), ({"digest": "2"}, "progressing"), ({"env": [{"name": "A"}]}, "progressing")]
)
async def test_a_restart_that_cannot_be_held_is_a_release_only_with_another_content(
    cluster, autojump_clock, change, phase
):
    cluster.add("b", "1.0", restarted="now", ready=False, digest="")
    await cluster.run()
    cluster.add("b", "1.0", restarted="now", **change)
    assert (await cluster.run()).phase == phase


@pytest.mark.parametrize("overlap", [10, 130])
@pytest.mark.parametrize("is_releasing", [True, False])
async def test_the_additional_pods_of_a_restart_change_no_share(cluster, autojump_clock, is_releasing, overlap):
    cluster.add("b", "1.1", owner="copy", ready=is_releasing)
    await cluster.run()
    cluster.add("c", "1.0", restarted="now")
    await cluster.run()
    await trio.sleep(overlap)
    await cluster.run()
    del cluster.pods["a"]
    cluster.add("b", "1.1", owner="copy")
    assert (await cluster.run()).percent == 10


async def test_a_restart_gives_an_earlier_version_no_requests(cluster, autojump_clock):
    cluster.add("b", "1.1", owner="east")
    # A second pod of the same template.
    cluster.add("c", "1.1")
    cluster.pods["c"]["metadata"] = cluster.pods["b"]["metadata"] | {"name": "east-b-other"}
    await cluster.run()
    await cluster.rollouts.command(RolloutRequest("promote", "shop"), "anna")
    del cluster.pods["c"]
    cluster.add("d", "1.0", restarted="now")
    assert "1.0" not in (await cluster.run()).message


async def test_a_rollout_that_arrives_with_a_new_build_releases_it(tmp_path, autojump_clock):
    cluster = Cluster(tmp_path)
    cluster.add("b", "1.0")
    await trio.sleep(5)
    cluster.add("a", "1.1")
    row = await cluster.run()
    assert (row.stable, row.canary) == ("1.0", "1.1")


@pytest.mark.parametrize("reason", [BY_DEPLOY, ""])
async def test_only_aborted_pods_stay_unready_when_the_stable_ones_have_failed_for_long(
    cluster, autojump_clock, reason
):
    cluster.add("b", "1.1")
    await cluster.run()
    assert not cluster.is_withheld("b")
    await cluster.rollouts.command(RolloutRequest("abort", "shop", reason=reason), "anna")
    assert (cluster.is_withheld("a"), cluster.is_withheld("b")) == (False, True)
    cluster.add("a", "1.0", ready=False)
    await cluster.run(30)
    assert cluster.is_withheld("b")
    autojump_clock.jump(MAX_START_TIME)
    await cluster.run()
    assert cluster.is_withheld("b") == (not reason)


async def test_the_owners_of_a_pod_name_its_deployment(tmp_path, autojump_clock):
    cluster, name = Cluster(tmp_path), "shop-" + "x" * 60
    cluster.add("a", "1.0", owner=name)
    await cluster.run()
    assert [build.owner for build in cluster.files.read(KEY).builds] == [name]
    cluster.rollouts.set_intents(KEY, [Intent("renamed", ("", "b"), 1)], {f"{name}-a": "renamed"})
    cluster.add("b", "1.1", owner="renamed")
    await cluster.run()
    assert cluster.is_withheld("b")


async def test_a_worker_with_the_labels_of_the_service_is_not_held(tmp_path, autojump_clock):
    cluster = Cluster(tmp_path, "{name: http, port: 80, targetPort: web}")
    cluster.add("a", "1.0", port="web")
    await cluster.run()
    cluster.rollouts.set_intents(KEY, [Intent("shop", ("", "b"), 1)], {})
    cluster.add("b", "1.1", ready=False)
    cluster.add("c", "1.1", ready=False, owner="worker")
    row = await cluster.run()
    assert (cluster.is_withheld("b"), cluster.is_withheld("c")) == (True, False)
    assert row.message.endswith("the pods of worker have no port of the service, and do not wait for the Rollout")


async def test_the_rollback_of_a_deployment_gets_requests_at_once(cluster, autojump_clock):
    cluster.add("b", "1.1")
    await cluster.run()
    await cluster.rollouts.command(RolloutRequest("promote", "shop"), "anna")
    assert "1.0" not in (await cluster.run()).message
    del cluster.pods["a"]
    await cluster.run()
    cluster.add("a", "1.0")
    assert (await cluster.run()).message == "1.0 is stable again: a return is not evaluated"


async def test_a_withheld_version_can_be_retried(cluster, autojump_clock):
    cluster.add("b", "1.1")
    await cluster.run()
    await cluster.rollouts.command(RolloutRequest("abort", "shop"), "anna")
    cluster.add("b", "1.1", ready=False)
    await trio.sleep(300)
    await cluster.run()
    await cluster.rollouts.command(RolloutRequest("retry", "shop"), "anna")
    assert ((await cluster.run(16)).phase, cluster.is_withheld("b")) == ("progressing", False)


@pytest.mark.parametrize(
    ("owner", "tag", "warns"), [("east", "1.0", True), ("shop", "1.0", False), ("green", "1.1", False)]
)
async def test_a_deployment_that_loses_its_requests_without_a_new_tag(cluster, autojump_clock, owner, tag, warns):
    cluster.add("b", tag, owner=owner, env=[{"name": "ZONE"}])
    assert (await cluster.run()).warning == ""
    row = await cluster.rollouts.command(RolloutRequest("promote", "shop"), "anna")
    assert row.warning.startswith("no requests go to shop,") == warns
    del cluster.pods["a"]
    assert (await cluster.run()).warning == ""


@needs_features("docker")
def test_a_one_off_container_and_one_with_too_many_labels_have_no_build():
    from meshd.features.docker.capture.containers import Container, registered_labels, workload_of

    usual = Container(id="1", name="web")
    workload = workload_of(usual)
    one_off = attrs.evolve(usual, labels={"com.docker.compose.oneoff": "True"})
    assert registered_labels(one_off, workload, "a") == workload.labels
    full = attrs.evolve(workload, labels=tuple((f"label{each}", "") for each in range(MAX_LABELS)))
    assert registered_labels(usual, full, "a") == full.labels
