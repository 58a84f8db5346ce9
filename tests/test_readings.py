"""The signs that a file is still being written."""

import pytest

from meshd.readings import EDIT, REMOVAL, Wait, has_grown, last_line, publish_time


@pytest.mark.parametrize(("after", "expected"), [(b"ab", True), (b"a", False), (b"ba", False)])
def test_a_file_has_grown_only_if_text_was_appended(after, expected):
    assert has_grown(b"a", after) == expected


@pytest.mark.parametrize("line_end", [b"\n", b"\r", b"\r\n"])
def test_the_last_line(line_end):
    assert last_line(line_end.join([b"a", b"b", b"c", b" ", b""])) == b"c"


def test_a_writer_is_slow_once_a_file_has_returned_late():
    wait = Wait(0).after_reading(0, [], ["a"])
    assert not wait.after_reading(0.1, []).has_slow_writer
    wait = wait.after_reading(1, [], ["a", "b"]).after_reading(1.1, [])
    assert wait.after_reading(2, [], ["a"]).after_reading(2.1, []).has_slow_writer


def test_another_change_of_the_same_file_is_no_progress():
    assert Wait(0).after_reading(1, ["a"]).after_reading(2, ["a"]).progressed_at == 1


@pytest.mark.parametrize(
    ("wait", "delays", "time"),
    [
        (Wait(0, missing_since={"a": 0, "b": 2}), REMOVAL, 5),
        (Wait(0, 29, 29, returned_at=29), REMOVAL, 30),
        (Wait(0, 29, 29, returned_at=29), EDIT, 29.1),
        (Wait(0, 0, 0, writer_until=9), EDIT, 0.1),
    ],
)
def test_when_a_reading_is_published(wait, delays, time):
    assert publish_time(wait, delays) == time
