"""Sums of calls can be divided, kept and read."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from meshd.control.graph.builder import (
    ARRIVED,
    BYTES,
    ERRORS,
    FASTEST,
    REQUESTS,
    SECURE,
    add,
    between,
    figures_of,
    mean,
    pack,
    pieces,
    quantile,
    unpack,
)
from meshd.protocol.messages.graph import SERVER, TIMES, Seen

FIGURES = st.dictionaries(st.integers(0, 50), st.integers(1, 2**53), max_size=10)


def test_what_a_proxy_tells_is_counted() -> None:
    told = Seen(SERVER, "http", secure=True, requests=3, errors=5, bytes=10, times=(10.0, 9.0, 1e9), counts=(1, 1, 1))
    at = TIMES.index(10.0)
    expected = {REQUESTS: 3, ERRORS: 3, SECURE: 3, ARRIVED: 3, BYTES: 10, FASTEST + at: 2, FASTEST + len(TIMES): 1}
    assert figures_of(told) == expected


@given(FIGURES)
def test_what_is_packed_comes_out_again(figures: dict[int, int]) -> None:
    assert unpack(pack(figures)) == figures


@given(
    st.dictionaries(st.integers(0, 50), st.integers(1, 10**9), max_size=10),
    st.floats(0, 10_000),
    st.integers(0, 4_000_000).map(lambda milliseconds: milliseconds / 1000),
    st.sampled_from((5, 60)),
)
def test_nothing_is_lost_among_pieces_of_time(
    figures: dict[int, int], begin: float, lasted: float, length: int
) -> None:
    whole: dict[int, int] = {}
    for _, done, upto in pieces(begin, begin + lasted, length):
        part = between(figures, done, upto)
        assert all(count > 0 for count in part.values())
        add(whole, part)
    assert whole == figures


def test_means_are_those_of_the_middle() -> None:
    at = FASTEST + TIMES.index(10.0)
    assert mean({REQUESTS: 5}) == 0
    assert mean({at: 3, FASTEST: 1}) == (3 * 9 + 0.25) / 4
    assert mean({FASTEST + len(TIMES): 1}) == TIMES[-1]


def test_quantiles_are_read_between_two_bounds() -> None:
    at = FASTEST + TIMES.index(10.0)
    assert quantile({}, 0.5) == 0
    assert quantile({at: 100}, 0.5) == 9.0
    assert quantile({at: 98, FASTEST + TIMES.index(1000.0): 2}, 0.99) == 900.0
    assert quantile({FASTEST + len(TIMES): 1}, 0.99) == TIMES[-1]
    assert quantile({FASTEST: 1}, 0.5) == 0.25
