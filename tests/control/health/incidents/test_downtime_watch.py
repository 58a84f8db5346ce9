"""What Docker, the kubelet and sidecars know becomes one incident for each service, also without calls."""

import attrs
import pytest

from meshd.config.documents.source import ListedClusters
from meshd.control.health.incidents.downtime_entries import (
    join_downtimes,
)
from meshd.control.health.incidents.entries import Entry
from meshd.control.health.verdict import merge_health
from meshd.control.instances.instance import State
from meshd.control.registry.status import NodeKey
from meshd.control.sources.sidecars.workloads import Workload
from meshd.protocol.messages.docker import ContainerCrash
from meshd.protocol.messages.graph import Starts
from meshd.protocol.messages.health import ERROR, INCIDENTS, WARNING, HealthResponse, Line
from meshd.protocol.messages.problems import NEVER_LISTENED
from meshd.protocol.messages.proxy import START_PERIOD, Registration
from tests.control.health.incidents.cluster import DB, NO_IMAGE, NO_NODE, Cluster
from tests.support.features import needs_features


@pytest.mark.parametrize("run_time", [5, pytest.param(100, marks=pytest.mark.slow)])
@pytest.mark.parametrize("shows_backoff", [True, False])
async def test_the_growing_backoff_of_a_pod_is_one_crash_loop(mock_clock, run_time, shows_backoff):
    db = Cluster(mock_clock)
    others = [db.running()]
    for restarts, pause in enumerate((0, 10, 20, 40, 80, 160, 300)):
        end = {"reason": "OOMKilled", "exitCode": 137, "startedAt": db.stamp(run_time), "finishedAt": db.stamp()}
        state = {"waiting": {"reason": "CrashLoopBackOff"}} if shows_backoff else {"terminated": end}
        db.set_pods(db.pod(state=state, lastState={"terminated": end}, restartCount=restarts), *others)
        db.wait(pause)
        db.set_pods(db.running("db-1", lastState={"terminated": end}, restartCount=restarts + 1), *others)
        db.wait(run_time)
    assert db.changes == ["begin"]
    assert db.text().startswith("warning db: an instance has been in a crash loop since 14:0")
    assert "pod db-1: it runs again after OOMKilled with exit code 137 in the container app; 7 restarts" in db.text()
    db.wait(120)
    assert db.changes == ["begin", "end"]
    assert "this has ended" in db.text()


async def test_a_service_whose_only_pod_has_no_image(mock_clock):
    db = Cluster(mock_clock)
    db.set_pods(db.pod(state=NO_IMAGE))
    db.wait(10)
    assert db.warnings() == [("db: 1 of 1 instance has a problem", "pod db-1: ImagePullBackOff in the container app")]
    db.wait(10)
    assert db.text() == (
        "error db: no instance has worked since 14:00 UTC\npod db-1: ImagePullBackOff in the container app"
    )
    assert not db.warnings()
    # The next attempt fails too.
    db.set_pods(db.pod("db-3", state={"waiting": {"reason": "ContainerCreating"}}))
    db.wait(40)
    db.set_pods(db.pod("db-3", state=NO_IMAGE))
    db.wait(40)
    db.set_pods()
    db.wait(60)
    assert db.changes == ["begin", "end"]
    assert "none is known to work" in db.text()


async def test_a_failed_pod_beside_a_ready_one_is_only_a_warning(mock_clock):
    db = Cluster(mock_clock)
    db.set_pods(db.pod(state=NO_IMAGE), db.running())
    db.wait(60)
    assert (db.changes, len(db.warnings())) == ([], 1)


@pytest.mark.parametrize(
    "fields",
    [
        {"state": NO_IMAGE, "metadata": {"deletionTimestamp": "2027-01-15T08:00:00Z"}},
        {"state": NO_IMAGE, "metadata": {"labels": {"app": "db", "job-name": "db"}}},
        {"state": NO_IMAGE, "proxy": "other"},
    ],
)
async def test_pods_that_are_no_problem_of_the_mesh(mock_clock, fields):
    db = Cluster(mock_clock)
    db.set_pods(db.pod(**fields))
    db.wait(700)
    assert (db.changes, db.warnings()) == ([], [])


@pytest.mark.parametrize("reason", ["Unschedulable", "has not become ready"])
async def test_a_pod_has_ten_minutes_for_its_start(mock_clock, reason):
    db = Cluster(mock_clock)
    db.set_pods(db.pod(conditions=[NO_NODE]) if reason == "Unschedulable" else db.running(ready=False))
    db.wait(600)
    assert not db.changes
    db.wait(25)
    assert reason in db.text()


async def test_a_pod_that_is_no_longer_ready(mock_clock):
    db = Cluster(mock_clock)
    db.set_pods(db.pod(state={"running": {"startedAt": db.stamp(50)}}, unready_for=0))
    db.wait(20)
    assert "pod db-1: the readiness probe of the container app fails" in db.text()


async def test_a_standby_pod_need_not_be_ready(mock_clock):
    db = Cluster(mock_clock)
    db.set_pods(db.running("db-1", ready=False), db.running())
    db.wait(700)
    assert (db.changes, db.warnings()) == ([], [])


@needs_features("docker")
async def test_the_growing_backoff_of_a_container_is_one_crash_loop(mock_clock):
    db = Cluster(mock_clock)
    for restarts, pause in enumerate((5, 10, 25, 50, 60, 60), start=2):
        crashes = (ContainerCrash(db.time(), 3),)
        db.set_container("restarting", exit_code=3, restarts=restarts, finished=int(db.time()), crashes=crashes)
        db.wait(pause)
        db.containers = [attrs.evolve(db.containers[0], is_running=True)]
        node = db.register(is_container=True)
        db.report(node, Starts(restarts, 1, 0))
        db.wait(5)
        db.nodes.remove(node.key)
    assert db.text() == (
        "error db: an instance has been in a crash loop since 14:00 UTC\n"
        "no instance works\n"
        "the container db-1 on host: it has had 7 restarts, and last exited with code 3"
    )
    assert [row.restarts for row in db.activity.rows_of(DB)] == [7]
    # Docker has given up.
    db.set_container("failed", exit_code=3, restarts=7)
    db.wait(100)
    assert db.changes == ["begin"]
    db.containers = []
    db.register(is_container=True)
    db.wait(20)
    assert db.changes == ["begin", "end"]
    assert [row.restarts for row in db.activity.rows_of(DB)] == [0]


async def test_a_container_that_crashes_only_while_it_starts(mock_clock):
    db = Cluster(mock_clock)
    db.set_container("restarting", exit_code=1, restarts=2)
    db.wait(10)
    crashes = (ContainerCrash(db.time(), 1),)
    db.set_container("restarting", exit_code=1, restarts=4, finished=int(db.time()), crashes=crashes, is_running=True)
    db.register(is_container=True)
    db.wait(60)
    assert not db.changes


@needs_features("docker")
@pytest.mark.parametrize(
    ("condition", "fields", "detail"),
    [
        ("failed", {"exit_code": 137, "is_out_of_memory": True}, "has exited with code 137 (out of memory)"),
        ("failed", {"exit_code": 1, "restarts": 3}, "has exited with code 1, after 3 restarts"),
        ("unreachable", {"ports": (80,)}, "listens only on loopback (127.0.0.1 or ::1), at port 80"),
    ],
)
async def test_a_container_that_does_not_work(mock_clock, condition, fields, detail):
    db = Cluster(mock_clock)
    db.set_container(condition, **fields)
    db.register(is_container=True, problem=NEVER_LISTENED, problem_kind="never_listened")
    other = db.register("db-2", is_container=True)
    db.wait(60)
    assert db.warnings() == [("db: 1 of 2 instances has a problem", f"the container db-1 on host: it {detail}")]
    assert not db.changes
    db.nodes.remove(other.key)
    db.wait(20)
    assert db.text() == f"error db: no instance has worked since 14:01 UTC\nthe container db-1 on host: it {detail}"


@pytest.mark.parametrize("condition", ["stopped", "exited", "restarted", "loopback", "of a later release"])
async def test_containers_without_a_fault(mock_clock, condition):
    db = Cluster(mock_clock)
    db.set_container(condition, exit_code=143)
    db.wait(100)
    assert (db.changes, db.warnings()) == ([], [])


@pytest.mark.parametrize(
    ("problem", "kind", "is_incident"),
    [
        ("its health check fails", "unhealthy", True),
        ("other words", "stopped", False),
        (NEVER_LISTENED, "never_listened", False),
    ],
)
async def test_what_the_sidecar_of_a_container_reports(mock_clock, problem, kind, is_incident):
    db = Cluster(mock_clock)
    db.register(is_container=True, problem=problem, problem_kind=kind)
    db.wait(int(START_PERIOD) + 10)
    assert not db.changes
    db.wait(10)
    assert db.changes == ["begin"] * is_incident


@needs_features("docker")
@pytest.mark.parametrize("is_container", [True, False])
async def test_a_replaced_instance_has_not_crashed(mock_clock, is_container):
    db = Cluster(mock_clock)
    for process in range(6):
        node = db.register(is_container=is_container)
        db.report(node, Starts(process, 1, 0))
        db.wait(10)
        if not is_container:
            db.nodes.remove(node.key)
    assert [instance.restarts for instance in db.inventory.all()] == [0]
    assert [event.kind for event in db.activity.events(DB)] == ["start", "start"]


async def test_the_command_of_meshd_run_fails_again_and_again(mock_clock):
    db = Cluster(mock_clock)
    db.gone = [DB]
    for process in range(6):
        node = db.register()
        db.report(node, Starts(process, 1, 0, runs_application=True))
        db.wait(5)
        db.nodes.remove(node.key)
        db.report(node, Starts(process, 1, 5, runs_application=True, exit_code=7))
        db.wait(5)
    assert "has restarted 5 times since 14:00, and last exited with code 7" in db.text()
    db.wait(200)
    assert db.changes == ["begin"]
    db.gone = []
    db.wait(60)
    assert db.changes == ["begin", "end"]


def run_and_fail(db, process, seconds=5):
    node = db.register()
    db.report(node, Starts(process, 1, 0, runs_application=True))
    db.wait(seconds)
    db.nodes.remove(node.key)
    db.report(node, Starts(process, 1, seconds, runs_application=True, exit_code=7))


@pytest.mark.parametrize("end", ["replaced", "expired"])
async def test_a_failed_command_beside_a_working_one(mock_clock, end):
    db = Cluster(mock_clock)
    db.report(db.register("db-2"), Starts(9, 1, 100))
    run_and_fail(db, 1)
    db.wait(60)
    assert db.warnings() == [
        ("db: 1 of 2 instances has a problem", "instance 10.0.0.1:15006: it has exited with code 7")
    ]
    if end == "replaced":
        db.report(db.register("db-3"), Starts(8, 1, 0))
    else:
        mock_clock.jump(600)
    assert (db.changes, db.warnings()) == ([], [])


async def test_a_crash_loop_with_pauses_beside_a_working_command_is_one_incident(mock_clock):
    db = Cluster(mock_clock)
    for process in range(8):
        # The other instance is newer each time, so only the loop keeps the failed one listed.
        run_and_fail(db, process)
        db.wait(5)
        db.report(db.register(f"db-{process + 2}"), Starts(9, 1, 0))
        db.wait(25)
    assert db.changes == ["begin"]


async def test_a_pod_is_not_known_to_work_without_its_cluster_or_its_added_sidecar(mock_clock):
    db = Cluster(mock_clock)
    pod = db.running("db-1", proxy="other")
    db.set_pods(pod)
    db.nodes.follow_pods((pod,), listed=ListedClusters)
    assert [instance.state for instance in db.inventory.of(DB)] == [State.UNKNOWN]

    db.set_pods(pod)
    registration = Registration(service="db", address="10.1.0.1", inbound_port=15006, app_port=80)
    key = NodeKey("spiffe://cluster.local/ns/default/sa/default", "db.db-1.80")
    node = db.nodes.register(key, Workload("default", "default", key.name, registration), "cluster.local", 0)
    assert [instance.state for instance in db.inventory.of(DB)] == [State.SERVING]
    db.nodes.remove(key)
    db.nodes.note_lost([node], 30)
    assert [instance.state for instance in db.inventory.of(DB)] == [State.SILENT]


async def test_a_service_that_has_lost_its_proxies_stays_on_the_map(mock_clock):
    db = Cluster(mock_clock)
    db.gone = [DB]
    (summary,) = db.activity.summaries(db.activity.without_proxies(()))
    assert summary.text == "no instance works"


def calls_entry(db, began, last_bad, *, has_ended):
    return Entry(DB, "db", "db: calls fail", ("affected: web",), "", db.time() - began, db.time() - last_bad, has_ended)


@needs_features("docker")
async def test_a_service_has_one_entry_for_its_calls_and_its_instances(mock_clock):
    db = Cluster(mock_clock)

    def joined(*entries):
        return join_downtimes(entries, db.downtimes.downtimes, db.downtimes.states)

    db.set_container("stopped")
    db.wait(5)
    (entry,) = joined(calls_entry(db, 5, 0, has_ended=False))
    assert (entry.state, entry.details) == (WARNING, ("the container db-1 on host: it was stopped", "affected: web"))

    db.set_container("failed", exit_code=1)
    db.wait(60)
    (entry,) = joined(calls_entry(db, 50, 0, has_ended=False))
    assert (entry.state, entry.text, entry.details[0]) == (ERROR, "db: calls fail", "no instance works")
    # The callers have given up, but the service is still down.
    (entry,) = joined(calls_entry(db, 50, 30, has_ended=True))
    assert (entry.has_ended, entry.text) == (False, "db: no instance has worked since 14:00 UTC")
    assert len(joined(calls_entry(db, 500, 400, has_ended=True))) == 2

    db.containers = []
    db.register(is_container=True)
    db.wait(20)
    for has_ended in (True, False):
        (entry,) = joined(calls_entry(db, 70, 10, has_ended=has_ended))
        assert (entry.has_ended, entry.text) == (has_ended, "db: calls fail")
    (entry,) = joined(calls_entry(db, 70, 50, has_ended=True))
    assert entry.text == "db: no instance worked from 14:00 to 14:01 UTC; this has ended"


def test_another_control_plane_has_the_report_of_the_agent():
    local = HealthResponse(0.0, (Line(INCIDENTS, WARNING, "db: calls fail", service=DB),))
    line = Line(INCIDENTS, ERROR, "db: calls fail", ("no instance works",), service=DB)
    peer = HealthResponse(0.0, (line,), covered_services=(DB,))
    for own in (local, peer):
        merged = merge_health(own, {"second": peer, "third": peer})
        assert (merged.lines, merged.covered_services) == ((line,), (DB,))
