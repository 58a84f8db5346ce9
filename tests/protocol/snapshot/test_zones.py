"""Requests stay in their zone as far as its hosts can carry them."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.protocol.snapshot.cluster import Zones
from meshd.protocol.snapshot.zones import TOTAL_SHARES, zone_shares


def zones(here: str, min_size: int = 1, **callers: int) -> Zones:
    return Zones(here, tuple(callers.items()), min_size)


@pytest.mark.parametrize(
    ("caller", "hosts", "shares"),
    [
        # As many hosts here as callers, or more: everything stays.
        (zones("a", a=2, b=2), {"a": 5, "b": 5}, {"a": 100}),
        (zones("a", a=1, b=3), {"a": 5, "b": 5}, {"a": 100}),
        # 20 % of the callers, 10 % of the hosts: half of it stays.
        (zones("a", a=2, b=8), {"a": 1, "b": 9}, {"a": 50, "b": 50}),
        # The rest goes where there is room: callers 40, 40 and 20 %, hosts 25, 50 and 25 %.
        (zones("a", a=4, b=4, c=2), {"a": 5, "b": 10, "c": 5}, {"a": 62.5, "b": 25, "c": 12.5}),
        # Nobody left here.
        (zones("a", a=1, b=1), {"a": 0, "b": 4}, {"b": 100}),
        # Too few hosts, one zone only, callers of one zone only, a caller that nobody counts.
        (zones("a", min_size=6, a=1, b=1), {"a": 2, "b": 3}, None),
        (zones("a", a=1, b=1), {"a": 9}, None),
        (zones("a", a=1), {"a": 2, "b": 3}, None),
        (zones("a", b=1, c=1), {"a": 2, "b": 3}, None),
    ],
)
def test_zones(caller: Zones, hosts: dict[str, int], shares: dict[str, float] | None) -> None:
    found = zone_shares(caller, hosts)
    if found is not None:
        whole = sum(found.values())
        found = {place: 100 * share / whole for place, share in found.items()}
    assert found == (None if shares is None else pytest.approx(shares))


@given(st.lists(st.tuples(st.integers(1, 20), st.integers(1, 20)), min_size=2, max_size=5))
def test_when_every_caller_does_so_every_host_gets_the_same(places: list[tuple[int, int]]) -> None:
    callers = {str(at): calling for at, (calling, _) in enumerate(places)}
    hosts = {str(at): serving for at, (_, serving) in enumerate(places)}
    load = dict.fromkeys(hosts, 0.0)
    for here, calling in callers.items():
        found = zone_shares(Zones(here, tuple(callers.items()), 1), hosts)
        assert found is not None
        for place, share in found.items():
            load[place] += calling * share / sum(found.values())
    fair = sum(callers.values()) / sum(hosts.values())
    for place, count in hosts.items():
        assert load[place] == pytest.approx(count * fair, abs=sum(callers.values()) * 20 / TOTAL_SHARES)
