"""A text's documents: those of YAML, and objects of JSON in a row."""

from __future__ import annotations

from meshd.config.yaml.parser import parse


def values(text: str) -> list[object]:
    parsed = parse(text)
    assert parsed.mistakes == ()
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
    assert [mistake.line for mistake in parse('{"a": 1}\n{"b": }}\n').mistakes] == [2]
