"""The calls of the graph count for the right service."""

import pytest

from meshd.control.graph.builder import CallReports, TrafficHistory, build_graph_edges
from meshd.control.graph.instances import Instance, Location
from meshd.control.health.incidents.history import CallGraph, Subject, owners_of
from meshd.control.health.incidents.pauses import unusual_pause
from meshd.protocol.messages.graph import LOST, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphNode


@pytest.mark.parametrize(
    ("address", "host", "has_platform", "service"),
    [
        ("172.18.0.6:8080", "172.18.0.6", True, "search"),
        ("[fd00::6]:8080", "fd00::6", True, "search"),
        ("172.18.0.6:8080", "172.18.0.6", False, "172.18.0.6:8080"),
        ("172.18.0.7:8080", "172.18.0.6", True, "172.18.0.7:8080"),
    ],
)
def test_calls_to_the_address_of_a_container_count_for_its_service(address, host, has_platform, service):
    reports, row = CallReports(), TrafficRow(LOST, "tcp", service=address, requests=9, errors=9)
    reports.add("web", GraphNode("a/web", "web", "a", "sidecar"), Signals(5, (row,)), 1000)
    location = Location("name", host, has_platform=has_platform)
    instances = {
        name: [Instance(name, f"a/{name}", name, "", location, reported_at=at)]
        for name, at in (("search", 990), ("earlier", 500))
    }
    graph = CallGraph.of(build_graph_edges(reports.accounts, reports.nodes), owners_of(instances))
    assert list(graph.callers) == [Subject(service, is_tcp=True)]


@pytest.mark.parametrize(("interval", "usual", "unusual"), [(5, 10, 15), (30, 240, 270)])
def test_good_calls_have_stopped_after_a_pause_that_is_long_for_them(interval, usual, unusual):
    history = TrafficHistory()
    for end in range(1000, 2200, interval):
        history.add({0: 18}, end - 5, end)

    def pause_begin(seconds):
        return unusual_pause(history.good_slots((end + seconds) // 5 - 1), end + seconds, ())

    assert pause_begin(usual) is None
    assert pause_begin(unusual) == end
