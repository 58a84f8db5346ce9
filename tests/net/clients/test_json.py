"""JSON to values: nothing is made of something else, and an error says where."""

from __future__ import annotations

import json
from enum import StrEnum
from typing import Any

import attrs
import pytest

from meshd.errors import ConfigError
from meshd.net.clients.json import decode_json


class Level(StrEnum):
    LOW = "low"
    HIGH = "high"


@attrs.frozen
class Key:
    kid: str
    bits: int = 0
    weight: float = 0.0
    active: bool = False
    level: Level = Level.LOW
    uses: tuple[str, ...] = ()
    info_url: str = attrs.field(default="", alias="infoUrl")


@attrs.frozen
class Keys:
    keys: tuple[Key, ...]
    named: dict[str, Key] = attrs.field(factory=dict)
    first: Key | None = None
    rest: dict[str, Any] = attrs.field(factory=dict)


def read(data: object, kind: Any = Keys) -> Any:
    return decode_json(json.dumps(data).encode(), kind)


def test_a_value() -> None:
    plain = {"kid": "a", "bits": 2048, "weight": 1, "active": True, "level": "high", "uses": ["sig"], "infoUrl": "u"}
    key = Key("a", 2048, 1.0, True, Level.HIGH, ("sig",), "u")
    assert read({"keys": [plain], "named": {"x": plain}, "first": plain, "rest": {"y": [1]}}) == Keys(
        (key,), {"x": key}, key, {"y": [1]}
    )
    assert type(read(plain, Key).weight) is float
    assert read([plain], tuple[Key, ...]) == (key,)


def test_members_of_a_newer_release_are_left_aside() -> None:
    assert read({"keys": [{"kid": "a", "new": 1}], "newer": {}}) == Keys((Key("a"),))


@pytest.mark.parametrize(
    ("key", "path", "message"),
    [
        ({"kid": 5}, ".kid", "expected a string, found a number"),
        ({"kid": None}, ".kid", "expected a string, found null"),
        ({"bits": "10"}, ".bits", "expected a whole number, found a string"),
        ({"bits": True}, ".bits", "expected a whole number, found true or false"),
        ({"bits": 1.5}, ".bits", "expected a whole number, found a number"),
        ({"weight": "1"}, ".weight", "expected a number, found a string"),
        ({"weight": False}, ".weight", "expected a number, found true or false"),
        ({"active": "false"}, ".active", "expected true or false, found a string"),
        ({"active": 0}, ".active", "expected true or false, found a number"),
        ({"level": "middle"}, ".level", "expected one of low, high"),
        ({"level": []}, ".level", "expected a string, found a list"),
        ({"uses": "sig"}, ".uses", "expected a list, found a string"),
        ({"uses": {}}, ".uses", "expected a list, found an object"),
        ({"uses": ["a", 1]}, ".uses[1]", "expected a string, found a number"),
        ({"infoUrl": 1}, ".infoUrl", "expected a string, found a number"),
    ],
)
def test_what_is_wrong_is_said_with_its_place(key: dict[str, Any], path: str, message: str) -> None:
    wrong = {"kid": "a"} | key
    for data, start in (
        ({"keys": [{"kid": "a"}, wrong]}, "keys[1]"),
        ({"keys": [], "named": {"x.y": wrong}}, "named['x.y']"),
        ({"keys": [], "first": wrong}, "first"),
    ):
        with pytest.raises(ConfigError) as raised:
            read(data)
        assert (raised.value.path, raised.value.message) == (start + path, message)


@pytest.mark.parametrize(
    ("data", "path", "message"),
    [
        ({"keys": [{}]}, "keys[0]", "'kid' is missing"),
        ({}, "", "'keys' is missing"),
        ([], "", "expected an object, found a list"),
        ("keys", "", "expected an object, found a string"),
        (None, "", "expected an object, found null"),
        ({"keys": [], "named": []}, "named", "expected an object, found a list"),
        ({"keys": [5]}, "keys[0]", "expected an object, found a number"),
    ],
)
def test_what_is_missing_or_of_another_shape(data: object, path: str, message: str) -> None:
    with pytest.raises(ConfigError) as raised:
        read(data)
    assert (raised.value.path, raised.value.message) == (path, message)


@pytest.mark.parametrize("data", [b"", b"<html>", b"\xff\xfe", b'{"weight": NaN}', b"[" * 100_000])
def test_what_is_no_json(data: bytes) -> None:
    with pytest.raises(ConfigError, match="expected JSON"):
        decode_json(data, Keys)


def test_a_row_has_a_type_for_each_item() -> None:
    assert read([["a", 1]], tuple[tuple[str, float], ...]) == (("a", 1.0),)
    for wrong, message in ((["a"], "expected a list of 2 items"), (["a", "b"], "expected a number")):
        with pytest.raises(ConfigError, match=message):
            read(wrong, tuple[str, float])


def test_a_value_that_its_class_rejects() -> None:
    @attrs.frozen
    class Port:
        number: int = attrs.field(validator=attrs.validators.gt(0))

    with pytest.raises(ConfigError, match="must be > 0") as raised:
        read([{"number": 1}, {"number": 0}], tuple[Port, ...])
    assert raised.value.path == "[1]"


def test_kinds_that_would_be_read_loosely_are_refused() -> None:
    @attrs.frozen
    class Loose:
        names: list[str]

    with pytest.raises(TypeError, match="use tuple"):
        read({"names": "abc"}, Loose)
