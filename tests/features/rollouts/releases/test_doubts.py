"""What a release has seen against its version is neither forgotten nor diluted, and a good version can still clear it."""

from __future__ import annotations

from collections import Counter
from itertools import cycle, repeat

import pytest

from meshd.features.rollouts.kinds import Rollout
from meshd.protocol.messages.outcomes import FAILED, GOOD, ONE_VISITOR, PROBED, REJECTED
from tests.features.rollouts.releases.deployment import START_TIME, Deployment
from tests.features.rollouts.releases.simulation import Calls, Service, serve

pytestmark = pytest.mark.slow

OK, ERROR, SLOW = Calls(), Calls(outcome=FAILED), Calls(latency=800)


def release(*, is_restart=False, is_called=True, rollout=Rollout()):
    deployment = Deployment(1, rollout)
    serve(deployment, 700, int(is_called))
    deployment.restart() if is_restart else deployment.apply("v2")
    serve(deployment, START_TIME, 0)
    return deployment


def call(service, calls, pause=10, probes=0):
    """Send each call to the new version, and a good one to the stable version. Return the phase."""
    for each in calls:
        if (version := service.progress.candidate) is None:
            break
        probed = Counter({(f"GET /{PROBED}", GOOD, 20.0): probes})
        old = Counter({("GET /", GOOD, 20.0): 1}) + probed
        new = Counter({(each.route, each.outcome, float(each.latency)): 1}) + probed
        service.now += 5
        service.report({"v1": old, version: new}, 5)
        serve(service, pause - 5, 0)
    return service.progress.phase


def times(count, *calls):
    return [each for each, _ in zip(cycle(calls), range(count))]


def lose_readiness(deployment, seconds, *tags):
    for tag in tags:
        deployment.pods_of(tag)[0].started = deployment.now + seconds
    deployment.decide()
    serve(deployment, seconds, 20)


SIGNS = {
    "many errors": times(12, ERROR, OK),
    "a few errors": times(12, ERROR, *repeat(OK, 5)),
    "the last request": [OK, OK, ERROR],
    "one route": [*times(14, OK), *times(3, Calls(outcome=REJECTED, route="GET /"))],
    "one visitor": [OK, *times(3, Calls(outcome=FAILED, route=ONE_VISITOR))],
    "latency": [*times(7, OK), *times(3, SLOW)],
}


@pytest.mark.parametrize("restarts", [0, 1, 2])
@pytest.mark.parametrize("calls", SIGNS.values(), ids=SIGNS)
def test_a_doubt_outlasts_the_time_limit_and_the_control_plane_until_requests_clear_it(calls, restarts):
    deployment = release()
    call(deployment, calls)
    for _ in range(restarts):
        deployment.restart_control_plane()
        call(deployment, [OK])
    assert serve(deployment, 900, 0)[:2] == ("progressing", "v1")
    assert serve(deployment, 300, 200)[1] == "v2"


@pytest.mark.parametrize("is_restart", [False, True])
def test_a_single_failure_delays_no_longer_than_the_time_limit(is_restart):
    deployment = release(is_restart=is_restart)
    call(deployment, [OK, ERROR, OK], 5)
    assert serve(deployment, 60, 0)[0] == "progressing"
    assert serve(deployment, 135, 0)[0] == "unjudged"
    assert "33% of 3 requests failed" in deployment.progress.reason


def test_a_new_release_inherits_no_doubt():
    deployment = release()
    call(deployment, SIGNS["many errors"])
    deployment.apply("v3")
    assert serve(deployment, 240, 0)[:2] == ("unjudged", "v3")


@pytest.mark.parametrize("fault", [ERROR, Calls(outcome=REJECTED)])
def test_a_quiet_restart_that_fails_every_third_request_is_rolled_back(fault):
    assert call(release(is_restart=True), times(60, OK, fault, OK)) == "failed"


def test_a_restart_goes_on_once_a_single_failure_is_outweighed():
    deployment = release(is_restart=True)
    assert call(deployment, [ERROR, *times(12, OK)], 5) == "promoted"
    assert "latency was not compared" in deployment.progress.reason


def probed_release():
    service = Service(Rollout(stepDuration=30))
    service.scale(v2=1)
    return service


@pytest.mark.parametrize("calls", [(OK, OK, ERROR), (SLOW,)])
@pytest.mark.parametrize("has_restart", [False, True])
def test_probes_hide_no_fault_of_real_requests(calls, has_restart):
    service = probed_release()
    call(service, times(6, *calls), probes=150)
    if has_restart:
        service.restart_control_plane()
    assert call(service, times(90, *calls), probes=150) == "failed"


def test_the_bound_of_a_promotion_is_that_of_real_requests():
    service = probed_release()
    assert call(service, [ERROR, *times(30, OK)], probes=150) == "promoted"
    assert "without the probes, 8.3% of 12 requests failed" in service.progress.reason


@pytest.mark.parametrize("period", [30, 80])
@pytest.mark.parametrize("has_restarts", [False, True])
def test_a_version_that_keeps_losing_its_readiness_fails(period, has_restarts):
    deployment = release()
    for _ in range(3):
        assert serve(deployment, period, 200)[0] == "progressing"
        lose_readiness(deployment, 20, "v2")
        if has_restarts:
            deployment.restart_control_plane()
    assert deployment.progress.cause == "crashes"
    assert "lost its readiness" in deployment.progress.reason


@pytest.mark.parametrize(("tags", "count"), [(["v2"], 1), (["v1", "v2"], 4)])
def test_a_single_or_shared_loss_of_readiness_fails_no_version(tags, count):
    deployment = release()
    for _ in range(count):
        serve(deployment, 30)
        lose_readiness(deployment, 15, *tags)
    assert serve(deployment, 190)[:2] == ("promoted", "v2")


def test_a_crash_outlasts_the_control_plane():
    deployment = release()
    serve(deployment, 30)
    deployment.crash("v2")
    deployment.restart_control_plane()
    assert serve(deployment, 20)[0] == "failed"


@pytest.mark.parametrize(
    ("seconds", "crashes", "phase"),
    [
        (30, {"v2": 1}, "failed"),
        (0, {"v2": 3}, "failed"),
        (0, {"v2": 2}, "promoted"),
        (30, {"v1": 4, "v2": 4}, "promoted"),
    ],
)
def test_crashes_count_while_no_control_plane_runs(seconds, crashes, phase):
    deployment = release()
    serve(deployment, seconds)
    deployment.now += 60
    for tag, count in crashes.items():
        deployment.pods_of(tag)[0].restarts += count
    for _ in range(2):
        deployment.restart_control_plane()
        serve(deployment, 20)
    assert serve(deployment, 300)[0] == phase


def test_repeated_crashes_of_both_versions_fail_no_version():
    deployment = release()
    for _ in range(4):
        serve(deployment, 30)
        deployment.crash("v2")
        serve(deployment, 5)
        deployment.crash("v1")
    assert serve(deployment, 200)[:2] == ("promoted", "v2")


def test_a_crash_loop_is_found_without_callers():
    deployment = release(is_called=False)
    for _ in range(3):
        assert serve(deployment, 10, 0)[0] == "progressing"
        deployment.crash("v2")
    assert deployment.progress.reason == "it has crashed or lost its readiness 3 times: Error of its pod"


@pytest.mark.parametrize("rollout", [Rollout(), Rollout(stepDuration=10)])
def test_a_version_without_callers_is_watched_as_long_as_a_restart(rollout):
    deployment = release(is_called=False, rollout=rollout)
    assert serve(deployment, 25, 0)[0] == "progressing"
    assert serve(deployment, 5, 0)[0] == "unjudged"
    assert "no proxy sends requests" in deployment.progress.reason


@pytest.mark.parametrize("is_restart", [False, True])
@pytest.mark.parametrize("restarts", [1, 2])
def test_a_restart_of_a_failed_version_needs_good_requests(is_restart, restarts):
    deployment = release(is_restart=is_restart)
    assert call(deployment, times(20, ERROR)) == "failed"
    for _ in range(restarts):
        tag = deployment.restart()
        serve(deployment, 30, 0)
    deployment.restart_control_plane()
    assert serve(deployment, 900, 0)[:2] == ("progressing", "v1")
    assert "30 more successful requests" in deployment.waiting
    assert serve(deployment, 300, 20)[1] == tag
    tag = deployment.restart()
    assert serve(deployment, 90, 0)[:2] == ("unjudged", tag)


@pytest.mark.parametrize(("calls", "phase"), [(SIGNS["many errors"], "progressing"), ([OK], "unjudged")])
def test_a_restart_during_a_release_keeps_its_doubt(calls, phase):
    deployment = release()
    call(deployment, calls)
    deployment.restart()
    assert serve(deployment, 900, 0)[0] == phase


def test_a_crash_of_an_earlier_stable_version_excuses_nothing():
    deployment = release()
    deployment.crash("v1")
    assert serve(deployment, 240)[1] == "v2"
    deployment.apply("v3")
    serve(deployment, 45)
    deployment.crash("v3")
    assert serve(deployment, 20)[:2] == ("failed", "v2")


def test_probes_do_not_outweigh_the_only_real_request():
    service = probed_release()
    call(service, [ERROR], probes=150)
    probes = (Calls(route=f"GET /{PROBED}"),)
    assert serve(service, 400, v1=probes, v2=probes)[:2] == ("progressing", "v1")
    assert call(service, times(30, OK), probes=150) == "promoted"


def test_a_setback_in_the_last_step_delays_the_promotion():
    service = probed_release()
    while serve(service, 5)[0] != "confirming":
        assert service.now < 300
    service.scale(v2=0)
    service.scale(v2=1)
    assert serve(service, 115)[:2] == ("confirming", "v1")
    assert serve(service, 10)[:2] == ("promoted", "v2")


def test_a_setback_delays_a_repair():
    deployment = release()
    lose_readiness(deployment, 5, "v2")
    assert serve(deployment, 110, v1=(ERROR,))[:2] == ("progressing", "v1")
    assert serve(deployment, 20, v1=(ERROR,))[:2] == ("promoted", "v2")


def test_a_stored_doubt_delays_a_repair():
    deployment = release()
    call(deployment, times(30, ERROR, *repeat(OK, 5)))
    deployment.restart_control_plane()
    assert serve(deployment, 60, 2, v1=(ERROR,))[:2] == ("progressing", "v1")
    assert serve(deployment, 60, 200, v1=(ERROR,))[1] == "v2"
