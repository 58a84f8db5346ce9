"""The lines of ``meshd check`` about instances: one for each service, whatever its platform."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.health.instances import CLOSED, GONE, MAX_SERVICE_LINES, check_instances
from meshd.control.health.verdict import Facts, build_verdict, merge_health, worst_severities
from meshd.control.instances.builds import Build
from meshd.control.instances.instance import Instance, InstanceId, Platform, State
from meshd.control.sources.tombstones import KnownService
from meshd.protocol.messages.health import ERROR, INCIDENTS, OK, WARNING, HealthResponse, Line
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import NodesResponse

DB, WEB = "db.default.svc.cluster.local", "web.default.svc.cluster.local"


def instance(state, reason="a reason", services=(DB,), **more):
    return Instance(
        id=InstanceId(Platform.KUBERNETES, "default", state),
        title="pod db-1",
        namespace="default",
        services=services,
        workload="default/db",
        build=Build("", ""),
        state=state,
        reason=reason,
        is_registered=True,
        **more,
    )


@attrs.frozen
class Listed:
    instances: tuple[Instance, ...]

    def all(self):
        return self.instances

    def of(self, service):
        return [each for each in self.instances if service in each.services and each.is_present]

    def forbidden_controllers(self):
        return []


def lines_about(*instances, outages=None, covered=()):
    return tuple(check_instances(Listed(instances), outages or {}, covered))


def states(*instances, **options):
    return [line.state for line in lines_about(*instances, **options) if line.service]


SERVING = instance(State.SERVING)
FAILED = instance(State.FAILED, "ImagePullBackOff", hint="describe it")
CASES = {
    # The instance, and the state of its line beside a working instance, and alone.
    "unhealthy": (instance(State.FAILED, is_unhealthy=True), ERROR, ERROR),
    "paused": (instance(State.STOPPED, is_unhealthy=True), ERROR, ERROR),
    "failed": (FAILED, WARNING, WARNING),
    "standby": (instance(State.FAILED, may_be_standby=True), OK, WARNING),
    "unready and unhealthy": (instance(State.FAILED, may_be_standby=True, is_unhealthy=True), ERROR, ERROR),
    "without a node": (instance(State.WAITING), WARNING, WARNING),
    "between two crashes": (instance(State.SERVING, is_in_crash_loop=True), WARNING, WARNING),
    "misspelt label": (instance(State.SERVING, errors=("did you mean",)), ERROR, ERROR),
    "closed UDP port": (instance(State.SERVING, warnings=("exclude it",)), WARNING, WARNING),
    "starting": (instance(State.STARTING), OK, OK),
    "starting again after a crash": (instance(State.STARTING, is_in_crash_loop=True), WARNING, WARNING),
    "not listening yet": (instance(State.STARTING, is_unhealthy=True), OK, ERROR),
    "stopped": (instance(State.STOPPED), "", ""),
    "silent": (instance(State.SILENT, is_unhealthy=True), "", ""),
    "not connected": (instance(State.UNKNOWN), "", ""),
    "worker": (instance(State.RUNNING), "", ""),
    "held": (instance(State.HELD), "", ""),
    "outside the mesh": (instance(State.FAILED, is_in_mesh=False), "", ""),
    "removed": (instance(State.FAILED, is_present=False), "", ""),
}


@pytest.mark.parametrize("name", CASES)
def test_the_state_of_a_line(name):
    case, beside_another, alone = CASES[name]
    assert "".join(states(case, SERVING)) == beside_another
    assert "".join(states(case)) == alone


def test_a_line_has_the_reason_and_the_hint_of_the_owner():
    (line,) = lines_about(SERVING, FAILED)
    assert (line.text, line.details) == ("db: 1 of 2 instances has a problem", ("pod db-1: ImagePullBackOff",))
    assert line.hint == "describe it"


def test_success_is_claimed_only_for_what_is_known():
    assert [line.text for line in lines_about(SERVING)] == ["all services respond to their sidecars"]
    (line,) = lines_about(SERVING, instance(State.SILENT))
    assert line.text == "the services of the others respond to their sidecars"
    assert not lines_about(instance(State.UNKNOWN))


def test_a_service_without_endpoints_has_the_reasons_of_its_stopped_instances():
    (line,) = lines_about(instance(State.STOPPED, "it was stopped"), outages={DB: GONE})
    assert (line.state, line.text, line.details) == (WARNING, f"db: {GONE.text}", ("pod db-1: it was stopped",))
    assert states(outages={DB: GONE}) == states(instance(State.STARTING), outages={DB: CLOSED}) == [WARNING]


def test_one_fault_has_one_line():
    assert states(FAILED, outages={DB: GONE}) == [WARNING]
    assert states(attrs.evolve(FAILED, services=(DB, WEB)), outages={DB: CLOSED, WEB: CLOSED}) == [WARNING]
    assert not states(instance(State.SILENT), outages={DB: GONE})
    assert not lines_about(SERVING, FAILED, outages={DB: GONE}, covered=[DB])


def test_the_finding_about_a_gone_service_is_not_repeated():
    finding = FindingRow(**KnownService(DB, "default", "db").finding(silent=False).to_json())
    verdict = build_verdict(Facts(HealthResponse(0.0), NodesResponse((), gone=(DB,)), (finding,)))
    assert worst_severities(verdict.lines)["configuration"] == 0


def test_several_control_planes_give_the_line_with_the_reason_unless_one_has_an_incident():
    unexplained, explained = (HealthResponse(0.0, lines_about(*each, outages={DB: GONE})) for each in ([], [FAILED]))
    for own, other in ((unexplained, explained), (explained, unexplained), (explained, explained)):
        assert merge_health(own, {"b": other, "c": unexplained}).lines == explained.lines
    incident = HealthResponse(0.0, (Line(INCIDENTS, ERROR, "db is down", service=DB),), covered_services=(DB,))
    assert merge_health(explained, {"b": incident}).lines == incident.lines
    assert merge_health(incident, {"b": explained}).lines == incident.lines


def test_many_services_share_a_line_and_errors_come_first():
    failed = [attrs.evolve(FAILED, services=(f"a{number}",)) for number in range(MAX_SERVICE_LINES + 1)]
    health = HealthResponse(0.0, lines_about(*failed, CASES["unhealthy"][0]))
    lines = [line for line in build_verdict(Facts(health, NodesResponse(())), complete=False).lines if line.state != OK]
    assert [line.state for line in lines] == [ERROR] + [WARNING] * MAX_SERVICE_LINES
    assert lines[-1].text == "instances of 2 more services have problems: a4, a5"


def test_a_container_that_waits_for_its_sidecar_is_no_outage():
    assert states(instance(State.STARTING, started=1.0), outages={DB: GONE}) == [OK]
    assert states(instance(State.STARTING), outages={DB: GONE}) == [WARNING]
