"""What filters remember: found again, and let go when nobody uses it."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.filter_state import FilterStateStore


def test_it_is_found_again_until_no_snapshot_uses_it() -> None:
    keeper, gone = FilterStateStore(), []
    first = keeper.claim()
    assert first.empty
    made = first.find("key", list, gone.append)
    made.append(1)
    second = keeper.claim()
    assert second.find("key", list, gone.append) is made
    assert second.find("key", list, gone.append) is made
    first.release()
    first.release()
    assert (gone, "key" in keeper) == ([], True)
    second.release()
    assert (gone, "key" in keeper) == ([[1]], False)
    assert keeper.claim().find("key", list) == []


def test_what_another_snapshots_filters_use_is_shared() -> None:
    keeper, gone = FilterStateStore(), []
    first = keeper.claim()
    first.find("chain", dict, gone.append)
    mark = first.mark()
    first.find("route", list, gone.append)
    second = keeper.claim()
    second.share(first.since(mark))
    first.release()
    assert gone == [{}]
    second.release()
    assert gone == [{}, []]


def test_what_cannot_be_made_leaves_nothing() -> None:
    def refuse() -> None:
        raise ConfigError("no")

    keeper = FilterStateStore()
    claim = keeper.claim()
    with pytest.raises(ConfigError):
        claim.find("key", refuse)
    assert claim.empty
    assert "key" not in keeper


def test_everything_but_what_was_counted_is_let_go_when_the_proxy_ends() -> None:
    keeper, gone = FilterStateStore(), []
    claim = keeper.claim()
    claim.find("key", list, gone.append)
    claim.find("counts", dict, gone.append, stays=True)
    keeper.end()
    claim.release()
    assert gone == [[]]
