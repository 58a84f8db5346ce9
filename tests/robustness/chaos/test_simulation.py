"""The guarantees Whole, Once and Current hold in generated scenarios. docs/develop/tests.md describes the simulation."""

from __future__ import annotations

import secrets

import pytest

from meshd.net.memory import MemoryConnection
from tests.robustness.chaos.simulation.checks import has_succeeded
from tests.robustness.chaos.simulation.runner import repeat_command, simulate
from tests.support.system.programs import needs_linux


def check_seeds(first, count, *, sockets=False):
    successes = 0
    for seed in range(first, first + count):
        history = simulate(seed, sockets=sockets)
        if history.violations:
            lines = [f"seed {seed}:", *history.violations, f"repeat it: {repeat_command(seed, sockets=sockets)}"]
            pytest.fail("\n".join(map(str, lines)), pytrace=False)
        successes += sum(side.service == "client" and has_succeeded(side) for side in history.sides)
    assert successes > count / 4


@pytest.mark.parametrize("first", range(0, 320, 40))
def test_fixed_seeds(first):
    check_seeds(first, 40)


@pytest.mark.parametrize(
    "seed", [602772, 1002756], ids=["response during 100 Continue", "new listener during the stop"]
)
def test_seeds_that_have_found_a_fault(seed):
    assert simulate(seed).violations == []


@needs_linux
def test_fixed_seeds_on_sockets():
    check_seeds(80, 40, sockets=True)
    assert simulate(10582, sockets=True).violations == [], "a proxy is killed before the 101 of a WebSocket"


@pytest.mark.long
@pytest.mark.parametrize("part", range(8))
def test_new_seeds(part):
    check_seeds(secrets.randbelow(10**9), 800)


@needs_linux
@pytest.mark.long
@pytest.mark.parametrize("part", range(4))
def test_new_seeds_on_sockets(part):
    check_seeds(secrets.randbelow(10**9), 200, sockets=True)


@pytest.mark.parametrize("seed", [3, 26, 73])
def test_a_seed_fixes_all_events(seed):
    assert simulate(seed).events == simulate(seed).events != []


def test_a_reset_that_looks_like_an_end_is_found(monkeypatch):
    monkeypatch.setattr(MemoryConnection, "abort", lambda connection, _error: connection.close())
    with pytest.raises(pytest.fail.Exception, match=r"(?s)Whole: .* a part with a clean end.* --seed \d+$"):
        check_seeds(96, 200)
