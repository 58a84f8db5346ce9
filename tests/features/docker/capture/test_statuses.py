"""A container that does not become ready has Docker's reason, and a normal start has no fault."""

from __future__ import annotations

import attrs
import pytest

from meshd.features.docker.capture.containers import (
    COMPOSE_DEPENDENCIES,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    HOST,
    SERVICE,
    Container,
)
from meshd.features.docker.capture.plan import make_plan
from meshd.features.docker.capture.statuses import START_TIMEOUT, find_statuses
from meshd.protocol.messages.builds import BUILD_TAG
from meshd.protocol.messages.docker import (
    MAX_PROBLEM_LENGTH,
    MAX_REPORT_SIZE,
    ContainerStatus,
    EngineReport,
    fit_report,
)
from meshd.protocol.messages.proxy import MAX_MESSAGE_SIZE, read, write
from tests.support.builders.containers import LABELLED, container, state_of

NEVER = "0001-01-01T00:00:00Z"
NOT_FOUND = 'exec: "curl": executable file not found in $PATH'


def statuses_of(state, now=0.0):
    return {status.name: status for status in find_statuses(state, make_plan(state), {}, "", now)}


def inspected(**state):
    """A container from the engine's own description."""
    config = {"Labels": LABELLED, "Env": ["DB_PASSWORD=hunter2hunter2"], "Image": "web:7"}
    state = {"Running": True, "Pid": 1, "StartedAt": "1970-01-01T00:00:00Z", "FinishedAt": NEVER} | state
    return Container.of({"Id": "web", "Name": "/web", "Image": "", "State": state, "Config": config, "HostConfig": {}})


def health(status, code, output):
    return {
        "Health": {"Status": status, "Log": [{"ExitCode": 0, "Output": "ok"}, {"ExitCode": code, "Output": output}]}
    }


@pytest.mark.parametrize(
    ("state", "now", "condition", "reason"),
    [
        ({}, 0, "running", ""),
        (health("healthy", 1, "once"), 0, "running", ""),
        ({"Health": {"Status": "starting", "Log": []}}, START_TIMEOUT, "running", ""),
        (health("starting", 7, ""), 0, "running", "its health check has not succeeded yet: exit code 7: no output"),
        (
            health("starting", -1, "Health check exceeded timeout (1s)"),
            START_TIMEOUT,
            "unhealthy",
            "its health check has never succeeded: Health check exceeded timeout (1s)",
        ),
        (
            health("unhealthy", 1, "<html>".ljust(4084) + " hunter2hunt..."),
            0,
            "unhealthy",
            (
                "its health check fails: exit code 1: <html> ... "
                "(Docker has dropped the end of the output: make the check print only its error)"
            ),
        ),
        (
            health("unhealthy", 127, "/bin/sh: curl: not found\n"),
            0,
            "unhealthy",
            "its health check fails: exit code 127: /bin/sh: curl: not found",
        ),
        (
            health(
                "unhealthy", -1, f"OCI runtime exec failed: exec failed: unable to start container process: {NOT_FOUND}"
            ),
            0,
            "unhealthy",
            f"its health check fails: {NOT_FOUND}",
        ),
        (health("unhealthy", 1, "x") | {"Paused": True}, 0, "paused", ""),
        ({"Running": False}, 0, "created", ""),
        ({"Running": False}, START_TIMEOUT, "stopped", "it was created, but never started"),
        ({"Running": False, "Error": NOT_FOUND}, 0, "not_started", f"Docker cannot start it: {NOT_FOUND}"),
    ],
)
def test_the_reason_is_that_of_docker(state, now, condition, reason):
    status = statuses_of(state_of(inspected(**state)), now)["web"]
    assert (status.condition, status.reason) == (condition, reason)
    assert dict(status.build_labels)[BUILD_TAG] == "7"


def test_the_output_of_a_health_check_is_one_short_line_without_secrets():
    output = f"login with hunter2hunter2 at https://ann:open-sesame@db/\n{'x ' * 2000}\x1b[2Jthe last error"
    reason = statuses_of(state_of(inspected(**health("unhealthy", 1, output))))["web"].reason
    assert (len(reason) <= MAX_PROBLEM_LENGTH, reason.isprintable(), reason[-14:]) == (True, True, "the last error")
    assert ("login with" in reason, "hunter2" in reason, "sesame" in reason) == (True, False, False)


@pytest.mark.parametrize(
    ("condition", "summary", "expected"),
    [
        ("service_healthy", ("running", "Up 1 minute (unhealthy)"), "db, which is unhealthy"),
        ("service_healthy", ("running", "Up 1 minute (health: starting)"), ""),
        ("service_started", ("running", "Up 1 minute (unhealthy)"), ""),
        ("service_healthy", ("exited", "Exited (143) 1 hour ago"), ""),
        ("service_completed_successfully", ("exited", "Exited (3) 1 second ago"), "db, which has exited with code 3"),
        ("service_completed_successfully", ("exited", "Exited (0) 1 second ago"), ""),
    ],
)
def test_a_container_names_the_failed_dependency_for_which_it_waits(condition, summary, expected):
    def waiting(name, dependency):
        return container(name, LABELLED | {COMPOSE_SERVICE: name, COMPOSE_DEPENDENCIES: dependency}, pid=0)

    db = container("db", {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "db"})
    state = state_of(db, waiting("api", f"db:{condition}:false"), waiting("web", "api:service_started:false"))
    state.summaries[0].update(zip(("State", "Status"), summary, strict=True))
    for name in ("api", "web"):
        status = statuses_of(state)[name]
        assert (status.condition, status.reason.partition("depends on ")[2]) == (
            "not_started" if expected else "created",
            expected,
        )


def test_an_error_belongs_to_the_service_that_the_container_would_have():
    state = state_of(
        container("web", {COMPOSE_PROJECT: "shop", HOST: "a.test"}),
        container("api", LABELLED | {SERVICE: "not valid"}),
        container("dns", LABELLED | {COMPOSE_PROJECT: "istio-system"}),
        container("plain", {}),
    )
    hosts = {name: status.host for name, status in statuses_of(state).items()}
    assert hosts == {"web": "web.shop.svc.cluster.local", "api": "api.shop.svc.cluster.local"}


@pytest.mark.parametrize("size", [MAX_REPORT_SIZE, MAX_MESSAGE_SIZE])
def test_a_report_has_all_failed_containers_or_counts_the_others(size):
    failed = ContainerStatus("web.shop.svc.cluster.local", "", "unhealthy", reason="x" * MAX_PROBLEM_LENGTH)
    report = EngineReport(services=()).with_statuses([attrs.evolve(failed, name=f"web-{each}") for each in range(300)])
    received = read(EngineReport, write(fit_report(report, size)), limit=size)
    assert len(received.all_statuses) + received.omitted == 300
    assert (bool(received.omitted), received.services) == (size == MAX_MESSAGE_SIZE, ())
