"""The verdict has the lines of all parts in one order."""

import attrs
import pytest

from meshd.control.health.verdict import Facts, build_verdict, merge_health, worst_severities
from meshd.protocol.messages.health import (
    CONTROL,
    ERROR,
    INCIDENTS,
    OK,
    PROXIES,
    TRAFFIC,
    FindingKey,
    HealthResponse,
    Line,
)
from meshd.protocol.messages.operator import FindingRow
from meshd.protocol.messages.proxy import NodesResponse

EMPTY = Facts(HealthResponse(0.0), NodesResponse(()))


def test_incidents_come_first_and_unknown_parts_last():
    lines = tuple(Line(part, OK, "") for part in ("of a later release", TRAFFIC, INCIDENTS))
    verdict = build_verdict(attrs.evolve(EMPTY, health=HealthResponse(0.0, lines)))
    assert [line.part for line in verdict.lines] == [INCIDENTS, CONTROL, PROXIES, TRAFFIC, "of a later release"]


def test_a_finding_with_a_line_of_its_own_counts_once():
    facts = attrs.evolve(EMPTY, findings=(FindingRow("X", "Error", "no store"), FindingRow("Y", "Warning", "odd")))
    assert worst_severities(build_verdict(facts).lines)["configuration"] == 2
    facts = attrs.evolve(facts, health=HealthResponse(0.0, covered_keys=(FindingKey("X"),)))
    assert worst_severities(build_verdict(facts).lines)["configuration"] == 1


@pytest.mark.parametrize(
    ("health", "state", "text"),
    [
        (HealthResponse(0.0, restarted=True), OK, "has just started"),
        (HealthResponse(0.0, covered_keys=(FindingKey("X"),), restarted=True), ERROR, "no configuration yet"),
        (HealthResponse(0.0), ERROR, "not analyzed"),
    ],
)
def test_before_the_first_analysis(health, state, text):
    line = build_verdict(attrs.evolve(EMPTY, health=health, findings_problem="not analyzed")).lines[0]
    assert (line.state, text in line.text) == (state, True)


def test_a_problem_at_another_control_plane_replaces_the_good_line():
    common, requests = Line(CONTROL, ERROR, "the CA ends", check="ca"), Line(TRAFFIC, ERROR, "they fail")
    own = HealthResponse(0, (common, Line(PROXIES, OK, "all trust it", check="roots"), requests))
    other = HealthResponse(0, (common, Line(PROXIES, ERROR, "1 does not", check="roots"), requests), ("message",))
    merged = merge_health(own, {"b": other})
    assert [line.text for line in merged.lines] == ["the CA ends", "1 does not (at b)", "they fail"]
    assert merged.covered == ("message",)
