"""The value of ``meshd.dev/long-polls``."""

from __future__ import annotations

import pytest

from meshd.errors import ConfigError
from meshd.protocol.messages.long_polls import MAX_LONG_POLLS, MAX_PATH_LENGTH, long_poll_paths, long_polls_problem
from meshd.protocol.messages.proxy import Registration, read, write

LONGEST = "/" + "a" * (MAX_PATH_LENGTH - 1)


@pytest.mark.parametrize(
    ("text", "paths"),
    [
        ("", ()),
        ("/poll, /rooms/*/events,\n", ("/poll", "/rooms/*/events")),
        pytest.param(",".join([LONGEST] * MAX_LONG_POLLS), (LONGEST,) * MAX_LONG_POLLS, id="largest"),
    ],
)
def test_a_valid_value_can_be_registered(text, paths):
    assert (long_poll_paths(text), long_polls_problem(text)) == (paths, "")
    assert read(Registration, write(Registration(long_polls=text), 13)).long_polls == text


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("/poll,events", "'events' does not begin with /"),
        pytest.param(f"{LONGEST}a", "is too long", id="long"),
        pytest.param("/a," * (MAX_LONG_POLLS + 1), "are too many", id="many"),
        ("/café", "percent-encoding"),
        ("/a\x1b", "percent-encoding"),
        ("/poll?wait=30", "write only the path"),
        ("/poll*", "one whole segment"),
    ],
)
def test_an_invalid_value_declares_nothing(text, problem):
    assert long_poll_paths(text) == ()
    assert problem in long_polls_problem(text)
    with pytest.raises(ConfigError, match=problem):
        Registration(long_polls=text)
