"""Sources fail one by one, and are tried again."""

from __future__ import annotations

import logging
from collections.abc import Callable
from random import Random

import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents.source import SourceSet
from meshd.config.kinds.problems import Level
from meshd.config.model.findings import CANNOT_BE_READ, Finding
from meshd.control.sources.supervisor import BUG, SourceStatus, State, Supervisor
from meshd.errors import ConnectionLost
from tests.support.builders.documents import source_set

START = 1_000.0


class Registry:
    """Publishes, then does what it is told: an error to raise, None to end, or to stay."""

    def __init__(self, name: str, *ends: BaseException | None, silent: bool = False) -> None:
        self.name = name
        self.ends = list(ends)
        self.silent = silent
        self.runs: list[float] = []

    async def run(self, publish: Callable[[SourceSet], None]) -> None:
        self.runs.append(trio.current_time())
        if not self.silent:
            publish(source_set("a", "b", source=self.name))
        await trio.sleep(1)
        if not self.ends:
            self.silent = False
            publish(source_set("a", source=self.name))
            await trio.sleep_forever()
        end = self.ends.pop(0)
        if end is not None:
            raise end


class RunningSupervisor:
    def __init__(self, nursery: trio.Nursery, *sources: Registry) -> None:
        began = trio.current_time()
        self.published: list[SourceSet] = []
        self.supervisor = Supervisor(
            sources,
            self.published.append,
            wall_clock=lambda: START + trio.current_time() - began,
            rng=Random(1),
        )
        nursery.start_soon(self.supervisor.run)

    def status(self, name: str) -> SourceStatus:
        return self.supervisor.status[name]


async def test_one_fails_and_the_others_do_not_notice(
    autojump_clock: MockClock, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    lost = ConnectionLost("consul at 127.0.0.1:8500 hung up")
    bad, good = Registry("consul", lost, OSError("no route"), lost, silent=True), Registry("files")
    running = RunningSupervisor(nursery, bad, good)
    assert running.status("consul") == SourceStatus("consul", State.WAITING, START)
    await trio.sleep(1.01)
    assert running.status("consul") == SourceStatus("consul", State.FAILING, START + 1, problem=str(lost), failures=1)
    assert running.status("files") == SourceStatus("files", State.WORKING, START, objects=1, has_worked=True)
    await trio.sleep(100)
    assert len(good.runs) == 1
    assert running.status("consul").state is State.WORKING
    assert (running.status("consul").problem, running.status("consul").failures) == ("", 3)
    assert [(each.levelname, each.__dict__["source"]) for each in caplog.records] == [
        ("ERROR", "consul"),
        ("INFO", "consul"),
    ], "once for each change of state"
    assert caplog.records[0].exc_info is None


async def test_it_keeps_what_it_had(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    running = RunningSupervisor(nursery, Registry("consul", ConnectionLost("gone")))
    await trio.sleep(1.01)
    assert running.status("consul").state is State.FAILING
    assert running.status("consul").objects == 2
    assert len(running.published) == 1, "nothing tells that its objects are gone"


@pytest.mark.parametrize("end", [KeyError("x"), None, ExceptionGroup("", [ConnectionLost("x"), KeyError("y")])])
@pytest.mark.usefixtures("expected_bugs")
async def test_a_bug_is_told_as_one_and_tried_again(
    end: Exception | None, autojump_clock: MockClock, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture
) -> None:
    bad, good = Registry("consul", end), Registry("files")
    running = RunningSupervisor(nursery, bad, good)
    await trio.sleep(1.01)
    assert running.status("consul").state is State.FAILING
    assert BUG in running.status("consul").problem
    assert any(record.exc_info for record in caplog.records) == (end is not None)
    await trio.sleep(10)
    assert running.status("consul").state is State.WORKING


async def test_a_group_of_expected_errors_is_expected(
    autojump_clock: MockClock, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture
) -> None:
    running = RunningSupervisor(nursery, Registry("consul", ExceptionGroup("", [ConnectionLost("x")])))
    await trio.sleep(1.01)
    assert running.status("consul").problem == "x"
    assert caplog.records[0].exc_info is None


async def test_an_error_during_the_shutdown_does_not_escape(autojump_clock: MockClock) -> None:
    class Failing(Registry):
        async def run(self, publish):
            async with trio.open_nursery() as tasks:
                tasks.start_soon(trio.sleep_forever)
                nursery.cancel_scope.cancel()
                raise ConnectionLost("x")

    async with trio.open_nursery() as nursery:
        running = RunningSupervisor(nursery, Failing("consul"))
    assert running.status("consul").problem == "x"


async def test_the_pauses_grow_and_begin_anew_after_a_good_time(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    bad = Registry("consul", *(ConnectionLost("x") for _ in range(9)))
    RunningSupervisor(nursery, bad)
    await trio.sleep(300)
    waits = [later - earlier - 1 for earlier, later in zip(bad.runs, bad.runs[1:], strict=False)]
    for wait, whole in zip(waits, (1, 2, 4, 5, 5, 5, 5, 5, 5), strict=True):
        assert whole / 2 <= wait <= whole


async def test_what_it_could_not_read_is_its_problem(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    class Half(Registry):
        async def run(self, publish: Callable[[SourceSet], None]) -> None:
            publish(SourceSet(self.name, findings=(Finding(CANNOT_BE_READ, Level.ERROR, "cannot be read: gone"),)))
            await trio.sleep_forever()

    running = RunningSupervisor(nursery, Half("files"))
    await trio.sleep(1)
    assert running.status("files") == SourceStatus(
        "files", State.WORKING, START, problem="error MD0007: cannot be read: gone", has_worked=True
    )


async def test_names_differ() -> None:
    with pytest.raises(ValueError, match="have the same name"):
        Supervisor((Registry("a"), Registry("a")), print, wall_clock=lambda: 0, rng=Random(1))
