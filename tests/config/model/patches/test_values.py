"""The reader accepts Envoy's forms of values, and knows what was not read."""

from __future__ import annotations

from typing import Any

import pytest

from meshd.config.kinds.fields import freeze
from meshd.config.model.patches.values import Message, Untranslatable


def message(**fields: Any) -> Message:
    return Message(freeze(fields), ("value",))


@pytest.mark.parametrize(
    ("method", "written", "value"),
    [
        ("integer", 3, 3),
        ("integer", "3", 3),
        ("integer", {"value": 3}, 3),
        ("flag", "true", True),
        ("flag", {"value": False}, False),
        ("duration", "1.5s", 1.5),
        ("duration", {"seconds": 1, "nanos": 500_000_000}, 1.5),
        ("texts", ["a"], ("a",)),
    ],
)
@pytest.mark.parametrize("name", ["some_field", "someField"])
def test_forms_of_values(name: str, method: str, written: Any, value: Any) -> None:
    read = message(**{name: written})
    assert getattr(read, method)("some_field") == value
    assert not list(read.unread())


@pytest.mark.parametrize(
    ("method", "written"),
    [
        ("integer", -1),
        ("integer", True),
        ("integer", "9" * 5000),
        ("flag", 1),
        ("duration", "soon"),
        ("duration", "-1s"),
        ("text", 1),
        ("texts", [1]),
        ("message", "a"),
        ("messages", {"a": 1}),
    ],
    ids=lambda each: str(each)[:10],
)
def test_a_wrong_value_names_its_field(method: str, written: Any) -> None:
    with pytest.raises(Untranslatable, match="the field size, which must be") as caught:
        getattr(message(size=written), method)("size")
    assert caught.value.path == ("value", "size")


def test_unread_fields_at_any_depth() -> None:
    inner = {"@type": "a/udpa.type.v1.TypedStruct", "typeUrl": "a/b.Config", "value": {"list": [{"a": 1, "b": 2}]}}
    read = message(typed_config=inner, typedConfig={})
    config = read.typed()
    assert (config.type, config.messages("list")[0].integer("a")) == ("b.Config", 1)
    assert list(read.unread()) == [("value", "typedConfig"), ("value", "typed_config", "value", "list", 0, "b")]
