"""Instances as messages, held to the protobuf library, whatever types their fields have."""

from __future__ import annotations

import datetime
import ipaddress
from typing import Any

import pytest
from google.protobuf.message import Message
from hypothesis import given
from hypothesis import strategies as st

from meshd.config.kinds.conversion import Converter
from meshd.config.kinds.problems import Problem
from meshd.features.mixer.kinds import Instance
from meshd.features.mixer.language.compiler import compile_expression
from meshd.features.mixer.language.protobuf import read_outputs, write_message
from meshd.features.mixer.language.values import VOCABULARY, EvaluationError
from meshd.features.mixer.model.adapters import outputs, plan_encoding
from meshd.features.mixer.model.descriptors import Variety, read_template
from meshd.net.protobuf import InvalidMessage, fields_of, read
from tests.features.mixer.builders import POLICY, template

NUMBERS = ("int32", "int64", "uint32", "uint64", "sint32", "sint64", "fixed32", "fixed64", "sfixed32", "sfixed64")
VALUES = ("Value", "IPAddress", "TimeStamp", "Duration", "DNSName", "EmailAddress", "Uri")
EVERY = template(
    "every",
    Variety.CHECK_WITH_OUTPUT,
    {
        **{each: (number, each) for number, each in enumerate(("string", "bool", "double", "float", *NUMBERS), 1)},
        **{each.lower(): (number, f"{POLICY}.{each}") for number, each in enumerate(VALUES, 20)},
        "texts": (30, "map<string, string>"),
        "values": (31, f"map<string, {POLICY}.Value>"),
        "packed": (32, "repeated int64"),
        "names": (33, "repeated string"),
        "inner": (34, "Inner"),
        "more_of_them": (35, "repeated Inner"),
    },
    {
        **{each: (number, each) for number, each in enumerate(("string", "bool", "double", *NUMBERS), 1)},
        **{each.lower(): (number, f"{POLICY}.{each}") for number, each in enumerate(VALUES[1:], 20)},
        "texts": (30, "map<string, string>"),
        "took": (31, "google.protobuf.Duration"),
    },
    Inner={"text": (1, "string"), "inner": (2, "Inner")},
)
TEMPLATE = read_template(EVERY.descriptor)
KNOWN: dict[str, Any] = {
    "request.path": "/ä",
    "request.size": 300,
    "connection.mtls": True,
    "source.ip": ipaddress.ip_address("10.0.0.1"),
    "request.time": datetime.datetime(2027, 1, 15, 8, 0, 0, 250000, datetime.UTC),
    "response.duration": 1.25,
    "request.headers": {"a": "b"},
}


def planned(params: object) -> tuple[Any, tuple[Problem, ...]]:
    """A plan for params as YAML gives them."""
    instance, _ = Converter().structure({"template": "every", "params": params}, Instance)
    assert instance is not None
    return plan_encoding(TEMPLATE, instance.params, "one.instance.default", ("spec", "params"))


def written(params: object, **known: Any) -> Message:
    """What a program reads of an instance."""
    made, problems = planned(params)
    assert not problems, problems
    attributes = {**KNOWN, **known}
    values = {name: compile_expression(text, VOCABULARY).evaluate(attributes) for name, text in made.values}
    message: Message = EVERY.find("InstanceMsg").FromString(write_message(made.parts, values))
    return message


def test_expressions() -> None:
    params: dict[str, Any] = {
        "string": "request.path",
        "bool": "connection.mtls",
        "double": "1.5",
        "float": "0.5",
        **dict.fromkeys(NUMBERS, "request.size"),
        "ipaddress": "source.ip",
        "timestamp": "request.time",
        "duration": "response.duration",
        "dnsname": 'dnsName("a.b")',
        "emailaddress": 'email("a@b.c")',
        "uri": 'uri("http://a/")',
        "texts": {"x": "request.path", "y": '"10s"'},
        "values": {
            "n": "request.size",
            "s": "request.path",
            "m": "request.headers",
            "t": "request.time",
            "b": True,
            "f": 2,
        },
        "packed": ["request.size", 2, "request.size"],
        "names": ["request.path", "'quoted'"],
        "inner": {"text": "request.path", "inner": {"text": '"deep"'}},
        "moreOfThem": [{"text": '"1"'}, {"text": "request.path"}],
    }
    got: Any = written(params)
    assert (got.name, got.string, got.bool, got.double, got.float) == ("one.instance.default", "/ä", True, 1.5, 0.5)
    assert {getattr(got, each) for each in NUMBERS} == {300}
    assert got.ipaddress.value == b"\x0a\x00\x00\x01"
    assert (got.timestamp.value.seconds, got.timestamp.value.nanos) == (1800000000, 250000000)
    assert (got.duration.value.seconds, got.duration.value.nanos) == (1, 250000000)
    assert (got.dnsname.value, got.emailaddress.value, got.uri.value) == ("a.b", "a@b.c", "http://a/")
    assert dict(got.texts) == {"x": "/ä", "y": "10s"}
    values = got.values
    assert (values["n"].int64_value, values["s"].string_value, values["f"].double_value) == (300, "/ä", 2.0)
    assert (values["b"].bool_value, dict(values["m"].string_map_value.value)) == (True, {"a": "b"})
    assert values["t"].timestamp_value.value.seconds == 1800000000
    assert (list(got.packed), list(got.names)) == ([300, 2, 300], ["/ä", "quoted"])
    assert (got.inner.text, got.inner.inner.text) == ("/ä", "deep")
    assert [each.text for each in got.more_of_them] == ["1", "/ä"]


@given(st.integers(-(2**63), 2**63 - 1), st.text(), st.floats(allow_nan=False))
def test_any_value_arrives(number: int, text: str, real: float) -> None:
    params = {"int64": "request.size", "sint64": "request.size", "sfixed64": "request.size", "string": "request.path"}
    got: Any = written({**params, "double": real}, **{"request.size": number, "request.path": text})
    assert (got.int64, got.sint64, got.sfixed64, got.double) == (number, number, number, real)
    assert got.string == text.encode("utf-8", "replace").decode()


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"strin": "request.path"}, 'did you mean "string"?'),
        ({"string": 5}, "expected string, found the number 5"),
        ({"string": "request.size"}, "the expression has the type INT64 and must be STRING"),
        ({"int64": "nothing.known"}, "there is no attribute nothing.known"),
        ({"int64": 1.5}, "expected int64, found the number 1.5"),
        ({"inner": "request.path"}, "expected a mapping, found the text"),
        ({"inner": {"inner": {"texts": 1}}}, "the template has no such field"),
        ({"packed": "request.size"}, "expected a list"),
        ({"texts": ["a"]}, "expected a mapping, found a list"),
        ({"duration": "request.size"}, "must be DURATION"),
        ({"uri": 3}, "expected an expression, found the number 3"),
    ],
)
def test_what_does_not_fit_is_said_with_its_place(params: dict[str, Any], message: str) -> None:
    _, (problem,) = planned(params)
    assert message in problem.message
    assert problem.path[2] == next(iter(params))


def test_what_a_program_gives_back() -> None:
    answer = EVERY.find("OutputMsg")(string="ä", bool=True, double=-1.5, **dict.fromkeys(NUMBERS, 7))
    answer.texts["a"] = "b"
    answer.ipaddress.value = b"\x0a\x00\x00\x01"
    answer.duration.value.seconds = -3
    answer.timestamp.value.seconds = 1800000000
    answer.took.nanos = 500_000_000
    answer.uri.value = "/u"
    given_back = read_outputs(answer.SerializeToString(), outputs(TEMPLATE))
    assert given_back == {
        "string": "ä",
        "bool": True,
        "double": -1.5,
        **dict.fromkeys(NUMBERS, 7),
        "texts": {"a": "b"},
        "ipaddress": ipaddress.ip_address("10.0.0.1"),
        "duration": -3.0,
        "timestamp": datetime.datetime(2027, 1, 15, 8, 0, tzinfo=datetime.UTC),
        "took": 0.5,
        "uri": "/u",
    }
    negative = EVERY.find("OutputMsg")(int32=-5, sint32=-5, sfixed32=-5)
    assert set(read_outputs(negative.SerializeToString(), outputs(TEMPLATE)).values()) == {-5}


@given(st.binary(max_size=60))
def test_no_answer_does_harm(data: bytes) -> None:
    try:
        found = read_outputs(data, outputs(TEMPLATE))
    except InvalidMessage:
        return
    assert len(found) <= len(data)


def test_broken_messages() -> None:
    for data in (b"\x0a\x05ab", b"\x80", b"\x0b", b"\x0d\x00", b"\xff" * 11):
        with pytest.raises(InvalidMessage):
            list(read(data))
    assert fields_of(b"\x08\x01\x08\x02") == {1: 2}


def test_an_enumeration_has_only_its_values() -> None:
    from meshd.protocol.snapshot.mixer_reports import MixerPart

    part = MixerPart("enum", 1, "0", names=(("OFF", 0), ("ON", 1)))
    assert write_message((part,), {"0": "ON"}) == write_message((part,), {"0": 1}) == b"\x08\x01"
    with pytest.raises(EvaluationError, match="not one of OFF, ON"):
        write_message((part,), {"0": "MAYBE"})
