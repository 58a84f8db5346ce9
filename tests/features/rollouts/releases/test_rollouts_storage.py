"""What a control plane does when it cannot store its decision about a Rollout, or somebody else was faster."""

from __future__ import annotations

import pytest
import trio

from meshd.control.graph.builder import MIN_REPORT_INTERVAL
from meshd.control.guards.verdict import Sample
from meshd.control.instances.builds import build_of_labels
from meshd.control.instances.endpoints import read_endpoints
from meshd.control.instances.instance import State
from meshd.features.rollouts.releases.files import ProgressFiles
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.rollouts import RolloutDependencies, Rollouts
from meshd.features.rollouts.releases.states import (
    Comparing,
    Confirming,
)
from meshd.protocol.messages.graph import CLIENT, SERVER, OutcomeRow, Signals, TrafficRow
from meshd.protocol.messages.rollouts import BY_OPERATOR
from tests.support.builders.analysis import configuration
from tests.support.builders.documents import documents
from tests.support.builders.instances import instance
from tests.support.builders.resources import app_service, resource, workload_entry

KEY = ("shop.default.svc.cluster.local", "default")
RUNNING = Progress(*KEY, Comparing("v2", 0, percent=10, capacity=1), "v1")
ABORTED = RUNNING.abort("v2", "anna has aborted the release", 1)


def registered(*labels):
    return instance(build=build_of_labels(dict(labels)), state=State.STARTING, is_registered=True, port=15006)


class ControlPlane:
    """It is its own ``Agreement``, and calls ``before_write`` between each decision and its write."""

    def __init__(self, directory, progress=RUNNING):
        entries = (workload_entry(f"v{n}", f"10.0.0.{n}", f"app: shop, version: v{n}") for n in (1, 2))
        mesh = configuration(app_service("shop", "{name: http, port: 80}"), *entries).mesh
        self.files, self.published, self.writes = ProgressFiles(directory), [], 0
        self.files.write(progress)
        self.before_write = lambda: None
        self.instances, self.is_writing = [], False
        deps = RolloutDependencies(
            files=self.files,
            agreement=self,
            audit=lambda *_, **__: None,
            wall_clock=lambda: 1 + trio.current_time(),
            mesh=lambda: mesh,
            publish=lambda: self.published.append(self.rollouts.rows()[0].percent),
            may_decide=lambda: True,
            instances=lambda host: (*self.instances, *read_endpoints(mesh, host, ())),
            callers=lambda _host: set(),
            report_interval=lambda: MIN_REPORT_INTERVAL,
        )
        self.rollouts = Rollouts(deps)
        self.rollouts.with_status(documents(resource("Rollout", "shop", "{stepDuration: 1s}")))
        self.rollouts.refresh()

    async def settle(self, action):
        self.writes += 1
        self.before_write()
        return action()

    def is_settling(self, _directory):
        return self.is_writing

    async def decide(self, outcome):
        rows = (OutcomeRow(KEY[0], "v1", "GET /", "good", 50), OutcomeRow(KEY[0], "v2", "GET /", outcome, 50))
        self.rollouts.add_report(Signals(0, (), rows), 1, "front")
        with trio.move_on_after(4):
            await self.rollouts.run()
        return self.rollouts.rows()[0]


async def test_a_decision_takes_effect_only_when_it_is_stored(tmp_path, autojump_clock):
    control = ControlPlane(tmp_path)
    control.files.write(RUNNING.promote("v2", "anna", 1))
    for is_writing, stable in ((True, "v1"), (False, "v2")):
        control.is_writing = is_writing
        control.rollouts.refresh()
        assert control.rollouts.rows()[0].stable == stable


def full_disk():
    raise OSError("No space left on device")


async def test_a_decision_is_stored_once(tmp_path, autojump_clock):
    control = ControlPlane(tmp_path)
    row = await control.decide("good")
    assert (control.files.read(KEY).percent, control.published, control.writes, row.warning) == (25, [25], 1, "")


@pytest.mark.parametrize(("outcome", "is_full"), [("good", False), ("failed", False), ("failed", True)])
async def test_a_decision_does_not_overwrite_an_abort(tmp_path, autojump_clock, outcome, is_full):
    control = ControlPlane(tmp_path)

    def abort():
        control.files.write(ABORTED)
        if is_full:
            control.rollouts.refresh()
            full_disk()

    control.before_write = abort
    row = await control.decide(outcome)
    assert (control.files.read(KEY), row.cause) == (ABORTED, BY_OPERATOR)


@pytest.mark.parametrize(
    ("progress", "outcome", "published"),
    [
        (RUNNING, "good", []),
        (RUNNING, "failed", [0]),
        (RUNNING.with_state(Confirming("v2", 0, "", Sample(50))), "failed", [50]),
    ],
)
async def test_with_a_full_disk_a_new_version_only_loses_requests(
    tmp_path, autojump_clock, progress, outcome, published
):
    control = ControlPlane(tmp_path, progress)
    control.before_write = full_disk
    row = await control.decide(outcome)
    assert (control.published, "No space left" in row.warning) == (published, True)


async def test_a_version_that_never_becomes_ready_fails(tmp_path, autojump_clock):
    control = ControlPlane(tmp_path, ABORTED)
    control.instances = [registered(("version", version)) for version in ("v1", "v3")]
    row = await control.decide("good")
    assert (row.unready, row.warning, row.inactive) == (("v3",), "", ABORTED.inactive)
    assert row.message.endswith("no instance of v3 has become ready")
    await trio.sleep(600)
    row = await control.decide("good")
    assert (row.warning, row.inactive[-1].version) == ("v3 did not become ready within 10 minutes", "v3")
    control.instances.clear()
    assert (await control.decide("good")).unready == ()


async def test_a_new_build_that_cannot_be_stored_delays_no_rollback(tmp_path, autojump_clock):
    control = ControlPlane(tmp_path)
    control.before_write = full_disk
    control.instances.append(registered(("meshd.dev/build", "3fa91c2")))
    assert (await control.decide("good")).percent == 10
    assert (await control.decide("failed")).percent == 0


async def test_callers_without_a_sidecar_are_reported_until_another_one_calls(tmp_path, autojump_clock):
    control = ControlPlane(tmp_path, ABORTED)
    direct = TrafficRow(SERVER, "http", service=KEY[0], requests=30, errors=30)
    control.rollouts.add_report(Signals(5, (direct,)), 1, "shop")
    (row,) = control.rollouts.rows()
    assert ("without a sidecar" in row.warning, row.failing) == (True, "100% of its last 30 requests failed")
    reported = TrafficRow(CLIENT, "http", version="v1", service=KEY[0], requests=30)
    control.rollouts.add_report(Signals(5, (reported,)), 1, "front")
    (row,) = control.rollouts.rows()
    assert (row.warning, row.blind, row.failing) == ("", "", "")


@pytest.mark.parametrize(("outcome", "has_given_up"), [("good", False), ("failed", True)])
async def test_a_rollback_waits_less_for_its_write(tmp_path, autojump_clock, outcome, has_given_up):
    control = ControlPlane(tmp_path)

    async def hang(_action):
        await trio.sleep_forever()

    control.settle = hang
    assert ("no response" in (await control.decide(outcome)).warning) == has_given_up


async def test_an_unstored_rollback_does_not_end_a_later_release(tmp_path, autojump_clock):
    control = ControlPlane(tmp_path)

    def retry():
        control.files.write(RUNNING.with_state(Comparing("v2", 1, percent=10, capacity=1)))
        control.rollouts.refresh()
        full_disk()

    control.before_write = retry
    assert (await control.decide("failed")).percent == 10
