"""Calls from Istio's access logs."""

from __future__ import annotations

import json
from typing import Any

import pytest

from meshd.analysis.explain.config import MeshConfiguration
from meshd.analysis.traffic.logs import AccessLogReader
from meshd.protocol.messages.calls import CallKind
from tests.support.builders.documents import documents
from tests.support.builders.traffic import INBOUND, LOGGED_HOST, LOGGED_MESH, LOGGED_PAGE, OUTBOUND, TEXT_LINE


def read(*lines: dict[str, Any] | str, headers: frozenset[str] = frozenset()) -> AccessLogReader:
    reader = AccessLogReader(MeshConfiguration.of(documents(LOGGED_MESH)), headers)
    for line in lines:
        reader.add(line if isinstance(line, str) else json.dumps(line))
    return reader


def kinds(*lines: dict[str, Any] | str) -> list[CallKind]:
    return [each.kind for each in read(*lines).calls()]


EXPECTED = CallKind(LOGGED_HOST, 80, LOGGED_PAGE, "GET", "/reviews/*", status=200)


@pytest.mark.parametrize(
    "line",
    [
        INBOUND,
        OUTBOUND,
        OUTBOUND | {"upstream_cluster": f"{OUTBOUND['upstream_cluster']}-upgrades"},
        TEXT_LINE,
        {"log": json.dumps(INBOUND) + "\n", "stream": "stdout"},
        {"kubernetes": {}, "jsonPayload": INBOUND},
        f"[pod/reviews-1/istio-proxy] {json.dumps(INBOUND)}",
        INBOUND | {"authority": LOGGED_HOST},
        # The identity counts more than the address.
        INBOUND | {"downstream_remote_address": "1.2.3.4:1", "downstream_peer_uri_san": f"spiffe://{LOGGED_PAGE}"},
    ],
)
def test_a_call(line: dict[str, Any] | str) -> None:
    (found,) = read(line).calls()
    assert found.kind == EXPECTED
    assert (found.count, found.example, found.times) == (1, "id-1", (12.5,))
    assert found.first == pytest.approx(1797843600.123)


def test_numbers_as_text() -> None:
    (found,) = read(INBOUND | {"response_code": "200", "duration": "-"}).calls()
    assert (found.kind, found.times) == (EXPECTED, (0.5,))


def test_each_call_counts_once() -> None:
    (found,) = read(OUTBOUND, INBOUND, OUTBOUND, INBOUND).calls()
    assert (found.kind, found.count) == (EXPECTED, 2)
    lost = OUTBOUND | {"response_code": 503, "response_flags": "UF", "response_code_details": "upstream_reset"}
    assert [each.status for each in kinds(OUTBOUND, INBOUND, lost)] == [200, 503]


def test_a_refused_call() -> None:
    refused = INBOUND | {"response_code": 403, "response_code_details": "rbac_access_denied_matched_policy[none]"}
    own = INBOUND | {"response_code": 403}
    assert [each.refused for each in kinds(refused, own)] == [True, False]


def test_a_client_without_a_sidecar() -> None:
    plain = INBOUND | {"requested_server_name": None, "downstream_remote_address": "10.9.9.9:1"}
    (found,) = kinds(plain)
    assert (found.caller, found.service, found.port) == ("", LOGGED_HOST, 80)


def test_a_request_to_a_gateway() -> None:
    (found,) = kinds(
        OUTBOUND
        | {
            "authority": "shop.example.com",
            "upstream_local_address": "10.0.0.9:4712",
            "downstream_local_address": "10.0.0.9:8080",
            "downstream_remote_address": "198.51.100.7:4713",
        }
    )
    assert (found.gateway, found.service, found.port) == ("istio-system/door-1", "shop.example.com", 8080)


def test_a_connection() -> None:
    line = INBOUND | {"method": None, "path": None, "response_code": 0, "authority": None}
    (found,) = kinds(line)
    assert found == CallKind(LOGGED_HOST, 80, LOGGED_PAGE)


@pytest.mark.parametrize(
    "line",
    [
        TEXT_LINE.replace("/17 ", "/17?filter={%22a%22:1} "),
        TEXT_LINE.replace("page/1", 'a "quoted" {agent}'),
        TEXT_LINE.replace("page/1", 'x" "id" "other" "-" inbound|1|| - - 10.0.0.2:1 - default "'),
        f'{{app="reviews"}} {TEXT_LINE}',
        f'{{app="reviews"}} {json.dumps(INBOUND)}',
        f"2026-12-21T09:00:01.5Z stdout F {TEXT_LINE}",
        {"textPayload": TEXT_LINE},
        INBOUND | {"user_agent": TEXT_LINE},
        INBOUND | {"downstream_remote_address": "[::ffff:10.0.0.1]:1"},
        INBOUND | {"downstream_remote_address": "1.2.3.4:0", "downstream_direct_remote_address": "10.0.0.1:1"},
    ],
)
def test_unusual_lines(line: dict[str, Any] | str) -> None:
    assert kinds(line) == [EXPECTED]


CONNECTION = INBOUND | {"method": None, "path": None, "response_code": 0, "response_code_details": None}
DENIED = "rbac_access_denied_matched_policy[none]"


@pytest.mark.parametrize(
    "line",
    [
        CONNECTION | {"connection_termination_details": DENIED},
        CONNECTION | {"response_code_details": "filter_chain_not_found", "upstream_cluster": None},
        CONNECTION | {"upstream_cluster": f"outbound|80||{LOGGED_HOST}", "bytes_sent": 0},
        INBOUND | {"response_code_details": DENIED},
        INBOUND | {"response_code": 302, "response_code_details": "ext_authz_denied"},
        INBOUND | {"response_code": 403, "response_code_details": None},
        OUTBOUND | {"response_code": 403},
    ],
    ids=["TCP", "plain text", "TCP at the caller", "gRPC", "login", "no details", "at the caller"],
)
def test_refusals(line: dict[str, Any]) -> None:
    assert [each.refused for each in kinds(line)] == [True]


@pytest.mark.fast_sample(4)
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("2026 info\tEnvoy proxy is ready", "not entries"),
        ('{"level": "info"}', "not entries"),
        ('{"log": 3}', "not entries"),
        (TEXT_LINE[:-20], "truncated"),
        (TEXT_LINE[:120] + TEXT_LINE, "truncated"),
        (json.dumps(INBOUND)[:-5], "truncated"),
        (INBOUND | {"response_code": [1]}, "truncated"),
        (INBOUND | {"duration": "nan"}, "truncated"),
        (INBOUND | {"start_time": "yesterday"}, "start_time"),
        (INBOUND | {"method": None}, "no method or no path"),
        (INBOUND | {"path": None}, "no method or no path"),
        (
            INBOUND | {"downstream_remote_address": "10.9.9.9:1"},
            "no pod in the files has the caller's address (10.9.9.9)",
        ),
        (INBOUND | {"downstream_remote_address": "10.0.0.1:0"}, "X-Forwarded-For"),
        (INBOUND | {"upstream_cluster": None, "requested_server_name": None}, "no upstream_cluster"),
        (
            INBOUND
            | {
                "upstream_cluster": "InboundPassthroughCluster",
                "requested_server_name": None,
                "downstream_local_address": "10.0.0.2:9100",
            },
            "no Service in the files",
        ),
    ],
)
def test_each_unused_line_is_reported(line: dict[str, Any] | str, reason: str) -> None:
    reader = read(line, line)
    (note,) = reader.notes()
    assert (note[:2], reason in note, list(reader.calls())) == ("2 ", True, [])


def test_the_log_of_a_gateway_identifies_its_calls() -> None:
    forwarded = {"downstream_remote_address": "198.51.100.7:0", "authority": "shop.example.com"}
    sent = OUTBOUND | forwarded | {"upstream_local_address": "10.0.0.9:1", "downstream_local_address": "10.0.0.9:80"}
    assert [each.caller for each in kinds(INBOUND | forwarded, sent)] == ["", "cluster.local/ns/istio-system/sa/door"]


def test_calls_that_only_the_caller_has_logged() -> None:
    assert [each.method for each in kinds(INBOUND, OUTBOUND, OUTBOUND | {"method": "PUT"})] == ["GET", "PUT"]


def test_a_path_without_a_name_is_folded_only_after_many_values() -> None:
    lines = [INBOUND | {"path": f"/{number}"} for number in range(17, 24)]
    assert [each.path for each in kinds(*lines)] == ["/17", "/18", "/19", "/20", "/21", "/*"]


def test_a_header_that_rules_compare() -> None:
    (found,) = read(INBOUND, headers=frozenset({"user-agent", "x"})).calls()
    assert found.kind.headers == (("user-agent", "page/1"),)
