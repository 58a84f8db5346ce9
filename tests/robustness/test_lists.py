"""With ten times as many items in any list or map of a resource, no line works for each pair of items."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from functools import partial

import pytest
import trio

from meshd.config.documents.source import read_entries
from meshd.config.model.proxy import ProxyAttributes
from meshd.grouping import grouped
from tests.support.builders.documents import LOADER, problem_lines
from tests.support.builders.lists import Example, all_examples
from tests.support.counting import counting_work, faster_than_input
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.start import start

SIZE = 30
SAMPLE = {"PeerAuthentication", "listchecker", "WorkloadEntry"}
EXAMPLES = tuple(all_examples())
BY_KIND = grouped((str(each).partition(".")[0], each) for each in EXAMPLES)


def errors(example: Example, size: int) -> list[str]:
    return [line for line in problem_lines(example.text(size)) if line.startswith("error")]


def combined(examples: Iterable[Example]) -> Iterator[Example]:
    """Lists of plain values grow together where that is valid, because most of the work is the same for all."""
    groups: list[Example] = []
    for example in examples:
        if example.multiplies or errors(example, SIZE):
            yield example
            continue
        for index, group in enumerate(groups):
            if (joined := group.joined(example)) and not errors(joined, 2):
                groups[index] = joined
                break
        else:
            groups.append(example)
    yield from groups


def work_of_reading(example: Example, size: int, *, equal: bool = False) -> Counter:
    text = example.text(size, equal=equal)
    with counting_work() as work:
        read_entries(LOADER, text, "grown.yaml")
    return work


async def work_of_a_start(example: Example, size: int) -> Counter:
    labels = tuple((f"label{number}", "a") for number in example.numbers("label", size))
    scopes = (
        ProxyAttributes(labels=(("app", "web"), *labels), address="10.0.0.2"),
        ProxyAttributes("gateway", "default", labels=(("istio", "ingressgateway"), *labels)),
    )
    text, others = example.text(size), read_entries(LOADER, example.surroundings(size), "others.yaml")
    async with trio.open_nursery() as nursery:
        proxies = {scope: await RunningProxy.start(nursery) for scope in scopes}
        with counting_work() as work:
            start((*others, *read_entries(LOADER, text, "grown.yaml")), proxies, protections=True)
        nursery.cancel_scope.cancel()
    return work


def quadratic_lines(example: Example) -> list[str]:
    measure = (
        partial(work_of_reading, example) if errors(example, SIZE) else partial(trio.run, work_of_a_start, example)
    )
    return faster_than_input(measure, SIZE)


def search_a_list(items):
    for item in items:
        assert item in items


def search_a_set(items):
    seen = set(items)
    for item in items:
        assert item in seen


def join_lists(items):
    first = items[:1]
    for _ in items:
        assert first + items


def slice_rows(items):
    rows = [items] * len(items)
    return [row[1:] for row in rows]


@pytest.mark.parametrize(("run", "lines"), [(search_a_list, 1), (search_a_set, 0), (join_lists, 1), (slice_rows, 1)])
def test_the_count_sees_work_in_c(run, lines) -> None:
    def work_of(size: int) -> Counter:
        with counting_work(__file__) as work:
            run(list(range(size)))
        return work

    assert len(faster_than_input(work_of, SIZE)) == lines


@pytest.mark.parametrize("example", EXAMPLES[:: len(EXAMPLES) // 3], ids=str)
def test_reading_grows_with_the_items(example: Example) -> None:
    assert faster_than_input(partial(work_of_reading, example), 10) == []


@pytest.mark.slow
def test_each_example_is_valid() -> None:
    """Otherwise only its validation would be measured. Add a new field to ``tests/support/builders/lists.yaml``."""
    assert [str(each) for each in EXAMPLES if bool(errors(each, 2)) == each.allows_several] == []


@pytest.mark.parametrize(
    "kind", [pytest.param(kind, marks=pytest.mark.slow if kind in SAMPLE else pytest.mark.long) for kind in BY_KIND]
)
def test_a_start_grows_with_the_items(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshd.envoy.routes.servers.MAX_LISTED_SERVERS", 1)
    found = [f"{example}\n  {line}" for example in combined(BY_KIND[kind]) for line in quadratic_lines(example)]
    assert not found, "\n".join(found)
