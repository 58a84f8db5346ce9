"""The findings about a Rollout in its row."""

from __future__ import annotations

from meshd.config.model.findings import problem_finding
from meshd.features.rollouts.analyzers.deployments import CANNOT_HOLD
from meshd.features.rollouts.cli.command import _print_row
from meshd.features.rollouts.control import rows_with_findings
from meshd.protocol.messages.rollouts import RolloutRow
from tests.support.builders.documents import documents
from tests.support.builders.resources import resource


def test_the_status_has_the_error_of_a_rollout_that_cannot_hold(capsys):
    (document,) = documents(resource("Rollout", "shop", "{}"))
    finding = problem_finding(CANNOT_HOLD.problem(("spec",), "the pods have no sidecar"), document)
    rows = [RolloutRow(name, "default", name, "stable", "v1 is stable") for name in ("shop", "other")]
    for row in rows_with_findings(rows, [finding, finding]):
        _print_row(row, "table")
    (line,) = capsys.readouterr().err.splitlines()
    assert "error: shop: " in line
    assert line.endswith("the pods have no sidecar")
