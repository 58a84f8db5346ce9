"""The decisions for states that test_release.py does not reach."""

import attrs
import pytest

from meshd.features.rollouts.deploy.steps import (
    Attempt,
    Failure,
    Observation,
    Success,
    Wait,
    decide,
    deploy_request,
    may_remove_new,
)
from meshd.protocol.messages.rollouts import InactiveVersion, RolloutRequest, RolloutRow, RunningBuild
from tests.support.fakes.deployments import HOST, replica, sidecar_of

OLD = replica()
NEW = replica("shop-web-2", "v2", created=100)
ATTEMPT = Attempt(restarts={NEW.id: 0}, since=100)
FAILED = InactiveVersion("v2", "errors", failed=True)


def observe(new=(NEW,), old=(OLD,), unready=(), phase="stable", **fields):
    builds = (RunningBuild("v1", "v1"), RunningBuild("v2", "v2"))
    row = RolloutRow("web", "shop", HOST, phase, "", **{"stable": "v1", "builds": builds} | fields)
    return Observation(new, old, row, tuple(sidecar_of(each, is_ready=each not in unready) for each in (*new, *old)))


def with_health(health):
    return attrs.evolve(NEW, container=attrs.evolve(NEW.container, health=health))


@pytest.mark.parametrize(
    ("state", "step"),
    [
        ({"stable": "v2"}, Success),
        ({"stable": "v2", "unready": [NEW]}, Wait),
        ({"stable": "v2", "new": (with_health("starting"),)}, Wait),
        ({"new": (with_health("unhealthy"),)}, Failure),
        ({"new": (attrs.evolve(NEW, state="restarting", restarts=1),)}, Wait),
        ({"new": (attrs.evolve(NEW, restarts=3),)}, Failure),
        ({"new": ()}, Failure),
        ({"phase": "held", "canary": "v2"}, Wait),
        ({"phase": "unjudged", "stable": "v2"}, Wait),
        ({"phase": "unjudged", "stable": "v2", "cause": "serving"}, Success),
        ({"phase": "unjudged", "stable": "v2", "cause": "errors", "old": ()}, Failure),
        ({"inactive": (FAILED,), "old": ()}, Failure),
        ({"phase": "undecided", "stable": None}, RolloutRequest),
    ],
)
def test_the_next_step(state, step):
    assert type(decide(observe(**state), ATTEMPT)) is step


@pytest.mark.parametrize(
    ("since", "was_absent", "step"), [(101, False, Failure), (99, False, RolloutRequest), (101, True, RolloutRequest)]
)
def test_only_a_verdict_about_the_calls_of_these_containers_counts(since, was_absent, step):
    inactive = (attrs.evolve(FAILED, standby=was_absent),)
    observation = observe(phase="failed", canary="v2", since=since, inactive=inactive)
    assert type(decide(observation, ATTEMPT)) is step
    assert type(decide(observation, attrs.evolve(ATTEMPT, has_begun=True))) is Failure


def test_an_aborted_version_is_not_retried():
    inactive = (attrs.evolve(FAILED, aborted=True),)
    step = decide(observe(phase="failed", canary="v2", since=99, inactive=inactive), ATTEMPT)
    assert "first run `meshd rollout retry web -n shop --version v2`" in step.reason


def test_an_unchanged_service_does_not_end_the_release_of_another_machine():
    assert deploy_request(observe(), [OLD]).version == "v1"
    assert deploy_request(observe(phase="progressing", canary="v2"), [OLD]) is None


def test_the_sidecar_of_another_container_with_this_name_does_not_count():
    observation = attrs.evolve(observe(stable="v2"), sidecars=(attrs.evolve(sidecar_of(NEW), created=50),))
    assert type(decide(observation, ATTEMPT)) is Wait


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        ({}, True),
        ({"unready": [OLD, NEW]}, True),
        ({"unready": [OLD]}, False),
        ({"stable": "v2"}, False),
        ({"old": (), "unready": [NEW]}, False),
    ],
)
def test_the_last_containers_that_serve_stay(state, expected):
    assert may_remove_new(observe(**state)) is expected
