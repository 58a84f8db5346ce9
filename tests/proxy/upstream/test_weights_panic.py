"""When all hosts are asked: Envoy's rule, per priority."""

from __future__ import annotations

import pytest

from meshd.protocol.snapshot.cluster import Cluster, OutlierDetection
from meshd.proxy.upstream.weights import panics


@pytest.mark.parametrize(
    ("threshold", "priorities", "expected"),
    [
        (0, [(0, 4)], [False]),
        (50, [(2, 4)], [False]),
        (50, [(1, 4)], [True]),
        (50, [(0, 0)], [True]),
        # 3 of 4 can take all of the load.
        (100, [(3, 4)], [False]),
        (100, [(7, 10)], [True]),
        # A second priority that takes what the first cannot.
        (50, [(1, 4), (4, 4)], [False, False]),
        (50, [(1, 4), (1, 4)], [True, True]),
        (50, [(1, 4), (2, 4)], [False, False]),
        (50, [(0, 4), (2, 4)], [True, False]),
    ],
)
def test_panic(threshold: int, priorities: list[tuple[int, int]], expected: list[bool]) -> None:
    cluster = Cluster("c", outlier_detection=OutlierDetection(min_health_percent=threshold))
    assert list(panics(priorities, cluster)) == expected
    assert not any(panics(priorities, Cluster("c")))
