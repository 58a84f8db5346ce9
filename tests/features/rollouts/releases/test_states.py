"""Stored states keep their meaning."""

from __future__ import annotations

import pytest

from meshd.control.guards.verdict import Sample
from meshd.control.guards.watch import Guard
from meshd.control.instances.builds import Build
from meshd.features.rollouts.releases import states
from meshd.features.rollouts.releases.progress import Progress
from meshd.features.rollouts.releases.record import Record, StoredBuild, from_record, to_record
from meshd.protocol.messages.rollouts import InactiveVersion
from meshd.protocol.snapshot.codec import read_json
from tests.features.rollouts.releases.simulation import QUICK, Service, serve


@pytest.mark.parametrize(
    ("fields", "end"),
    [
        ('"phase": "progressing", "canary": "v2", "step": 1, "percent": 50, "capacity": 1, "is_repair": true', "v2"),
        ('"phase": "progressing", "canary": "v2", "is_confirming": true, "expected": {"requests": 500.0}', "v2"),
        ('"phase": "progressing", "canary": "v2", "overloaded_at": 1, "reason": "slow", "counts_from": 2.0', "v2"),
        ('"phase": "held", "canary": "v2"', "v2"),
        ('"phase": "failed", "canary": "v2", "inactive": [{"version": "v2", "reason": "", "failed": true}]', "v1"),
        ('"phase": "unjudged", "previous": "v2"', "v1"),
        (
            """"phase": "promoted", "substitute": "v2", "percent": 50, "inactive": [{"version": "v2", "reason": ""}],
            "builds": [{"label": "", "id": "b", "version": "v2", "was_stable": true, "is_restored": true}]""",
            "v2",
        ),
    ],
)
def test_a_stored_state_of_0_5_0_finishes(fields, end):
    stored = f'{{"host": "shop", "namespace": "default", "stable": "v1", {fields}}}'
    service = Service(QUICK)
    service.progress = from_record(read_json(stored.encode(), Record))
    service.scale(v2=1)
    assert serve(service, 40)[1:] == (end, {end: 100})


def test_a_version_from_which_0_5_0_has_returned_must_pass_a_release():
    stored = b"""{"host": "shop", "namespace": "default", "phase": "unjudged", "stable": "v1", "previous": "v2",
        "stand_in": {"version": "v1", "reason": "it was stable before v2", "standby": true}}"""
    service = Service(QUICK)
    service.progress = from_record(read_json(stored, Record))
    service.scale(v2=1)
    assert (service.progress.stable, service.progress.candidate) == ("v1", "v2")


def test_a_guard_of_0_4_0_keeps_its_undo():
    stored = b"""{"id": "a", "owner": "cp", "by": "anna", "texts": {"a.yaml": ["", "1f"]}, "failing_since": 5.0,
        "watch": {"version": "b", "previous": "a", "started": 1.0, "ends": 9.0, "scope": {"hosts": ["shop"]},
        "baselines": [{"caller": "a/b", "service": "shop", "usual": {"requests": 9.0}, "latest": {}, "success_rate": 1.0}]}}"""
    guard = read_json(stored, Guard)
    # Its usual calls include the redirects.
    assert not guard.watch.baselines[0].counts_redirects
    assert (guard.state, guard.failing_since) == ("watching", 5.0)


@pytest.mark.parametrize(
    "state",
    [
        states.Stable("cause", "reason"),
        states.Promoted("cause", "reason"),
        states.Failed("v2", "cause", "reason"),
        states.Unjudged("cause", "reason", "v0"),
        states.Held("v2"),
        states.Comparing("v2", 1, 2, 3, 4, 5, 6, "slow"),
        states.Confirming("v2", 1, "proof", Sample(2), 3),
        states.Returning("v0"),
        states.Replacing("v2", "v1", 1, states.Failed("v2", "cause", "reason"), 2, 3, 4),
    ],
)
def test_a_state_is_read_as_it_was_stored(state):
    progress = Progress("shop", "default", state, "v1", builds=(Build("", "a", version="v3", was_stable=True),))
    assert from_record(to_record(progress)) == progress


@pytest.mark.parametrize(("phase", "canary"), [("held", None), ("failed", None), ("unknown", "v2")])
def test_an_incomplete_or_unknown_state_keeps_the_stable_version(phase, canary):
    assert from_record(Record("shop", "default", phase, "v1", canary)).state == states.Stable()


def test_a_restored_build_of_0_5_0_stays_failed():
    build = StoredBuild("", "a", version="v2", was_stable=True, is_restored=True)
    record = Record(
        "shop", "default", "stable", "v1", inactive=(InactiveVersion("v2", "", failed=True),), builds=(build,)
    )
    progress = from_record(record)
    assert (progress.failed_versions, progress.builds) == (["v2"], (Build("", "a", version="v2", was_stable=True),))


def test_a_record_without_a_stable_version_is_undecided():
    assert from_record(Record("shop", "default")).state == states.Undecided()
