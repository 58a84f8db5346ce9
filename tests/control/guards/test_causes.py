"""Which services a guard watches beside the changed one, and whose failures it does not count."""

from __future__ import annotations

import pytest

from meshd.control.graph.builder import CallReports
from meshd.control.guards.causes import CallGraph
from meshd.control.guards.rises import Scope
from meshd.protocol.messages.graph import CLIENT, SERVER, Signals, TrafficRow
from meshd.protocol.messages.operator import GraphNode

CHANGED_AT = 1_000_000
EDGES = (
    ("door", "front"),
    ("door", "blog"),
    ("front", "shop"),
    ("front", "ads"),
    ("shop", "db"),
    ("blog", "ads"),
    ("blog", ""),
)


def call_graph(after, before=None):
    """``after``: the fields of the rows about some services after the change."""
    reports = CallReports()
    for now, fields in ((CHANGED_AT, before or {}), (CHANGED_AT + 5, after)):
        for caller, service in EDGES:
            row = TrafficRow(CLIENT, **{"protocol": "http", "requests": 50, **fields.get(service, {})}, service=service)
            reports.add(caller, GraphNode(f"a/{caller}", caller, "a", "sidecar", caller), Signals(5, (row,)), now)
        # A client without a proxy.
        outsider = TrafficRow(SERVER, "http", service="db", requests=5)
        reports.add("db", GraphNode("a/db", "db", "a", "sidecar", "db"), Signals(5, (outsider,)), now)
    return CallGraph.of(reports)


@pytest.mark.parametrize(
    ("only_denies", "after", "excused"),
    [
        (False, {}, set()),
        (False, {"db": {"errors": 50}, "blog": {"errors": 50}}, set()),
        (False, {"ads": {"errors": 50}}, {"front"}),
        (True, {}, {"front", "shop", "db"}),
        (True, {"shop": {"refused": 50}}, {"front", "shop", "db"}),
        (True, {"db": {"refused": 50}}, {"db"}),
        (True, {"db": {"protocol": "tcp"}}, {"db"}),
    ],
)
def test_a_change_of_the_database(only_denies, after, excused):
    graph = call_graph(after)
    scope = graph.with_dependents(Scope(hosts=("db",), only_denies=only_denies))
    assert scope.dependents == ("front", "shop")
    assert graph.excused_services(scope, {"db", *scope.dependents}, CHANGED_AT, CHANGED_AT + 5, 5) == excused


@pytest.mark.parametrize(
    ("only_denies", "fields", "excused"),
    [(False, {"ads": {"errors": 20}}, set()), (True, {"db": {"refused": 20}}, {"shop", "front"})],
)
def test_earlier_failures_explain_nothing(only_denies, fields, excused):
    graph = call_graph(fields, before=fields)
    scope = graph.with_dependents(Scope(hosts=("db",), only_denies=only_denies))
    assert graph.excused_services(scope, scope.dependents, CHANGED_AT, CHANGED_AT + 5, 5) == excused


@pytest.mark.parametrize(("secure", "excused"), [(True, {"db", "shop"}), (False, set())])
def test_strict_causes_no_failure_over_mutual_tls(secure, excused):
    graph = call_graph({"db": {"errors": 50, "secure": secure}})
    scope = graph.with_dependents(Scope(hosts=("db",), only_denies=True, changes_mtls=True))
    assert graph.excused_services(scope, {"db", "shop"}, CHANGED_AT, CHANGED_AT + 5, 5) == excused


@pytest.mark.parametrize(("changes_mtls", "failing"), [(False, "db"), (True, "shop")])
def test_plain_calls_count_only_where_a_change_requires_mutual_tls(changes_mtls, failing):
    graph = call_graph({failing: {"errors": 50}})
    scope = graph.with_dependents(Scope(hosts=("db",), only_denies=True, changes_mtls=changes_mtls))
    assert graph.excused_services(scope, {"db", "shop"}, CHANGED_AT, CHANGED_AT + 5, 5) == {"db", "shop"}


def test_a_workload_without_a_service_is_known_by_its_id():
    graph = call_graph({"db": {"refused": 50}})
    accounts = {"a/shop": graph.accounts["a/shop"], "a/front": {"a/shop": ()}}
    graph = CallGraph(accounts, {"a/shop": GraphNode("a/shop", "shop", "a", "sidecar")})
    scope = graph.with_dependents(Scope(hosts=("db",), only_denies=True))
    assert scope.dependents == ("a/shop",)
    assert graph.excused_services(scope, scope.dependents, CHANGED_AT, CHANGED_AT + 5, 5) == set()


def test_refused_calls_without_a_route_are_not_those_of_the_change():
    graph = call_graph({"": {"refused": 50}})
    scope = Scope(hosts=("ads",), only_denies=True)
    assert graph.excused_services(scope, {"blog"}, CHANGED_AT, CHANGED_AT + 5, 5) == {"blog"}


def test_two_failures_elsewhere_explain_nothing():
    graph = call_graph({"ads": {"requests": 2, "errors": 2}})
    scope = graph.with_dependents(Scope(hosts=("db",)))
    assert graph.excused_services(scope, scope.dependents, CHANGED_AT, CHANGED_AT + 5, 5) == set()
