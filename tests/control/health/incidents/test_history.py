"""The calls of the graph count for the right service."""

import pytest

from meshd.control.graph.builder import CallReports, TrafficHistory, build_graph_edges
from meshd.control.graph.served import ServedCalls
from meshd.control.health.incidents.history import CallGraph, Subject, owners_of
from meshd.control.health.incidents.pauses import unusual_pause
from meshd.control.instances.instance import Platform
from meshd.protocol.messages.graph import LOST, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphNode
from tests.support.builders.instances import instance


@pytest.mark.parametrize(
    ("address", "host", "platform", "service"),
    [
        ("172.18.0.6:8080", "172.18.0.6", Platform.DOCKER, "search"),
        ("[fd00::6]:8080", "fd00::6", Platform.DOCKER, "search"),
        ("172.18.0.6:8080", "172.18.0.6", Platform.PROCESS, "172.18.0.6:8080"),
        ("172.18.0.7:8080", "172.18.0.6", Platform.DOCKER, "172.18.0.7:8080"),
    ],
)
def test_calls_to_the_address_of_a_container_count_for_its_service(address, host, platform, service):
    reports, row = CallReports(), TrafficRow(LOST, "tcp", service=address, requests=9, errors=9)
    reports.add("web", GraphNode("a/web", "web", "a", "sidecar"), Signals(5, (row,)), 1000)
    served = {"search": ServedCalls(reported_at=990), "earlier": ServedCalls(reported_at=500)}
    instances = {name: [instance(name, platform, host=host, proxy=name)] for name in served}
    graph = CallGraph.of(build_graph_edges(reports.accounts, reports.nodes), owners_of(instances, served))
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
