"""After each random change, running proxies answer like new ones. Open requests and the counts of limits survive."""

import sys
from contextlib import ExitStack, closing
from functools import partial

import pytest

from meshd.net.memory import MemoryNetwork
from tests.robustness.sizes.meshes import MemoryMesh, ProcessMesh
from tests.robustness.sizes.model import KINDS
from tests.robustness.sizes.scenario import Scenario
from tests.robustness.sizes.thresholds import CONTROL, FILE_VARIABLE, LAUNCHER, PROXIES, THRESHOLDS, Crossings
from tests.support.fakes.process import memory_dependencies
from tests.support.mesh.workers import run_workers_in_memory
from tests.support.recompilation import is_recompiling
from tests.support.seeds import more_seeds
from tests.support.servers.envoy import envoy_path
from tests.support.system.paths import ROOT
from tests.support.system.programs import needs_linux, output_of

pytestmark = needs_linux


@pytest.fixture
def watch(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "issuer-ca.pem"))
    monkeypatch.setenv(FILE_VARIABLE, str(tmp_path / "thresholds"))
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=":")

    def watch(mode, stand_ins=True):
        # The second compiler writes all parts in each step, so its sizes would hide those of the control plane.
        crossings = Crossings.create(tmp_path / "thresholds", stand_ins=stand_ins, is_paused=is_recompiling.get)
        crossings.watch([*CONTROL, mode], monkeypatch.setattr)
        return crossings

    return watch


SMALL, LARGE = 1, 11
"""Numbers of services below and above all stand-ins."""
STEPS_PER_HOLD = 15
"""A proxy ends a request that is idle for five minutes."""
REAL_SIZES = (1, 70, 280, 20, 1)
BEYOND_REAL_SIZES = {
    *("MAX_REPLACEMENTS", "MAX_BATCH_PARTS"),
    *("MAX_CACHED_RULES", "MAX_INLINE_SIZE", "MAX_SECRET_BATCH_SIZE", "MAX_UNUSED_SIZE", "MAX_CACHED_RESULTS"),
    *("MAX_ABSENT_KEYS", "_MAX_CACHED_AUTHORITIES", "MAX_CACHED_TOKENS", "MAX_CACHED_CONTEXTS", "MAX_BATCH_SIZE"),
}
"""Only the stand-ins of these constants are sure to be crossed."""


def plan_sample(rng):
    """The fewest steps that have each kind of change, and cross all stand-ins."""
    changes = [("route", LARGE), ("endpoint", LARGE), ("secret", LARGE), ("service", 1), ("limit", 1), ("port", 1)]
    rng.shuffle(changes)
    growth = [("policy", 1), ("endpoint", 1), ("resize", LARGE - 2), ("resize", LARGE)]
    return [*growth, *changes, ("route", 1), ("endpoint", 1), ("resize", SMALL), ("rule", 1), ("policy", 1)]


def plan_walk(rng, sizes):
    """At each size, every kind of change happens to one service, and some kinds to many."""
    for size in sizes:
        yield "resize", size
        changes = [(kind, 1) for kind in KINDS]
        changes += [("route", size), ("endpoint", size), (rng.choice(KINDS), rng.randint(1, size))]
        yield from rng.sample(changes, len(changes))


def plan_long(rng):
    return [*plan_sample(rng), *plan_walk(rng, [rng.randint(SMALL, 2 * LARGE) for _ in range(3)])]


async def play(scenario, steps, crossings, *, compare_every):
    """The model checks each step. New proxies cost more, so only some runs start them after each one."""
    await scenario.start(SMALL)
    async with scenario.send_steadily(0.1):
        for first in range(0, len(steps), STEPS_PER_HOLD):
            async with scenario.hold_requests():
                for number, (kind, count) in enumerate(steps[first : first + STEPS_PER_HOLD], first + 1):
                    crossings.begin_step()
                    scenario.model.change(kind, count)
                    await scenario.check_change(f"{kind} {count}")
                    crossings.end_step()
                    if number % compare_every == 0:
                        await scenario.compare_with_new_proxies()
    if scenario.failures:
        pytest.fail("\n".join(scenario.failures[:20]))


@pytest.fixture
def memory_mesh(tmp_path, nursery, timers, monkeypatch):
    run_workers_in_memory(monkeypatch)
    deps = memory_dependencies(MemoryNetwork().machine("10.0.0.1"), timers)
    return partial(MemoryMesh, home=tmp_path, deps=deps, nursery=nursery)


@pytest.fixture
def process_mesh(tmp_path, deps, nursery):
    def start(mode):
        mesh = stack.enter_context(closing(ProcessMesh(mode, tmp_path, deps, nursery)))
        mesh.python = LAUNCHER
        return mesh

    with ExitStack() as stack:
        yield start


@pytest.fixture
def no_recompilation(monkeypatch):
    """It would need more time than the rest of a test."""
    monkeypatch.setattr("tests.support.recompilation.Recompilation", lambda *_: None)


def test_the_table_has_the_real_values():
    for threshold in THRESHOLDS:
        assert getattr(threshold.load_module(), threshold.constant) == threshold.value, threshold.name


@pytest.mark.usefixtures("no_recompilation")
@pytest.mark.parametrize("mode", ["workers", pytest.param("envoy", marks=pytest.mark.long)])
async def test_a_sample_in_memory(mode, watch, memory_mesh, autojump_clock):
    crossings, scenario = watch(mode), Scenario(memory_mesh(mode), 1)
    await play(scenario, plan_sample(scenario.rng), crossings, compare_every=12)
    assert crossings.uncrossed(mode) == {}


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.usefixtures("no_recompilation")
@pytest.mark.parametrize("mode", PROXIES)
async def test_a_sample_with_processes(mode, watch, process_mesh):
    crossings, scenario = watch(mode), Scenario(process_mesh(mode), 2)
    await play(scenario, plan_sample(scenario.rng), crossings, compare_every=12)
    assert crossings.uncrossed(mode) == {}


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seed", [3, *more_seeds()])
@pytest.mark.parametrize("mode", PROXIES)
async def test_more_seeds_in_memory(mode, seed, watch, memory_mesh, autojump_clock):
    crossings, scenario = watch(mode), Scenario(memory_mesh(mode), seed)
    await play(scenario, plan_long(scenario.rng), crossings, compare_every=1)
    assert crossings.uncrossed(mode) == {}


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("mode", PROXIES)
async def test_new_processes_after_each_change(mode, watch, process_mesh):
    crossings, scenario = watch(mode), Scenario(process_mesh(mode), 8)
    await play(scenario, plan_sample(scenario.rng), crossings, compare_every=1)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.usefixtures("no_recompilation")
async def test_the_real_values(watch, memory_mesh, autojump_clock):
    crossings, scenario = watch("workers", stand_ins=False), Scenario(memory_mesh("workers"), 9, rarity=4)
    await play(scenario, list(plan_walk(scenario.rng, REAL_SIZES)), crossings, compare_every=12)
    assert crossings.uncrossed("workers").keys() <= BEYOND_REAL_SIZES


@pytest.mark.long
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("mode", PROXIES)
def test_hundreds_of_changes_among_200_services(mode):
    if mode == "envoy":
        envoy_path()
    sys.stdout.write(output_of([sys.executable, "-m", "tests.robustness.sizes", mode], cwd=ROOT))
