"""A list of objects that is read one by one has the same content and positions as if it was read as a whole."""

from __future__ import annotations

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from meshd.config.yaml.items import split_items
from meshd.config.yaml.parser import (
    DEFAULT_LIMITS,
    ParseResult,
    Tree,
    _File,
    _InvalidDocument,
    _read_document,
    _read_list,
    parse,
)
from tests.support.counting import calls

LISTED = """\
apiVersion: v1
items:
- apiVersion: v1
  kind: Service
  metadata: {name: a}

# A comment.
- apiVersion: v1
  kind: Pod
  metadata:
    annotations:
      note: |
        - not an item
      quoted: "a
        b"
    name: b
kind: List
metadata:
  resourceVersion: ""
"""


def whole(text: str) -> ParseResult:
    """The same without the split."""
    trees: list[Tree] = []
    try:
        trees.extend(_read_document(text, 0, DEFAULT_LIMITS, _File(DEFAULT_LIMITS, len(text))))
    except _InvalidDocument as refused:
        return ParseResult(tuple(trees), (refused.problem,))
    return ParseResult(tuple(trees))


def agrees(text: str) -> bool:
    """Whether the result is that of a whole document."""
    found, expected = parse(text), whole(text)
    assert found == expected
    assert [list(tree.value) for tree in found.trees] == [list(tree.value) for tree in expected.trees]
    return not found.problems and _read_list(text, 0, DEFAULT_LIMITS, _File(DEFAULT_LIMITS, len(text))) is not None


@pytest.mark.parametrize(
    "text",
    [
        LISTED,
        LISTED.replace("\n", "\r\n"),
        "items:\n    - a:\n        b: c\n    - d: e\nkind: List",
        "items:\n- a: b",
        "items:\n\n  # c\n  - a: b\n  - c\nd: e\n",
        "---\nkind: List\nitems:\n-   a: b\n-   c: d\n",
    ],
)
def test_a_list_is_read_one_by_one(text: str) -> None:
    assert agrees(text)


@pytest.mark.parametrize(
    "text",
    [
        # The second line in quotes begins like an item.
        "items:\n- a: 'b\n- c: d'\n- e: f\n",
        "items:\n- a: &x b\n- c: *x\n",
        "items:\n- a: [b\n- c]\n",
        "items:\n- a: b\nitems: c\n",
        "items:\n- a: b\n-\n  c: d\n",
        "items:\n- - a\n  - b\nkind: *x\n",
    ],
)
def test_other_lists_are_read_as_a_whole(text: str) -> None:
    agrees(text)


@pytest.mark.parametrize(
    "broken", ["  kind: [", "  kind: Pod\n  kind: Pod", "  \tkind: Pod", "  kind: a: b", "  kind: !!x y"]
)
def test_a_mistake_has_its_position_and_reason(broken: str) -> None:
    text = LISTED.replace("  kind: Pod", broken)
    agrees(text)
    assert parse(text).problems[0].line >= 9


@given(
    st.lists(
        st.sampled_from(
            [
                "items:",
                "- a: b",
                "  c: d",
                "- 'e",
                "f'",
                "  - g",
                "kind: List",
                "",
                "# h",
                "-",
                "- i: |",
                "    - j",
                "k: &x l",
                "- *x",
            ]
        )
    )
)
@settings(max_examples=200)
@example(["items:", "items:", "- 'e"])
@example(["- a: b", "items:", "- 'e"])
@example(["  c: d", "items:", "- a: b"])
@example(["  c: d", "items:", "- a: b", "- 'e"])
@example(["items:", "- a: b", "- 'e", "- 'e"])
@example(["kind: List", "items:", "- a: b", "- a: b", "- a: b", "- a: b", "- 'e", "- 'e"])
def test_every_text_has_the_result_of_the_whole(lines: list[str]) -> None:
    agrees("\n".join(lines))


@pytest.mark.slow
def test_the_work_grows_with_the_size() -> None:
    item = "- apiVersion: v1\n  kind: Service\n  metadata:\n    name: a\n    labels: {a: b}\n"

    def work(count: int) -> int:
        text = "items:\n" + item * count
        return calls(lambda: parse(text))

    assert len(parse("items:\n" + item * 10).trees[0].value["items"]) == 10
    assert work(800) < 10 * work(100)


def test_another_document_has_no_items() -> None:
    assert split_items("a: b\n") is None
    assert split_items("items: []\n") is None
