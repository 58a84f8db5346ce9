"""The decisions under overload, as tables."""

import pytest

from meshd.proxy.budget import NO_DESTINATION, State, Work, decide_connections, decide_memory, work_budget


def work_of(users):
    """Each letter is a request of ten bytes, and "-" a connection without one."""
    return [Work(each.replace("-", NO_DESTINATION), 10, 1, 1, 0, pytest.fail) for each in users]


def summary(decision):
    users = sorted(decision.refused), [each.user for each in decision.evicted]
    return decision.state, *("".join(each).replace(NO_DESTINATION, "-") for each in users)


@pytest.mark.parametrize(
    ("idle", "resident", "budget"),
    [(350, 350, 600), (350, 1000, 600), (350, 1025, 300), (350, 1050, 50), (940, 940, 50), (2000, 2000, 50)],
)
def test_the_budget(idle, resident, budget):
    assert work_budget(1000, idle, resident) == pytest.approx(budget)


@pytest.mark.parametrize(
    ("users", "resident", "expected"),
    [
        ("a" * 20, 0.9, (State.NORMAL, "", "")),
        ("aaaab", 1.0, (State.NORMAL, "", "")),
        ("a-------", 1.0, (State.NORMAL, "", "")),
        ("aaaaab", 0.91, (State.LOW, "", "")),
        ("aaaaaabbbb", 1.0, (State.REFUSING, "a", "")),
        ("aaaaaaaaaabb", 0.95, (State.REFUSING, "a", "")),
        ("aaaaaaaaaabb", 0.96, (State.EVICTING, "a", "aa")),
        ("aaaaaabbbbbb", 0.96, (State.EVICTING, "ab", "ab")),
        ("aa----------", 0.96, (State.EVICTING, "-", "--")),
    ],
)
def test_memory(users, resident, expected):
    assert summary(decide_memory(work_of(users), 100, resident)) == expected


def test_connections_without_a_request_make_room_before_a_host_is_refused():
    assert summary(decide_memory(work_of("a" * 120 + "-" * 70), 2000, 0.91)) == (State.EVICTING, "-", "-" * 20)


@pytest.mark.parametrize(
    ("count", "age", "expected"),
    [
        (125, 2, (State.NORMAL, "", "")),
        (126, 2, (State.REFUSING, "a", "")),
        (127, 2, (State.EVICTING, "a", "a")),
        (127, 1, (State.NORMAL, "", "")),
    ],
)
def test_connections(count, age, expected):
    assert summary(decide_connections(work_of("b" + "a" * count), lambda _: 1, 128, 128, age)) == expected
