"""Which command of an operator fits which state of a Rollout."""

from __future__ import annotations

from itertools import product

import attrs
import pytest

from meshd.control.instances.builds import Build
from meshd.errors import ConfigError
from meshd.features.rollouts.releases.commands import apply_request
from meshd.features.rollouts.releases.intent import Deployed, Intent
from meshd.features.rollouts.releases.progress import DELIVERY_TIME, Progress
from meshd.features.rollouts.releases.states import Comparing, Failed, Promoted, Returning, Stable, Unjudged
from meshd.protocol.messages.rollouts import (
    ABORT,
    BY_DEPLOY,
    BY_OPERATOR,
    DEPLOY,
    PROMOTE,
    RETRY,
    START,
    RolloutRequest,
)

NOW = 9
BUILDS = tuple(Build(name, name, owner="shop", version=name, was_stable=name == "v0") for name in ("v0", "v1", "v2"))
UNDECIDED = Progress("shop", "default", builds=BUILDS)
STABLE = UNDECIDED.with_stable("v1", 0)
HELD = STABLE.hold("v2", 0)
COMPARING = STABLE.begin("v2", 0)
FAILED = COMPARING.fail("errors", "it fails", 0)
ABORTED = COMPARING.abort("v2", "anna has aborted the release", 0)
UNDONE = attrs.evolve(FAILED, intents=(Intent("shop", ("v1", "v1"), 1, version="v1"),))


def command(progress, action, version=None, ready="v1 v2", **fields):
    request = RolloutRequest(action, "shop", version=version, **fields)
    return apply_request(progress, request, "anna", ready=ready.split(), now=NOW)


@pytest.mark.parametrize(
    ("progress", "action", "version", "ready", "message"),
    [
        (STABLE, ABORT, None, "", "no release is in progress"),
        (COMPARING, ABORT, "v3", "", "no release of v3 is in progress"),
        (COMPARING, START, None, "", "no release is held"),
        (HELD, START, "v3", "", "no release of v3 is held"),
        (STABLE, PROMOTE, None, "v1", "name the version"),
        (STABLE, PROMOTE, None, "v2 v3", "name the version"),
        (COMPARING, PROMOTE, None, "v1", "v2 has no ready instance.*ready now: v1"),
        (STABLE, DEPLOY, None, "", "a known build"),
        (STABLE, DEPLOY, "v3", "", "a known build"),
        (COMPARING, RETRY, None, "v2", "no release has failed"),
        (UNDECIDED, RETRY, "v2", "v2", "not known yet"),
        (STABLE, RETRY, "v1", "v1", "v1 is the stable version"),
        (STABLE, RETRY, "v2", "", "ready now: none"),
        (ABORTED, ABORT, None, "v2", "no release is in progress"),
        (UNDONE, RETRY, None, "v2", "no longer has the template of v2"),
    ],
)
def test_a_command_that_does_not_fit_is_refused(progress, action, version, ready, message):
    with pytest.raises(ConfigError, match=message):
        command(progress, action, version, ready)


@pytest.mark.parametrize(
    ("progress", "action", "version", "state"),
    [
        (HELD, START, "v2", Comparing("v2", NOW)),
        (HELD, ABORT, None, Failed("v2", BY_OPERATOR, "anna has aborted the release")),
        (STABLE.with_state(Unjudged()), PROMOTE, None, Promoted(BY_OPERATOR, "anna has promoted it")),
        (COMPARING, DEPLOY, "v1", Stable()),
        (STABLE, DEPLOY, "v0", Returning("v0")),
        (FAILED, DEPLOY, "v2", FAILED.state),
        (FAILED, ABORT, None, ABORTED.state),
        (ABORTED, RETRY, None, Comparing("v2", NOW, counts_from=DELIVERY_TIME)),
        (ABORTED.enter(Stable(), 0), RETRY, None, Comparing("v2", NOW)),
        (HELD.withdraw(0), START, None, Comparing("v2", NOW)),
    ],
)
def test_the_state_after_a_command(progress, action, version, state):
    assert command(progress, action, version).state == state


def test_an_abort_records_its_reason():
    assert command(HELD, ABORT, reason="too slow").reason == "anna has aborted the release: too slow"


def test_only_the_abort_of_an_operator_blocks_a_version():
    assert command(COMPARING, ABORT, reason="too slow").aborted_versions == ("v2",)
    assert command(COMPARING, ABORT, reason=f"{BY_DEPLOY}, web-2 has exited").aborted_versions == ()


def test_the_deploy_command_ends_neither_an_abort_nor_a_hold():
    with pytest.raises(ConfigError, match="v2 was aborted"):
        command(ABORTED, RETRY, "v2", reason=BY_DEPLOY)
    timed_out = command(HELD, ABORT, reason=BY_DEPLOY)
    assert timed_out.held_versions == ("v2",)
    for progress in (timed_out, FAILED):
        assert command(progress, RETRY, "v2", reason=BY_DEPLOY).new_versions(["v2"]) == {"v2"}


@pytest.mark.parametrize("progress", [FAILED, ABORTED])
def test_a_retry_without_an_instance_allows_the_next_deployment(progress):
    assert command(progress, RETRY, ready="v1").new_versions(["v2"]) == {"v2"}


def test_a_deployment_records_a_valid_number_of_instances():
    assert command(STABLE, DEPLOY, "v2", replicas=3).deployed == Deployed("v2", 3)
    with pytest.raises(ConfigError, match="number of instances"):
        command(STABLE, DEPLOY, "v2", replicas=-1)


@pytest.mark.parametrize(("version", "ready"), [("v2", "v1 v2"), (None, "v2")])
def test_the_named_or_only_version_is_promoted(version, ready):
    assert command(STABLE, PROMOTE, version, ready).stable == "v2"


@pytest.mark.slow
def test_a_repeated_command_changes_nothing():
    """In each state that up to two commands can reach, with any instances."""
    versions = (None, "v1", "v2", "v3")
    requests = [
        RolloutRequest(each, "shop", version=one) for each in (START, PROMOTE, ABORT, RETRY) for one in versions
    ]

    def after(progress, request, ready, now):
        try:
            return apply_request(progress, request, "anna", ready=ready, now=now)
        except ConfigError:
            return progress

    states = [STABLE, HELD, COMPARING, FAILED, STABLE.with_state(Unjudged()), ABORTED.begin("v3", 0)]
    states += [after(state, request, versions[1:], 1) for state in states for request in requests]
    for state in {repr(each): each for each in states}.values():
        for request, ready in product(requests, (versions[1:], ("v1", "v2"), ("v1",), ("v2",))):
            once = after(state, request, ready, NOW)
            assert after(once, request, ready, NOW + 1) == once, (state.summary, state.inactive, request, ready)
