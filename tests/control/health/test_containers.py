"""The facts of a Docker agent replace the advice to start a proxy."""

import pytest

from meshd.control.health.containers import check_containers, find_gone_containers
from meshd.control.health.verdict import Facts, build_verdict
from meshd.control.sources.tombstones import KnownService
from meshd.protocol.messages.docker import ContainerStatus
from meshd.protocol.messages.health import OK, HealthResponse
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import NodesResponse

DB, WEB = (KnownService(f"{name}.shop.svc.cluster.local", "shop", name) for name in ("db", "web"))


def test_a_worker_that_listens_on_loopback_has_a_note():
    (line,) = check_containers("host-1", [ContainerStatus(DB.host, "db-1", "loopback", ports=(9229,))])
    assert (line.state, line.details) == (OK, ("db-1 listens only on loopback (127.0.0.1 or ::1), at port 9229",))


@pytest.mark.parametrize("condition", ["stopped", "exited", "restarted", "of a later release"])
def test_other_containers_have_no_line(condition):
    assert not list(check_containers("host-1", [ContainerStatus(DB.host, "db-1", condition, 143)]))


def problems(*services, covered=()):
    gone = tuple(service.host for service in services)
    statuses = [ContainerStatus(host, "db-1", "stopped") for host in (DB.host, "other.shop.svc.cluster.local")]
    nodes = NodesResponse((), gone=gone, containers=tuple(find_gone_containers({"host-1": statuses}, gone)))
    findings = tuple(FindingRow(**service.finding(silent=False).to_json()) for service in services)
    lines = build_verdict(Facts(HealthResponse(0.0, covered_services=covered), nodes, findings)).lines
    return {line.text: line.details for line in lines if line.details}


def test_a_service_without_a_proxy_gets_the_state_of_its_container():
    explained = {"1 service without a working container: calls fail": (f"{DB.host}: on host-1, db-1 was stopped",)}
    assert problems(DB) == explained
    assert problems(DB, WEB) == explained | problems(WEB)
    assert problems(WEB)["1 service without any proxy: callers get status 503"] == (WEB.host,)


def test_an_incident_replaces_the_other_lines_about_its_service():
    assert problems(DB, WEB, covered=(DB.host,)) == problems(WEB)
    assert problems(DB, WEB, covered=(WEB.host,)) == problems(DB)
