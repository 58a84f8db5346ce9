"""``meshd check``: whatever is wrong is said once, with what to do; what is well, in a line."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import attrs
import pytest

from meshd.cli.check.machine import check_proxy_readiness
from meshd.cli.check.mesh import check_mesh
from meshd.control.health.certificates import check_served_certificates
from meshd.control.health.configuration import check_findings
from meshd.control.health.proxies import check_nodes, check_proxies
from meshd.control.health.rows import status_rows
from meshd.protocol.messages.health import ERROR, OK, WARNING
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import (
    AbsentNode,
    CertificateStatus,
    LaggingNode,
    NodesResponse,
    NodeStatus,
    SilentNode,
    StartingNode,
)
from meshd.units import DAYS

NOW = 1_800_000_000.0
WELL = NodeStatus(
    "web.one.80", "shop", "web", "sidecar", "web", "10.0.0.1:80", "SYNCED", "a", "a", "", NOW, NOW + DAYS, True, "1"
)
OTHER = attrs.evolve(WELL, name="db.one.80")


def problems(*nodes: NodeStatus, **more: Any) -> dict[str, tuple[str, tuple[str, ...]]]:
    """What is not well: text, state and details."""
    rows = status_rows(NodesResponse(nodes, **more))
    return {line.text: (line.state, line.details) for line in check_proxies(rows, NOW) if line.state != OK}


def test_a_mesh_that_is_well() -> None:
    lines = list(check_proxies(status_rows(NodesResponse((WELL, OTHER))), NOW))
    assert [line.text for line in lines] == [
        "2 proxies, all connected",
        "all run their configuration",
        "all have a valid mesh certificate",
    ]
    assert {line.state for line in lines} == {OK}
    assert check_findings(()).state == OK
    assert check_proxy_readiness({"sidecar shop/web": ""}).text == "1 local proxy, ready for traffic"


def test_a_proxy_that_is_behind_does_not_run_its_configuration() -> None:
    rows = status_rows(NodesResponse((WELL, attrs.evolve(OTHER, status="STALE", published="b"))))
    assert "all run their configuration" not in [line.text for line in check_proxies(rows, NOW)]


KEY = ("db.one.80", "shop", "web")


@pytest.mark.parametrize(
    ("change", "more", "text", "state", "detail"),
    [
        ({"status": "REFUSED", "reason": "no port"}, {}, "1 of 2 proxies could not apply its configuration", ERROR, "no port"),
        ({"status": "NEVER"}, {}, "1 of 2 proxies could not apply its configuration", ERROR, "it has not applied any configuration yet"),
        ({"status": "STALE", "published": "b"}, {}, "1 of 2 proxies does not have the latest configuration yet", WARNING, "runs a, not b"),
        ({"certificate_expiry": NOW - 1}, {}, "1 of 2 proxies has an expired mesh certificate", ERROR, "at 2027-01-15T07:59:59Z"),
        ({}, {"behind": (LaggingNode(*KEY, ("quotas",)),)}, "1 of 2 proxies is on an old release that does not support the whole configuration", WARNING, "quotas"),
        ({"status": "STALE", "published": ""}, {"behind": (LaggingNode(*KEY, held_back="too old"),)}, "1 of 2 proxies could not apply its configuration", ERROR, "too old"),
        ({"kind": "agent", "status": "STALE", "reason": "too old"}, {}, "1 of 2 proxies could not apply its configuration", ERROR, "too old"),
    ],
)  # fmt: skip
def test_what_is_wrong_with_a_proxy(
    change: dict[str, Any], more: dict[str, Any], text: str, state: str, detail: str
) -> None:
    assert problems(WELL, attrs.evolve(OTHER, **change), **more) == {text: (state, (f"db.one.80.shop: {detail}",))}


NEW = (StartingNode(*KEY),)


@pytest.mark.parametrize("change", [{"status": "NEVER", "applied": ""}, {"status": "STALE", "published": "b"}])
def test_a_proxy_that_has_just_started_has_not_failed(change: dict[str, Any]) -> None:
    nodes = (WELL, attrs.evolve(OTHER, **change))
    assert problems(*nodes, starting=NEW) == {}
    assert good(*nodes, starting=NEW)[1:3] == [
        "1 of 2 proxies is starting",
        "the others run their configuration",
    ]
    assert problems(*nodes), "after the start period, it is a problem"


@pytest.mark.parametrize("change", [{"status": "REFUSED"}, {"status": "NEVER", "reason": "no port"}])
def test_the_start_period_hides_no_failure(change: dict[str, Any]) -> None:
    assert [state for state, _ in problems(WELL, attrs.evolve(OTHER, **change), starting=NEW).values()] == [ERROR]


def test_who_is_not_there() -> None:
    found = problems(WELL, silent=(SilentNode(OTHER, NOW - 60),))
    assert found == {
        "1 of 2 proxies is silent": (ERROR, ("db.one.80.shop: no request since 2027-01-15T07:59:00Z",)),
    }
    assert problems() == {"no proxy is connected": (WARNING, ())}
    assert check_proxy_readiness({"one": "", "two": "not ready: no certificate"}).details == (
        "two: not ready: no certificate",
    )


def test_a_line_about_proxies_names_their_services() -> None:
    def services(nodes: NodesResponse) -> list[tuple[str, ...]]:
        return [line.services for line in check_nodes(nodes, NOW) if line.state != OK]

    named = [(f"{OTHER.service}.shop",)]
    assert services(NodesResponse((WELL,), silent=(SilentNode(OTHER, NOW - 60),))) == named
    assert services(NodesResponse((WELL, attrs.evolve(OTHER, status="REFUSED")))) == named


def good(*nodes: NodeStatus, **more: Any) -> list[str]:
    """The texts of the checks without a problem."""
    return [line.text for line in check_proxies(status_rows(NodesResponse(nodes, **more)), NOW) if line.state == OK]


RESTORED = attrs.evolve(OTHER, last_seen=0.0, status="NEVER", applied="", healthy=False)


def test_after_a_restart_of_the_control_plane_nothing_is_claimed_about_absent_proxies() -> None:
    back = "it has not connected since the control plane started"
    text, lines = "1 of 1 proxy is not connected", (f"db.one.80.shop: {back}",)
    assert problems(RESTORED, absent=(AbsentNode(*KEY, back),)) == {text: (ERROR, lines)}
    assert good(RESTORED, absent=(AbsentNode(*KEY, back),)) == []


def test_a_killed_proxy_does_not_run_its_configuration() -> None:
    killed = (AbsentNode(*KEY, "its connection to the control plane ended at 2027-01-15T08:00:00Z"),)
    assert list(problems(WELL, OTHER, absent=killed)) == ["1 of 2 proxies is not connected"]
    assert good(WELL, OTHER, absent=killed) == [
        "the others run their configuration",
        "the others have a valid mesh certificate",
    ]


def test_rows_for_programs_have_the_same_state_as_the_table() -> None:
    silent = (SilentNode(attrs.evolve(OTHER, name="old"), NOW - 60),)
    answer = NodesResponse((WELL, RESTORED), silent=silent, absent=(AbsentNode(*KEY, "it has not connected"),))
    found = {row["name"]: (row["status"], row["healthy"], row["health"]) for row in status_rows(answer)}
    assert found == {
        "web.one.80.shop": ("SYNCED", True, "HEALTHY"),
        "db.one.80.shop": ("UNKNOWN", False, ""),
        "old.shop": ("SILENT", False, ""),
    }


def test_the_proxies_of_a_control_plane_that_does_not_respond_are_no_error() -> None:
    nodes = NodesResponse((OTHER,), absent=(AbsentNode(*KEY, "b: timeout"),), incomplete=("b: timeout",))
    assert not list(check_nodes(nodes, NOW))
    silent = attrs.evolve(nodes, silent=(SilentNode(WELL, NOW - 60),))
    assert [line.text for line in check_nodes(silent, NOW)] == ["1 of 1 proxy is silent"]


def test_the_findings_of_the_configuration() -> None:
    wrong, odd = FindingRow("X", "Error", "no such host", "VirtualService a/b"), FindingRow("Y", "Warning", "odd")
    assert (check_findings((odd,)).state, check_findings((odd, wrong)).state) == (WARNING, ERROR)
    assert check_findings((odd, wrong)).details == ("VirtualService a/b: no such host",)


def test_certificates_for_clients_outside_the_mesh() -> None:
    good = CertificateStatus("Secret edge/good", "ok", ("gw.edge",))
    bad = CertificateStatus(
        "Secret edge/old", "error", ("gw.edge",), expiry=NOW - 1, problem="it has expired", fix="renew it"
    )
    soon = CertificateStatus(
        "Secret edge/soon", "warning", ("gw.edge",), expiry=NOW + DAYS, problem="it expires soon", expires_soon=True
    )
    assert list(check_served_certificates((), NOW)) == []
    (line,) = check_served_certificates((good, good), NOW)
    assert (line.state, line.text) == (OK, "2 certificates for clients outside the mesh are all valid")
    found = [(line.state, line.text, line.details) for line in check_served_certificates((bad, soon, good), NOW)]
    assert found == [
        (ERROR, "1 of 3 server certificates has expired", ("Secret edge/old: it has expired; renew it",)),
        (WARNING, "1 of 3 server certificates expires soon", ("Secret edge/soon: it expires soon",)),
    ]
    (line,) = check_served_certificates((bad, bad), NOW, 5)
    assert line.text == "at least 2 of 7 server certificates have expired"
    gateway = attrs.evolve(WELL, name="gw", namespace="edge")
    rows = status_rows(NodesResponse((gateway, OTHER), certificates=(bad, soon, good)))
    assert [row["served_certificates"] for row in rows] == [["Secret edge/old: it has expired"], []]


def test_the_verb_follows_the_number() -> None:
    failed = (attrs.evolve(each, status="REFUSED", reason="no port") for each in (WELL, OTHER))
    assert list(problems(*failed)) == ["2 of 2 proxies could not apply their configuration"]
    assert check_proxy_readiness({"a": "no certificate"}).text == "1 of 1 local proxy does not accept traffic"
    assert check_proxy_readiness({"a": "drained", "b": "drained"}).text == "2 of 2 local proxies do not accept traffic"


def test_without_any_control_plane_the_hint_is_to_start_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("HOME", "XDG_STATE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR", "MESHD_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path))
    (line,) = check_mesh("", NOW)
    assert (line.state, line.text.startswith("you have no running control plane")) == (ERROR, True)
    assert line.hint.startswith("start one with `meshd control`")
    assert "firewall" not in str(line)
