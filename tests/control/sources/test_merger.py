"""Quiet, then one hand-over."""

from __future__ import annotations

import itertools
from itertools import pairwise

import attrs
import pytest
import trio
from trio.testing import MockClock

from meshd.config.documents.merge import MergeResult
from meshd.config.documents.source import Entry, SourceSet
from meshd.config.documents.version import Change
from meshd.config.kinds.networking.virtual_service import VirtualService
from meshd.config.yaml.document import Document, Origin
from meshd.control.sources.merger import FIRST_DEBOUNCE_DELAY, OPTIONAL_SOURCE_TIMEOUT, SourceMerger
from tests.support.builders.documents import source_set


class Listener:
    """Notes when it was told, and of what."""

    def __init__(self) -> None:
        self.calls: list[tuple[float, list[str]]] = []
        self.changes: list[Change] = []

    def __call__(self, merged: MergeResult, change: Change) -> None:
        self.calls.append((round(trio.current_time(), 3), [each.name for each in merged.documents]))
        self.changes.append(change)


def start_merger(nursery: trio.Nursery, **options: object) -> tuple[SourceMerger, Listener]:
    listener = Listener()
    merger = SourceMerger(listener, **options)
    nursery.start_soon(merger.run)
    return merger, listener


async def test_a_change_takes_effect_after_a_quiet_moment(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    ingest, listener = start_merger(nursery)
    start = trio.current_time()
    ingest.accept(source_set("a"))
    await trio.sleep(0.01)
    ingest.accept(source_set("a", "b"))
    await trio.sleep(0.05)
    # Soon after another one it waits a little longer for more.
    ingest.accept(source_set("a"))
    await trio.sleep(0.08)
    ingest.accept(source_set("a", "c"))
    await trio.sleep(5)
    assert listener.calls == [(round(start + 0.03, 3), ["a", "b"]), (round(start + 0.24, 3), ["a", "c"])]


async def test_what_a_source_has_gathered_is_not_waited_for_again(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    ingest, listener = start_merger(nursery)
    await trio.sleep(5)
    start = trio.current_time()
    ingest.accept(attrs.evolve(source_set("a"), debounced=True))
    await trio.sleep(5)
    # Another source has something as well, and may have more of it.
    ingest.accept(source_set("r", source="registrations"))
    ingest.accept(attrs.evolve(source_set("b"), debounced=True))
    await trio.sleep(5)
    assert listener.calls == [(start, ["a"]), (round(start + 5 + FIRST_DEBOUNCE_DELAY, 3), ["b", "r"])]


async def test_a_stream_of_changes_takes_effect_every_second(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    ingest, listener = start_merger(nursery)
    start = trio.current_time()
    for count in range(50):
        ingest.accept(source_set(*(f"n{number:02}" for number in range(count + 1))))
        await trio.sleep(0.06)
    await trio.sleep(5)
    times = [round(time - start, 2) for time, _ in listener.calls]
    assert times[0] == FIRST_DEBOUNCE_DELAY
    assert len(times) == 4
    assert all(later - earlier <= 1.1 for earlier, later in pairwise(times))
    assert len(listener.calls[-1][1]) == 50


async def test_nothing_is_handed_over_before_every_source_has_spoken(
    autojump_clock: MockClock, nursery: trio.Nursery
) -> None:
    ingest, listener = start_merger(nursery, expected=("files", "registrations"))
    ingest.accept(source_set("a"))
    await trio.sleep(5)
    assert listener.calls == []
    ingest.accept(SourceSet("registrations"))
    await trio.sleep(5)
    assert [names for _, names in listener.calls] == [["a"]]


async def test_a_source_that_is_silent_holds_the_others_up_for_a_while(
    autojump_clock: MockClock, nursery: trio.Nursery, caplog: pytest.LogCaptureFixture
) -> None:
    ingest, listener = start_merger(nursery, required=("files",), expected=("consul", "registrations"))
    start = trio.current_time()
    ingest.accept(source_set("a"))
    ingest.accept(source_set("r", source="registrations"))
    await trio.sleep(OPTIONAL_SOURCE_TIMEOUT - 1)
    assert (listener.calls, ingest.pending) == ([], True)
    await trio.sleep(2)
    assert listener.calls == [(round(start + OPTIONAL_SOURCE_TIMEOUT, 3), ["a", "r"])]
    assert not ingest.pending
    (record,) = caplog.records
    assert record.__dict__["sources"] == "consul"
    ingest.accept(source_set("c", source="consul"))
    await trio.sleep(1)
    assert listener.calls[1][1] == ["a", "c", "r"]


async def test_nothing_goes_on_without_what_is_required(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    ingest, listener = start_merger(nursery, required=("files",), expected=("consul",))
    ingest.accept(source_set("r", source="registrations"))
    await trio.sleep(100 * OPTIONAL_SOURCE_TIMEOUT)
    assert (listener.calls, ingest.pending) == ([], True)
    ingest.accept(source_set("a"))
    await trio.sleep(1)
    assert [names for _, names in listener.calls] == [["a", "r"]], "consul had its time"


async def test_what_changes_nothing_goes_no_further(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    ingest, listener = start_merger(nursery)
    for names in ((), (), ("a", "b"), ("b", "a"), ("a",)):
        ingest.accept(source_set(*names))
        await trio.sleep(5)
        assert not ingest.pending
    assert [names for _, names in listener.calls] == [[], ["a", "b"], ["a"]]
    ingest.forget()
    ingest.accept(source_set("a"))
    await trio.sleep(5)
    assert len(listener.calls) == 4


async def test_what_the_process_lives_by_already_is_no_news(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    documents = tuple(entry.document for entry in source_set("a").entries if entry.document is not None)
    ingest, listener = start_merger(nursery, delivered=MergeResult(documents))
    ingest.accept(source_set("a"))
    await trio.sleep(5)
    assert listener.calls == []


@pytest.mark.parametrize("order", list(itertools.permutations(("consul", "files", "kubernetes"))))
async def test_which_of_two_objects_counts_does_not_depend_on_who_came_first(order: tuple[str, ...]) -> None:
    found: list[MergeResult] = []
    ingest = SourceMerger(lambda merged, _: found.append(merged))
    for name in order:
        document = Document.of(VirtualService(hosts=(name,)), "a", origin=Origin(name))
        ingest.accept(SourceSet(name, (Entry(document.key, document),)))
    ingest.flush()
    (document,) = found[0].documents
    assert document.resource.hosts == ("kubernetes",)
    assert [str(each.origin) for each in found[0].findings] == ["consul", "files"]


async def test_an_idle_ingest_does_nothing(autojump_clock: MockClock, nursery: trio.Nursery) -> None:
    _, listener = start_merger(nursery)
    await trio.sleep(100)
    assert listener.calls == []


async def test_flush_does_not_wait() -> None:
    listener = Listener()
    ingest = SourceMerger(listener)
    ingest.accept(source_set("a"))
    ingest.flush()
    assert len(listener.calls) == 1
