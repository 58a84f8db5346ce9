"""``meshd rollout status --wait`` ends with the verdict of the right release."""

from __future__ import annotations

import math

import attrs
import pytest

from meshd.errors import MeshdError, StartError
from meshd.features.rollouts.cli.command import wait_for_verdict
from meshd.protocol.messages.rollouts import InactiveVersion, RolloutRow, RunningBuild
from meshd.unknown import Unknown, UnknownResult

OLD = RolloutRow("shop", "default", "shop.default.svc.cluster.local", "promoted", "v1 was promoted", "v1")
RUNNING = attrs.evolve(OLD, phase="progressing", canary="v2", percent=10, since=1.0)
PROMOTED = attrs.evolve(OLD, stable="v2", since=2.0)
FAILED = attrs.evolve(OLD, phase="failed", canary="v2", inactive=(InactiveVersion("v2", "it failed", True),))
REPLACED = attrs.evolve(RUNNING, canary="v3", inactive=(InactiveVersion("v2", "v3 has replaced it"),))
UNJUDGED = attrs.evolve(OLD, phase="unjudged", stable="v2", message="v2 was not evaluated")
HELD = attrs.evolve(OLD, phase="held", canary="v2")
UNREADY = attrs.evolve(OLD, unready=("v2",))
DOWN = StartError("the control plane does not respond")


def wait(states, version=None, timeout=math.inf):
    """Each state lasts for a second, and the last one stays."""
    slept = []

    def fetch():
        state = states[min(len(slept), len(states) - 1)]
        if isinstance(state, Exception):
            raise state
        return state

    return wait_for_verdict(fetch, version, timeout, lambda: len(slept), slept.append)[1]


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize(
    ("states", "version", "problem"),
    [
        ([RUNNING, PROMOTED], None, ""),
        ([RUNNING, DOWN, DOWN, PROMOTED], None, ""),
        ([OLD] * 20 + [RUNNING, FAILED], None, "v2 gets no requests: it failed"),
        ([OLD] * 200 + [RUNNING, FAILED], "v2", "v2 gets no requests: it failed"),
        ([RUNNING, REPLACED], None, "v2 gets no requests: v3 has replaced it"),
        ([FAILED], None, "v2 gets no requests: it failed"),
        ([OLD], None, ""),
        ([UNREADY] * 99 + [attrs.evolve(UNREADY, inactive=FAILED.inactive)], None, "v2 gets no requests: it failed"),
        ([UNREADY] + [OLD] * 99 + [FAILED], None, "v2 gets no requests: it failed"),
        ([UNREADY] * 99 + [RUNNING, PROMOTED], None, ""),
        ([HELD, REPLACED], None, "v2 gets no requests: v3 has replaced it"),
        ([UNJUDGED, attrs.evolve(UNJUDGED, cause="serving")], "v2", ""),
        ([UNJUDGED, attrs.evolve(UNJUDGED, cause="errors")], "v2", "v2 was not evaluated"),
        ([MeshdError("there is no Rollout"), OLD, PROMOTED], "v2", ""),
    ],
)
def test_the_verdict(states, version, problem):
    assert wait(states, version) == problem


@pytest.mark.parametrize("state", [OLD, HELD, RUNNING, UNJUDGED])
def test_the_end_of_the_time_is_no_success(state):
    problem = wait([state], "v2", 5)
    assert "did not finish within 5 s" in str(problem)
    assert isinstance(problem, Unknown) == (state is not OLD)


def test_the_last_verdict_does_not_count_for_an_update_without_a_pod():
    pending = attrs.evolve(OLD, pending=("shop",))
    assert wait([pending]).endswith("waiting for a new pod of the Deployment shop")
    assert wait([pending] * 99 + [UNREADY, RUNNING, FAILED]) == "v2 gets no requests: it failed"
    assert wait([pending] * 99 + [OLD]) == ""


def test_a_version_that_has_not_started_is_named():
    assert wait([OLD], "v22", 5).endswith("waiting for the release of v22 to begin")


@pytest.mark.parametrize("states", [[DOWN], [RUNNING, DOWN]])
def test_a_lost_control_plane_is_an_error(states):
    with pytest.raises(StartError) as raised:
        wait(states)
    assert isinstance(raised.value, UnknownResult) == (RUNNING in states)


@pytest.mark.parametrize("state", [OLD, UNJUDGED])
def test_the_wait_has_a_limit_only_outside_a_release(state):
    assert "did not finish within 600 s" in str(wait([state], "v2"))
    assert wait([RUNNING] * 700 + [state, PROMOTED], "v2") == ""


@pytest.mark.parametrize(("phase", "cause"), [("stable", ""), ("stable", "returned"), ("promoted", "operator")])
def test_the_first_calls_of_a_version_without_a_verdict_must_not_fail(phase, cause):
    stable = attrs.evolve(PROMOTED, phase=phase, cause=cause)
    failing = attrs.evolve(stable, failing="all failed")
    assert wait([OLD] * 20 + [stable] * 10 + [failing], "v2") == "v2 is the stable version, but all failed"
    assert wait([failing] * 10 + [stable], "v2") == wait([stable], "v2", 5) == ""


@pytest.mark.parametrize("state", [PROMOTED, UNJUDGED, attrs.evolve(UNJUDGED, cause="serving")])
def test_calls_that_fail_are_no_success(state):
    assert "all failed" in wait([attrs.evolve(state, failing="all failed")], timeout=20)


def test_a_return_may_begin_after_the_command():
    before = attrs.evolve(PROMOTED, inactive=(InactiveVersion("v1", "it was stable before v2"),))
    assert wait([before] * 20 + [OLD], "v1") == ""
    assert "it was stable before v2" in wait([before], "v1")


def test_a_release_that_cannot_be_judged_has_a_limit():
    assert "did not finish" in str(wait([attrs.evolve(RUNNING, blind="no sidecar")] * 700 + [PROMOTED], "v2"))


def test_a_label_means_its_newest_build():
    builds = (RunningBuild("a", "v1", "v1"), RunningBuild("b", "v2", "v1"))
    assert wait([attrs.evolve(RUNNING, builds=builds), FAILED], "v1") == "v2 gets no requests: it failed"
