"""Validation of Rollouts, and their label."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.features.rollouts.kinds import rollout_of_label
from tests.support.builders.documents import problem_lines
from tests.support.builders.resources import document


@pytest.mark.parametrize(
    "spec", ["", "service: shop, stable: v1", "steps: [1, 99, 100], stepDuration: 1h, maxErrorIncrease: 0"]
)
def test_valid_rollouts(spec):
    assert problem_lines(document("Rollout", f"{{{spec}}}")) == []


@pytest.mark.parametrize(
    "spec",
    [
        *(f"steps: {each}" for each in ("[]", "[100]", "[0, 50]", "[50, 25]", "[50, 50]", "[50, 101]")),
        "stepDuration: 0s",
        "maxErrorIncrease: -1",
        "maxLatencyFactor: 1",
        "service: '*.example.com'",
    ],
)
def test_invalid_rollouts(spec):
    (line,) = problem_lines(document("Rollout", f"{{{spec}}}"))
    assert spec.partition(":")[0] in line


def test_the_label():
    assert [rollout_of_label(each, "shop").stepDuration for each in ("true", "Yes", "30s")] == [60, 60, 30]
    assert rollout_of_label("false", "shop") is None
    with pytest.raises(ConfigError, match="invalid value"):
        rollout_of_label("30", "shop")
