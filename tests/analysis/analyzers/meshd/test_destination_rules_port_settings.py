"""What a port loses by having settings of its own."""

from __future__ import annotations

import pytest

from meshd.analysis.analyzers.meshd.destination_rules import not_inherited
from tests.analysis.analyzers.meshd.cases import lines, rule

PORT = "portLevelSettings: [{port: {number: 80}, tls: {mode: SIMPLE}%s}]"
OUTLIERS = "outlierDetection: {}"
POOL = "connectionPool: {tcp: {maxConnections: 1}}"


def test_what_is_lost_is_named() -> None:
    [line] = lines(not_inherited, rule(f"{{host: a, trafficPolicy: {{{POOL}, {OUTLIERS}, {PORT % ''}}}}}"))
    assert "port 80 does not use the connectionPool and the outlierDetection of the other ports" in line
    subset = f"subsets: [{{name: v1, trafficPolicy: {{{PORT % f', {POOL}'}}}}}]"
    [line] = lines(not_inherited, rule(f"{{host: a, trafficPolicy: {{{POOL}, {OUTLIERS}}}, {subset}}}"))
    assert "does not use the outlierDetection of" in line


@pytest.mark.parametrize(
    "policy", [PORT % "", f"{OUTLIERS}, {PORT % f', {OUTLIERS}'}", f"loadBalancer: {{simple: RANDOM}}, {PORT % ''}"]
)
def test_nothing_is_lost(policy: str) -> None:
    assert lines(not_inherited, rule(f"{{host: a, trafficPolicy: {{{policy}}}}}")) == []
