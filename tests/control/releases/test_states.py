"""Stored states keep their meaning."""

from __future__ import annotations

import pytest

from meshd.control.releases.guard_states import Event
from meshd.control.releases.guards import Guard
from meshd.control.releases.record import Record, from_record
from meshd.protocol.snapshot.codec import read_json
from tests.control.releases.simulation import QUICK, Service, serve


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


def test_a_guard_of_0_4_0_finishes_its_undo():
    stored = b"""{"id": "a", "owner": "cp", "by": "anna", "texts": {"a.yaml": ["", "1f"]}, "failing_since": 5.0,
        "watch": {"version": "b", "previous": "a", "started": 1.0, "ends": 9.0, "scope": {"hosts": ["shop"]},
        "baselines": [{"caller": "a/b", "service": "shop", "usual": {"requests": 9.0}, "latest": {}, "success_rate": 1.0}]}}"""
    guard = read_json(stored, Guard)
    # Its usual calls include the redirects.
    assert not guard.watch.baselines[0].counts_redirects
    assert guard.after(Event.UNDONE, "", 6.0).state == "taken_back"
