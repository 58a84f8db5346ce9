"""Each decision of a Rollout, with exact numbers of calls."""

from __future__ import annotations

from itertools import groupby

import attrs
import pytest

from meshd.errors import ConfigError
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.evidence import MAX_ROUTES
from meshd.features.rollouts.releases.record import Record, from_record
from meshd.protocol.messages.outcomes import FAILED, GOOD, HANGING, REDIRECTED, REJECTED
from meshd.protocol.snapshot.codec import read_json
from tests.features.rollouts.releases.simulation import QUICK, WORKS, Calls, Service, percents, serve

SLOW = (Calls(latency=500),)
CART = Calls(0.02, route="POST /cart")


def always(outcome):
    return (Calls(outcome=outcome, latency=1),)


DEAD = always(FAILED)


def failing(share):
    return Calls(1 - share), Calls(share, FAILED)


def release(old=1, new=1, rollout=QUICK, **options):
    service = Service(rollout, old, **options)
    serve(service, 5)
    service.scale(v2=new)
    return service


def promoted(instances=1):
    service = release(instances, instances)
    assert serve(service, 30) == PROMOTED
    return service


PROMOTED = ("promoted", "v2", {"v2": 100})
CONFIRMING = ("confirming", "v1", {"v2": 100})
ROLLED_BACK = ("failed", "v1", {"v1": 100})
FIRST_STEP = ("progressing", "v1", {"v1": 90, "v2": 10})
HALF = ("progressing", "v1", {"v1": 50, "v2": 50})


@pytest.mark.parametrize("has_routes", [True, False])
def test_a_good_version_passes_each_step(has_routes):
    service = release(has_routes=has_routes)
    assert [serve(service, 5) for _ in range(6)] == [FIRST_STEP, HALF, HALF, CONFIRMING, CONFIRMING, PROMOTED]
    assert (
        service.progress.reason
        == "0% of 1200 requests failed, against 0%, so its error rate is at most 0.5 points higher"
    )


@pytest.mark.parametrize("has_routes", [True, False])
@pytest.mark.parametrize("new", [DEAD, always(REJECTED), always(REDIRECTED), failing(0.1), SLOW])
def test_a_worse_version_is_rolled_back(new, has_routes):
    assert serve(release(has_routes=has_routes), 20, v2=new) == ROLLED_BACK


@pytest.mark.parametrize("outcome", [FAILED, REJECTED, HANGING])
def test_a_small_route_decides(outcome):
    service = release(rollout=attrs.evolve(QUICK, maxErrorIncrease=5))
    assert serve(service, 20, v1=(*WORKS, CART), v2=(*WORKS, CART._replace(outcome=outcome))) == ROLLED_BACK
    assert service.progress.reason.startswith("POST /cart: ")


REPORT = Calls(0.4, route="GET /report", latency=2000)
POLL = (REPORT, REPORT._replace(outcome=HANGING))
NOT_WORSE = {
    "repairs a route": ((REPORT._replace(outcome=FAILED, latency=1),), (REPORT,)),
    "adds a slow route": ((REPORT._replace(outcome=REJECTED, latency=1),), (REPORT,)),
    "adds a very slow route": ((REPORT._replace(outcome=REJECTED, latency=1),), POLL),
    "redirects a small route": ((CART,), (CART._replace(outcome=REDIRECTED),)),
    "replaces a 500 with a 404": ((REPORT._replace(outcome=FAILED),), (REPORT._replace(outcome=REJECTED),)),
    "has long polling": (POLL, POLL),
}


@pytest.mark.parametrize("has_routes", [True, False])
@pytest.mark.parametrize("name", NOT_WORSE)
def test_only_like_is_compared_with_like(name, has_routes):
    old, new = NOT_WORSE[name]
    assert serve(release(has_routes=has_routes), 30, v1=(*WORKS, *old), v2=(*WORKS, *new)) == PROMOTED


def test_redirects_succeed_only_at_a_service_that_has_always_redirected():
    both = {"v1": always(REDIRECTED), "v2": always(REDIRECTED)}
    assert serve(release(), 40, **both) == HALF
    service = Service(QUICK)
    serve(service, 5, **both)
    service.scale(v2=1)
    assert serve(service, 30, **both) == PROMOTED


def test_random_paths_push_out_no_working_route():
    service = release()
    scan = tuple(Calls(0.001, REJECTED, f"GET /x{number}") for number in range(MAX_ROUTES + 1))
    serve(service, 5, v1=(*scan, *WORKS))
    routes = service.facts.evidence.routes
    assert (len(routes) <= MAX_ROUTES, "GET /" in routes) == (True, True)


def test_each_step_of_a_quiet_service_waits():
    service = release()
    assert serve(service, 30, 10) == FIRST_STEP
    assert service.waiting.startswith("waiting for more requests")
    assert serve(service, 60, 10) == HALF
    assert serve(service, 5) == CONFIRMING
    assert serve(service, 30, 1) == CONFIRMING


def test_an_outage_of_both_versions_delays_a_step():
    service = release()
    serve(service, 5)
    assert serve(service, 20, v1=DEAD, v2=DEAD) == FIRST_STEP


def test_a_late_death_counts_in_spite_of_earlier_successes():
    service = release()
    serve(service, 10, 100_000)
    assert serve(service, 5, 40, v2=failing(0.9)) == ROLLED_BACK


@pytest.mark.parametrize("outcome", [FAILED, REJECTED, REDIRECTED, HANGING])
def test_the_repair_of_a_dead_version_gets_everything(outcome):
    service = release()
    assert serve(service, 5, v1=always(outcome), v2=SLOW) == CONFIRMING
    assert serve(service, 10, v2=failing(0.2 * (outcome != REDIRECTED))) == PROMOTED


@pytest.mark.parametrize("stable", [failing(0.3), failing(0.7), (*WORKS, CART._replace(share=0.05, outcome=FAILED))])
def test_a_partial_repair_skips_the_remaining_steps(stable):
    assert serve(release(rollout=Rollout()), 5, v1=stable, v2=(*WORKS, CART._replace(share=0.05))) == CONFIRMING


def test_a_repair_that_is_close_to_failing_a_check_gets_its_normal_share():
    broken = CART._replace(share=0.03, outcome=FAILED)
    assert serve(release(), 5, v1=(*failing(0.3), CART), v2=(*WORKS, broken)) == HALF


def test_a_repaired_route_does_not_make_up_for_other_errors():
    cart = CART._replace(share=0.05)
    stable, new = (*WORKS, cart._replace(outcome=FAILED)), (*failing(0.07), cart)
    assert serve(release(rollout=Rollout()), 5, v1=stable, v2=new) == FIRST_STEP


@pytest.mark.parametrize(("stable", "is_named"), [(0.08, True), (0, False)])
def test_a_rise_of_4xx_at_both_versions_names_sticky_sessions(stable, is_named):
    service = release()
    assert serve(service, 5, v1=(*WORKS, Calls(stable, REJECTED)), v2=(*WORKS, Calls(2, REJECTED))) == ROLLED_BACK
    assert ("meshd.dev/sticky" in service.progress.reason) == is_named


def test_a_third_version_starts_from_the_better_one():
    for old, stable in ((WORKS, "v1"), (failing(0.3), "v2")):
        service = release()
        serve(service, 5, v1=old)
        service.scale(v9=1, v10=1)
        assert serve(service, 5) == ("progressing", stable, {stable: 90, "v10": 10})


def test_shares_follow_a_rolling_update():
    service = Service(QUICK, 4)
    service.scale(v1=3)
    for new in (1, 2, 3):
        service.scale(v1=4 - new, v2=new)
        assert percents(service)["v2"] == serve(service, 30)[2]["v2"] == 25 * new
    assert service.waiting == "waiting for more instances of v2, because the old ones are being replaced"
    service.scale(v2=4)
    service.scale(v1=0)
    assert serve(service, 10) == PROMOTED


@pytest.mark.parametrize(("seconds", "result"), [(0, FIRST_STEP), (5, HALF)])
def test_the_overlap_of_a_restart_is_no_capacity(seconds, result):
    service = Service(QUICK)
    service.scale(v1=2)
    serve(service, seconds)
    service.scale(v1=1, v2=1)
    assert serve(service, 5) == result


def test_an_earlier_scale_down_changes_no_share():
    service = Service(QUICK, 4)
    service.scale(v1=1)
    serve(service, 125)
    service.scale(v2=1)
    assert serve(service, 5) == FIRST_STEP


def test_shares_follow_a_rolling_undo():
    service = promoted(4)
    service.scale(v2=3)
    assert serve(service, 5) == PROMOTED
    service.scale(v1=0, v2=4)
    serve(service, 5)
    service.scale(v1=1)
    assert serve(service, 5) == PROMOTED
    service.scale(v1=3, v2=1)
    assert percents(service) == {"v1": 75, "v2": 25}


@pytest.mark.parametrize(("overloaded", "seconds"), [(failing(0.3), 5), (SLOW, 60), (DEAD, 5)])
def test_the_last_step_is_taken_back_until_there_are_more_instances(overloaded, seconds):
    service = release(old=2)
    assert serve(service, 20) == CONFIRMING
    assert serve(service, seconds, v2=overloaded) == serve(service, 40) == ("progressing", "v1", {"v1": 67, "v2": 33})
    assert service.waiting.startswith("waiting for more instances of v2")
    service.scale(v2=2)
    assert serve(service, 10) == PROMOTED


def test_a_slow_start_of_the_last_step_sends_no_visitor_back():
    service = release()
    assert serve(service, 20) == serve(service, 50, v2=SLOW) == CONFIRMING
    assert service.waiting.startswith("waiting, because p50 latency was")
    assert serve(service, 10) == PROMOTED


def test_a_version_that_fails_twice_with_all_requests_is_rolled_back():
    service = release()
    serve(service, 20)
    assert serve(service, 5, v2=DEAD) == HALF
    assert serve(service, 10) == CONFIRMING
    assert serve(service, 5, v2=DEAD) == ROLLED_BACK


def test_a_promotion_is_taken_back_while_the_old_version_runs():
    service = promoted()
    assert serve(service, 5, v2=(*WORKS, *always(REJECTED))) == serve(service, 5, v2=failing(0.05)) == PROMOTED
    assert serve(service, 5, v2=DEAD) == HALF
    assert serve(service, 10, v2=DEAD) == ROLLED_BACK


@pytest.mark.parametrize(("action", "result"), [("promote", PROMOTED), ("abort", ROLLED_BACK)])
def test_the_decision_of_an_operator_stands(action, result):
    service = release()
    service.command(action)
    serve(service, 5)
    service.scale(v3=1)
    service.command("abort")
    assert serve(service, 20, v1=DEAD, v2=DEAD)[1:] == result[1:]


def test_a_version_that_keeps_crashing_fails():
    service = release()
    for _ in range(3):
        assert serve(service, 5) == FIRST_STEP
        service.scale(v2=0)
        serve(service, 5)
        service.scale(v2=1)
    assert (serve(service, 5), service.progress.cause) == (ROLLED_BACK, "crashes")


def test_an_absent_version_gets_a_new_release_until_it_has_crashed_too_often():
    service = release()
    for result in (FIRST_STEP, FIRST_STEP, ROLLED_BACK):
        service.scale(v2=0)
        assert serve(service, 10) == ROLLED_BACK
        service.scale(v2=1)
        assert serve(service, 5) == result


@pytest.mark.parametrize("order", [("front", "job"), ("job", "front")])
def test_a_caller_that_fails_at_both_versions_stops_no_step(order):
    service, states = release(), []
    for _ in range(8):
        for caller in order:
            outcome, requests = (FAILED, 100) if caller == "job" else (GOOD, 400)
            calls = {name: {("GET /", outcome, 20): round(requests * share)} for name, share in service.shares.items()}
            service.now += 2.5
            service.report(calls, 5, caller)
            states.append(serve(service, 0))
    assert [state for state, _ in groupby(states)] == [FIRST_STEP, HALF, CONFIRMING, PROMOTED]


def test_the_time_without_any_instance_counts_against_no_version():
    service = release()
    service.scale(v1=0, v2=0)
    serve(service, 60)
    service.scale(v2=1)
    service.scale(v1=1)
    assert serve(service, 5) == FIRST_STEP


@pytest.mark.parametrize("new", [WORKS, failing(0.3), *map(always, (FAILED, REJECTED, REDIRECTED, HANGING))])
def test_a_replacement_is_not_judged(new):
    service = release()
    service.scale(v1=0)
    assert serve(service, 15, 0) == ("progressing", "v1", {"v2": 100})
    assert (serve(service, 15, 0), service.progress.cause) == (("unjudged", "v2", {"v2": 100}), "")
    serve(service, 5, v2=new)
    assert service.progress.cause == ("serving" if new == WORKS else "errors")


def test_the_release_continues_when_the_old_version_returns():
    service = release()
    service.scale(v1=0)
    serve(service, 30)
    service.scale(v1=1)
    assert serve(service, 5) == FIRST_STEP


@pytest.mark.parametrize("pause", [0, 30])
def test_a_release_starts_from_the_version_that_serves(pause):
    service = promoted()
    service.scale(v2=0)
    serve(service, pause)
    service.scale(v3=1)
    assert serve(service, 30, v3=DEAD) == ROLLED_BACK


def test_a_failed_version_that_serves_remains_failed_until_the_next_one():
    service = release()
    serve(service, 5, v2=DEAD)
    service.scale(v1=0)
    assert serve(service, 30, 0) == ("failed", "v1", {"v2": 100})
    service.scale(v3=1)
    assert serve(service, 10, v2=DEAD) == ("confirming", "v2", {"v3": 100})


def test_a_held_version_waits_for_an_operator():
    service = release(rollout=attrs.evolve(QUICK, manualStart=True))
    service.scale(v2=0)
    assert serve(service, 10)[0] == "stable"
    service.scale(v2=1)
    assert serve(service, 5) == serve(service, 30) == ("held", "v1", {"v1": 100})
    with pytest.raises(ConfigError, match="no release of v3 is held"):
        service.command("start", "v3")
    service.command("start", "v2")
    assert serve(service, 30) == PROMOTED


@pytest.mark.parametrize(
    ("action", "version", "problem"),
    [
        ("start", None, "no release is held"),
        ("abort", "v3", "no release of v3"),
        ("promote", "v3", "v3 has no ready instance"),
        ("retry", "v3", "v3 has no ready instance"),
        ("retry", "v1", "v1 is the stable version"),
        ("retry", None, "no release has failed"),
    ],
)
def test_a_command_must_fit_the_state(action, version, problem):
    with pytest.raises(ConfigError, match=problem):
        release().command(action, version)


def test_a_retry_does_not_count_the_reports_from_before_it():
    service = release()
    serve(service, 5, v2=DEAD)
    service.command("retry")
    assert serve(service, 5, v2=DEAD) == FIRST_STEP


def test_a_stored_release_of_0_4_0_continues_with_the_version_that_serves():
    stored = b"""{"host": "shop", "namespace": "default", "phase": "progressing", "stable": "v2", "canary": "v3",
        "step": 2, "percent": 50, "inactive": [{"version": "v1", "reason": "it was stable before v2"}]}"""
    service = Service(QUICK)
    service.progress = from_record(read_json(stored, Record))
    service.scale(v3=1)
    assert serve(service, 25, v3=DEAD) == ROLLED_BACK


def test_late_reports_delay_the_promotion():
    service = release()
    assert serve(service, 25) == serve(service, 20, 0) == CONFIRMING
    assert serve(service, 5, v2=DEAD) == HALF


def test_doubts_delay_the_promotion_until_it_has_had_as_many_calls_as_before():
    service = release()
    serve(service, 20, 200)
    assert serve(service, 10, 50, v2=failing(0.04)) == CONFIRMING
    assert serve(service, 10, 50, v2=failing(0.04)) == PROMOTED


def test_a_death_at_the_end_of_the_last_step_counts():
    service = release(rollout=attrs.evolve(QUICK, stepDuration=30))
    assert serve(service, 85) == serve(service, 5, 2, v2=DEAD) == CONFIRMING
    assert serve(service, 5, 20, v2=failing(0.9)) == HALF


def test_the_last_step_continues_without_the_old_version():
    service = promoted()
    service.scale(v3=1)
    serve(service, 20)
    service.scale(v2=0)
    assert serve(service, 30, 0) == ("confirming", "v2", {"v3": 100})
    assert serve(service, 5, v3=DEAD) == ("failed", "v2", {"v1": 100})
    assert serve(service, 5) == ("unjudged", "v1", {"v1": 100})
    service.scale(v2=1)
    assert serve(service, 5) == FIRST_STEP


@pytest.mark.parametrize(("instances", "stable"), [({"v4": 1}, "v3"), ({"v3": 0}, "v1")])
def test_the_last_step_ends_when_further_versions_change(instances, stable):
    service = promoted()
    service.scale(v3=1)
    serve(service, 20)
    service.scale(v2=0)
    serve(service, 20, 0)
    service.scale(**instances)
    assert serve(service, 0)[1:] == (stable, {stable: 100})


def test_a_doubtful_route_delays_a_step():
    service = release()
    serve(service, 10)
    serve(service, 5, 300, v1=(*WORKS, CART), v2=(*WORKS, CART._replace(outcome=FAILED)))
    assert (serve(service, 20), "POST /cart" in service.waiting) == (HALF, True)


def test_a_repair_is_rolled_back_unless_the_stable_version_is_dead():
    assert serve(release(), 20, v1=always(REJECTED), v2=failing(0.3)) == HALF
    broken = CART._replace(outcome=FAILED)
    assert serve(release(), 30, v1=(*failing(0.3), CART), v2=(*WORKS, broken)) == ROLLED_BACK


def test_a_repair_that_is_overloaded_keeps_its_normal_share():
    service = release()
    assert serve(service, 5, v1=failing(0.1)) == CONFIRMING
    for _ in range(2):
        assert serve(service, 5, v2=failing(0.4)) == HALF
        assert serve(service, 10, v1=failing(0.1)) == CONFIRMING


def test_a_repair_needs_ten_good_outcomes():
    assert serve(release(), 5, 80, v1=DEAD) == HALF


def test_fewer_instances_than_before_get_everything_in_the_end():
    service = release(old=4)
    service.scale(v1=1)
    assert serve(service, 60) == HALF
    assert serve(service, 70) == PROMOTED
    assert serve(release(old=4), 10) == HALF


@pytest.mark.parametrize(("stable", "expected"), [("", None), ("v2", "v2")])
def test_the_first_stable_version_of_several(stable, expected):
    service = Service(Rollout(stable=stable), 0)
    service.scale(v1=1, v2=1)
    assert (service.progress.stable, service.progress.split is None) == (expected, expected is None)


def test_versions_that_do_not_run_get_no_role():
    service = promoted()
    service.scale(v1=0)
    assert serve(service, 10, v2=DEAD) == PROMOTED
    service.scale(v2=0, v3=1)
    assert serve(service, 5, v3=DEAD) == ("progressing", "v2", {"v3": 100})
    assert service.waiting == "waiting for an instance of v2 to compare with"
    serve(service, 20, v3=DEAD)
    service.scale(v1=1)
    assert serve(service, 10, v3=DEAD) == ROLLED_BACK


@pytest.mark.parametrize("first", [failing(0.3), always(REJECTED)])
def test_a_replacement_is_observed_without_earlier_calls(first):
    service = Service(QUICK)
    service.scale(v1=0, v2=1)
    causes = []
    for behaviour in (first, WORKS, failing(0.3), DEAD):
        serve(service, 25, v2=behaviour)
        causes.append(service.progress.cause)
    assert causes == ["errors", "serving", "serving", "errors"]
    service.command("promote")
    assert serve(service, 5) == PROMOTED


def test_a_replacement_that_serves_stays_as_it_is():
    service = promoted()
    service.scale(v1=0, v2=0, v3=1)
    serve(service, 25, v3=(*WORKS, *always(REJECTED)))
    assert service.progress.cause == "errors"
    serve(service, 5)
    before = service.progress
    service.scale(v1=1)
    serve(service, 5, 77)
    assert service.progress == before


def test_a_replacement_that_only_redirects_sets_no_standard():
    service = release()
    service.scale(v1=0)
    both = {"v2": always(REDIRECTED), "v3": always(REDIRECTED)}
    serve(service, 30, **both)
    service.scale(v3=1)
    assert serve(service, 60, **both)[0] == "progressing"


def test_a_held_version_stays_held_when_others_change():
    service = promoted()
    service.rollout = attrs.evolve(QUICK, manualStart=True)
    service.scale(v3=1)
    service.scale(v2=0)
    assert serve(service, 5) == ("held", "v2", {"v1": 100})
    assert serve(service, 20) == ("held", "v1", {"v1": 100})
    service.scale(v4=1)
    service.rollout = QUICK
    assert serve(service, 5)[2] == {"v1": 90, "v4": 10}


@pytest.mark.parametrize(("action", "result"), [("promote", PROMOTED), ("abort", ROLLED_BACK)])
def test_an_operator_ends_a_held_release(action, result):
    service = release(rollout=attrs.evolve(QUICK, manualStart=True))
    service.command(action)
    assert serve(service, 5) == result


def test_a_failed_version_is_promoted_without_its_name_only_if_no_other_runs():
    service = release()
    service.command("abort")
    for instances in ({}, {"v2": 0}):
        service.scale(**instances)
        with pytest.raises(ConfigError, match="name the version with --version; ready now: v1"):
            service.command("promote")
    service.scale(v1=0, v2=1)
    service.command("promote")
    assert serve(service, 5) == PROMOTED


@pytest.mark.parametrize("is_manual", [False, True])
def test_a_long_restart_does_not_undo_the_choice_of_an_operator(is_manual):
    service = promoted()
    service.rollout = attrs.evolve(QUICK, manualStart=is_manual)
    service.command("promote", "v1")
    service.scale(v1=0)
    assert serve(service, 35, v2=DEAD) == ("promoted", "v1", {"v2": 100})
    service.scale(v1=1)
    assert serve(service, 5) == ("promoted", "v1", {"v1": 100})


def test_a_version_that_nobody_has_started_is_no_standby():
    service = release(rollout=attrs.evolve(QUICK, manualStart=True))
    service.scale(v3=1, v4=1)
    service.command("abort")
    assert serve(service, 20, v1=DEAD) == ROLLED_BACK


@pytest.mark.parametrize(("route", "result"), [("GET /missing", PROMOTED), ("GET /", HALF)])
def test_a_scanner_does_not_fail_the_last_step(route, result):
    service = release()
    serve(service, 20)
    assert serve(service, 10, v2=(*WORKS, Calls(1, REJECTED, route))) == result


@pytest.mark.parametrize("outcome", [REJECTED, REDIRECTED, HANGING])
def test_a_promoted_version_without_any_success_is_rolled_back(outcome):
    assert serve(promoted(), 15, v2=always(outcome)) == ROLLED_BACK


def test_the_reason_of_a_tcp_service_names_no_status():
    service = release()
    serve(service, 5, v1=(Calls(1, GOOD, "TCP 5432"),), v2=(Calls(1, REJECTED, "TCP 5432"),))
    assert service.progress.reason == "100% of the connections got no data, against 0%"


def test_a_service_that_only_redirects_needs_no_earlier_calls():
    service = Service(QUICK)
    service.scale(v2=1)
    assert serve(service, 30, v1=always(REDIRECTED), v2=always(REDIRECTED)) == PROMOTED


def test_the_messages_of_a_quiet_service_and_of_a_repair():
    service = release()
    serve(service, 20, requests=0)
    assert service.waiting.endswith("to both versions yet (a promotion needs about 130 more to each version)")
    assert serve(service, 5, v1=DEAD) == CONFIRMING
    assert service.progress.state.proof.startswith("the old version was worse")
