"""When the process of a threaded adapter is replaced."""

import pytest

from meshd.policy.adapters.health import find_excess_memory, find_stuck_calls
from meshd.units import MIB


@pytest.mark.parametrize(
    ("deadlines", "last_result", "is_stuck"),
    [
        ([], 0, False),
        ([91], 0, False),
        ([90], 100, True),
        ([97, 97], 0, True),
        ([97, 98], 0, False),
        ([95, 95], 99, False),
    ],
)
def test_stuck_calls(deadlines, last_result, is_stuck):
    assert bool(find_stuck_calls(deadlines, 2, last_result, now=100)) == is_stuck


@pytest.mark.parametrize(
    ("sizes", "is_excess"),
    [((900, 0, 0), False), ((900, 700, 0), False), ((900, 600, 0), True), ((50, 20, 100), False), ((51, 0, 100), True)],
)
def test_excess_memory(sizes, is_excess):
    assert bool(find_excess_memory(*(each * MIB for each in sizes))) == is_excess
