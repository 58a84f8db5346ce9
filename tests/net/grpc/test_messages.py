"""Messages that are declared by a table are those that others write."""

from __future__ import annotations

import pytest

from meshd.net.grpc.messages import declare

TALK = declare(
    "talk.v1",
    {
        "Part": {"name": (1, "string")},
        "Whole": {
            "parts": (1, "repeated Part"),
            "by_name": (2, "map<string, Part>"),
            "sizes": (3, "repeated int32"),
            "maybe": (4, "optional uint32"),
            "more": (5, "google.protobuf.Struct"),
            "data": (6, "bytes"),
        },
    },
)


def test_the_bytes_are_protocol_buffers():
    whole = TALK.Whole(parts=[TALK.Part(name="a")], sizes=[1, 300], data=b"\xff")
    assert whole.SerializeToString() == b"\x0a\x03\x0a\x01a\x1a\x03\x01\xac\x02\x32\x01\xff"


def test_maps_choices_and_well_known_messages_survive():
    whole = TALK.Whole(maybe=0)
    whole.by_name["x"].name = "y"
    whole.more.update({"k": [1, "two"]})
    read = TALK.Whole.FromString(whole.SerializeToString())
    assert read.HasField("maybe")
    assert not TALK.Whole().HasField("maybe")
    assert read.by_name["x"].name == "y"
    assert read.more["k"][1] == "two"


def test_fields_that_nobody_declared_are_no_error():
    assert TALK.Part.FromString(b"\x0a\x01a\x7a\x01b").name == "a"


def test_two_may_declare_the_same_package():
    again = declare("talk.v1", {"Part": {"other": (9, "bool")}})
    assert again.Part(other=True).SerializeToString() == b"\x48\x01"
    with pytest.raises(ValueError, match="name"):
        again.Part(name="x")
