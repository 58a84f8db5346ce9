"""Records as lines and stories: they fit a terminal, and a stranger's text does nothing to it."""

from __future__ import annotations

from datetime import timedelta, timezone

import pytest

from meshd.cli.tap.text import TABLE_HEADER, connection_reason, record_line, request_details
from meshd.net.http.headers import ResponseHead
from meshd.protocol.messages.recorder import FoundPolicy
from meshd.telemetry.calls.hops import Hop
from meshd.telemetry.calls.summary import summarize_request
from tests.support.builders.exchanges import finished, opaque, recorded, refused


def test_a_line_says_what_came_of_a_request() -> None:
    exchange = refused()
    exchange.request_id = b"0a1b2c3d-4e5f"
    assert record_line("productpage-v1", recorded(exchange), 80) == (
        "00:01:40 0a1b2c3d productpage… out 503 DI,FI    12 GET reviews:9080/reviews/0?x…"
    )
    assert record_line("db", recorded(opaque()), 80).endswith("TCP reviews.default.svc.cluste…")
    assert len(TABLE_HEADER) <= 80
    whole = record_line("productpage-v1", recorded(exchange), 0)
    assert " productpage-v1 out " in whole, "other programs get whole names"
    assert "…" not in whole


@pytest.mark.parametrize("width", [80, 200])
def test_no_line_is_too_long_and_none_commands_the_terminal(width: int) -> None:
    exchange = refused()
    exchange.request.target = b"/\x1b[2J\x07" + b"a" * 500
    exchange.request.authority = b"shop\x1b]0;x\x07"
    exchange.reason = "because \x1b[31m of " + "many words " * 50
    record = recorded(exchange)
    lines = [
        record_line("p\x1b", record, width),
        *request_details(summarize_request([Hop("sidecar default/p\x1b", record)]), width),
    ]
    assert all(each.isprintable() and len(each) <= width for each in lines)


def test_a_refused_connection_has_its_reason_in_the_next_line() -> None:
    exchange = opaque()
    exchange.cluster = "BlackHoleCluster"
    exchange.reason = "the client sent plaintext, but mutual TLS is STRICT for port 80 (PeerAuthentication a/b)"
    record = recorded(exchange)
    assert record_line("db", record, 80).endswith("TCP 10.0.0.1:15001")
    assert " ".join("\n".join(connection_reason(record, 80)).split()) == exchange.reason
    assert len(list(connection_reason(record, 0))) == 1
    assert not list(connection_reason(recorded(refused()), 80)), "a request has a status"
    text = "\n".join(request_details(summarize_request([Hop("sidecar default/db", record)]), 200))
    assert f"closed the connection: {exchange.reason}" in text
    assert "BlackHole" not in text


def test_times_are_those_of_whoever_looks() -> None:
    record = recorded(finished())
    there = timezone(timedelta(hours=5, minutes=30))
    assert record.began.startswith("1970-01-01T00:01:")
    assert record_line("web", record, 80, there).startswith("05:31:")
    assert " at 05:31:" in "\n".join(
        request_details(summarize_request([Hop("sidecar default/web", record)]), 100, there)
    )


def test_a_story_names_the_rule_that_let_a_request_in() -> None:
    exchange = finished()
    exchange.allowed_by = "ns[default]-policy[readers]-rule[2]"
    record = recorded(exchange)
    assert record.allowed_by == "AuthorizationPolicy default/readers rule 2"
    text = "\n".join(request_details(summarize_request([Hop("sidecar default/reviews", record)]), 100))
    assert "policy    AuthorizationPolicy default/readers rule 2" in text


def test_a_story_tells_of_every_try_and_of_who_decided() -> None:
    caller, server = finished(), finished()
    caller.upstream_host = "10.0.0.2:9080"
    caller.note_try(ResponseHead(503), 0.002)
    caller.upstream_host = "10.0.0.3:9080"
    caller.attempts = 2
    caller.status = server.status = 403
    server.answered_by, server.upstream_host, server.started = "authorization", "", 100.001
    server.detail = "rbac_access_denied_matched_policy[ns[default]-policy[no]-rule[0]]"
    server.reason = "denied by ns[default]-policy[no] rule 0: it matches path /reviews"
    hops = [Hop("sidecar default/reviews", recorded(server)), Hop("sidecar default/web", recorded(caller))]
    text = "\n".join(request_details(summarize_request(hops), 100))
    assert [node.hop.proxy for node in summarize_request(hops).nodes] == [
        "sidecar default/web",
        "sidecar default/reviews",
    ]
    assert "Hop 1, sidecar default/web, made 2 attempts." in text
    assert "attempt 1 10.0.0.2:9080: status 503, after 2 ms; then a retry" in text
    assert "attempt 2 10.0.0.3:9080; it responded in 3 ms" in text
    assert "Hop 2, sidecar default/reviews, decided 403: denied by AuthorizationPolicy default/no rule 0" in text
    assert hops[0].record.policies == (FoundPolicy("AuthorizationPolicy default/no", 0),)


@pytest.mark.parametrize(
    ("fields", "host"),
    [
        ({"listener": "bind_api_80"}, "api"),
        ({"listener": "bind_db_2_9080"}, "db_2:9080"),
        ({"listener": "bind_api_80", "authority": "shop.example:80"}, "shop.example:80"),
        ({"direction": "inbound", "caller": "web"}, "api-v1"),
        ({"direction": "inbound", "caller": "", "principal": ""}, "127.0.0.1:41234"),
    ],
)
def test_a_local_port_is_shown_as_its_service(fields: dict[str, str], host: str) -> None:
    record = recorded(finished(), **{"authority": "127.0.0.1:41234", **fields})
    assert f"GET {host}/" in record_line("api-v1", record, 0)
    details = "\n".join(request_details(summarize_request([Hop("sidecar default/api-v1", record)]), 200))
    assert details.startswith(f"GET {host}/")
    assert record.authority in details


@pytest.mark.parametrize(("grpc_status", "status"), [(14, "200 gRPC 14"), (0, "200"), (-1, "200")])
def test_a_line_shows_a_failed_grpc_call(grpc_status: int, status: str) -> None:
    record = recorded(finished(), status=200, grpc_status=grpc_status, flags=(), duration_ms=12)
    assert f" out {status:7}    12 " in record_line("web", record, 0)
