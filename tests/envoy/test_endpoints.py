"""Workloads that clients call by their own names."""

from __future__ import annotations

import re

import pytest

from meshd.envoy.clusters import cluster
from meshd.envoy.context import EnvoySockets
from meshd.envoy.endpoints import load_assignment, request_filters, workload_host_regex, workload_metadata_match
from meshd.protocol.snapshot.cluster import Cluster, Endpoint, EndpointGroup

SERVICES = ("db.default.svc.cluster.local", "a.a.svc.cluster.local")


@pytest.mark.parametrize(
    ("called", "workload"),
    [
        ("db-0.db", "db-0"),
        ("db-0.db.default:5432", "db-0"),
        ("db-0.db.default.svc.cluster.local.", "db-0"),
        ("db", ""),
        ("db.default.svc", ""),
        ("a.a", ""),
        ("a.a.a", "a"),
        ("x.db-0.db", ""),
        ("db-0.dbs", ""),
        ("10.0.0.1:80", ""),
    ],
)
def test_the_workload_that_is_called(called: str, workload: str) -> None:
    found = re.match(workload_host_regex(SERVICES), called)
    assert found is not None
    assert (found[1] or "", found.end()) == (workload, len(called))


def test_each_endpoint_is_a_subset() -> None:
    given = Cluster("a", service=SERVICES[0], headless=True)
    group = EndpointGroup("a", (Endpoint("10.0.0.1", 80, hostname="db-0"),))
    (found,) = load_assignment(given, group)["endpoints"][0]["lb_endpoints"]
    assert found["metadata"]["filter_metadata"] == {"envoy.lb": {"workload": "db-0", "address": "10.0.0.1"}}
    assert "lb_subset_config" in cluster(given, group, EnvoySockets("/run"), pytest.fail)
    assert workload_metadata_match(given, "10.0.0.1")
    assert len(request_filters([given, Cluster("b")])) == 1


def test_other_services_know_nothing_of_it() -> None:
    given = Cluster("a", service="a.b")
    assert (workload_metadata_match(given, "10.0.0.1"), request_filters([given])) == ({}, [])
    assert "lb_subset_config" not in cluster(given, None, EnvoySockets("/run"), pytest.fail)
