"""The signs that a file is still being written."""

import pytest

from meshd.readings import has_grown, last_line


@pytest.mark.parametrize(("after", "expected"), [(b"ab", True), (b"a", False), (b"ba", False)])
def test_a_file_has_grown_only_if_text_was_appended(after, expected):
    assert has_grown(b"a", after) == expected


@pytest.mark.parametrize("line_end", [b"\n", b"\r", b"\r\n"])
def test_the_last_line(line_end):
    assert last_line(line_end.join([b"a", b"b", b"c", b" ", b""])) == b"c"
