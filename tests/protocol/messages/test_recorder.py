"""Recorded requests in the messages between programs of this release and the last one."""

from __future__ import annotations

import json

import pytest

from meshd.protocol.messages.proxy import read, write
from meshd.protocol.messages.recorder import (
    MAX_QUERY_ID_SIZE,
    RecordGap,
    SearchResult,
    TapQuery,
    TapRequest,
    TapResult,
    query_id,
    write_for_any_release,
)
from tests.support.builders.exchanges import finished, recorded

RECORD = recorded(finished(), listener="bind_api_80", chain="http", allowed_by="a rule", bytes_received=0)
# COMPAT(0.9.0): the fields of its records in a search, and the further ones that it requires in a tap.
FOUND_FIELDS = {
    *("id", "trace", "began", "ended", "duration_ms", "direction", "client", "principal", "caller", "local", "method"),
    *(
        "authority",
        "path",
        "sent_path",
        "status",
        "grpc_status",
        "flags",
        "detail",
        "reason",
        "answered_by",
        "policies",
    ),
    *("virtual_host", "route", "document", "rule", "cluster", "host", "mtls", "upstream_mtls", "attempts", "tries"),
    *("failure", "service_time_ms", "version", "allowed_by"),
}
TAPPED_FIELDS = {"number", "worker", "protocol", "bytes_received", "bytes_sent"}


def test_the_last_release_can_read_results_and_queries() -> None:
    result = json.loads(write_for_any_release(TapResult(1, (RECORD,), gap=RecordGap(1.0, True))))
    assert set(result) == {"number", "requests", "gap?"}
    (record,) = result["requests"]
    assert {name for name in record if not name.endswith("?")} == FOUND_FIELDS
    assert {f"{name}?" for name in TAPPED_FIELDS} <= set(record)
    assert set(json.loads(write(TapResult(1, (RECORD,))))["requests"][0]) >= TAPPED_FIELDS
    for query in (TapRequest(id="a", exact=True), TapQuery(1, "a", "", "", 1.0, 1, exact=True)):
        assert b'"exact?"' in write_for_any_release(query)
        assert read(type(query), write_for_any_release(query)) == query


def test_a_record_of_the_last_release_is_read() -> None:
    (fields,) = json.loads(write(SearchResult(1, (RECORD,))))["requests"]
    body = json.dumps({"number": 1, "requests": [{name: fields[name] for name in FOUND_FIELDS}]})
    (record,) = read(SearchResult, body.encode()).requests
    assert (record.path, record.listener) == (RECORD.path, "")


def test_no_message_has_headers() -> None:
    assert RECORD.request_headers
    assert b"headers" not in write_for_any_release(SearchResult(1, (RECORD,)))


@pytest.mark.parametrize("request_id", ["x" * 500, "注" * 500, '"' * 500], ids=["ascii", "wide", "escaped"])
def test_a_query_has_a_bounded_part_of_an_id(request_id: str) -> None:
    prefix = query_id(request_id)
    assert request_id.startswith(prefix)
    assert MAX_QUERY_ID_SIZE - 6 < len(json.dumps(prefix)) - 2 <= MAX_QUERY_ID_SIZE
