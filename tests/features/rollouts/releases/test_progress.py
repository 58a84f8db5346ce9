"""What the stored state of a Rollout remembers from one release to the next."""

from __future__ import annotations

import attrs
import pytest

from meshd.control.guards.verdict import Sample
from meshd.control.instances.builds import Build
from meshd.errors import ConfigError
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.commands import apply_request
from meshd.features.rollouts.releases.evidence import Evidence, Samples
from meshd.features.rollouts.releases.facts import Facts
from meshd.features.rollouts.releases.intent import Deployed
from meshd.features.rollouts.releases.progress import NO_INSTANCE, Progress
from meshd.features.rollouts.releases.rollout import decide
from meshd.features.rollouts.releases.shares import canary_percent
from meshd.features.rollouts.releases.states import (
    Comparing,
    Confirming,
    Failed,
    Promoted,
    Replacing,
    Returning,
    Stable,
    Undecided,
    Unjudged,
)
from meshd.protocol.messages.rollouts import ERRORS, RolloutRequest
from tests.features.rollouts.releases.examples import BOTH, RELEASE, STABLE, comparing, deployed, evidence_of

QUICK = Rollout(steps=(10, 50), stepDuration=10)
HELD = STABLE.hold("v2", 0)
THREE = {"v1": 1, "v2": 1, "v3": 1}


def decided(progress, **facts):
    return decide(QUICK, progress, attrs.evolve(BOTH, **facts), 0).progress


def test_the_summary_has_the_shares_that_are_in_force():
    assert comparing(percent=10).summary == "v2 gets 10% of the requests, and v1 the others"
    assert comparing(percent=100).summary == "v2 gets 100% of the requests"
    assert STABLE.with_state(Replacing("v0", "v1", 0, Stable(), 25)).summary.endswith(
        "v1 is replacing v0, and gets 25%"
    )


def test_a_version_is_remembered_with_its_last_reason():
    progress = STABLE.without_traffic("v0", "a").without_traffic("v0", "b")
    assert [(each.version, each.reason) for each in progress.inactive] == [("v0", "b")]


def test_a_version_that_was_only_replaced_may_serve_again():
    assert RELEASE.begin("v3", 0).inactive[-1].standby
    assert decided(STABLE, ready=THREE).inactive[-1].standby


@pytest.mark.parametrize(
    ("progress", "action", "version", "ready", "message"),
    [
        (STABLE, "promote", None, ["v2", "v3"], "name the version"),
        (STABLE, "promote", None, [], "ready now: none"),
        (Progress("shop", "default"), "retry", "v2", ["v2"], "not known yet"),
    ],
)
def test_a_command_does_not_guess(progress, action, version, ready, message):
    with pytest.raises(ConfigError, match=message):
        apply_request(progress, RolloutRequest(action, "shop", version=version), "anna", ready=ready, now=0)


@pytest.mark.parametrize("ready", [{"v1": 1}, {"v2": 1}])
@pytest.mark.parametrize(("percent", "expected"), [(0, 10), (30, 30)])
def test_the_share_stays_while_a_version_is_absent(ready, percent, expected):
    assert canary_percent(QUICK, RELEASE, comparing(percent=percent).state, Facts(ready)) == expected


@pytest.mark.parametrize(("lower", "higher"), [("v9", "v10"), ("v2", "v03"), ("alpha", "beta")])
def test_the_highest_new_version_is_released(lower, higher):
    assert decided(STABLE, ready={"v1": 1, lower: 1, higher: 1}).canary == higher


def test_a_third_version_keeps_the_capacity_of_the_release():
    assert decided(comparing(capacity=4), ready=THREE, peak=1).state.capacity == 4


def test_a_repair_that_has_gone_does_not_become_stable():
    evidence = evidence_of((Sample(50, 50), Sample(50)))
    assert decided(RELEASE, ready={"v1": 1, "v3": 1}, evidence=evidence).stable == "v1"


@pytest.mark.parametrize(
    ("progress", "recent", "is_usual"),
    [
        (STABLE, Sample(50), True),
        (STABLE, Sample(50, redirected=50), True),
        (STABLE, Sample(50, 25), False),
        (RELEASE, Sample(50), False),
    ],
)
def test_the_usual_calls_are_those_of_a_working_stable_version(progress, recent, is_usual):
    assert (decided(progress, ready=THREE, recent=recent).usual == recent) == is_usual


@pytest.mark.parametrize(
    ("usual", "ready", "state"),
    [(Sample(50), BOTH.ready, "progressing"), (Sample(), BOTH.ready, "stable"), (Sample(50), {"v2": 1}, "stable")],
)
def test_a_stable_version_without_successes_is_compared_again_if_it_runs_and_has_worked(usual, ready, state):
    progress = attrs.evolve(STABLE.without_traffic("v2", ""), usual=usual)
    assert decided(progress, ready=ready, unsuccessful=100).phase == state


@pytest.mark.parametrize(("overloaded_at", "state"), [(0, Confirming), (1, Comparing)])
def test_a_repair_that_was_overloaded_does_not_get_all_requests_again_at_once(overloaded_at, state):
    progress = comparing(overloaded_at=overloaded_at)
    assert isinstance(decided(progress, evidence=evidence_of((Sample(50, 50), Sample(50)))).state, state)


def test_redirects_do_not_confirm_a_service_that_has_served_pages():
    redirects = Sample(100, redirected=100)
    progress = attrs.evolve(RELEASE.with_state(Confirming("v2", 0, "", redirects)), usual=Sample(100))
    assert isinstance(decided(progress, now=60, recent=redirects).state, Confirming)


def test_only_a_held_or_failed_version_is_the_last_choice():
    assert HELD.split.failed == RELEASE.fail(ERRORS, "", 0).split.failed == ("v2",)
    assert RELEASE.split.failed == ()


def test_a_rollback_for_a_broken_route_needs_no_proof_that_the_stable_version_is_better():
    broken = {"POST /cart": Samples(Sample(1000), Sample(5, 5))}
    evidence = Evidence().add(broken, is_warm=False)
    by_chance = evidence_of((Sample(3, rejected=3), Sample(3))).all_calls
    assert isinstance(decided(RELEASE, evidence=attrs.evolve(evidence, all_calls=by_chance)).state, Failed)


def test_more_good_calls_excuse_failures_in_the_last_step_only_for_a_repair():
    progress = RELEASE.with_state(Confirming("v2", 0, "", Sample(1000, rejected=800)))
    assert isinstance(decided(progress, evidence=evidence_of((Sample(), Sample(1000, 300)))).state, Comparing)


def test_a_retry_ignores_late_reports_only_after_a_failure():
    request = RolloutRequest("retry", "shop", version="v2")
    states = (STABLE, RELEASE.fail(ERRORS, "", 0))
    assert [apply_request(each, request, "anna", ready=THREE, now=0).state.counts_from > 0 for each in states] == [
        False,
        True,
    ]


@pytest.mark.parametrize(("reason", "ending"), [("", "the release"), ("no verdict", "the release: no verdict")])
def test_an_abort_keeps_its_reason(reason, ending):
    request = RolloutRequest("abort", "shop", reason=reason)
    assert apply_request(RELEASE, request, "anna", ready=THREE, now=0).reason == f"anna has aborted {ending}"


def build(version, **fields):
    return Build(**{"label": "", "id": f"id-{version}", "owner": "shop", "version": version, **fields})


def test_a_label_is_the_version_unless_builds_are_known():
    assert STABLE.versions == {"v1"}
    assert STABLE.version_of(("v2", "id")) == "v2"
    assert attrs.evolve(STABLE, builds=(build("v1"),)).version_of(("v2", "")) == "v2"


def test_a_build_that_is_deployed_again_does_not_end_the_release_of_another():
    progress = RELEASE.without_traffic("v0", "")
    assert progress.without_traffic("v3", "").want("v3", 0) == progress


@pytest.mark.parametrize(
    ("last", "stable"),
    [(build("v3"), "v1"), (build("v4"), None), (build("v3", owner="other"), None), (build("v3", id=""), None)],
)
def test_the_oldest_build_is_stable_only_if_the_others_replace_it(last, stable):
    progress = Progress("shop", "default", builds=(build("gone"), build("v1"), build("v2"), last))
    assert decided(progress, ready=THREE).stable == stable


@pytest.mark.parametrize(("has_labels", "canary"), [(False, "v2"), (True, "v3")])
def test_the_latest_build_or_the_highest_label_is_released(has_labels, canary):
    builds = tuple(build(each, label=each if has_labels else "") for each in ("v1", "v3", "v2"))
    assert decided(attrs.evolve(STABLE, builds=builds), ready=THREE).canary == canary


@pytest.mark.parametrize(
    ("state", "summary"),
    [
        (Undecided(), "the stable version is not known yet"),
        (Replacing("v0", "v1", 0, Promoted("", "why"), 100), "v1 was promoted: why"),
        (Failed("v2", "", "why"), "v2 was rolled back to v1: why"),
        (Unjudged("", "why"), "v1 has replaced the stable version, and was not evaluated: why"),
        (Stable("", "why"), "v1 is stable again: why"),
    ],
)
def test_the_summary_has_the_result(state, summary):
    assert STABLE.with_state(state).summary == summary


def test_only_the_split_of_a_release_has_its_start():
    assert (STABLE.split.release, STABLE.begin("v2", 5).split.release) == ("", "5.000")


def test_a_deployment_wants_and_holds_only_its_present_version():
    progress = deployed(STABLE)
    assert progress.new_versions({"v0", "v2"}) == set(filter(progress.is_wanted, ("v0", "v2"))) == {"v2"}
    assert not deployed(STABLE, replicas=0).is_wanted("v2")
    assert progress.intents_for("v3") == progress.held_updates("v0") == []
    assert not deployed(STABLE, can_hold=False).held_updates("v2")


def test_a_deployment_does_not_decide_for_another_cluster():
    progress = deployed(STABLE)
    assert (progress.is_unwanted("v0"), progress.wanted_replicas("v0", "v2")) == (True, 4)
    progress = attrs.evolve(progress, builds=(*progress.builds, attrs.evolve(progress.builds[0], place="east")))
    assert (progress.is_unwanted("v0"), progress.wanted_replicas("v0", "v2")) == (False, 0)


def test_the_replicas_of_a_command_apply_only_to_its_version():
    progress = attrs.evolve(STABLE, deployed=Deployed("v2", 3))
    assert [progress.wanted_replicas("v1", version) for version in ("v2", "v3")] == [3, 0]


@pytest.mark.parametrize(
    "progress", [Progress("shop", "default"), STABLE.begin("v0", 0), STABLE.with_state(Returning("v0"))]
)
def test_a_repeated_or_early_request_for_a_version_changes_nothing(progress):
    assert deployed(progress).want("v0", 9) == deployed(progress)


def test_an_earlier_version_that_has_failed_needs_a_release():
    progress = deployed(STABLE).without_traffic("v0", "", failed=True).want("v0", 9)
    assert (progress.state, progress.was_stable("v0"), progress.was_stable("v1")) == (Stable(), False, True)


@pytest.mark.parametrize("progress", [Progress("shop", "default"), STABLE])
def test_the_first_or_same_stable_version_replaces_nothing(progress):
    progress = deployed(progress, "v1").accept("v1", Stable(), 9)
    assert (progress.state, progress.inactive) == (Stable(), ())


def test_a_replacement_keeps_the_start_and_capacity_of_its_release():
    progress = deployed(STABLE)
    assert progress.accept("v2", Stable(), 9).started == 9
    state = progress.with_state(Comparing("v2", 5, capacity=4)).accept("v2", Stable(), 9).state
    assert (state.started, state.capacity) == (5, 4)


def test_the_failure_of_another_version_excludes_no_report():
    assert RELEASE.fail(ERRORS, "", 5).begin("v3", 6).state.counts_from == 0


def test_an_absent_version_may_serve_again_unlike_an_unwanted_one():
    assert RELEASE.fail(NO_INSTANCE, "", 0).inactive[-1].standby
    assert not RELEASE.withdraw(0).inactive[-1].standby
    assert not STABLE.complete_return("v0", 1, 0).inactive[-1].standby
