"""What filters remember: found again, and let go when nobody uses it."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.request.filter_state import FilterStateStore


def test_it_is_found_again_until_no_snapshot_uses_it() -> None:
    store, gone = FilterStateStore(), []
    first = store.claim()
    assert first.empty
    made = first.find("key", list, gone.append)
    made.append(1)
    second = store.claim()
    assert second.find("key", list, gone.append) is made
    assert second.find("key", list, gone.append) is made
    first.release()
    first.release()
    assert (gone, "key" in store) == ([], True)
    second.release()
    assert (gone, "key" in store) == ([[1]], False)
    assert store.claim().find("key", list) == []


def test_what_another_snapshots_filters_use_is_shared() -> None:
    store, gone = FilterStateStore(), []
    first = store.claim()
    first.find("chain", dict, gone.append)
    mark = first.mark()
    first.find("route", list, gone.append)
    second = store.claim()
    second.share(first.since(mark))
    first.release()
    assert gone == [{}]
    second.release()
    assert gone == [{}, []]


def test_what_cannot_be_made_leaves_nothing() -> None:
    def refuse() -> None:
        raise ConfigError("no")

    store = FilterStateStore()
    claim = store.claim()
    with pytest.raises(ConfigError):
        claim.find("key", refuse)
    assert claim.empty
    assert "key" not in store


def test_everything_but_what_was_counted_is_let_go_when_the_proxy_ends() -> None:
    store, gone = FilterStateStore(), []
    claim = store.claim()
    claim.find("key", list, gone.append)
    claim.find("counts", dict, gone.append, stays=True)
    store.end()
    claim.release()
    assert gone == [[]]
