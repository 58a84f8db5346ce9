"""What a Rollout reads from its Deployments, and what kubectl shows of it, against a cluster in memory."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.config.kinds.problems import Level
from meshd.config.model.discovery.split import Split
from meshd.config.model.findings import Finding
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Platform, PodDetails, State
from meshd.control.kubernetes.injection.pod import Sidecar, inject
from meshd.features.rollouts.kubernetes.deployments import REVISION, Deployment, current_deployments, trim_controller
from meshd.features.rollouts.kubernetes.intents import assess
from meshd.features.rollouts.kubernetes.reporter import EVENT_INTERVAL, RESYNC_INTERVAL, RolloutReporter
from meshd.features.rollouts.kubernetes.status import status_of
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.status import RolloutSummary
from meshd.protocol.messages.builds import RESTARTED_AT
from meshd.protocol.messages.rollouts import InactiveVersion, RolloutRow, RunningBuild
from tests.support.builders.documents import documents
from tests.support.builders.instances import instance
from tests.support.builders.resources import resource
from tests.support.fakes.objects import FakeCluster

PATH = "apis/meshd.dev/v1/namespaces/default/rollouts/shop"
DEPLOYMENT = "apis/apps/v1/namespaces/default/deployments/shop"
ROW = RolloutRow("shop", "default", "shop.default.svc.cluster.local", "progressing", "1.1 gets 10%", "1.0", "1.1", 10)


class Cluster(FakeCluster):
    async def watch(self, resource, version, take, *, seconds, on_response):
        await self._receive("WATCH", resource.name)
        on_response()
        before = []
        with trio.move_on_after(seconds):
            while True:
                listed = self._list(f"namespaces/{resource.namespace}/{resource.name}")
                for value in before:
                    take("DELETED", value)
                for value in listed:
                    take("ADDED", value)
                before = listed
                await self._changed.wait()

    def deploy(self, template, revision, *, app="shop", conditions=(), **spec):
        self.put(DEPLOYMENT.replace("shop", app), {"spec": spec}, uid=app)
        labels = {"app": app, "pod-template-hash": template}
        self.put(
            f"apis/apps/v1/namespaces/default/replicasets/{app}-{template}",
            {
                "spec": {"template": {"metadata": {"labels": labels}, "spec": template}},
                "status": {"conditions": conditions},
            },
            annotations={REVISION: str(revision)},
            ownerReferences=[{"controller": True, "uid": app}],
        )


class ControlPlane:
    def __init__(self, nursery, *, may_write=True):
        self.cluster, self.row = Cluster(), ROW
        self.intents, self.pods, self.split, self.findings = None, (), None, ()
        self.cluster.put(PATH, generation=1)
        (document,) = documents(resource("Rollout", "shop", "{}"))
        self.reporter = RolloutReporter(
            self.cluster,
            lambda: [RolloutSummary(document, self.row, (("app", "shop"),), self.pods, split=self.split)],
            lambda: may_write,
            assess,
            lambda _key, intents, _owners: setattr(self, "intents", intents),
            trio.current_time,
            lambda: self.findings,
        )
        nursery.start_soon(self.reporter.run)

    async def events(self, seconds=2, **changes):
        self.row = attrs.evolve(self.row, **changes)
        await trio.sleep(seconds)
        return [(each["type"], each["reason"]) for path, each in self.cluster.objects.items() if "/events/" in path]


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({}, ["Progressing"]),
        ({"phase": "promoted"}, ["Promoted"]),
        ({"phase": "failed"}, ["Failed"]),
        ({"phase": "unjudged", "cause": "serving"}, []),
        ({"phase": "unjudged", "cause": "errors"}, ["Failed"]),
        ({"phase": "unjudged", "cause": "no_requests", "failing": "it has no ready pod"}, ["Failed"]),
        ({"phase": "promoted", "unready": ("1.2",)}, ["Progressing"]),
        ({"phase": "promoted", "builds": (RunningBuild("a", "1.2"),)}, ["Progressing"]),
        ({"phase": "failed", "unready": ("1.2",)}, ["Progressing"]),
        ({"phase": "promoted", "unready": ("1.2",), "inactive": (InactiveVersion("1.2", "", True),)}, ["Failed"]),
    ],
)
def test_the_true_conditions(changes, expected):
    status = status_of(attrs.evolve(ROW, **changes), (), {"metadata": {}}, "")
    assert [each["type"] for each in status["conditions"] if each["status"] == "True"] == expected


def test_the_message_of_a_starting_version_does_not_begin_with_the_last_verdict():
    status = status_of(attrs.evolve(ROW, phase="failed", unready=("1.2",)), (), {"metadata": {}}, "")
    assert status["message"] == f"1.2 has no release yet; the state so far: {ROW.message}"


def test_the_message_says_why_an_update_has_no_pod():
    status = status_of(attrs.evolve(ROW, phase="stable", pending=("web",)), ("no quota",), {"metadata": {}}, "")
    assert status["message"] == f"{ROW.message}; waiting for a new pod of the Deployment web; no quota"


async def test_each_state_is_written_once(nursery, autojump_clock):
    control = ControlPlane(nursery)
    await control.events()
    await control.events(message="other figures")
    events = await control.events(3 * RESYNC_INTERVAL, phase="failed")
    assert (events, control.cluster.writes.count(PATH)) == ([("Normal", "Progressing"), ("Warning", "Failed")], 3)


@pytest.mark.parametrize("may_write", [True, False])
async def test_a_deployment_with_a_timer_is_reported_and_not_held(nursery, autojump_clock, may_write):
    control = ControlPlane(nursery, may_write=may_write)
    control.cluster.deploy("a", 1, minReadySeconds=450)
    assert (("Warning", "Problem") in await control.events()) == may_write
    (finding,) = control.reporter.findings()
    assert "remove `minReadySeconds`" in finding.message
    assert not control.intents[0].can_hold
    control.cluster.deploy("a", 1)
    await control.events()
    assert (control.reporter.findings(), control.intents[0].can_hold) == ((), True)


async def test_the_highest_revision_is_wanted(nursery, autojump_clock):
    control = ControlPlane(nursery)
    control.cluster.deploy("c", 20, app="other")
    for revision, template in enumerate("aba", 9):
        control.cluster.deploy(template, revision, replicas=revision, progressDeadlineSeconds=900)
        await control.events()
        assert control.intents == (Intent("shop", ("", template), revision, deadline=900),)
    await control.cluster.exchange("DELETE", DEPLOYMENT)
    await control.events()
    assert control.intents == ()


@pytest.mark.parametrize(("status", "intents", "codes"), [(503, None, []), (403, (), ["MD0295"])])
async def test_unreadable_deployments(nursery, autojump_clock, status, intents, codes):
    control = ControlPlane(nursery)
    control.cluster.deploy("a", 1)
    control.cluster.refuse = {"replicasets": (status, {})}
    await control.events(5)
    assert control.intents is None
    await control.events(10)
    assert (control.intents, [finding.code for finding in control.reporter.findings()]) == (intents, codes)
    control.cluster.refuse = {}
    await control.events(10)
    assert (len(control.intents), control.reporter.findings()) == (1, ())


@pytest.mark.parametrize(
    ("labels", "conditions", "text"),
    [
        ({"pod-template-hash": "a"}, [], "have no sidecar"),
        ({"controller-revision-hash": "x", "statefulset.kubernetes.io/pod-name": "db-0"}, [], "StatefulSet db "),
        ({"controller-revision-hash": "x"}, [], "DaemonSet"),
        ({}, [{"type": "ReplicaFailure", "reason": "FailedCreate", "message": "exceeded quota"}], "exceeded quota"),
    ],
)
async def test_the_status_has_the_problems_of_pods(nursery, autojump_clock, labels, conditions, text):
    control = ControlPlane(nursery)
    control.cluster.deploy("a", 1, conditions=conditions)
    build = Build("", labels.get("pod-template-hash", ""), owner="db")
    control.pods = [instance("db-0", Platform.KUBERNETES, pod=PodDetails(labels=labels), build=build)]
    await control.events()
    events = await control.events(phase="stable", canary=None)
    status = control.cluster.objects[PATH]["status"]
    (problem,) = status["warnings" if conditions else "errors"]
    assert text in problem
    (condition,) = (each for each in status["conditions"] if each["type"] == "Error")
    expected = ("Stable", "False", "Normal") if conditions else ("Error", "True", "Warning")
    assert (status["phase"], condition["status"], events[-1][0]) == expected


async def test_a_version_that_never_became_ready_leaves_a_warning(nursery, autojump_clock):
    control = ControlPlane(nursery)
    await control.events(phase="stable", canary=None, unready=("1.1",))
    assert ("Warning", "NeverReady") in await control.events(unready=())


async def test_the_status_survives_a_conflict(nursery, autojump_clock, caplog):
    control = ControlPlane(nursery)
    control.cluster.refuse = {"PUT": (409, {})}
    assert await control.events() == []
    del control.cluster.refuse["PUT"]
    assert await control.events(6) == [("Normal", "Progressing")]
    assert not caplog.records


@pytest.mark.parametrize(("namespace", "period"), [("default", 2), ("other", 15)])
def test_the_sidecars_of_a_rollout_are_probed_often(namespace, period):
    sidecar = Sidecar("meshd", "https://control", "", released=(("default", (("app", "shop"),)),))
    plain = {"metadata": {"labels": {"app": "shop"}}, "spec": {"containers": [{"name": "web"}]}}
    proxy = inject(plain, sidecar, "shop", namespace)["spec"]["initContainers"][-1]
    assert proxy["readinessProbe"]["periodSeconds"] == period


def test_only_the_controller_of_a_replica_set_has_a_template():
    deployments = [
        trim_controller({"metadata": {"name": name, "uid": name}, "spec": {"template": {}}}) for name in "ab"
    ]
    replica_set = {
        "metadata": {"ownerReferences": [{"uid": "a"}, {"uid": "b", "controller": True}]},
        "status": {"conditions": [{"type": "ReplicaFailure", "reason": "FailedDelete"}]},
    }
    (current,) = current_deployments(deployments, [trim_controller(replica_set)])
    assert (current.name, current.problem, dict(current.spec)) == ("b", "", {})


def test_a_service_without_a_selector_has_no_deployment():
    (document,) = documents(resource("Rollout", "shop", "{}"))
    assert not assess(RolloutSummary(document, ROW, (), ()), [Deployment("shop", {}, {"app": "shop"}, 1, 600)]).intents


@pytest.mark.parametrize(
    ("annotations", "spec", "restart_of"),
    [({RESTARTED_AT: "now"}, {}, ("a",)), ({RESTARTED_AT: "now", "checksum": "2"}, {}, ()), ({}, {"priority": 1}, ())],
)
def test_a_restart_changes_only_its_annotation(annotations, spec, restart_of):
    def replica_set(name, revision, annotations, spec):
        metadata = {"ownerReferences": [{"uid": "shop", "controller": True}], "annotations": {REVISION: revision}}
        template = {"metadata": {"labels": {"pod-template-hash": name}, "annotations": annotations}, "spec": spec}
        return trim_controller({"metadata": metadata, "spec": {"template": template}})

    deployment = trim_controller({"metadata": {"name": "shop", "uid": "shop"}})
    (current,) = current_deployments(
        [deployment], [replica_set("a", "1", {}, {}), replica_set("b", "2", annotations, spec)]
    )
    assert current.restart_of == restart_of


async def test_the_status_has_the_findings_about_its_rollout(nursery, autojump_clock):
    control = ControlPlane(nursery)
    control.findings = [Finding("MD0213", Level.WARNING, name, f"Rollout default/{name}") for name in ("shop", "cart")]
    await control.events()
    assert control.cluster.objects[PATH]["status"]["warnings"] == ["shop"]


async def test_an_event_of_a_held_pod_says_why_it_is_not_ready(nursery, autojump_clock):
    control = ControlPlane(nursery)
    labels = {"pod-template-hash": "b"}
    control.pods = [
        instance("shop-b-x2x5q", Platform.KUBERNETES, pod=PodDetails(labels=labels, uid="1234"), state=State.HELD)
    ]
    control.split = Split("1.0", "1.1", builds=((("", "b"), "1.1"),), withheld=("1.1",))
    assert (await control.events(5)).count(("Normal", "HeldByRollout")) == 1
    (event,) = (each for each in control.cluster.objects.values() if each.get("reason") == "HeldByRollout")
    assert (event["involvedObject"]["uid"], "has not promoted the version 1.1" in event["message"]) == ("1234", True)
    autojump_clock.jump(EVENT_INTERVAL)
    assert (await control.events()).count(("Normal", "HeldByRollout")) == 2
    assert ("Warning", "HeldByRollout") in await control.events(phase="failed")
