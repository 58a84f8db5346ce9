"""A version that fails during the release of a service that it calls gets one more try."""

import attrs
import pytest

from meshd.features.rollouts.releases.dependencies import follow_dependencies
from meshd.features.rollouts.releases.record import from_record, to_record
from meshd.features.rollouts.releases.states import Promoted
from tests.features.rollouts.releases.examples import RELEASE, STABLE, deployed

STARTED, NOW = 100, 200
FAILED = RELEASE.fail("errors", "9 of its last 9 requests failed", NOW)
API = attrs.evolve(RELEASE, host="api")


def promoted(at):
    return API.accept("v2", Promoted("passed", ""), at)


def followed(progress, api, calls=(("shop", "api"),), now=NOW):
    def callers(host):
        return {name for caller, called in calls if called == host for name in (caller, *callers(caller))}

    result = follow_dependencies(progress, STARTED, {"api": api, "shop": progress}, callers, now)
    assert from_record(to_record(result)) == result
    return result


STARTING = attrs.evolve(deployed(STABLE, since=STARTED), host="api")


@pytest.mark.parametrize("api", [API, STARTING, promoted(STARTED + 1)])
@pytest.mark.parametrize("calls", [[("shop", "api")], [("shop", "cart"), ("cart", "api")]])
def test_the_second_try_is_the_last(api, calls):
    waiting = followed(FAILED, api, calls)
    assert (waiting.phase, waiting.split.canary) == ("held", None)
    assert "while api had a release (9 of its last 9 requests failed)" in waiting.summary
    assert followed(waiting, API, calls) == waiting
    again = followed(waiting, promoted(NOW), calls)
    assert (again.phase, again.canary) == ("progressing", "v2")
    assert followed(again.fail("errors", "", NOW), API, calls).phase == "failed"


def test_the_failure_counts_if_the_called_service_stays_as_it_was():
    result = followed(followed(FAILED, API), API.fail("errors", "", NOW))
    assert (result.state, result.failed_versions) == (FAILED.state, ["v2"])


@pytest.mark.parametrize(
    "changes",
    [
        {"calls": [("api", "shop")]},
        {"api": promoted(STARTED - 1)},
        {"now": NOW + 60},
        {"progress": RELEASE.fail("operator", "", NOW)},
    ],
)
def test_other_failures_are_final(changes):
    assert followed(**{"progress": FAILED, "api": API} | changes).phase == "failed"


def test_two_services_do_not_wait_for_each_other():
    others = {"shop": followed(FAILED, API)}
    assert (
        follow_dependencies(API.fail("errors", "", NOW), STARTED, others, lambda _: {"shop", "api"}, NOW).phase
        == "failed"
    )
