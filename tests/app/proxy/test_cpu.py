"""A process of several sidecars reports a lasting lack of CPU once, with the name of the busiest."""

import socket

import pytest
import trio

from meshd.app.proxy.cpu import CpuMonitor
from meshd.errors import ProblemKind
from meshd.net.owners import process_problems
from meshd.net.poller import make_poller
from meshd.protocol.messages.reports import MAX_PROBLEM_LENGTH
from tests.support.system.programs import needs_linux

STEP = 0.2


class Process:
    """Sidecars that use the share of a CPU that ``shares`` has for them."""

    def __init__(self, nursery):
        self.nursery = nursery
        self.poller = make_poller()
        self.cpu_time = 0.0
        self.monitor = CpuMonitor(self.poller, "give it a process", lambda: self.cpu_time)
        self.shares = {}
        self.problems = {}

    def start(self, **shares):
        self.shares |= shares
        for name in shares:
            self.nursery.start_soon(self._run_task, name)

    async def _run_task(self, name):
        with process_problems().separate(), self.monitor.watch(name):
            self.problems[name] = process_problems()
            while name in self.shares:
                self.cpu_time += self.shares[name] * STEP
                await trio.sleep(STEP)
            del self.problems[name]

    def reports(self):
        return {name: row for name, problems in self.problems.items() for row in problems.rows()}


@pytest.fixture
async def process(nursery):
    process = Process(nursery)
    await nursery.start(process.poller.run)
    return process


async def test_only_the_busiest_sidecar_reports_it(process, autojump_clock):
    process.start(db=0.3, web=0.6, idle=0)
    await trio.sleep(40)
    ((name, row),) = process.reports().items()
    assert (name, row.kind) == ("web", ProblemKind.OVERLOAD)
    assert row.text.endswith("over 80 % of one CPU, and web is the busiest; give it a process")
    assert len(row.text) < MAX_PROBLEM_LENGTH / 2, "a name and the advice must fit"
    assert process_problems().rows() == []


@pytest.mark.parametrize("shares", [{"web": 1}, {"web": 0.5, "db": 0.25}], ids=["alone", "with room"])
async def test_no_alarm(process, autojump_clock, shares):
    process.start(**shares)
    await trio.sleep(40)
    assert process.reports() == {}
    assert process.poller.timers.pending() == len(shares) - 1


async def test_a_burst_causes_no_alarm(process, autojump_clock):
    process.start(web=1, db=0)
    await trio.sleep(20)
    process.shares["web"] = 0.1
    await trio.sleep(20)
    assert process.reports() == {}
    assert process.poller.after_event is None


@pytest.mark.slow
async def test_the_report_follows_the_load_and_ends(process, autojump_clock):
    process.start(web=0.5, db=0.45)
    await trio.sleep(40)
    process.shares |= {"web": 0.45, "db": 0.5}
    await trio.sleep(40)
    assert list(process.reports()) == ["web"], "a small lead changes no report"
    process.shares |= {"web": 0.1, "db": 0.8}
    await trio.sleep(40)
    assert list(process.reports()) == ["db"]
    process.shares["db"] = 0.1
    await trio.sleep(70)
    assert process.reports() == {}


async def test_the_report_ends_when_the_sidecar_is_alone(process, autojump_clock):
    process.start(web=1, db=0)
    await trio.sleep(40)
    assert list(process.reports()) == ["web"]
    del process.shares["db"]
    await trio.sleep(1)
    assert process.reports() == {}


@needs_linux
async def test_a_relay_without_a_task_counts_too(process, autojump_clock):
    near, far = socket.socketpair()

    def relay(_flags, _error=None):
        process.cpu_time += 0.6 * STEP * len(near.recv(100))
        return True

    process.start(web=0.3)
    with near, far:
        with process_problems().separate(), process.monitor.watch("db"):
            process.problems["db"] = process_problems()
            process.poller.register(near, relay)
            for _ in range(int(40 / STEP)):
                await trio.sleep(STEP)
                far.send(b"x")
            assert list(process.reports()) == ["db"]
        process.poller.unregister(near)
