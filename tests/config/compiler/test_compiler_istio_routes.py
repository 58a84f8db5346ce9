"""Istio's own cases about a sidecar's routes: for each host of one route table, exactly these clusters."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from meshd.config.model.proxy import ProxyAttributes
from meshd.protocol.snapshot.route import Forward
from tests.support.builders.compiled import compiled
from tests.support.builders.corpus import corpus_cases, expectations


def cases() -> list[Any]:
    return expectations("simulation")["sidecar_routes"]["cases"]


@corpus_cases("case", cases, ids=lambda case: f"{case['variant']}: {case['name']}, seen from {case['proxyNamespace']}")
def test_istios_sidecar_routes(case: Any) -> None:
    known = expectations("simulation")["sidecar_routes"]["knownServices"]
    text = "---\n".join([known, *(yaml.safe_dump(each) for each in case["docs"])])
    snapshot = compiled(text, ProxyAttributes(namespace=case["proxyNamespace"]))
    tables = [table for table in snapshot.route_tables if table.name == case["routeName"]]
    if case["expected"] is None:
        assert not tables
        return
    (table,) = tables
    hosts = {host.name.rpartition(":")[0]: host for host in table.virtual_hosts}
    for name, clusters in case["expected"].items():
        if clusters is None:
            assert name not in hosts
            continue
        actions = [route.action for route in hosts[name].routes]
        assert [
            each.cluster for action in actions if isinstance(action, Forward) for each in action.clusters
        ] == clusters


@pytest.mark.corpus
def test_there_are_cases() -> None:
    variants = {case["variant"] for case in expectations("simulation")["sidecar_routes"]["cases"]}
    assert variants == {"virtualservice", "httproute"}
