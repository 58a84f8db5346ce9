"""Only new members are converted, unless the further arguments have changed."""

from __future__ import annotations

from meshd.incremental.lists import ListMapper


def test_only_the_difference_is_converted():
    lists, converted = ListMapper(), []

    def add(first, second):
        converted.append(first + second)
        return converted[-1]

    for members, offset, new in (
        ((1, 2), 10, [11, 12]),
        ((1, 3), 10, [13]),
        ((4, 1, 5, 3), 10, [14, 15]),
        ((4, 5), 10, []),
        ((4, 5), 20, [24, 25]),
    ):
        converted.clear()
        expected = tuple(each + offset for each in members)
        assert lists.map("members", add, members, offset) == expected
        assert lists.map_groups("groups", add, [[each] for each in members], offset) == expected
        assert converted == 2 * new
