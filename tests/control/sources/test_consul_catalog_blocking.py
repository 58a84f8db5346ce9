"""What an index means: it waits, it starts anew, and it may go backwards."""

from __future__ import annotations

import pytest

from meshd.control.sources.consul_catalog import Index


def test_the_first_question_does_not_wait() -> None:
    assert Index().query == "consistent"
    assert Index().after("17").query == "index=17&wait=50s"


@pytest.mark.parametrize("said", ["0", "", "-3", "seventeen", "²", "9" * 40])
def test_what_is_no_index_waits_nevertheless(said: str) -> None:
    assert Index().after(said) == Index(1, 1)


def test_an_older_state_is_noticed_also_after_a_failure() -> None:
    before = Index().after("17")
    assert not before.older(before.after("17"))
    assert before.older(before.after("16"))
    again = before.anew()
    assert again.query == "consistent"
    assert again.older(again.after("9"))
    assert not again.older(again.after("18"))
