"""``meshd check`` says that requests succeed only if some had a good outcome."""

from __future__ import annotations

import pytest

from meshd.control.graph.builder import CallReports, build_graph_edges
from meshd.control.health.failures import recent_requests
from meshd.control.health.requests import check_requests
from meshd.protocol.messages.graph import CLIENT, OutcomeRow, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphNode

HANGING = (OutcomeRow("shop", "", "", "hanging", 30),)


def ended(**counts):
    return (TrafficRow(CLIENT, "http", service="shop", requests=30, **counts),)


@pytest.mark.parametrize(
    ("signals", "state", "text"),
    [
        (Signals(5, ended(redirected=20), HANGING), "ok", "the recent requests to 1 service succeed"),
        (Signals(5, ended(redirected=20, rejected=10)), "ok", "no success was observed at 1 service"),
        (Signals(5, (), HANGING), "warning", "the requests to 1 service get no response"),
        (Signals(5, ended(errors=20, reasons=(("DC", 20),))), "ok", "the recent requests to 1 service succeed"),
        (Signals(5, ended(errors=30, reasons=(("DC", 30),))), "error", "all or nearly all requests to 1 service fail"),
    ],
)
def test_the_line_about_requests(signals, state, text):
    reports = CallReports()
    reports.add("front", GraphNode("a/front", "front", "a", "sidecar"), signals, 1000)
    targets = recent_requests(build_graph_edges(reports.accounts, reports.nodes), {"shop"}, 1000, 5)
    (line,) = check_requests(list(targets), "meshd tap")
    assert (line.state, line.text[: len(text)]) == (state, text)
    assert line.unobserved == text.startswith("no success")
