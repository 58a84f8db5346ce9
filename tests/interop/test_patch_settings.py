"""The settings of listeners, connection managers, routes and clusters have the same effect in meshd and in Envoy."""

from __future__ import annotations

import socket
import struct
import sys
from collections.abc import Iterator
from typing import Any

import pytest

from meshd.net.address import Address
from meshd.net.proxy_protocol import render
from tests.interop.patch_rig import TYPES, Rig, manager, patch, patch_rig, route
from tests.programs import PATIENCE

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux lets a port be held for another process"),
]

PROXY = {"@type": f"{TYPES}.filters.listener.proxy_protocol.v3.ProxyProtocol"}
CASE = {
    "header_key_format": {
        "stateful_formatter": {
            "name": "preserve_case",
            "typed_config": {"@type": f"{TYPES}.http.header_formatters.preserve_case.v3.PreserveCaseFormatterConfig"},
        }
    }
}
MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE = 3, 4
OPTIONS = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions"


def header(name: str, value: str, **more: Any) -> dict[str, Any]:
    return {"header": {"key": name, "value": value}, **more}


def changes(level: str) -> dict[str, Any]:
    lines = [header("x-added", level), header("x-set", level, append_action="OVERWRITE_IF_EXISTS_OR_ADD")]
    return {"request_headers_to_add": lines, "response_headers_to_add": lines}


def proxy_protocol(**settings: Any) -> dict[str, Any]:
    return {"name": "proxy_protocol", "typed_config": {**PROXY, **settings}}


CASES = {
    "proxy": [patch("LISTENER", "MERGE", {"listener_filters": [proxy_protocol()]})],
    "optional": [patch("LISTENER_FILTER", "INSERT_FIRST", proxy_protocol(allow_requests_without_proxy_protocol=True))],
    "manager": [
        manager({"xff_num_trusted_hops": 2, "use_remote_address": True, "preserve_external_request_id": True}),
        manager({"serverName": "shop", "merge_slashes": True, "http_protocol_options": CASE}),
        manager({"max_request_headers_kb": 96, "common_http_protocol_options": {"max_headers_count": 150}}),
        patch("CLUSTER", "MERGE", {"typed_extension_protocol_options": {
            OPTIONS: {"@type": f"type.googleapis.com/{OPTIONS}", "explicit_http_config": {"http_protocol_options": CASE}},
        }}),
    ],
    "strict": [
        manager({"max_request_headers_kb": 2, "server_header_transformation": "PASS_THROUGH"}),
        manager({"common_http_protocol_options": {
            "headers_with_underscores_action": "REJECT_REQUEST", "max_requests_per_connection": 1,
        }}),
    ],
    "http2": [manager({"http2_protocol_options": {"max_concurrent_streams": 7, "initial_stream_window_size": 70_000}})],
    "cluster": [patch("CLUSTER", "MERGE", {"typed_extension_protocol_options": {
        OPTIONS: {"@type": f"type.googleapis.com/{OPTIONS}", "explicit_http_config": {"http2_protocol_options": {}}},
    }})],
    "aged": [manager({"common_http_protocol_options": {"max_connection_duration": "0.2s"}})],
    "idle": [manager({"common_http_protocol_options": {"idle_timeout": "0.2s"}})],
    "silent": [manager({"stream_idle_timeout": "0.2s"})],
    "headers": [
        patch("ROUTE_CONFIGURATION", "MERGE", {**changes("table"), "response_headers_to_remove": ["content-type"]}),
        patch("VIRTUAL_HOST", "MERGE", {**changes("host"), "request_headers_to_remove": ["x-secret"]}),
        route("admin", changes("route")),
    ],
    "routes": [
        route("admin", {"route": {"prefix_rewrite": "/inner", "host_rewrite_literal": "inner.test"}}),
        route("rest", {"route": {"retry_policy": {"retry_on": "5xx", "num_retries": 3}}}),
        route("rest", {"match": {"path": "/closed"}, "direct_response": {"status": 403, "body": {"inline_string": "no"}}}, "INSERT_BEFORE"),
        route("rest", {"match": {"prefix": "/old"}, "redirect": {"path_redirect": "/new", "response_code": "FOUND"}}, "INSERT_FIRST"),
    ],
    "timeout": [route("admin", {"route": {"timeout": "0.2s"}})],
}  # fmt: skip


@pytest.fixture(scope="module")
def rig(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Rig]:
    # Envoy ignores a patched timeout on a route that had none, because that route has a max_stream_duration.
    with patch_rig(tmp_path_factory.mktemp("rig"), CASES, rules={"timeout": {"timeout": "600s"}}) as found:
        yield found


@pytest.mark.parametrize("version", ["V1", "V2"])
@pytest.mark.parametrize("case", ["proxy", "optional"])
def test_the_proxy_protocol_names_the_client(rig: Rig, case: str, version: str) -> None:
    first = render(version, Address("192.0.2.7", 4000), Address("192.0.2.8", 80))
    assert rig.compare(case, before=first).upstream["x-forwarded-for"] == "192.0.2.7"


@pytest.mark.parametrize(("case", "status"), [("proxy", 0), ("optional", 200)])
def test_a_client_without_the_header(rig: Rig, case: str, status: int) -> None:
    assert rig.compare(case, "POST /", body=b"data").status == status


def test_trusted_hops_and_the_request_id(rig: Rig) -> None:
    sent = {"x-forwarded-for": "192.0.2.1,192.0.2.2,192.0.2.3", "x-request-id": "mine"}
    upstream = rig.compare("manager", headers=sent, also=["x-request-id"]).upstream
    assert (upstream["x-envoy-external-address"], upstream["x-request-id"]) == ("192.0.2.2", "mine")


@pytest.mark.parametrize(("case", "name"), [("manager", "shop"), ("strict", "app")])
def test_the_server_header(rig: Rig, case: str, name: str) -> None:
    assert rig.compare(case, also=["server"]).headers["server"] == name


def test_paths_and_the_case_of_headers(rig: Rig) -> None:
    for seen in rig.both("manager", "GET /a//b", headers={"X-MiXed": "1"}):
        assert (seen.target, "X-MiXed" in seen.names) == ("/a/b", True)


@pytest.mark.parametrize(
    ("case", "headers", "status"),
    [
        ("manager", {"x-a": "a" * 40_000, "x-b": "b" * 40_000}, 200),
        ("manager", {"x-a": "a" * 50_000, "x-b": "b" * 50_000}, 431),
        ("manager", {f"x-{at}": "1" for at in range(160)}, 431),
        ("strict", {"x-a": "a" * 3000}, 431),
        ("strict", {"x_a": "a"}, 400),
    ],
    ids=["large", "too large", "too many", "small limit", "underscore"],
)
def test_limits_of_heads(rig: Rig, case: str, headers: dict[str, str], status: int) -> None:
    assert [each.status for each in rig.both(case, headers=headers)] == [status, status]


def test_more_headers_than_the_default(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("http.client._MAXHEADERS", 200)
    assert rig.compare("manager", headers={f"x-{at}": "1" for at in range(130)}).upstream["x-129"] == "1"


def test_the_last_request_of_a_connection(rig: Rig) -> None:
    assert rig.compare("strict", also=["connection"]).headers["connection"] == "close"


def test_the_settings_of_http2(rig: Rig) -> None:
    for port in rig.ports["http2"]:
        with socket.create_connection(("127.0.0.1", port), PATIENCE) as connection, connection.makefile("rb") as stream:
            connection.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0")
            size = int.from_bytes(stream.read(9)[:3], "big")
            settings = dict(struct.iter_unpack("!HI", stream.read(size)))
        assert (settings[MAX_CONCURRENT_STREAMS], settings[INITIAL_WINDOW_SIZE]) == (7, 70_000)


def test_a_cluster_with_http2_cannot_use_a_server_without_it(rig: Rig) -> None:
    assert {each.status for each in rig.both("cluster")} <= {502, 503}


@pytest.mark.parametrize("case", ["idle", "aged"])
def test_a_connection_is_closed(rig: Rig, case: str) -> None:
    for port in rig.ports[case]:
        with socket.create_connection(("127.0.0.1", port), PATIENCE) as connection:
            connection.sendall(b"GET / HTTP/1.1\r\nhost: site.test\r\n\r\n")
            while connection.recv(4096):
                pass


def test_timeouts(rig: Rig) -> None:
    waiting = {"x-delay": str(PATIENCE)}
    assert [each.status for each in rig.both("timeout", "GET /admin", headers=waiting)] == [504, 504]
    assert {each.status for each in rig.both("silent", headers=waiting)} <= {408, 504}


@pytest.mark.parametrize(("path", "added"), [("/", "host,table"), ("/admin", "route,host,table")])
def test_header_changes_of_all_levels(rig: Rig, path: str, added: str) -> None:
    seen = rig.compare("headers", f"GET {path}", headers={"x-secret": "1", "x-set": "client"})
    assert seen.headers == {"x-added": added, "x-set": "table"}
    assert (seen.upstream["x-added"], seen.upstream["x-set"], "x-secret" in seen.upstream) == (added, "table", False)


def test_rewrites(rig: Rig) -> None:
    seen = rig.compare("routes", "GET /admin/a?b", ignore=["x-envoy-original-path", "x-envoy-original-host"])
    assert (seen.target, seen.upstream["host"]) == ("/inner/a?b", "inner.test")


@pytest.mark.parametrize(("path", "calls"), [("/", 4), ("/admin", 1)])
def test_retries_of_one_route(rig: Rig, path: str, calls: int) -> None:
    assert [each.calls for each in rig.both("routes", f"GET {path}", headers={"x-status": "500"})] == [calls, calls]


def test_new_routes(rig: Rig) -> None:
    closed, moved = rig.compare("routes", "GET /closed"), rig.compare("routes", "GET /old/a")
    assert (closed.status, closed.body, closed.calls) == (403, b"no", 0)
    assert (moved.status, moved.headers["location"]) == (302, "http://site.test/new")
