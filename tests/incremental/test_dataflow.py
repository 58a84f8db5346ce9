"""A query always has the result of a new call, and runs only when that is necessary."""

from __future__ import annotations

from random import Random

import pytest

from meshd.incremental import dataflow
from meshd.incremental.dataflow import Dataflow, Input, Record, Step, Updatable


class Numbers(Record):
    def __init__(self):
        self.flow = Dataflow()
        self.cells = {name: Input(self.flow, 1) for name in "abcd"}

    def __getitem__(self, name):
        return self.cells[name].get()

    def set(self, name, value):
        self.flow.advance()
        self.cells[name].value = value
        self.cells[name].invalidate()

    def call(self, function):
        return self.flow.call(function, self)


class PlainNumbers(dict):
    def call(self, function):
        return function(self)


def quotient(numbers):
    return 2 // numbers["a"] if numbers["b"] else numbers["c"]


def caught(numbers):
    try:
        return numbers.call(quotient)
    except ZeroDivisionError:
        return -numbers["c"]


def update_total(total, before, numbers):
    return total - before["d"] + numbers["d"] if numbers["d"] else None


total = Updatable(lambda numbers: numbers.call(caught) + numbers["d"], ("d",), update_total)
# Only the update reads "c" while "d" is zero.
product = Updatable(lambda n: n["d"] and n["d"] * n["c"], ("d",), lambda p, old, n: p + (n["d"] - old["d"]) * n["c"])


@pytest.mark.slow
@pytest.mark.parametrize("has_step", [False, True])
def test_random_changes_give_the_result_of_a_new_call(has_step, monkeypatch):
    monkeypatch.setattr(dataflow, "MAX_UNUSED_GENERATIONS", 3)
    random, numbers, plain, results = Random(0), Numbers(), PlainNumbers.fromkeys("abcd", 1), []
    Step(numbers.flow, lambda _: results.append(numbers.call(total))).stale[None] = None
    for _ in range(1000):
        name = random.choice("abcdd")
        plain[name] = random.randrange(3)
        numbers.set(name, plain[name])
        function = random.choice((caught, total, product))
        assert numbers.call(function) == function(plain)
        if has_step:
            numbers.flow.run()
            assert results[-1] == total(plain)


def test_an_exception_of_an_update_reaches_the_caller():
    numbers, failing = Numbers(), Updatable(quotient, ("a",), lambda *_: 1 // 0)

    def outer(numbers):
        return numbers.call(failing)

    numbers.call(outer)
    numbers.set("a", 2)
    with pytest.raises(ZeroDivisionError):
        numbers.call(outer)
    assert numbers.call(outer) == 1


def test_only_unused_queries_are_dropped():
    numbers = Numbers()
    numbers.call(total)
    for _ in range(2 * dataflow.MAX_UNUSED_GENERATIONS):
        numbers.set("d", 1)
        numbers.call(caught)
    assert {call[0] for call in numbers.flow.queries} == {caught, quotient}
    assert not numbers.cells["d"].readers
