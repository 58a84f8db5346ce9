"""Text without values needs little memory, and dense text reaches a limit of the whole file."""

import tracemalloc

import pytest

from meshd.config.yaml.loader import Loader
from meshd.config.yaml.parser import Limits, parse, read_values, split_documents
from meshd.errors import ConfigError

COUNT = 10_000
SHAPES = {
    "leading comments": "# x\n" * COUNT + "a: b\n",
    "blank lines": "\n" * COUNT + "a: b\n",
    "CRLF in UTF-16": ("#x\r\n" * COUNT + "a: b\r\n").encode("utf-16"),
    "comments in a list": "items:\n" + "#x\n" * COUNT + "- a\n",
    "comments before an error": "#x\n" * COUNT + "a: b: c",
    "directives": "%a\n" * COUNT + "---\na: b\n",
    "empty documents": "---\n" * COUNT,
    "one long line": "a: " + "b" * COUNT,
    "backslashes in JSON": '{"a": "' + "\\\\" * COUNT + '\\ud83d\\ude00"}',
}


@pytest.mark.parametrize("text", SHAPES.values(), ids=SHAPES)
def test_needs_at_most_15_times_the_size(text):
    # The first error imports the hints.
    parse("a: b: c")
    tracemalloc.start()
    try:
        parse(text)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < 15 * len(text)


LIST = "apiVersion: v1\nkind: List\nitems:"


@pytest.mark.parametrize(
    ("text", "excess"),
    [
        ("---\na\n" * 4, "3 documents"),
        ("---\n[\n" * 4, "3 documents"),
        ("{}" * 4, "3 documents"),
        (LIST + "\n- a" * 4, "3 objects"),
        (LIST + " [a, a, a, a]", "3 objects"),
        ("---\n[a, a, a, a, a, a, a]\n" * 3, "20 values"),
        ("---\n[&a [a, a, a], *a, *a]\n" * 2, "20 values"),
    ],
)
def test_a_file_above_a_limit_has_one_error_and_may_be_a_protection(text, excess):
    (loaded,) = Loader(Limits(max_objects=3, max_file_nodes=20)).load(text, "a.yaml")
    assert f"the file has more than {excess}" in loaded.problems[0].message
    assert loaded.may_protect


def test_values_that_are_read_twice_count_once():
    assert not parse("items:\n- &a [a, a, a, a]\n- *a\n", Limits(max_file_nodes=14)).problems


def test_manifests_have_the_same_limits():
    with pytest.raises(ConfigError, match="more than 10000 documents"):
        read_values("---\na\n" * 10_001)


def test_many_json_objects_in_one_line_do_not_grow():
    assert max(len(part) for _, part in split_documents("{}" * 2000)) < 1100
