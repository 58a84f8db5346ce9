"""Located YAML: values, places, limits, and what is refused."""

from __future__ import annotations

import json
from typing import Any

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.config.yaml import parser as located
from meshd.config.yaml.parser import DEFAULT_LIMITS, Limits, ParseResult, PythonParser, parse
from tests.support.counting import calls


def only(text: str | bytes) -> Any:
    parsed = parse(text)
    assert parsed.problems == ()
    [tree] = parsed.trees
    return tree.value


def mistake(text: str | bytes, limits: Limits = DEFAULT_LIMITS) -> str:
    parsed = parse(text, limits)
    assert parsed.trees == ()
    [found] = parsed.problems
    assert "\n" not in str(found)
    return f"{found.line}:{found.column}: {found}"


def test_values() -> None:
    assert only("a: 1\nb: [x, {z: true}]\nc: |\n  text\nd: 'yes'\ne:\n") == {
        "a": 1,
        "b": ["x", {"z": True}],
        "c": "text\n",
        "d": "yes",
        "e": None,
    }


def test_keys_are_text() -> None:
    assert only("8080: a\n010: b\non: c\n1.5: d\n") == {"8080": "a", "8": "b", "true": "c", "1.5": "d"}


def test_json_is_yaml() -> None:
    assert only('{\n\t"a": [1, 2.5, true, null, "x\\u00e9"]\n}') == {"a": [1, 2.5, True, None, "xé"]}


def test_every_key_and_value_has_its_place() -> None:
    [tree] = parse("---\n# comment\nspec:\n  http:\n  - timeout: 5s\n    route: [{host: a}]\n").trees
    where = tree.marks.locate
    assert where(("spec",)) == (3, 1)
    assert where(("spec", "http", 0)) == (5, 5)
    assert where(("spec", "http", 0, "timeout")) == (5, 5)
    assert where(("spec", "http", 0, "timeout"), value=True) == (5, 14)
    assert where(("spec", "http", 0, "route", 0, "host")) == (6, 14)
    assert where(("spec", "http", 0, "route", 0, "host"), value=True) == (6, 20)


def test_what_is_not_there_stands_at_its_nearest_ancestor() -> None:
    [tree] = parse("a:\n  b: 1\n").trees
    assert tree.marks.locate(("a", "b", "c", 3)) == (2, 3)
    assert tree.marks.locate(("x", "y")) == (1, 1)
    assert tree.marks.has(("a", "b"))
    assert not tree.marks.has(("a", "c"))
    assert not tree.marks.has(("a", 0))


def test_several_documents_keep_their_lines() -> None:
    parsed = parse("a: 1\n---\n\nb: 2\n...\n---\n# nothing\n---\nc: 3")
    assert [(tree.value, tree.place) for tree in parsed.trees] == [
        ({"a": 1}, (1, 1)),
        ({"b": 2}, (4, 1)),
        ({"c": 3}, (9, 1)),
    ]


@pytest.mark.parametrize("text", ["", "\n\n", "# only a comment\n", "---\n", "---\n---\n", "---\n...\n", "--- # x\n"])
def test_nothing_is_no_document(text: str) -> None:
    assert parse(text) == ParseResult()


def test_windows_lines_and_byte_order_mark() -> None:
    assert only(b"\xef\xbb\xbfa: 1\r\nb: 2\r\n") == {"a": 1, "b": 2}
    parsed = parse("a: 1\r\n---\r\nb: 2\r\n")
    assert [tree.place for tree in parsed.trees] == [(1, 1), (3, 1)]


def test_a_template_is_told_once() -> None:
    text = "a: {{ x }}\n---\nb: {{ y }}\n---\nc: 1\n---\nd: e: f\n"
    parsed = parse(text)
    assert [each.line for each in parsed.problems] == [1, 7]
    assert [tree.value for tree in parsed.trees] == [{"c": 1}]


def test_a_directive_belongs_to_what_follows() -> None:
    assert only("%YAML 1.2\n---\na: 1\n") == {"a": 1}


def test_a_mistake_leaves_the_neighbours_standing() -> None:
    parsed = parse("a: 1\n---\nb: c: d\n---\ne: 'open\n---\nf: 2\n")
    assert [tree.value for tree in parsed.trees] == [{"a": 1}, {"f": 2}]
    assert [(each.line, each.column) for each in parsed.problems] == [(3, 5), (6, 1)]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (
            "a: b: c\n",
            '1:5: invalid YAML: mapping values are not allowed in this context; write a value that contains ": " in quotes',
        ),
        (
            "a:\n\t- b\n",
            "2:1: invalid YAML: found character that cannot start any token while scanning for the next token; ",
        ),
        ("a:\n\t- b\n", "indent with spaces, not tabs"),
        ("a: [::1]\n", "write an IPv6 address inside [ ] in quotes"),
        ("a: *.example.com\n", 'write a value that begins with "*" in quotes'),
        ("a: @x\n", 'write a value that begins with "@"'),
        ("a: {{ .Values.host }}\n", "1:5: this is a template, not YAML; render it first"),
        ("{{ if }}\na: 1\n", "1:2: this is a template, not YAML; render it first"),
        ("a:\n  {{- include `x` . }}\n", "2:4: this is a template, not YAML"),
        ("{% if x %}\na: 1\n", "1:2: this is a template, not YAML"),
        ("a: '{{ x }}'\nb: c: d\n", 'write a value that contains ": " in quotes'),
        (
            "kind: A\nkind: B\n",
            'the key "kind" is already defined in line 1; write a line "---" between two objects',
        ),
        ("kind: A\n----\nkind: B\n", 'write a line "---" between two documents'),
        ("a: [b]\n ---\nkind: B\n", 'write a line "---" between two documents'),
        ("kind: A\n\u2014\nkind: B\n", 'write a line "---" between two documents'),
        ("```yaml\na: 1\n```\n", "remove the lines that begin with ```"),
        ("a: [1,\nb: 2\n", "that begins in line 1"),
        ("a: [1, 2\nb: 1\n", 'add the missing "," or "]"'),
        ("a: {b: 1\n", 'add the missing "," or "}"'),
        ("a: [\n", "add the missing value or closing bracket"),
        ('a: "x\nb: 1\n', "add the closing quote"),
        ('a: "\\d+"\n', "write a value that contains backslashes in single quotes"),
        ('a: "x" y\n', "put the whole value in quotes"),
        ("a:\n  b: 1\n c: 2\n", "check the indentation of this line"),
        ("a:\n  - x\n  y: 1\n", "check the indentation of this line"),
        ("a: 1\nb\nc: 2\n", 'write ": " after the key'),
        ("a: 1\na: 2\n", '2:1: the key "a" is already defined in line 1; remove one of them'),
        ("8080: 1\n'8080': 2\n", 'the key "8080" is already defined'),
        ("a: !!str 5\n", "1:4: the tag !!str is not allowed"),
        ("a: !!python/object/apply:os.system [x]\n", "the tag !!python/object/apply:os.system is not allowed"),
        ("a: ! x\n", "the tag ! is not allowed"),
        ("? [a]\n: b\n", "a key must be a plain word"),
        ("? {a: b}\n: b\n", "a key must be a plain word"),
        ("~: b\n", "a key is empty"),
        ("a: *x\n", "the alias *x has no anchor &x before it"),
        ("a: &x [*x]\n", "the alias *x is inside its own anchor"),
        ("a: &x [1]\n*x : 2\n", "a key must be a plain word"),
        ("a: .nan\n", "write it in quotes if it is text"),
        ("a: \x01\n", "control characters are not allowed"),
        ('a: "\\ud800"\n', "invalid Unicode"),
        ("<<: 5\n", "<< accepts only mappings"),
        ("<<: [1]\n", "<< accepts only mappings"),
    ],
)
def test_refused_in_one_clear_line(text: str, message: str) -> None:
    assert message in mistake(text)


def test_not_utf_8() -> None:
    assert mistake(b"a: 1\nb: \xff\n") == (
        "2:4: the file is not UTF-8 text: the byte 0xFF is not valid; save it as UTF-8"
    )
    assert "UTF-8" in mistake("a: \ud800")


def test_anchors_aliases_and_merge_keys() -> None:
    text = "base: &base {a: 1, b: 2}\nlist: &list [*base, *base]\none: {<<: *base, b: 3}\ntwo: {b: 3, <<: *base}\n"
    assert only(text) == {
        "base": {"a": 1, "b": 2},
        "list": [{"a": 1, "b": 2}, {"a": 1, "b": 2}],
        "one": {"a": 1, "b": 3},
        "two": {"a": 1, "b": 3},
    }
    assert only("x: &x {a: 1}\ny: &y {a: 2, b: 2}\nz: {<<: [*x, *y]}\n")["z"] == {"a": 1, "b": 2}


def test_a_key_merged_and_written_twice_is_twice() -> None:
    assert "is already defined" in mistake("x: &x {a: 1}\nz: {<<: *x, a: 2, a: 3}\n")


def test_what_an_alias_brings_has_its_place() -> None:
    [tree] = parse("base: &base\n  timeout: 5s\nuse: *base\n").trees
    assert tree.marks.locate(("use",)) == (3, 1)
    assert tree.marks.locate(("use", "timeout")) == (2, 3)


def test_billion_laughs() -> None:
    lines = ["a0: &a0 [" + "x, " * 10 + "]"]
    lines += [f"a{n}: &a{n} [" + f"*a{n - 1}, " * 10 + "]" for n in range(1, 12)]
    assert "the document has more than 200000 values" in mistake("\n".join(lines))


def test_depth_counts_through_aliases() -> None:
    text = "a: &a " + "[" * 40 + "]" * 40 + "\nb: " + "[" * 40 + "*a" + "]" * 40 + "\n"
    assert "this is nested more than 64 levels deep" in mistake(text)


@pytest.mark.parametrize("text", ["[" * 100_000, "{a: " * 100_000, "- " * 100_000, "a: " + "[" * 100_000])
def test_a_hundred_thousand_brackets(text: str) -> None:
    found: list[str] = []
    assert calls(lambda: found.append(mistake(text))) < 100_000
    assert "this is nested more than 64 levels deep" in found[0]


def test_depth_up_to_the_limit_is_fine() -> None:
    assert only("[" * 64 + "]" * 64)
    assert "this is nested more than 64 levels deep" in mistake("[" * 65 + "]" * 65)


@pytest.mark.slow
def test_seventy_megabytes() -> None:
    text = "a: " + "x" * 70_000_000
    assert mistake(text) == ("1:1: the file has 70000003 bytes, but the limit is 67108864; split it into several files")
    assert len(parse(text[:50], Limits(max_bytes=50)).trees) == 1
    assert parse(text[:51], Limits(max_bytes=50)).trees == ()


def test_node_limit_is_a_setting() -> None:
    assert "more than 10 values" in mistake("[1, 2, 3, 4, 5, 6, 7, 8, 9, 10]", Limits(max_nodes=10))
    assert len(parse("[1, 2, 3, 4, 5, 6, 7, 8, 9]", Limits(max_nodes=10)).trees) == 1


def test_a_long_text_may_have_more_values_but_not_by_aliases() -> None:
    limits = Limits(max_nodes=10)
    assert limits.nodes_of("x" * 400) == 100
    assert len(parse("- abcdef\n" * 30, limits).trees) == 1
    assert "more than 26 values" in mistake("- &a [1, 2, 3, 4, 5, 6]\n" + "- *a\n" * 16, limits)


@pytest.mark.parametrize("text", ["a: 1\nb: [x, {z: true}]\n---\nc: 3\n", "a: &x {b: 1}\nc: *x\n"])
def test_the_same_without_libyaml(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with_libyaml = parse(text)
    monkeypatch.setattr(located, "_EventParser", PythonParser)
    assert parse(text) == with_libyaml
    assert parse("a: b: c\n").problems
    assert parse("a:\n\t- b\n").problems


def look(parsed: ParseResult) -> None:
    """Whatever was read has a place, and words that fit a line."""
    for each in parsed.problems:
        assert each.line >= 1
        assert each.column >= 1
        assert "\n" not in str(each)
    for tree in parsed.trees:
        assert min(tree.place) >= 1


@settings(max_examples=300, deadline=None)
@given(st.text(alphabet=" \n\t-:[]{}#&*!|>'\"%@`,?~<.aé1\x00\u2028\ud800", max_size=60))
def test_any_text_gives_trees_or_mistakes(text: str) -> None:
    look(parse(text))


@settings(max_examples=100, deadline=None)
@given(st.binary(max_size=60))
def test_any_bytes_give_trees_or_mistakes(data: bytes) -> None:
    look(parse(data))


JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-(10**9), 10**9) | st.text(st.characters(max_codepoint=127), max_size=12),
    lambda inner: (
        st.lists(inner, max_size=4) | st.dictionaries(st.text("abcxz <", min_size=1, max_size=5), inner, max_size=4)
    ),
    max_leaves=20,
)


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(st.dictionaries(st.text("abc", min_size=1), JSON, min_size=1, max_size=4))
def test_reads_what_others_write(value: dict[str, Any]) -> None:
    assert only(json.dumps(value)) == value
    assert only(json.dumps(value, indent=2)) == value


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(st.dictionaries(st.text("abc", min_size=1), JSON, min_size=1, max_size=4))
def test_every_value_has_a_place(value: dict[str, Any]) -> None:
    text = yaml.safe_dump(value, default_flow_style=True)
    [tree] = parse(text).trees
    lines = text.splitlines()

    def walk(path: tuple[str | int, ...], inner: Any) -> None:
        assert tree.marks.has(path)
        line, column = tree.marks.locate(path, value=True)
        assert 1 <= line <= len(lines)
        assert 1 <= column <= len(lines[line - 1]) + 1
        for step, each in (
            inner.items() if isinstance(inner, dict) else enumerate(inner if isinstance(inner, list) else ())
        ):
            walk((*path, step), each)

    walk((), value)


def values(text: str) -> list[object]:
    parsed = parse(text)
    assert parsed.problems == ()
    return [tree.value for tree in parsed.trees]


def test_objects_of_json_in_a_row() -> None:
    assert values('{"a": 1}\n{"b": 2}') == values('{"a": 1}{"b": 2}\n\n') == [{"a": 1}, {"b": 2}]
    assert values('{\n\t"a": [1]\n}\n{"b": 2}\n---\n{"c": 3}') == [{"a": [1]}, {"b": 2}, {"c": 3}]


def test_each_has_its_place() -> None:
    first, second, third = parse('{"a": 1} {"b": 2}\n  {"c":\n3}').trees
    assert (first.place, second.place, third.place) == ((1, 1), (1, 10), (2, 3))
    assert second.marks.locate(("b",), value=True) == (1, 16)
    assert third.marks.locate(("c",), value=True) == (3, 1)


def test_an_emoji_as_json_escapes_it() -> None:
    assert values('{"a": "\\ud83d\\ude00", "b": "\\\\ud83d"}') == [{"a": "\U0001f600", "b": "\\ud83d"}]


def test_what_only_begins_like_json() -> None:
    assert values("{a: 1, b: [c]}\n") == [{"a": 1, "b": ["c"]}]
    assert [mistake.line for mistake in parse('{"a": 1}\n{"b": }}\n').problems] == [2]
