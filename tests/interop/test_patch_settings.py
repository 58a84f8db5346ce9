"""Settings, positions and access rules of patches have the same effect in meshd and in Envoy.

All cases share one Envoy. ``test_patched_filters.py`` and ``test_envoy_lua.py`` have the other HTTP filters.
"""

from __future__ import annotations

import os
import socket
import struct
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from pathlib import Path
from socketserver import BaseRequestHandler
from typing import Any

import pytest
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import PingReceived, RequestReceived

from meshd.net.address import Address
from meshd.net.proxy_protocol import render
from meshd.policy.compression.filter import find_zstd
from tests.interop.gateway_pair import (
    BACKEND,
    BACKEND_PORT,
    CLIENT,
    FIRST_PORT,
    HOST,
    REQUEST,
    Case,
    GatewayPair,
    gateway_pair,
    resource,
    until_closed,
)
from tests.support.builders.envoy import (
    AUTHZ_ROUTE,
    CORS,
    HAS_ROLE,
    JWT_ROUTE,
    MUTATION,
    OPTIONS,
    OWN_TOKENS,
    PREFLIGHT,
    RBAC,
    SHOP_POLICY,
    SIGNER,
    TOKENS,
    TYPES,
    Patch,
    access,
    block,
    http_filter,
    manager,
    named,
    names,
    option,
    patch,
    path,
    per_filter,
    policy,
    route_patch,
    script,
    stored,
    typed,
)
from tests.support.system.http import ThreadedServer
from tests.support.system.programs import needs_linux, until

pytestmark = [
    pytest.mark.slow,
    needs_linux,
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
WINDOW_UPDATE, FIRST_WINDOW = 8, 65_535
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
SHORT = "0.2s"
SOON = 9.0
"""Seconds for a wait that ends after ``SHORT``. All default timeouts are longer."""
PROBE_AFTER = 1000


def changes(level: str) -> dict[str, Any]:
    lines = [option("x-added", level), option("x-set", level, append_action="OVERWRITE_IF_EXISTS_OR_ADD")]
    return {"request_headers_to_add": lines, "response_headers_to_add": lines}


def proxy_protocol(**settings: Any) -> dict[str, Any]:
    return {"name": "proxy_protocol", "typed_config": {**PROXY, **settings}}


def inspector(name: str, kind: str) -> dict[str, Any]:
    return {"name": name, "typed_config": {"@type": f"{TYPES}.filters.listener.{name}.v3.{kind}"}}


def http_options(**options: Any) -> Patch:
    value = {OPTIONS: {"@type": f"type.googleapis.com/{OPTIONS}", **options}}
    return patch("CLUSTER", "MERGE", {"typed_extension_protocol_options": value})


def common_options(**options: Any) -> list[Patch]:
    return [http_options(common_http_protocol_options=options, explicit_http_config={"http_protocol_options": {}})]


def over_http2(**options: Any) -> Case:
    return Case([http_options(explicit_http_config={"http2_protocol_options": options})], servers=["http2"])


def mark(name: str, **more: Any) -> dict[str, Any]:
    """A filter that adds its name to ``x-marks`` of responses, and to ``x-passed`` if it got the request."""
    copy = option("x-passed", "%REQ(x-passed)%", append_action="OVERWRITE_IF_EXISTS_OR_ADD")
    mutations = {
        "request_mutations": [{"append": option("x-passed", f"%REQ(x-passed)%{name}", append_action="OVERWRITE_IF_EXISTS_OR_ADD")}],
        "response_mutations": [{"append": option("x-marks", name)}, {"append": copy}],
    }  # fmt: skip
    return named(name, typed(MUTATION, mutations=mutations), **more)


def of_class(name: str, filter_class: str) -> Patch:
    added = http_filter(mark(name), "ADD")
    return {**added, "patch": {**added["patch"], "filterClass": filter_class}}


def lua(code: str, **more: Any) -> Patch:
    return http_filter(named("lua", typed("lua.v3.Lua", default_source_code=script(code), **more)))


def lua_with(name: str, code: str) -> Patch:
    return http_filter(named(name, typed("lua.v3.Lua", inline_code=code)))


def authorizer(**more: Any) -> dict[str, Any]:
    """The backend responds with the status in ``x-say``."""
    service = {
        "server_uri": {"uri": "http://backend.test", "cluster": BACKEND, "timeout": "60s"},
        "authorization_request": {"headers_to_add": [{"key": "x-status", "value": "%REQ(x-say)%"}]},
        "authorization_response": {"allowed_upstream_headers": names("content-type")},
    }
    return named("login", typed("ext_authz.v3.ExtAuthz", http_service=service, **more))


def rbac(name: str = "access", **settings: Any) -> Patch:
    return http_filter(named(name, typed("rbac.v3.RBAC", **settings)))


CALL = """local head = h:httpCall("added", {[":method"] = "GET", [":path"] = "/", [":authority"] = "a", ["x-status"] = "202"}, "", 60000)
h:respond({[":status"] = head[":status"]}, "")"""
LOCALHOST = {"endpoint": {"address": {"socket_address": {"address": "localhost", "port_value": BACKEND_PORT}}}}
TCP_PROXY = named("envoy.filters.network.tcp_proxy", {"@type": f"{TYPES}.filters.network.tcp_proxy.v3.TcpProxy", "idle_timeout": "1s"})  # fmt: skip
ZSTD = {"name": "zstd", "typed_config": {"@type": f"{TYPES}.compression.zstd.compressor.v3.Zstd"}}

POSITIONS = {
    "around": [
        http_filter(mark("e")), http_filter(mark("d"), "INSERT_AFTER", RBAC), http_filter(mark("c"), beside=RBAC),
        http_filter(mark("b"), beside=TOKENS), http_filter(mark("a"), "INSERT_FIRST"),
    ],
    "beside": [http_filter(mark("b"), beside=RBAC), http_filter(mark("c"), "INSERT_AFTER", "b"), http_filter(mark("a"), beside="b")],
    "classes": [of_class("d", "UNSPECIFIED"), of_class("c", "STATS"), of_class("b", "AUTHZ"), of_class("a", "AUTHN")],
    "no neighbour": [http_filter(mark("a"), beside="envoy.filters.http.ext_authz"), http_filter(mark("b"))],
    "replaced": [http_filter(mark("a")), http_filter(mark("b")), http_filter({}, "REMOVE", "a"), http_filter(mark("c"), "REPLACE", "b")],
    "priority": [{**http_filter(mark(name)), "priority": priority} for name, priority in (("c", 5), ("a", -1), ("b", 0))],
}  # fmt: skip
CASES = {
    **POSITIONS,
    "plain": [manager({"server_header_transformation": "APPEND_IF_ABSENT", "server_name": "shop"})],
    "proxy": [patch("LISTENER", "MERGE", {"listener_filters": [proxy_protocol(), inspector("tls_inspector", "TlsInspector")]})],
    "no header": [patch("LISTENER", "MERGE", {"listener_filters": [proxy_protocol()], "listener_filters_timeout": SHORT})],
    "probes": [
        patch("LISTENER", "MERGE", {"socket_options": [
            {"level": 1, "name": 9, "int_value": 1}, {"level": 6, "name": 4, "int_value": PROBE_AFTER},
        ]}),
        patch("CLUSTER", "MERGE", {"upstream_connection_options": {"tcp_keepalive": {"keepalive_time": PROBE_AFTER}}}),
        patch("LISTENER_FILTER", "INSERT_FIRST", inspector("http_inspector", "HttpInspector")),
    ],
    "buffers": [patch("LISTENER", "MERGE", {"per_connection_buffer_limit_bytes": 1024}), lua("h:body()")],
    "tcp": Case([patch("NETWORK_FILTER", "MERGE", TCP_PROXY, listener={"filterChain": {"filter": {"name": TCP_PROXY["name"]}}})], protocol="TCP"),
    "lenient": [manager({
        "http_protocol_options": {"accept_http_10": True},
        "forward_client_cert_details": "ALWAYS_FORWARD_ONLY", "normalize_path": True, "merge_slashes": True,
        "path_with_escaped_slashes_action": "UNESCAPE_AND_FORWARD",
    })],
    **{mode: Case([manager({"forward_client_cert_details": mode})], protocol="HTTPS") for mode in ("FORWARD_ONLY", "APPEND_FORWARD")},
    "slow head": [manager({"request_headers_timeout": SHORT})],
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
    "http2": [manager({"http2_protocol_options": {
        "max_concurrent_streams": 7, "initial_stream_window_size": 70_000, "initial_connection_window_size": 90_000,
    }})],
    "one stream": over_http2(max_concurrent_streams=1),
    "pings": over_http2(connection_keepalive={"interval": SHORT, "timeout": "600s"}),
    "as the client": Case([http_options(use_downstream_protocol_config={"http2_protocol_options": {}})], servers=["http2"]),
    "unreachable": Case([patch("CLUSTER", "MERGE", {"connect_timeout": SHORT})], {"timeout": f"{SOON}s", "retries": {"attempts": 0}}, servers=["full"]),
    "in turn": Case([patch("CLUSTER", "MERGE", {"lb_policy": "ROUND_ROBIN"})], servers=["first", "second"]),
    "idle upstream": common_options(idle_timeout=SHORT),
    "aged upstream": common_options(max_connection_duration=SHORT),
    "one request": common_options(max_requests_per_connection=1),
    "added": [lua(CALL), patch("CLUSTER", "ADD", {
        "name": "added", "type": "LOGICAL_DNS", "dns_lookup_family": "V4_ONLY", "connect_timeout": "60s",
        "load_assignment": {"cluster_name": "added", "endpoints": [{"lb_endpoints": [LOCALHOST]}]},
    })],
    "aged": [manager({"common_http_protocol_options": {"max_connection_duration": "0.2s"}})],
    "idle": [manager({"common_http_protocol_options": {"idle_timeout": "0.2s"}})],
    "silent": [manager({"stream_idle_timeout": "0.2s"})],
    "headers": [
        patch("ROUTE_CONFIGURATION", "MERGE", {**changes("table"), "response_headers_to_remove": ["content-type"]}),
        patch("VIRTUAL_HOST", "MERGE", {**changes("host"), "request_headers_to_remove": ["x-secret"]}),
        route_patch("admin", changes("route")),
    ],
    "routes": [
        route_patch("admin", {"route": {"prefix_rewrite": "/inner", "host_rewrite_literal": "inner.test"}}),
        route_patch("rest", {"route": {"retry_policy": {"retry_on": "5xx", "num_retries": 3}}}),
        route_patch("rest", {"match": {"path": "/closed"}, "direct_response": {"status": 403, "body": {"inline_string": "no"}}}, "INSERT_BEFORE"),
        route_patch("rest", {"match": {"prefix": "/old"}, "redirect": {"path_redirect": "/new", "response_code": "FOUND"}}, "INSERT_FIRST"),
    ],
    "timeout": [route_patch("admin", {"route": {"timeout": SHORT}})],
    "shorter": Case([route_patch("admin", {"route": {"timeout": SHORT}})], {"timeout": "600s"}),
    "longer": Case(
        [route_patch("admin", {"route": {"timeout": "0s"}}), route_patch("rest", {"route": {"max_stream_duration": {"max_stream_duration": "0s"}}})],
        {"timeout": "0.05s"},
    ),
    "answers": [
        route_patch("admin", {"direct_response": {"status": 410}}),
        route_patch("rest", {"redirect": {"https_redirect": True, "host_redirect": "new.test", "prefix_rewrite": "/v2/"}}),
    ],
    "host": Case(
        [
            patch("VIRTUAL_HOST", "MERGE", {"retry_policy": {"retry_on": "retriable-status-codes", "retriable_status_codes": [409], "num_retries": 2}}),
            route_patch("admin", {"route": {"regex_rewrite": {"pattern": {"regex": "^/admin/(.)"}, "substitution": "/\\1/x"}}}),
        ],
        {"retries": {"attempts": 0}},
    ),
    "only tls": [patch("VIRTUAL_HOST", "MERGE", {"require_tls": "ALL"})],
    "cors": [patch("ROUTE_CONFIGURATION", "MERGE", per_filter(CORS, "cors.v3.CorsPolicy", **SHOP_POLICY))],
    "route cors": [route_patch("admin", {"route": {"cors": SHOP_POLICY}})],
    "one route": [
        http_filter(mark("a", disabled=True)), http_filter(mark("b")),
        route_patch("admin", {"typed_per_filter_config": {
            "a": {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "config": {}},
            "b": {"@type": "type.googleapis.com/envoy.config.route.v3.FilterConfig", "disabled": True},
        }}),
        route_patch("admin", per_filter(TOKENS, JWT_ROUTE, disabled=True)),
    ],
    "scripts": [
        lua('h:headers():add("x-script", "usual")', source_codes={"own": script('h:headers():add("x-script", h:metadata():get("plan"))')}),
        route_patch("admin", {**per_filter("lua", "lua.v3.LuaPerRoute", name="own"), "metadata": {"filter_metadata": {"lua": {"plan": "gold"}}}}),
    ],
    "new route": [
        http_filter(authorizer(clear_route_cache=True)),
        route_patch("admin", per_filter("login", AUTHZ_ROUTE, disabled=True)),
        route_patch("rest", {"match": {"prefix": "/", "headers": [{"name": "content-type"}]}, "direct_response": {"status": 418}}, "INSERT_BEFORE"),
    ],
    "own page": [
        rbac(rules=access("DENY", admin=policy(path(prefix="/admin")))),
        lua_with("first", 'function envoy_on_request(h) if h:headers():get("x-stop") then h:respond({[":status"] = "403"}, "no") end end'),
        lua_with("second", 'function envoy_on_response(h) if h:headers():get(":status") == "403" then h:body():setBytes("log in") end end'),
        lua_with("third", 'function envoy_on_response(h) h:headers():add("x-was", h:headers():get(":status")) end'),
    ],
    "zstd": [http_filter(named("zstd", typed("compressor.v3.Compressor", compressor_library=ZSTD)))],
    "allow": [
        rbac(rules=access(
            "ALLOW",
            public=policy({"and_rules": {"rules": [path(prefix="/public"), {"not_rule": {"header": {"name": ":method", "exact_match": "POST"}}}]}}),
            office=policy(path(exact="/office"), {"or_ids": {"ids": [block("remote_ip", "192.0.2.0", 24), {"header": {"name": "x-key", "string_match": {"suffix": "7"}}}]}}),
            direct=policy(path(exact="/direct"), block("direct_remote_ip", CLIENT)),
            source=policy(path(exact="/source"), block("source_ip", "198.51.100.0", 24)),
            secure=policy(principal={"authenticated": {}}),
        )),
        manager({"xff_num_trusted_hops": 1}),
        patch("LISTENER_FILTER", "INSERT_FIRST", proxy_protocol(allow_requests_without_proxy_protocol=True)),
        route_patch("admin", per_filter("access", "rbac.v3.RBACPerRoute", rbac={"rules": access("DENY", all=policy(path(suffix="/secret")))})),
    ],
    "nobody": [rbac(rules={}), route_patch("admin", per_filter("access", "rbac.v3.RBACPerRoute"))],
    "certificates": Case([rbac(rules=access(
        "ALLOW",
        known=policy(path(exact="/known"), {"authenticated": {"principal_name": {"exact": "client.test"}}}),
        other=policy(path(exact="/other"), {"authenticated": {"principal_name": {"exact": "other.test"}}}),
        every=policy(path(exact="/every"), {"authenticated": {}}),
        named=policy({"and_rules": {"rules": [path(exact="/named"), {"requested_server_name": {"exact": HOST}}]}}),
    ))], protocol="HTTPS"),
    "login": [
        rbac(RBAC, shadow_rules=access("DENY", b=policy(path(prefix="/in")), a=policy(path(contains="free"))), shadow_rules_stat_prefix="own_"),
        http_filter(authorizer(filter_enabled_metadata=stored(RBAC, "own_shadow_effective_policy_id", string_match={"exact": "b"}))),
        http_filter(named("tokens", OWN_TOKENS)),
        rbac(rules=access("DENY", admins=policy(path(prefix="/admin"), {"not_id": HAS_ROLE}))),
    ],
}  # fmt: skip
FORBIDDEN = {"paths": ["/forbidden"], "ports": [str(FIRST_PORT + at) for at in range(len(POSITIONS))]}
POLICIES = resource(
    "AuthorizationPolicy", "deny", {"action": "DENY", "rules": [{"to": [{"operation": FORBIDDEN}]}]}, "security"
) + resource("RequestAuthentication", "tokens", {"jwtRules": [{"issuer": "me", "jwks": SIGNER.jwks}]}, "security")


class Http2Server(ThreadedServer):
    """Responds with the proxy's port of the connection. Requests for ``/pair`` wait until there are two."""

    def __init__(self) -> None:
        super().__init__(Http2Handler)
        self.pair = threading.Barrier(2, timeout=SOON)
        self.pinged: set[int] = set()


class Http2Handler(BaseRequestHandler):
    server: Http2Server

    def handle(self) -> None:
        connection, port = H2Connection(H2Configuration(client_side=False)), self.client_address[1]
        connection.initiate_connection()
        with suppress(ConnectionError):
            while data := self.request.recv(65_536):
                for event in connection.receive_data(data):
                    if isinstance(event, PingReceived):
                        self.server.pinged.add(port)
                    elif isinstance(event, RequestReceived):
                        if (b":path", b"/pair") in event.headers:
                            self.server.pair.wait()
                        connection.send_headers(event.stream_id, [(":status", "200"), ("content-length", "5")])
                        connection.send_data(event.stream_id, b"%05d" % port, end_stream=True)
                self.request.sendall(connection.data_to_send())


@pytest.fixture(scope="module")
def http2_server() -> Iterator[Http2Server]:
    with Http2Server() as server:
        yield server


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory, http2_server: Http2Server) -> Iterator[GatewayPair]:
    with ExitStack() as stack:
        # Linux ignores new connections while the queue of a listener is full.
        full = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        stack.enter_context(socket.create_connection(full.getsockname()))
        servers = {"http2": http2_server.server_address[1], "full": full.getsockname()[1]}
        yield stack.enter_context(gateway_pair(tmp_path_factory.mktemp("pair"), CASES, POLICIES, servers))


def tcp_socket(local: int, remote: int) -> list[str] | None:
    """Linux's line about the open socket with these ports."""
    lines = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:])
    wanted = (f"{local:04X}", f"{remote:04X}", "01")
    return next((each for each in lines if (each[1][-4:], each[2][-4:], each[3]) == wanted), None)


def next_probe(local: int, remote: int) -> float:
    """Seconds until the next keep-alive probe of a socket; 0 while it has no such timer."""
    timer, ticks = (tcp_socket(local, remote) or ["0:0"] * 6)[5].split(":")
    return int(ticks, 16) / os.sysconf("SC_CLK_TCK") if timer == "02" else 0.0


@pytest.mark.parametrize("version", ["V1", "V2"])
@pytest.mark.parametrize("case", ["proxy", "optional"])
def test_the_proxy_protocol_names_the_client(pair: GatewayPair, case: str, version: str) -> None:
    first = render(version, Address("192.0.2.7", 4000), Address("192.0.2.8", 80))
    assert pair.compare(case, before=first).upstream["x-forwarded-for"] == "192.0.2.7"


@pytest.mark.parametrize(("case", "status"), [("proxy", 0), ("optional", 200)])
def test_a_client_without_the_header(pair: GatewayPair, case: str, status: int) -> None:
    assert pair.compare(case, "POST /", body=b"data").status == status


def test_trusted_hops_and_the_request_id(pair: GatewayPair) -> None:
    sent = {"x-forwarded-for": "192.0.2.1,192.0.2.2,192.0.2.3", "x-request-id": "mine"}
    upstream = pair.compare("manager", headers=sent, also=["x-request-id"]).upstream
    assert (upstream["x-envoy-external-address"], upstream["x-request-id"]) == ("192.0.2.2", "mine")


@pytest.mark.parametrize(("case", "name"), [("manager", "shop"), ("strict", "app")])
def test_the_server_header(pair: GatewayPair, case: str, name: str) -> None:
    assert pair.compare(case, also=["server"]).headers["server"] == name


def test_paths_and_the_case_of_headers(pair: GatewayPair) -> None:
    for seen in pair.both("manager", "GET /a//b", headers={"X-MiXed": "1"}):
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
def test_limits_of_heads(pair: GatewayPair, case: str, headers: dict[str, str], status: int) -> None:
    assert [each.status for each in pair.both(case, headers=headers)] == [status, status]


def test_more_headers_than_the_default(pair: GatewayPair, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("http.client._MAXHEADERS", 200)
    assert pair.compare("manager", headers={f"x-{at}": "1" for at in range(130)}).upstream["x-129"] == "1"


def test_the_last_request_of_a_connection(pair: GatewayPair) -> None:
    assert pair.compare("strict", also=["connection"]).headers["connection"] == "close"


def test_the_settings_of_http2(pair: GatewayPair) -> None:
    for port in pair.ports["http2"]:
        frames: dict[int, bytes] = {}
        with pair.connect(port) as connection, connection.makefile("rb") as stream:
            connection.sendall(PREFACE)
            while WINDOW_UPDATE not in frames:
                head = stream.read(9)
                frames.setdefault(head[3], stream.read(int.from_bytes(head[:3])))
        settings = dict(struct.iter_unpack("!HI", next(iter(frames.values()))))
        assert (settings[MAX_CONCURRENT_STREAMS], settings[INITIAL_WINDOW_SIZE]) == (7, 70_000)
        assert FIRST_WINDOW + int.from_bytes(frames[WINDOW_UPDATE]) == 90_000


@pytest.mark.parametrize("case", ["idle", "aged", "tcp"])
def test_a_connection_is_closed_after_its_response(pair: GatewayPair, case: str) -> None:
    for port in pair.ports[case]:
        # On a busy machine, the timeout can end before the proxy has read the request.
        response = until(lambda port=port: until_closed(pair, port, REQUEST))
        assert (response[:12], response[-8:]) == (b"HTTP/1.1 200", b"backend ")


@pytest.mark.parametrize(
    ("case", "data", "start"), [("no header", b"", b""), ("slow head", REQUEST[:-2], b"HTTP/1.1 408")]
)
def test_a_slow_client_is_disconnected(pair: GatewayPair, case: str, data: bytes, start: bytes) -> None:
    assert [until_closed(pair, port, data, SOON)[:12] for port in pair.ports[case]] == [start, start]


def test_keep_alive_on_both_sides(pair: GatewayPair) -> None:
    for port in pair.ports["probes"]:
        with pair.connect(port) as connection:
            connection.sendall(REQUEST)
            assert connection.recv(12) == b"HTTP/1.1 200"
            for ports in ((port, connection.getsockname()[1]), pair.backend.requests[-1][-1]):
                assert PROBE_AFTER / 2 < until(lambda ports=ports: next_probe(*ports)) <= PROBE_AFTER


@pytest.mark.parametrize(("size", "status"), [(100, 200), (40_000, 413)])
def test_the_buffer_limit(pair: GatewayPair, size: int, status: int) -> None:
    assert [each.status for each in pair.both("buffers", "POST /", body=b"a" * size)] == [status, status]


def test_the_server_header_of_the_proxy_itself(pair: GatewayPair) -> None:
    assert pair.compare("plain", also=["server"]).headers["server"] == "app"
    assert {each.headers["server"] for each in pair.both("plain", headers={"host": "a.test"}, also=["server"])} == {
        "shop"
    }


@pytest.mark.parametrize("case", ["plain", "lenient"])
def test_http_10(pair: GatewayPair, case: str) -> None:
    assert [each.status for each in pair.both(case, "GET / HTTP/1.0")] == [200, 200]


@pytest.mark.parametrize(("case", "target"), [("plain", "/b%2Fc//d"), ("lenient", "/b/c/d")])
def test_normalized_paths(pair: GatewayPair, case: str, target: str) -> None:
    assert pair.compare(case, "GET /a/../b%2Fc//d").target == target


@pytest.mark.parametrize(("case", "parts"), [("plain", 0), ("lenient", 1), ("FORWARD_ONLY", 1), ("APPEND_FORWARD", 2)])
def test_the_header_with_client_certificates(pair: GatewayPair, case: str, parts: int) -> None:
    name = "x-forwarded-client-cert"
    value = pair.compare(case, headers={name: "Hash=own"}).upstream.get(name, "")
    assert (value.count("Hash="), value.startswith("Hash=own")) == (parts, bool(parts))


def test_each_stream_gets_its_own_connection(pair: GatewayPair) -> None:
    last = b"GET /pair HTTP/1.1\r\nhost: site.test\r\nconnection: close\r\n\r\n"
    with ThreadPoolExecutor(2) as pool:
        for port in pair.ports["one stream"]:
            responses = list(pool.map(until_closed, [pair] * 2, [port] * 2, [last] * 2))
            assert [each[:12] for each in responses] == [b"HTTP/1.1 200"] * 2
            assert len({each[-5:] for each in responses}) == 2


def test_pings_to_a_server(pair: GatewayPair, http2_server: Http2Server) -> None:
    ports = {int(each.body) for each in pair.both("pings")}
    assert until(lambda: ports <= http2_server.pinged and len(ports)) == 2


def test_a_cluster_with_the_version_of_the_client(pair: GatewayPair) -> None:
    for port in pair.ports["as the client"]:
        client, events = H2Connection(), []
        client.initiate_connection()
        head = [(":method", "GET"), (":scheme", "http"), (":authority", HOST), (":path", "/")]
        client.send_headers(1, head, end_stream=True)
        with pair.connect(port) as connection:
            connection.sendall(client.data_to_send())
            while not (heads := [each.headers for each in events if hasattr(each, "headers")]):
                events += client.receive_data(connection.recv(4096) or pytest.fail("the connection has ended"))
        assert heads[0][0] == (b":status", b"200")


def test_the_connect_timeout_ends_before_that_of_the_route(pair: GatewayPair) -> None:
    assert [each.status for each in pair.both("unreachable")] == [503, 503]


def test_round_robin(pair: GatewayPair) -> None:
    for seen in zip(*(pair.both("in turn") for _ in range(12)), strict=True):
        servers = [each.ports[1] for each in seen]
        assert (len(set(servers)), servers) == (2, servers[:2] * 6)


@pytest.mark.parametrize(("case", "connections"), [("plain", 1), ("one request", 3)])
def test_requests_for_each_connection_to_a_server(pair: GatewayPair, case: str, connections: int) -> None:
    rounds = [pair.both(case) for _ in range(3)]
    assert [len({each.ports for each in seen}) for seen in zip(*rounds, strict=True)] == [connections, connections]


@pytest.mark.parametrize("case", ["idle upstream", "aged upstream"])
def test_a_connection_to_a_server_is_closed(pair: GatewayPair, case: str) -> None:
    first = pair.both(case)
    assert [each.status for each in first] == [200, 200]
    until(lambda: not any(tcp_socket(*each.ports) for each in first))
    assert {each.ports for each in first}.isdisjoint(each.ports for each in pair.both(case))


def test_an_added_cluster_with_a_name_in_dns(pair: GatewayPair) -> None:
    assert [(each.status, each.calls) for each in pair.both("added")] == [(202, 1), (202, 1)]


GRPC = {"content-type": "application/grpc", "grpc-timeout": "100S"}


@pytest.mark.parametrize(("case", "status"), [("timeout", 504), ("shorter", 504), ("silent", 504)])
def test_timeouts(pair: GatewayPair, case: str, status: int) -> None:
    assert [each.status for each in pair.both(case, "GET /admin", headers={"x-delay": str(SOON)})] == [status, status]


@pytest.mark.parametrize("case", ["timeout", "shorter"])
def test_the_timeout_of_a_grpc_request(pair: GatewayPair, case: str) -> None:
    for seen in pair.both(case, "POST /admin", headers={"x-delay": str(SOON), **GRPC}):
        assert seen.headers["grpc-status"] in ("4", "14")


@pytest.mark.parametrize("request_line", ["GET /admin", "GET /"])
def test_a_timeout_is_removed(pair: GatewayPair, request_line: str) -> None:
    assert pair.compare("longer", request_line, headers={"x-delay": "0.15"}).status == 200


@pytest.mark.parametrize(("path", "added"), [("/", "host,table"), ("/admin", "route,host,table")])
def test_header_changes_of_all_levels(pair: GatewayPair, path: str, added: str) -> None:
    seen = pair.compare("headers", f"GET {path}", headers={"x-secret": "1", "x-set": "client"})
    assert seen.headers == {"x-added": added, "x-set": "table"}
    assert (seen.upstream["x-added"], seen.upstream["x-set"], "x-secret" in seen.upstream) == (added, "table", False)


def test_rewrites(pair: GatewayPair) -> None:
    seen = pair.compare("routes", "GET /admin/a?b", ignore=["x-envoy-original-path", "x-envoy-original-host"])
    assert (seen.target, seen.upstream["host"]) == ("/inner/a?b", "inner.test")


@pytest.mark.parametrize(("path", "calls"), [("/", 4), ("/admin", 1)])
def test_retries_of_one_route(pair: GatewayPair, path: str, calls: int) -> None:
    assert [each.calls for each in pair.both("routes", f"GET {path}", headers={"x-status": "500"})] == [calls, calls]


def test_new_routes(pair: GatewayPair) -> None:
    closed, moved = pair.compare("routes", "GET /closed"), pair.compare("routes", "GET /old/a")
    assert (closed.status, closed.body, closed.calls) == (403, b"no", 0)
    assert (moved.status, moved.headers["location"]) == (302, "http://site.test/new")


def test_routes_that_now_respond_themselves(pair: GatewayPair) -> None:
    assert pair.compare("answers", "GET /admin").status == 410
    assert pair.compare("answers", "GET /a?b").headers["location"] == "https://new.test/v2/a?b"
    assert pair.compare("only tls", "GET /a").headers["location"] == "https://site.test/a"


def test_retries_of_a_host_and_a_rewrite_with_an_expression(pair: GatewayPair) -> None:
    seen = pair.both("host", "GET /admin/ab?c", headers={"x-status": "409"})
    assert [(each.calls, each.target) for each in seen] == [(3, "/a/xb?c")] * 2


@pytest.mark.parametrize(("case", "target", "methods"), [("cors", "/", "PUT"), ("route cors", "/admin", "PUT"), ("route cors", "/", None)])  # fmt: skip
def test_cors_of_a_table_and_of_a_route(pair: GatewayPair, case: str, target: str, methods: str | None) -> None:
    assert (
        pair.compare(case, f"OPTIONS {target}", headers=PREFLIGHT, ignore=["vary"]).headers.get(
            "access-control-allow-methods"
        )
        == methods
    )


def marks(pair: GatewayPair, case: str, target: str, **headers: str) -> tuple[int, str]:
    """The status, and the filters that the request has passed."""
    own, of_envoy = (
        (each.status, each.headers.get("x-passed", ""), each.headers.get("x-marks"))
        for each in pair.both(case, f"GET {target}", headers=headers)
    )
    assert own == of_envoy
    return own[:2]


@pytest.mark.parametrize(
    ("case", "passed"),
    [
        ("around", ["abcde", "abc", "ab"]),
        ("beside", ["abc", "abc", ""]),
        ("classes", ["abcd", "a", ""]),
        ("no neighbour", ["b", "", ""]),
        ("replaced", ["c", "", ""]),
        ("priority", ["abc", "", ""]),
    ],
)
def test_positions_and_priority(pair: GatewayPair, case: str, passed: list[str]) -> None:
    """A refused request passes only the filters before the policy, but its response passes all of them."""
    found = [
        marks(pair, case, "/"),
        marks(pair, case, "/forbidden"),
        marks(pair, case, "/", authorization="Bearer bad"),
    ]
    assert found == list(zip((200, 403, 401), passed, strict=True))


def test_a_route_enables_and_disables_filters(pair: GatewayPair) -> None:
    assert [marks(pair, "one route", each) for each in ("/", "/admin")] == [(200, "b"), (200, "a")]
    assert [marks(pair, "one route", each, authorization="Bearer bad")[0] for each in ("/", "/admin")] == [401, 200]


@pytest.mark.parametrize(("target", "value"), [("/", "usual"), ("/admin", "gold")])
def test_the_script_and_the_metadata_of_a_route(pair: GatewayPair, target: str, value: str) -> None:
    assert pair.compare("scripts", f"GET {target}").upstream["x-script"] == value


@pytest.mark.parametrize(("target", "status"), [("/", 418), ("/admin", 200)])
def test_an_authorizer_changes_the_route(pair: GatewayPair, target: str, status: int) -> None:
    assert [each.status for each in pair.both("new route", f"GET {target}", headers={"x-say": "200"})] == [status] * 2


@pytest.mark.parametrize(("target", "headers"), [("/admin", {}), ("/", {"x-stop": "1"})])
def test_scripts_change_the_responses_of_earlier_filters(
    pair: GatewayPair, target: str, headers: dict[str, str]
) -> None:
    for seen in pair.both("own page", f"GET {target}", headers=headers):
        assert (seen.status, seen.body, seen.headers["x-was"]) == (403, b"log in", "403")


def test_zstd(pair: GatewayPair) -> None:
    if find_zstd() is None:
        pytest.skip("this Python has no library for zstd")
    for seen in pair.both("zstd", headers={"accept-encoding": "zstd", "x-repeat": "100"}):
        assert (seen.headers["content-encoding"], seen.body[:4]) == ("zstd", b"\x28\xb5\x2f\xfd")


BEHIND = render("V2", Address("198.51.100.1", 4000), Address("192.0.2.8", 80))


def with_roles(roles: object) -> dict[str, Any]:
    return {"headers": {"x-token": SIGNER.token(roles=roles)}}


@pytest.mark.parametrize(
    ("case", "request_line", "more", "status"),
    [
        ("allow", "GET /", {}, 403),
        ("allow", "GET /public/a", {}, 200),
        ("allow", "POST /public/a", {}, 403),
        ("allow", "GET /office?a", {"headers": {"x-forwarded-for": "192.0.2.9"}}, 200),
        ("allow", "GET /office", {"headers": {"x-forwarded-for": "192.0.2.9,192.0.3.9"}}, 403),
        ("allow", "GET /office", {"headers": {"x-key": "17"}}, 200),
        ("allow", "GET /office", {"headers": {"x-key": "71"}}, 403),
        ("allow", "GET /direct", {"before": BEHIND}, 200),
        ("allow", "GET /source", {"before": BEHIND}, 200),
        ("allow", "GET /source", {"headers": {"x-forwarded-for": "198.51.100.1"}}, 403),
        ("allow", "GET /admin", {}, 200),
        ("allow", "GET /admin/secret?a", {}, 403),
        ("allow", "GET /", {"headers": {"host": "unknown.test"}}, 403),
        ("nobody", "GET /", {}, 403),
        ("nobody", "GET /admin", {}, 200),
        *(("certificates", f"GET /{each}", {}, 200) for each in ("known", "every", "named")),
        ("certificates", "GET /other", {}, 403),
        ("login", "GET /admin", {}, 403),
        ("login", "GET /admin", with_roles(["user", "admin"]), 200),
        ("login", "GET /admin", with_roles(["user"]), 403),
        ("login", "GET /admin", with_roles("admin"), 403),
    ],
)
def test_rbac(pair: GatewayPair, case: str, request_line: str, more: dict[str, Any], status: int) -> None:
    assert pair.compare(case, request_line, **more).status == status


@pytest.mark.parametrize(("target", "status"), [("/in", 401), ("/in/free", 200), ("/", 200)])
def test_the_first_shadow_policy_by_name_selects_the_authorizer(pair: GatewayPair, target: str, status: int) -> None:
    assert [each.status for each in pair.both("login", f"GET {target}", headers={"x-say": "401"})] == [status, status]
