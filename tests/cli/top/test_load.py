"""What all callers of a workload get of it."""

from __future__ import annotations

from meshd.cli.top.screen import Ranking, page_lines
from tests.cli.graphs import RATINGS, SLOW, edge, graph, workload


def test_own_time_is_marked_if_it_includes_the_wait_for_a_database() -> None:
    database = workload("mongodb-v1")
    # The connections of a pool are not new.
    mesh = graph(*SLOW.edges, edge(RATINGS, database, 0.0, rate=0.0, protocol="tcp"), nodes=(database,))
    lines = page_lines(mesh, Ranking.of(mesh, (), "time"), 80)
    assert [line.split()[0] for line in lines if "*" in line] == ["ratings-v1", "*"]
    assert len(page_lines(mesh, Ranking.of(mesh, (), "time"), 80, 8)) == 8
    assert "*" not in "".join(page_lines(SLOW, Ranking.of(SLOW, (), "time"), 80))
