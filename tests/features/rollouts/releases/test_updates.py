"""A Rollout follows what a Deployment or ``meshd rollout deploy`` wants."""

from __future__ import annotations

import math
from itertools import groupby

import attrs
import pytest

from meshd.control.instances.builds import Build
from meshd.errors import ConfigError
from meshd.features.rollouts.kinds import Rollout
from meshd.features.rollouts.releases.facts import SETTLE_TIME, Facts
from meshd.features.rollouts.releases.intent import Intent
from meshd.features.rollouts.releases.states import Returning
from meshd.features.rollouts.releases.updates import follow_intents, pending_updates, split_with_holds
from meshd.protocol.messages.outcomes import FAILED, ONE_VISITOR, REJECTED
from tests.features.rollouts.releases.deployment import MISTYPED, START_TIME, Deployment
from tests.features.rollouts.releases.simulation import QUICK, WORKS, Calls, Service, percents, serve, with_errors

DEAD = (Calls(outcome=FAILED),)
MANUAL = attrs.evolve(QUICK, manualStart=True)
FIRST_STEP = ("progressing", "v1", {"v1": 90, "v2": 10})


def update(replicas=1, rollout=QUICK, **options):
    deployment = Deployment(replicas, rollout, **options)
    deployment.apply("v2")
    serve(deployment, START_TIME)
    return deployment


def history(service, version, seconds, **behaviours):
    """Return each phase and share of a version."""
    states = (serve(service, 5, **behaviours) for _ in range(seconds // 5))
    return [state for state, _ in groupby((phase, shares.get(version, 0)) for phase, _, shares in states)]


@pytest.mark.parametrize(
    ("replicas", "steps", "afterwards"), [(1, [10, 50], [100]), (3, [10, 33], [33, 66, 100]), (4, [25, 50], [66, 100])]
)
def test_a_new_pod_gets_at_most_its_share_after_the_update(replicas, steps, afterwards):
    deployment = update(replicas)
    assert deployment.withheld == ("v2",)
    expected = [("progressing", share) for share in steps] + [("promoted", share) for share in afterwards]
    assert history(deployment, "v2", 70) == expected
    assert (deployment.instances, deployment.withheld, deployment.progress.split.canary) == ({"v2": replicas}, (), None)


def test_a_failed_version_is_held_until_a_retry_even_if_it_is_deployed_again():
    deployment = update()
    serve(deployment, 5, v2=DEAD)
    deployment.evict("v2")
    assert (history(deployment, "v2", 30), deployment.withheld) == ([("failed", 0)], ("v2",))
    deployment.apply("v1")
    assert (serve(deployment, 5)[0], deployment.instances, deployment.withheld) == ("failed", {"v1": 1}, ("v2",))
    deployment.apply("v2")
    assert (history(deployment, "v2", 300), deployment.withheld) == ([("failed", 0)], ("v2",))
    deployment.command("retry")
    assert serve(deployment, 5) == FIRST_STEP


@pytest.mark.parametrize("tag", ["v1", MISTYPED])
def test_a_release_ends_when_its_version_is_no_longer_wanted(tag):
    deployment = update()
    deployment.apply(tag)
    assert history(deployment, "v1", 30) == [("stable", 100)]
    deployment.apply("v2")
    assert serve(deployment, START_TIME + 5) == FIRST_STEP


def test_an_eviction_says_nothing_but_crashes_do():
    deployment = update()
    for _ in range(3):
        deployment.evict("v2")
        assert history(deployment, "v2", START_TIME) == [("progressing", 0), ("progressing", 10)]
    for _ in range(3):
        assert serve(deployment, 5)[0] == "progressing"
        deployment.crash("v2")
    assert deployment.progress.cause == "crashes"


def test_a_version_that_serves_alone_is_stable_before_its_hold_ends():
    deployment = update()
    deployment.pods_of("v1")[0].started = math.inf
    assert (serve(deployment, 15)[2], deployment.withheld) == ({"v2": 100}, ("v2",))
    assert (serve(deployment, 10), deployment.withheld) == (("unjudged", "v2", {"v2": 100}), ())
    deployment.apply("v1")
    assert serve(deployment, START_TIME) == ("stable", "v1", {"v1": 100})


@pytest.mark.parametrize(("calls", "head_start"), [(WORKS, 10), (DEAD, 10), (DEAD, 300)])
def test_an_outage_of_both_versions_ends_no_hold(calls, head_start):
    deployment = update(1, attrs.evolve(QUICK, stepDuration=3600))
    serve(deployment, 5, v2=calls)
    stable, new = deployment.pods
    stable.started = deployment.now + 700 + head_start
    serve(deployment, 5, v2=calls)
    new.started = deployment.now + 695
    serve(deployment, 1100, 10, v2=calls)
    assert (deployment.pods, deployment.withheld) == ([stable, new], ("v2",))


def test_pods_are_held_before_they_are_known():
    split = split_with_holds(update().progress, None)
    assert (split.withheld, split.withholds_unnamed) == (("v2",), True)
    assert not split_with_holds(update().progress, ()).withholds_unnamed
    assert update(can_hold=False).withheld == ()


def test_a_return_is_neither_held_nor_judged():
    deployment = update(3, MANUAL)
    deployment.command("promote")
    assert percents(deployment) == {"v1": 67, "v2": 33}
    serve(deployment, 45)
    deployment.apply("v1")
    assert history(deployment, "v1", 60, v1=DEAD) == [("stable", share) for share in (0, 33, 66, 100)]


@pytest.mark.parametrize("rollout", [QUICK, MANUAL])
def test_an_interrupted_update_overloads_no_pod(rollout):
    deployment = update(3, rollout)
    deployment.command("promote")
    serve(deployment, 5)
    deployment.apply(MISTYPED)
    deployment.now += SETTLE_TIME
    assert (serve(deployment, 10)[2], deployment.instances) == ({"v1": 67, "v2": 33}, {"v1": 2, "v2": 1})


def test_a_deployment_that_is_created_again_can_be_a_return():
    deployment = update()
    deployment.command("promote")
    serve(deployment, 10)
    deleted = follow_intents(deployment.progress, [], 100)
    assert follow_intents(deleted, [Intent("shop", ("", "hash-v1"), 1)], 101).state == Returning("v1")


@pytest.mark.parametrize(
    ("tag", "replicas", "pending"), [("v1", 1, ("shop",)), ("v2", 1, ()), ("v3", 1, ("shop",)), ("v3", 0, ())]
)
def test_an_update_without_a_pod_is_pending(tag, replicas, pending):
    deployment = update()
    deployment.command("promote")
    serve(deployment, 10)
    progress = follow_intents(deployment.progress, [Intent("shop", ("", f"hash-{tag}"), replicas)], 100)
    assert pending_updates(progress, ()) == pending


def test_the_first_sight_of_a_deployment_overrules_no_verdict():
    deployment = update()
    serve(deployment, 5, v2=DEAD)
    deployment.progress = attrs.evolve(deployment.progress, intents=())
    assert serve(deployment, 5)[0] == "failed"


def test_an_update_during_the_last_one_is_compared_with_the_larger_version():
    deployment = update(3)
    deployment.command("promote")
    deployment.apply("v3")
    assert serve(deployment, START_TIME + 5)[:2] == ("progressing", "v1")


@pytest.mark.parametrize(("requests", "phase"), [(0, "unjudged"), (5, "unjudged"), (50, "promoted")])
@pytest.mark.parametrize("replicas", [1, 3, 4])
def test_a_good_release_ends_within_the_timeout_of_helm(replicas, requests, phase):
    deployment = Deployment(replicas, Rollout())
    serve(deployment, 5)
    deployment.apply("v2")
    assert serve(deployment, 180, requests)[0] == "progressing"
    assert serve(deployment, 95, requests)[0] == phase
    assert deployment.instances == {"v2": replicas}


def test_a_longer_deadline_of_the_deployment_gives_more_time_for_requests():
    deployment = update(1, Rollout(), deadline=900)
    serve(deployment, 5, 20)
    assert serve(deployment, 810, 0)[0] == "progressing"
    assert serve(deployment, 15, 0)[0] == "unjudged"
    assert "about 130 more to each version" in deployment.progress.reason


@pytest.mark.parametrize(("rollout", "phase"), [(Rollout(), "unjudged"), (MANUAL, "held")])
def test_a_pod_that_no_proxy_calls_goes_on_after_half_a_minute(rollout, phase):
    deployment = Deployment(1, rollout)
    serve(deployment, 5)
    serve(deployment, 600, 0)
    deployment.apply("v2")
    assert serve(deployment, START_TIME + 30, 0)[0] == phase
    assert ("no proxy sends requests" in deployment.progress.summary) == (phase == "unjudged")


def test_a_deployment_in_compose_can_end_only_a_release_that_cannot_be_judged():
    service = Service()
    serve(service, 5)
    service.scale(v2=1)
    for seconds, needs_probes in ((55, False), (150, True)):
        serve(service, seconds, 0)
        assert service.decision.needs_probes == needs_probes
        with pytest.raises(ConfigError, match="has stopped waiting"):
            service.command("accept")
    assert serve(service, 10, 0)[0] == "progressing"
    service.command("accept")
    serve(service, 10, v2=(Calls(outcome=REJECTED),))
    assert (service.progress.stable, service.progress.cause) == ("v2", "no_requests")
    assert serve(service, 5, v2=DEAD)[:2] == ("progressing", "v1")


@pytest.mark.parametrize("calls", [*DEAD, Calls(outcome=REJECTED), Calls(10, FAILED, ONE_VISITOR)])
def test_the_deadline_lets_no_suspect_version_pass(calls):
    deployment = update()
    serve(deployment, 5, 30, v2=(calls,))
    deployment.now = 900
    assert serve(deployment, 40, 0)[0] == "progressing"


def test_a_quiet_update_gets_a_higher_share_before_it_goes_on():
    deployment = update(1, Rollout(), deadline=2**31 - 1)
    assert serve(deployment, 150, 0)[0] == "progressing"
    assert deployment.progress.percent == 50
    assert serve(deployment, 65, 0)[0] == "unjudged"


@pytest.mark.parametrize(("requests", "phase"), [(100, "promoted"), (1, "unjudged")])
def test_the_default_steps_fit_into_a_short_deadline(requests, phase):
    assert serve(update(1, Rollout(), deadline=150), 110, requests)[0] == phase


def test_a_version_that_has_just_crashed_does_not_go_on_without_a_verdict():
    deployment = update(1, Rollout())
    serve(deployment, 150, 2, v2=(Calls(0),))
    deployment.crash("v2")
    assert serve(deployment, 100, 2)[0] == "progressing"
    assert serve(deployment, 60, 2)[0] == "unjudged"


@pytest.mark.parametrize("replicas", [1, 4])
@pytest.mark.parametrize("seconds", [20, 175])
def test_a_crash_after_serving_fails_the_release(replicas, seconds):
    deployment = update(replicas, Rollout())
    serve(deployment, seconds)
    deployment.crash("v2")
    assert serve(deployment, 20)[:2] == ("failed", "v1")
    assert deployment.progress.reason == "it has crashed after serving requests: Error of its pod"


@pytest.mark.parametrize("order", [("v1", "v2"), ("v2", "v1")])
def test_a_crash_of_both_versions_says_nothing(order):
    deployment = update(3, Rollout())
    serve(deployment, 30)
    for version in order:
        deployment.crash(version)
        serve(deployment, 10)
    assert serve(deployment, 240)[:2] == ("promoted", "v2")


def test_a_crash_at_the_start_of_a_stable_pod_excuses_nothing():
    deployment = update(3, Rollout())
    serve(deployment, 30)
    deployment.evict("v1")
    deployment.pods[-1].restarts += 1
    deployment.crash("v2")
    assert serve(deployment, 20)[0] == "failed"


def test_a_second_pod_may_wait_for_its_database_while_the_first_one_serves():
    deployment = update(4, Rollout())
    deployment.evict("v2")
    waiting = deployment.pods[-1]
    for _ in range(2):
        waiting.started = deployment.now + 35
        serve(deployment, 30)
        waiting.restarts += 1
    assert serve(deployment, 200)[:2] == ("promoted", "v2")


@pytest.mark.parametrize("rollout", [Rollout(), MANUAL])
@pytest.mark.parametrize(("requests", "phase"), [(0, "unjudged"), (1, "unjudged"), (20, "promoted")])
@pytest.mark.parametrize("replicas", [1, 3])
def test_a_restart_has_one_short_step(rollout, replicas, requests, phase):
    deployment = Deployment(replicas, rollout)
    serve(deployment, 700, requests)
    version = deployment.restart()
    assert (serve(deployment, START_TIME + 25, requests)[0], deployment.withheld) == ("progressing", (version,))
    assert serve(deployment, 5, requests) == (phase, version, {version: 100})
    assert (deployment.withheld, deployment.version_of("v1")) == ((), version)


@pytest.mark.parametrize("calls", [DEAD, (Calls(outcome=REJECTED),), with_errors(WORKS, 0.3)])
def test_a_restart_with_a_bad_setting_fails_and_can_be_repeated(calls):
    deployment = Deployment(1, Rollout())
    bad = deployment.restart()
    assert serve(deployment, 120, 20, **{bad: calls})[:2] == ("failed", "v1")
    good = deployment.restart()
    assert serve(deployment, START_TIME + 35, 20)[:2] == ("promoted", good)


def test_the_restart_of_a_new_template_gets_all_steps():
    deployment = update(1, Rollout())
    deployment.restart()
    assert serve(deployment, START_TIME + 60)[:2] == ("progressing", "v1")


def test_a_long_warm_up_is_no_failure():
    deployment = update(1, Rollout())
    serve(deployment, 75, v2=(Calls(latency=200),))
    assert serve(deployment, 120)[0] == "promoted"


def test_a_route_that_fails_at_both_versions_holds_no_update():
    deployment = update(1, Rollout())
    broken = (Calls(outcome=FAILED, route="GET /old"),)
    serve(deployment, 5, 20)
    serve(deployment, 5, 20, v1=broken, v2=broken)
    assert serve(deployment, 215, 0)[0] == "unjudged"


def test_a_control_plane_that_was_away_waits_for_reports_in_spite_of_the_deadline():
    deployment = update()
    deployment.now, deployment.facts = 900, Facts.starting_at(900)
    assert serve(deployment, 15, 0)[0] == "progressing"
    assert serve(deployment, 5, v2=DEAD)[0] == "failed"


@pytest.mark.parametrize(("requests", "phase"), [(100, "promoted"), (1, "unjudged")])
def test_after_a_restart_the_deadline_ends_only_a_quiet_release(requests, phase):
    deployment = update(1, Rollout())
    deployment.now, deployment.facts = 500, Facts.starting_at(500)
    assert (serve(deployment, 45, requests)[0] == "unjudged") == (phase == "unjudged")
    assert serve(deployment, 360, requests)[0] == phase


def test_a_late_start_gets_the_time_for_its_steps():
    deployment = update(1, MANUAL)
    deployment.now = 900
    deployment.decide()
    deployment.command("start")
    assert serve(deployment, 25)[0] == "promoted"


def test_a_restart_of_the_deployment_of_an_old_version_is_no_return():
    progress = compose(owners=("blue", "green")).progress
    for template in ("v1", "unnamed", "v1"):
        progress = follow_intents(progress, [Intent("blue", ("", template), 1), Intent("green", ("", "v2"), 1)], 0)
    assert progress.phase == "promoted"


def compose(owners=("web", "web")):
    """v2 has replaced v1, and v3 is known."""
    service = Service(QUICK, 2)
    service.scale(v1=0, v2=2)
    service.command("promote")
    builds = (
        Build("", name, owner=owner, version=name, was_stable=name != "v3")
        for name, owner in zip(("v1", "v2", "v3"), (*owners, "web"), strict=True)
    )
    service.progress = attrs.evolve(service.progress, builds=tuple(builds))
    return service


def test_a_deployed_return_gets_the_requests_as_its_containers_start():
    service = compose()
    for ready, share in ((1, 33), (2, 66), (3, 100)):
        service.command("deploy", "v1", replicas=3)
        service.scale(v1=ready)
        assert percents(service)["v1"] == share
    assert history(service, "v1", 20, v1=DEAD) == [("stable", 100)]


@pytest.mark.parametrize(("old", "seconds", "canary"), [(2, 30, "v1"), (2, 70, None), (0, 10, None)])
def test_open_pages_reach_the_old_version_after_a_return_until_it_stops(old, seconds, canary):
    service = compose()
    service.command("deploy", "v1", replicas=1)
    service.scale(v1=1)
    service.scale(v2=old)
    serve(service, seconds)
    assert service.progress.split.canary == canary


def test_a_return_that_never_starts_is_forgotten():
    service = compose()
    service.command("deploy", "v1", replicas=1)
    serve(service, 10)
    assert service.progress.summary == "v2 is stable"


def test_a_deployment_waits_for_its_containers_and_overrules_no_verdict():
    service = compose()
    service.command("deploy", "v3", replicas=3)
    service.scale(v3=1)
    assert (serve(service, 30)[2]["v3"], "only 1 of 3 are ready" in service.waiting) == (33, True)
    serve(service, 5, v3=DEAD)
    for version in ("v3", "v2"):
        service.command("deploy", version)
        assert serve(service, 5)[0] == "failed"
    service.command("retry")
    service.command("deploy", "v2")
    assert serve(service, 5) == ("stable", "v2", {"v2": 100})
    with pytest.raises(ConfigError, match="known build"):
        service.command("deploy", "v4")
