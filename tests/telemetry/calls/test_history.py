"""The bounded record of calls, and its file format."""

from __future__ import annotations

import attrs
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.errors import ConfigError
from meshd.protocol.messages.calls import ANY_PATH, CallKind
from meshd.telemetry.calls.file import read_calls, write_calls
from meshd.telemetry.calls.history import HOUR, MAX_PATHS, RETENTION, CallRecord
from tests.support.builders.exchanges import CALL_TIME, GET_REVIEWS, recorded_calls


def test_calls_of_one_kind_are_added() -> None:
    record = CallRecord()
    record.add(recorded_calls(count=3, when=CALL_TIME - 2 * HOUR))
    record.add(recorded_calls(count=4))
    (found,) = record.since()
    assert (found.count, found.first, found.last) == (7, CALL_TIME - 2 * HOUR, CALL_TIME)
    assert (found.times, found.counts, found.example) == ((1.0,), (7,), f"id-{CALL_TIME}")
    (recent,) = record.since(CALL_TIME - HOUR / 2)
    assert recent.count == 4
    assert not list(record.since(CALL_TIME + 1))


def test_a_week_is_kept_in_little_memory() -> None:
    record = CallRecord()
    for hour in range(24 * 30):
        record.add(recorded_calls(when=CALL_TIME + hour * HOUR))
    (entry,) = record._entries.values()
    assert len(entry.hours) // 2 <= 24 + 9
    (found,) = record.since()
    assert 24 * 6 <= found.count <= 24 * 8 + 1
    record.forget(found.last + RETENTION + 1)
    assert not len(record)


def test_the_oldest_kind_is_removed_when_the_record_is_full() -> None:
    record = CallRecord(max_kinds=3)
    for number in range(4):
        record.add(recorded_calls(attrs.evolve(GET_REVIEWS, service=f"s{number}"), when=CALL_TIME + number))
    assert sorted(each.kind.service for each in record.since()) == ["s1", "s2", "s3"]
    assert record.left_out == 1


def test_one_caller_with_many_paths_does_not_remove_the_others() -> None:
    record = CallRecord(max_kinds=2 * MAX_PATHS)
    record.add(recorded_calls(attrs.evolve(GET_REVIEWS, caller="other")))
    for number in range(5 * MAX_PATHS):
        record.add(
            recorded_calls(attrs.evolve(GET_REVIEWS, path=f"/{'x' * (number % 60)}/{number}"), when=CALL_TIME + number)
        )
    assert len(record) == MAX_PATHS + 2
    assert record.left_out == 0
    rest = next(each for each in record.since() if each.kind.path == ANY_PATH)
    assert rest.count == 4 * MAX_PATHS


TEXT = st.text(st.characters(min_codepoint=32, max_codepoint=0x17F, exclude_categories=["C", "Z"]), max_size=9)
KINDS = st.builds(
    CallKind,
    TEXT,
    st.integers(0, 65535),
    TEXT,
    TEXT,
    TEXT,
    headers=st.lists(st.tuples(TEXT, TEXT), max_size=2).map(tuple),
)


@given(st.lists(KINDS, unique=True, max_size=4))
def test_a_file_contains_the_whole_record(kinds: list[CallKind]) -> None:
    record = CallRecord()
    for number, kind in enumerate(kinds):
        record.add(recorded_calls(kind, number + 1))
    text = b"".join(write_calls(record.since()))
    assert list(read_calls(text.splitlines(), "calls.jsonl")) == list(record.since())


def test_an_invalid_line_is_reported_with_its_number() -> None:
    text = b"".join(write_calls([recorded_calls()])) + b'\n{"count": -1}\n'
    with pytest.raises(ConfigError, match=r"calls\.jsonl:3: not a recorded call"):
        list(read_calls(text.splitlines(), "calls.jsonl"))
