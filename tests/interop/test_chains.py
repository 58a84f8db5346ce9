"""Through a chain of proxies, client and server see what they see without it, and the logs blame the side that gave up."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest

from tests.interop.chains.clients import CLIENTS
from tests.interop.chains.layouts import PROXIES, SCRIPTED, Chain
from tests.interop.chains.memory import run_in_memory
from tests.interop.chains.programs import FRONTS, run_with_programs
from tests.interop.chains.scripts import PLOTS, generate
from tests.support.system.programs import needs_linux

ALL_HOPS = ["".join(each) for each in product("12", repeat=4)]
LONG = [pytest.mark.long, pytest.mark.timeout(900)]
GROUP_SIZE = 3 * len(PLOTS)


def check(problems):
    assert not problems, "\n".join(problems[:5])


def check_in_memory(hops, rounds):
    """Each combination of protocols has its own scripts."""
    first = int(hops) * 1000 * len(PLOTS)
    check(run_in_memory([generate(first + at) for at in range(rounds * len(PLOTS))], hops))


@pytest.mark.parametrize("hops", ["1", "2"])
@pytest.mark.parametrize("rounds", [pytest.param(1, marks=pytest.mark.slow), pytest.param(30, marks=LONG)])
def test_the_rules_hold_without_proxies(hops, rounds):
    check_in_memory(hops, rounds)


@pytest.mark.slow
def test_some_scripts_in_memory():
    check_in_memory("1121", 1)


@pytest.mark.parametrize("hops", ALL_HOPS)
@pytest.mark.parametrize("rounds", [pytest.param(1, marks=pytest.mark.slow), pytest.param(30, marks=LONG)])
@pytest.mark.sample(4)
def test_scripts_in_memory(hops, rounds):
    check_in_memory(hops, rounds)


SAMPLE = [
    Chain("curl", "21122", "nginx"),
    Chain("node", "11221", "haproxy", ("server",)),
    Chain("python", "12211", "envoy", ("client",)),
]
"""Each other proxy, both versions on each hop, and Envoy in each sidecar."""
EXPENSIVE_CLIENTS = [Chain("java", "1111"), Chain("chromium", "2111", envoys=("gateway",))]


def further_chains():
    """Each client with each of its versions and each other proxy, without a mesh and with a random one."""
    rng = Random(0)
    for client, front in product((SCRIPTED, *CLIENTS), ("", *FRONTS)):
        for first in "1" if client == "python" else "12":
            # nginx forwards HTTP/2 only for gRPC. HAProxy 2.6 stops all streams if both of its sides use HTTP/2.
            second = "1" if front == "nginx" or (front, first) == ("haproxy", "2") else rng.choice("12")
            hops = first + second * bool(front)
            yield Chain(client, hops, front)
            envoys = tuple(each for each in PROXIES if rng.random() < 0.3)
            yield Chain(client, hops + rng.choice("12") + rng.choice(("11", "21", "22")), front, envoys)


@needs_linux
@pytest.mark.parametrize(
    ("chain", "groups"),
    [
        *(pytest.param(chain, 1, marks=pytest.mark.slow, id=str(chain)) for chain in SAMPLE),
        *(pytest.param(chain, 1, marks=LONG, id=str(chain)) for chain in EXPENSIVE_CLIENTS),
        *(pytest.param(chain, 2 if chain.mesh_hops else 1, marks=LONG, id=str(chain)) for chain in further_chains()),
    ],
)
@pytest.mark.sample(1)
def test_real_programs(tmp_path, chain, groups):
    first = int(chain.hops) * len(PLOTS)
    numbers = (range(first + at * GROUP_SIZE, first + (at + 1) * GROUP_SIZE) for at in range(groups))
    scripts = [[chain.adapt(each) for each in map(generate, group) if chain.can_follow(each)] for group in numbers]
    check(run_with_programs(tmp_path, chain, scripts))
