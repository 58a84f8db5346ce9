"""A plugin for the marks ``fast_sample`` and ``sample``, which leave most cases of a table to a longer suite."""

from collections import defaultdict
from random import Random

import pytest


def tables(items, mark):
    """The cases of each test with this mark, and the size of its sample."""
    cases = defaultdict(list)
    for item in items:
        if item.get_closest_marker(mark) and not item.get_closest_marker("long"):
            cases[item.nodeid.partition("[")[0]].append(item)
    return [(each, *each[0].get_closest_marker(mark).args) for each in cases.values()]


def outside_even_sample(cases, count):
    kept = {len(cases) * number // count for number in range(count)}
    return [case for index, case in enumerate(cases) if index not in kept]


def outside_varied_sample(cases, count):
    """Prefers cases with new values. With two ``parametrize`` marks, evenly spaced cases could all share a value."""
    values = {
        case: {(name, id(value)) for name, value in case.callspec.params.items()}
        for case in Random(0).sample(cases, len(cases))
    }
    seen = set()
    for _ in cases[:count]:
        seen |= values.pop(max(values, key=lambda case: len(values[case] - seen)))
    return list(values)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    fast, slow = [], []
    for item in items:
        (slow if item.get_closest_marker("slow") else fast).append(item)
    for cases, count in tables(fast, "fast_sample"):
        for case in outside_varied_sample(cases, count):
            case.add_marker(pytest.mark.slow)
    for cases, count in tables(slow, "sample"):
        for case in outside_even_sample(cases, count):
            case.add_marker(pytest.mark.long)
