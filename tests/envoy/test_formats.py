"""Format strings and header changes for Envoy. ``tests/interop/test_envoy_formats.py`` gives them to a real Envoy."""

from __future__ import annotations

import pytest

from meshd.envoy.formats import (
    escape_format,
    formatters,
    header_edits,
    header_mutations,
    log_format,
    reply_operator,
    value_format,
)
from meshd.errors import ConfigError
from meshd.protocol.snapshot.matches import HeaderOperations

HOST = "%METADATA(VIRTUAL_HOST:meshd:name)%"


@pytest.mark.parametrize(
    ("text", "translated"),
    [
        ("%UPSTREAM_CLUSTER% %VIRTUAL_HOST_NAME%", f"%UPSTREAM_CLUSTER_RAW% {HOST}"),
        ("%REQ_WITHOUT_QUERY(:PATH):4%", "%PATH(NQ:PATH):4%"),
        ("%%UPSTREAM_CLUSTER%% %PROTOCOL%", "%%UPSTREAM_CLUSTER%% %PROTOCOL%"),
    ],
)
def test_values(text: str, translated: str) -> None:
    assert value_format(text) == translated


def test_the_query_of_another_header_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"%REQ_WITHOUT_QUERY\(referer\)% for headers"):
        value_format("%REQ_WITHOUT_QUERY(referer)%")


def test_logs() -> None:
    left = []
    made = log_format(
        '{"a": "%MESHD_REASON%", "b": "%REQ_WITHOUT_QUERY(user-agent)% %VIRTUAL_HOST_NAME%"}', left.append
    )
    reason = reply_operator("reason", "RESPONSE_CODE_DETAILS")
    assert made == f'{{"a": "{reason}", "b": "%REQ_WITHOUT_QUERY(user-agent)% {HOST}"}}'
    assert ["%MESHD_REASON%" in difference.problem for difference in left] == [True]
    assert [each["name"] for each in formatters(made, "%CEL(request.path)%")] == [
        "envoy.formatter.req_without_query",
        "envoy.formatter.cel",
    ]


def test_a_value_that_envoy_cannot_shorten_is_not_written_whole() -> None:
    reported = []
    assert log_format("%DOWNSTREAM_PEER_SUBJECT:5%", reported.append) == "-"
    assert "cannot shorten" in reported[0].problem
    with pytest.raises(ConfigError, match="cannot shorten"):
        value_format("%UPSTREAM_CLUSTER:5%")


def test_a_literal_stays_one() -> None:
    assert escape_format("Basic%20a") == "Basic%%20a"


def test_header_changes() -> None:
    changes = HeaderOperations(
        remove=("x-b", ":path", "Host"), set=(("x-c", ""),), add=(("x-d", "%VIRTUAL_HOST_NAME%"),)
    )
    edits = header_edits(changes, "response")
    assert edits["response_headers_to_remove"] == ["x-b"]
    actions = ["OVERWRITE_IF_EXISTS_OR_ADD", "APPEND_IF_EXISTS_OR_ADD"]
    assert [each["append_action"] for each in edits["response_headers_to_add"]] == actions
    assert header_mutations(changes)[-1]["append"]["header"] == {"key": "x-d", "value": HOST}


def test_the_value_of_an_omitted_change_does_not_matter() -> None:
    assert header_edits(HeaderOperations(set=(("host", "%REQ_WITHOUT_QUERY(referer)%"),)), "request") == {}
