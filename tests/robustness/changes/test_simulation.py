"""No policy, ban or root disappears or returns in generated scenarios. docs/develop/tests.md describes the simulation."""

from __future__ import annotations

import pytest

from meshd.config.documents.directory import Tree
from tests.robustness.changes.model import Timeline
from tests.robustness.changes.runner import simulate
from tests.support.seeds import more_seeds

ETCD_SEEDS, DIRECTORY_SEEDS = range(0, 80, 2), range(1, 80, 2)
SEARCH = "meshd.config.documents.removals._Search"
NO_WAIT = {f"meshd.config.documents.readings.{name}": -1 for name in ("REST", "REMOVAL_REST")}
NO_GIT = {"meshd.control.sources.git.running_operation": lambda *_: ""}
NO_LOSS = {f"{SEARCH}._loss_of": lambda *_: ""}
ANY_ERROR_KEEPS = {f"{SEARCH}._other_holders": lambda search, *_: iter(search._tree.invalid)}
NO_GATE = {"meshd.control.staleness.copies.Copy.covers": lambda *_: True}
REVERTS = {
    "a half-written file or a git pull": (NO_WAIT, DIRECTORY_SEEDS, "change change change"),
    "a slow git pull": (NO_GIT, DIRECTORY_SEEDS, "change " * 8),
    "a typo": ({f"{SEARCH}._other_holders": lambda *_: iter(())}, DIRECTORY_SEEDS, "typo typo"),
    "an unmounted store": (NO_LOSS, DIRECTORY_SEEDS, "unmount"),
    "a deleted directory below a bind mount": (NO_LOSS, DIRECTORY_SEEDS, "bind_mount"),
    "an old record and another team's error": (ANY_ERROR_KEEPS, DIRECTORY_SEEDS, "long_downtime"),
    "a stale replica undoes a policy": (NO_GATE, ETCD_SEEDS, "cut change change restart restart"),
    "a stale replica lifts a ban": (NO_GATE, ETCD_SEEDS, "cut ban restart restart restart"),
    "a new replica takes a lost etcd for empty": (
        {"meshd.app.control.stores.SHARED_ETCD_MARK": "etcd-configuration"},
        ETCD_SEEDS,
        "lose_etcd",
    ),
}


def check_seed(seed):
    mesh = simulate(seed)
    assert not mesh.violations, f"repeat it: python -m {__package__} --seed {seed}"
    assert mesh.policies.checked > 2


def is_found(seeds, events):
    violations = (each for seed in seeds for each in simulate(seed, events.split()).violations)
    return any(each.startswith(("missing", "returned", "mixed")) for each in violations)


# Seed 2235 has found a crash of a control plane that was stopping.
@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 4, 7, 10, 2235, *more_seeds()])
def test_seeds(seed):
    check_seed(seed)


@pytest.mark.slow
def test_nobody_stays_stuck():
    assert not simulate(1, ["bind_mount", "long_downtime", "foreign_file"]).violations


@pytest.mark.long
@pytest.mark.parametrize("fault", REVERTS)
def test_finds_a_fault_without_its_fix(fault, monkeypatch):
    patches, seeds, events = REVERTS[fault]
    for target, value in patches.items():
        monkeypatch.setattr(target, value)
    assert is_found(seeds, events)


@pytest.mark.long
def test_finds_a_swap_that_is_read_half_old(monkeypatch):
    for target, value in NO_WAIT.items():
        monkeypatch.setattr(target, value)
    monkeypatch.setattr(Tree, "is_torn", property(lambda _: False, lambda *_: None))
    monkeypatch.setattr("tests.robustness.changes.stores.WRITERS", ("swap",))
    assert is_found(DIRECTORY_SEEDS, "change " * 12)


@pytest.mark.parametrize(
    ("intended", "applied", "violation"),
    [
        ("ab ac", "ab ac", ""),
        ("ab ac", "ab c", "missing: a"),
        ("ab a", "ab a ab", "returned: b"),
        ("ab a ab", "ab a ab", ""),
        ("ab ac", "abc", "mixed"),
        ("ab ac", "ab", "no progress"),
    ],
)
def test_the_model(intended, applied, violation):
    timeline = Timeline()
    for state in intended.split():
        timeline.intend(state)
    found = [each for state in applied.split() for each in timeline.check("proxy", state, is_atomic=True)]
    found += timeline.lagging()
    assert found[0].startswith(violation) if violation else not found
