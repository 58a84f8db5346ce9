"""``meshd check`` on one machine: the failures that real processes cannot show quickly."""

from __future__ import annotations

import json
import time
from typing import Any

import attrs
import pytest

from meshd.cli.check.machine import (
    AgentState,
    Link,
    LocalProxy,
    Machine,
    Membership,
    OldProxy,
    ProxyFinding,
    ProxyStatus,
    check_identities,
    check_links,
    check_local_proxies,
    recorded_requests,
    reported_outages,
)
from meshd.cli.check.mesh import _check_machine, _ReportedState
from meshd.control.health.configuration import check_findings
from meshd.net.clients.json import decode_json
from meshd.protocol.messages.health import HERE, INCIDENTS, PROXIES, Check, HealthResponse, Line
from meshd.protocol.messages.operator import FindingRow
from meshd.units import DAYS
from tests.support.builders.exchanges import finished, recorded
from tests.support.builders.pki import REVIEWS, make_ca

NOW = time.time()
ADDRESS = "10.0.0.1:15012"
MEMBER = Membership(make_ca().issue(REVIEWS), (ADDRESS,), "/joined/default.reviews", health=HealthResponse(NOW))
ENDED = attrs.evolve(MEMBER, identity=attrs.evolve(MEMBER.identity, not_after=NOW - 1), health=None)


def proxy(unready: str = "", uptime: float = 100.0, **agent: Any) -> LocalProxy:
    status = ProxyStatus(uptime, was_ready=uptime > 30, agent=AgentState("reviews.here.1", (ADDRESS,), **agent))
    return LocalProxy("sidecar default/reviews", "reviews.here.1.default", unready, status, identity=REVIEWS)


def problems(now: float = NOW, **change: Any) -> list[Line]:
    machine = attrs.evolve(Machine((proxy(),), host=".here.", links=(Link(ADDRESS),), members=(MEMBER,)), **change)
    reachable = any(not link.problem for link in machine.links)
    lines = (
        *check_links(machine, now),
        *check_identities(machine, now),
        *check_local_proxies(machine, (), reachable=reachable),
    )
    return [line for line in lines if line.state != "ok"]


def test_a_healthy_machine() -> None:
    assert problems() == []
    assert problems(proxies=(proxy("no configuration yet", uptime=2),)) == []
    assert problems(members=(ENDED,)) == [], "the proxy has renewed the certificate of `meshd join`"
    elsewhere = HealthResponse(NOW, silent=("reviews.there.1",))
    assert problems(members=(attrs.evolve(MEMBER, health=elsewhere),)) == []


def failing(why: str, kind: str) -> tuple[Link]:
    return (Link(ADDRESS, f"the control plane did not prove its identity: {why}", kind),)


@pytest.mark.parametrize(
    ("change", "state", "cause", "cure"),
    [
        ({"links": (Link(ADDRESS), Link("b:1", "refused"))}, "warning", "one of its control planes", "firewall"),
        ({"links": failing("certificate is not yet valid", "not_yet_valid")}, "error", "not yet valid", "timedatectl"),
        ({"links": failing("certificate has expired", "expired")}, "error", "has expired", "timedatectl"),
        ({"links": failing("certificate has expired", "expired"), "now": NOW + 40 * DAYS}, "error", "CA certificate of the mesh has expired", "join again"),
        ({"links": (Link(ADDRESS, "closed during the TLS handshake", "handshake_closed"),), "now": NOW + 40 * DAYS}, "error", "CA certificate of the mesh has expired", "join again"),
        ({"members": (attrs.evolve(MEMBER, clock_offset=-600.0),)}, "warning", "10 minutes behind", "timedatectl"),
        ({"members": (ENDED,), "proxies": (), "unseen": 1}, "warning", "expired at", "start its proxy"),
        ({"members": (ENDED,), "proxies": (), "unseen": 1, "now": NOW + 31 * DAYS}, "error", "expired at", "meshd token create"),
        ({"proxies": (proxy(certificate="expired"),)}, "error", "expired mesh certificate", "meshd token create"),
        ({"proxies": (proxy(certificate="not-yet-valid"),)}, "error", "not valid yet", "timedatectl"),
        ({"proxies": (proxy(certificate="alarm"),)}, "error", "cannot renew", "start the node agent"),
        ({"proxies": (proxy(certificate="alarm", renewal_problem="the audit log cannot be written", renewal_problem_kind="control_state"),)}, "error", "audit log", "control plane's machine"),
        ({"proxies": (proxy(refused_reason="port 80 is in use"),)}, "error", "port 80", "fix the reported error"),
        ({"proxies": (proxy(state_problem="No space left"),)}, "error", "No space left", "free space"),
        ({"proxies": (proxy("no configuration yet"),)}, "error", "no configuration yet", "logs"),
        ({"proxies": (), "too_old": (OldProxy("sidecar default/web", "web.here.1", "0.7.0"),)}, "error", "0.7.0", "upgrade it to 0.9.0 or later"),
        ({"links": (Link(ADDRESS), Link("b:1", "it is older", is_too_old=True))}, "error", "it is older", "upgrade it to 0.9.0 or later"),
        ({"hanging": (7,)}, "error", "process 7: it does not respond", "logs"),
        ({"agent": "/a.sock", "agent_problem": "refused"}, "error", "node agent is not running", "start it again"),
    ],
)  # fmt: skip
def test_cause_and_cure(change: dict[str, Any], state: str, cause: str, cure: str) -> None:
    (line,) = problems(**change)
    assert (line.state, cause in "\n".join((line.text, *line.details)), cure in line.hint) == (state, True, True), line


def test_a_new_proxy_with_a_known_problem_is_not_starting() -> None:
    assert len(problems(proxies=(proxy("no certificate yet", uptime=2, problem="connection refused"),))) == 2


FAILED_CALL = recorded(finished(), cluster="outbound|80||db", direction="outbound", status=503, reason="down")


def test_requests_without_a_response_have_failed() -> None:
    unanswered = attrs.evolve(FAILED_CALL, status=0, flags=("DC",), reason="")
    requests = tuple(attrs.evolve(unanswered, number=number) for number in range(5))
    (counted,) = recorded_requests((attrs.evolve(proxy(), requests=requests),))
    assert (counted.state, counted.cause) == ("error", "the client disconnected, often after its own timeout")


def test_the_recorded_failures_of_a_developer_count_for_nothing() -> None:
    exchange = finished()
    exchange.status = 500
    exchange.mark()
    record = recorded(exchange)
    requests = tuple(attrs.evolve(record, number=number) for number in range(5))
    assert recorded_requests((attrs.evolve(proxy(), requests=requests),)) == ()
    real = tuple(attrs.evolve(each, is_marked=False) for each in requests)
    assert [each.state for each in recorded_requests((attrs.evolve(proxy(), requests=real),))] == ["error"]


@pytest.mark.parametrize(("step", "states"), [(1, ["error"]), (100, [])])
def test_the_recorded_failures_of_a_busy_proxy_prove_nothing(step: int, states: list[str]) -> None:
    requests = tuple(attrs.evolve(FAILED_CALL, number=number * step) for number in range(5))
    assert [each.state for each in recorded_requests((attrs.evolve(proxy(), requests=requests),))] == states


@pytest.mark.parametrize(
    ("incident", "is_connected", "is_listed"),
    [("error", True, False), ("error", False, True), ("warning", True, True), ("ok", True, True)],
)
def test_an_outage_replaces_the_failed_requests_of_connected_proxies(incident, is_connected, is_listed) -> None:
    local = attrs.evolve(proxy(), requests=tuple(attrs.evolve(FAILED_CALL, number=number) for number in range(5)))
    reported = _ReportedState({local.node} if is_connected else set())
    lines = _check_machine(Machine((local,)), [Line(INCIDENTS, incident, "db fails")], reported, NOW)
    assert ("all or nearly all requests to 1 service fail" in [line.text for line in lines]) is is_listed


@pytest.mark.parametrize(("last_contact", "state"), [(990.0, "ok"), (970.0, "warning")])
def test_one_of_two_control_planes_may_restart(last_contact: float, state: str) -> None:
    proxy = LocalProxy(
        "web", "web.default", status=ProxyStatus(agent=AgentState(last_contacts=(("b:1", last_contact),)))
    )
    machine = Machine((proxy,), links=(Link("a:1"), Link("b:1", "connection refused")))
    assert [line.state for line in check_links(machine, 1000.0)] == ["ok", state]


def test_an_outage_at_a_proxy_with_files_is_no_error_of_its_configuration() -> None:
    finding = ProxyFinding("", "Error", "Redis: connection refused", kind="optional_service")
    lines = check_local_proxies(Machine((LocalProxy("web", "web.default", findings=(finding,)),)), (), reachable=True)
    assert [(line.state, line.details) for line in lines if line.state != "ok"] == [("warning", (finding.message,))]


def test_an_application_that_the_control_plane_has_reported_causes_no_wait() -> None:
    new = attrs.evolve(proxy(uptime=2), application="no application listens at 127.0.0.1:8080")
    assert Machine((new,)).is_changing(reported=())
    assert not Machine((new,)).is_changing(reported={new.node})


def test_hints_name_commands_that_work_on_this_machine() -> None:
    findings = [FindingRow("IST0101", "Error", "no such host")]
    assert "`meshd analyze`" in check_findings(findings).hint
    assert "`meshd analyze PATH`" in check_findings(findings, HERE).hint
    order = Line(PROXIES, "error", "not issued", hint="run `meshd cert retry`", check=Check.SERVED_CERTIFICATES.value)
    member = attrs.evolve(MEMBER, health=HealthResponse(NOW, (order,)))
    (line,) = reported_outages(Machine(members=(member,)))
    assert line.hint == "for the operator of the control plane: run `meshd cert retry`"


def test_the_status_of_a_proxy_with_a_control_plane_can_be_decoded() -> None:
    page = {"uptime": 1, "agent": {"last_contacts": [["127.0.0.1:15012", 5.0]]}}
    agent = decode_json(json.dumps(page).encode(), ProxyStatus).agent
    assert agent == AgentState(last_contacts=(("127.0.0.1:15012", 5.0),))
