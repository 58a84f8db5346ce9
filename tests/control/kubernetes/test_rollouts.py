"""What kubectl shows of a Rollout, against a cluster in memory."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.app.control.rollouts import deployment_findings
from meshd.control.kubernetes.injection.pod import Sidecar, inject
from meshd.control.kubernetes.rollout_status import status_of
from meshd.control.kubernetes.rollouts import RESYNC_INTERVAL, RolloutReporter
from meshd.control.releases.rollout_status import RolloutSummary
from meshd.protocol.messages.rollouts import InactiveVersion, RolloutRow, RunningBuild
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource
from tests.support.fakes.objects import FakeCluster

PATH = "apis/meshd.dev/v1/namespaces/default/rollouts/shop"
DEPLOYMENT = "apis/apps/v1/namespaces/default/deployments/shop"
ROW = RolloutRow("shop", "default", "shop.default.svc.cluster.local", "progressing", "1.1 gets 10%", "1.0", "1.1", 10)


class ControlPlane:
    def __init__(self, nursery, *, may_write=True):
        self.cluster, self.row = FakeCluster(), ROW
        self.cluster.put(PATH, generation=1)
        (document,) = documents(resource("Rollout", "shop", "{}"))
        self.reporter = RolloutReporter(
            self.cluster,
            lambda: [RolloutSummary(document, self.row, ("shop",))],
            lambda: may_write,
            deployment_findings,
            trio.current_time,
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
        ({"phase": "promoted", "unready": ("1.2",)}, ["Progressing"]),
        ({"phase": "promoted", "builds": (RunningBuild("a", "1.2"),)}, ["Progressing"]),
        ({"phase": "failed", "unready": ("1.2",)}, ["Progressing"]),
        ({"phase": "promoted", "unready": ("1.2",), "inactive": (InactiveVersion("1.2", "", True),)}, ["Failed"]),
    ],
)
def test_the_true_conditions(changes, expected):
    status = status_of(attrs.evolve(ROW, **changes), (), {"metadata": {}}, "")
    assert [each["type"] for each in status["conditions"] if each["status"] == "True"] == expected


async def test_each_state_is_written_once(nursery, autojump_clock):
    control = ControlPlane(nursery)
    await control.events()
    await control.events(message="other figures")
    events = await control.events(3 * RESYNC_INTERVAL, phase="failed")
    assert (events, control.cluster.writes.count(PATH)) == ([("Normal", "Progressing"), ("Warning", "Failed")], 3)


@pytest.mark.parametrize("may_write", [True, False])
async def test_a_deployment_without_the_settings_is_reported_until_it_has_them(nursery, autojump_clock, may_write):
    control = ControlPlane(nursery, may_write=may_write)
    control.cluster.put(DEPLOYMENT, {"spec": {"replicas": 1}})
    assert (("Warning", "Problem") in await control.events()) == may_write
    (finding,) = control.reporter.findings()
    assert "minReadySeconds: 450" in finding.message
    control.cluster.put(DEPLOYMENT, {"spec": {"replicas": 1, "minReadySeconds": 450}})
    await control.events(RESYNC_INTERVAL)
    assert control.reporter.findings() == ()


async def test_a_version_that_never_became_ready_leaves_a_warning(nursery, autojump_clock):
    control = ControlPlane(nursery)
    await control.events(phase="stable", canary=None, unready=("1.1",))
    assert ("Warning", "NeverReady") in await control.events(unready=())


async def test_the_status_survives_a_missing_right_and_a_conflict(nursery, autojump_clock, caplog):
    control = ControlPlane(nursery)
    control.cluster.refuse = {"deployments": (403, {}), "PUT": (409, {})}
    assert await control.events() == []
    del control.cluster.refuse["PUT"]
    assert await control.events(6) == [("Normal", "Progressing")]
    assert ["grant" in each.error for each in caplog.records] == [True]


@pytest.mark.parametrize(("namespace", "period"), [("default", 2), ("other", 15)])
def test_the_sidecars_of_a_rollout_are_probed_often(namespace, period):
    sidecar = Sidecar("meshd", "https://control", "", released=(("default", (("app", "shop"),)),))
    pod = {"metadata": {"labels": {"app": "shop"}}, "spec": {"containers": [{"name": "web"}]}}
    proxy = inject(pod, sidecar, "shop", namespace)["spec"]["initContainers"][-1]
    assert proxy["readinessProbe"]["periodSeconds"] == period
