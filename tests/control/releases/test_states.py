"""The table of states is the one in the manual, and stored states keep their meaning."""

from __future__ import annotations

from pathlib import Path

from meshd.control.releases.guards import Guard
from meshd.control.releases.states import TRANSITIONS, Event
from meshd.protocol.snapshot.codec import read_json

PAGE = Path(__file__).parents[3] / "docs/reference/rollouts.md"


def test_the_manual_has_each_transition():
    every = TRANSITIONS[Event.PROMOTE][0]
    short = {every: "all", every[1:]: "all but `undecided`"}
    for event in Event:
        states, result = TRANSITIONS[event]
        names = short.get(states) or ", ".join(f"`{each}`" for each in states)
        assert f"| {event} | {names} | `{result}` |" in PAGE.read_text("utf-8")


def test_a_guard_of_0_4_0_finishes_its_undo():
    stored = b"""{"id": "a", "owner": "cp", "by": "anna", "texts": {"a.yaml": ["", "1f"]}, "failing_since": 5.0,
        "watch": {"version": "b", "previous": "a", "started": 1.0, "ends": 9.0, "scope": {"hosts": ["shop"]},
        "baselines": [{"caller": "a/b", "service": "shop", "usual": {"requests": 9.0}, "latest": {}, "success_rate": 1.0}]}}"""
    guard = read_json(stored, Guard)
    # Its usual calls include the redirects.
    assert not guard.watch.baselines[0].counts_redirects
    assert guard.after(Event.UNDONE, "", 6.0).state == "taken_back"
