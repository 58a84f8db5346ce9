"""The guarantees for traffic hold in generated scenarios. docs/develop/tests.md describes the simulation."""

from __future__ import annotations

import itertools

import h11
import pytest
import trio

from meshd.errors import ProtocolError
from meshd.net.http.h1.client import H1ClientConnection
from meshd.net.http.headers import RequestHead
from meshd.net.local import tls as local_tls
from meshd.net.memory import MemoryConnection, memory_pair
from tests.robustness.chaos.simulation.checks import has_succeeded
from tests.robustness.chaos.simulation.generation import generate
from tests.robustness.chaos.simulation.protocols import Http1Stream
from tests.robustness.chaos.simulation.runner import repeat_command, simulate
from tests.robustness.chaos.simulation.scenario import Action
from tests.support.fakes.connections import begin_request, receive_body
from tests.support.features import needs_all_features
from tests.support.seeds import more_ranges, range_id
from tests.support.system.programs import needs_linux


def check_seeds(seeds, **network):
    successes = 0
    for seed in seeds:
        history = simulate(seed, **network)
        if history.violations:
            lines = [f"seed {seed}:", *history.violations, f"repeat it: {repeat_command(seed, **network)}"]
            pytest.fail("\n".join(map(str, lines)), pytrace=False)
        successes += sum(side.service == "client" and has_succeeded(side) for side in history.sides)
    assert successes > len(seeds) / 4


@needs_all_features
@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 8), marks=pytest.mark.slow)], ids=range_id)
def test_first_seeds(seeds):
    check_seeds(seeds)


@pytest.mark.slow
@pytest.mark.parametrize(
    "seeds", [range(8, 48), pytest.param(range(48, 168), marks=pytest.mark.long), *more_ranges(800)], ids=range_id
)
def test_more_seeds(seeds):
    check_seeds(seeds)


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize("seeds", [range(80, 104), *more_ranges(200)], ids=range_id)
def test_seeds_on_sockets(seeds):
    check_seeds(seeds, sockets=True)


@needs_linux
@pytest.mark.slow
@pytest.mark.parametrize("count", [16, pytest.param(200, marks=pytest.mark.long)])
def test_seeds_in_one_process(count, monkeypatch):
    handshakes, secure = [], local_tls._secure
    monkeypatch.setattr(local_tls, "_secure", lambda *arguments: handshakes.append(secure(*arguments)))
    seeds = (seed for seed in itertools.count() if len(generate(seed).setup.chain) > 1)
    check_seeds(list(itertools.islice(seeds, count)), sockets=True, shared=True)
    assert len(handshakes) > count


def seeds_with_tcp_reuse(first, count):
    seeds = (seed for seed in itertools.count(first) if "tcp_reuse" in generate(seed).setup.features)
    return list(itertools.islice(seeds, count))


@pytest.mark.slow
@pytest.mark.parametrize("sockets", [False, pytest.param(True, marks=[needs_linux, pytest.mark.long])])
def test_seeds_with_tcp_reuse(sockets):
    check_seeds(seeds_with_tcp_reuse(0, 16), sockets=sockets)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [3, 26, 73])
@pytest.mark.sample(1)
def test_a_seed_fixes_all_events(seed):
    assert simulate(seed).events == simulate(seed).events != []


@pytest.mark.parametrize("window", [1, 8, 4096])
async def test_garbage_that_crosses_the_next_request_fails_it(window, autojump_clock):
    near, far = memory_pair(window=window)
    client, server = H1ClientConnection(near), Http1Stream(far, h11.SERVER)
    request = RequestHead(b"GET", b"/", b"app")

    async def serve():
        await server.receive_head()
        await server.send_head({":status": "200"}, "chunks")
        await server.send(b"ok", end=True)
        await trio.sleep(1)
        await server.inject(Action.GARBAGE)
        far.close()

    with trio.fail_after(2):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(serve)
            stream = await begin_request(client, request, end=True)
            await stream.receive_head()
            await receive_body(stream)
            stream.finish()
            stream = await begin_request(client, request, end=True)
            with pytest.raises(ProtocolError):
                await stream.receive_head()


@pytest.mark.slow
def test_a_reset_that_looks_like_an_end_is_found(monkeypatch):
    monkeypatch.setattr(MemoryConnection, "abort", lambda connection, _error: connection.close())
    with pytest.raises(pytest.fail.Exception, match=r"(?s)Whole: .* a part with a clean end.* --seed \d+$"):
        check_seeds(range(96, 296))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("seed", "name", "replacement", "flag"),
    [
        (71, "forwarder._announce_wait", lambda _attempts, head: head, "RL"),
        (3, "forwarder._announce_wait", lambda _attempts, head: head, "RL"),
        (176, "forwarder.counts_for_host", lambda _facts, _decision: True, "UH"),
        (357, "forwarder.fits_replay_buffer", lambda _exchange: True, "UF"),
    ],
    ids=["rate limit", "quota", "ejection", "large upload"],
)
@pytest.mark.sample(1)
def test_the_faults_of_a_wait_are_found(monkeypatch, seed, name, replacement, flag):
    assert simulate(seed).violations == []
    monkeypatch.setattr(f"meshd.proxy.http.{name}", replacement)
    assert f"a call failed without a fault: {flag}" in {each.problem for each in simulate(seed).violations}
