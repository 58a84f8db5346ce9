"""Patches of filter chains, access logs, traces and the order beside a CUSTOM policy, in meshd and in Envoy."""

from __future__ import annotations

import json
import re
import ssl
from collections.abc import Iterator
from typing import Any

import pytest

from tests.interop.gateway_pair import (
    CLIENT,
    FIRST_PORT,
    REQUEST,
    Case,
    GatewayPair,
    gateway_pair,
    resource,
    service,
    until_closed,
)
from tests.support.builders.envoy import (
    RBAC,
    TYPES,
    Patch,
    access,
    block,
    http_filter,
    manager,
    named,
    option,
    patch,
    policy,
    route_patch,
    script,
    typed,
)
from tests.support.system.http import Handler, ThreadedServer
from tests.support.system.programs import needs_linux, until

pytestmark = [
    pytest.mark.slow,
    needs_linux,
]

AUTHORIZER = "envoy.filters.http.ext_authz"
TRACE = ("x-b3-traceid", "x-b3-spanid", "x-b3-parentspanid", "x-b3-sampled")
SUITE = "ECDHE-ECDSA-AES256-GCM-SHA384"


def editing(code: str, operation: str, beside: str) -> list[Patch]:
    value = named("edit", typed("lua.v3.Lua", default_source_code=script(code)))
    return [http_filter(value, operation, beside)]


def tls_params(**parameters: Any) -> Case:
    context = {
        "@type": f"{TYPES}.transport_sockets.tls.v3.DownstreamTlsContext",
        "common_tls_context": {"tls_params": parameters},
    }
    value = {"transport_socket": named("envoy.transport_sockets.tls", context)}
    return Case([patch("FILTER_CHAIN", "MERGE", value)], protocol="HTTPS")


def network_rbac(action: str, address: str) -> list[Patch]:
    rules = access(action, office=policy(principal=block("remote_ip", address)))
    config = {"@type": f"{TYPES}.filters.network.rbac.v3.RBAC", "stat_prefix": "office", "rules": rules}
    return [patch("NETWORK_FILTER", "INSERT_FIRST", named("envoy.filters.network.rbac", config))]


def logger(form: Any, condition: Any = None) -> dict[str, Any]:
    log_format = {"json_format": form} if isinstance(form, dict) else {"text_format_source": {"inline_string": form}}
    config = {"@type": f"{TYPES}.access_loggers.file.v3.FileAccessLog", "path": "/dev/stdout", "log_format": log_format}
    return named("log", config, **({"filter": condition} if condition else {}))


def conditional(*lines: dict[str, Any]) -> dict[str, Any]:
    return {"request_headers_to_add": lines, "response_headers_to_add": lines}


def if_absent(name: str, value: str) -> dict[str, Any]:
    return option(name, value, append_action="ADD_IF_ABSENT")


def if_present(name: str, value: str) -> dict[str, Any]:
    return option(name, value, append_action="OVERWRITE_IF_EXISTS")


REMOVE, ADD = 'h:headers():remove("x-internal")', 'h:headers():add("x-internal", "yes")'
CUSTOM = {
    "before the rules": editing(REMOVE, "INSERT_BEFORE", RBAC),
    "after the rules": editing(ADD, "INSERT_AFTER", RBAC),
    "before the authorizer": editing(REMOVE, "INSERT_BEFORE", AUTHORIZER),
}
ERRORS = {"status_code_filter": {"comparison": {"op": "GE", "value": {"default_value": 400, "runtime_key": "a"}}}}
TENANT = {"header_filter": {"header": {"name": "x-tenant", "string_match": {"prefix": "b"}}}}
FAST = {"duration_filter": {"comparison": {"op": "LE", "value": {"default_value": 600_000, "runtime_key": "b"}}}}
CEL = {"@type": f"{TYPES}.access_loggers.filters.cel.v3.ExpressionFilter", "expression": "request.url_path == '/cel'"}
TCP_PROXY = "envoy.filters.network.tcp_proxy"
TCP_LOG = patch(
    "NETWORK_FILTER",
    "MERGE",
    {
        "typed_config": {
            "@type": f"{TYPES}.filters.network.tcp_proxy.v3.TcpProxy",
            "access_log": [logger("bytes %BYTES_RECEIVED%\n")],
        }
    },
    listener={"filterChain": {"filter": {"name": TCP_PROXY}}},
)
CASES = {
    **CUSTOM,
    "new tls": tls_params(tls_minimum_protocol_version="TLSv1_3"),
    "old tls": tls_params(tls_maximum_protocol_version="TLSv1_2", cipher_suites=[SUITE], ecdh_curves=["P-256"]),
    "allowed": network_rbac("ALLOW", CLIENT),
    "not allowed": network_rbac("ALLOW", "192.0.2.1"),
    "denied": Case(network_rbac("DENY", CLIENT), protocol="TCP"),
    "slow body": [manager({"request_timeout": "1s"})],
    "tcp log": Case([TCP_LOG], protocol="TCP"),
    "headers": [
        route_patch("admin", conditional(option("x-a", "route"), if_absent("x-b", "route"), if_absent("x-d", "route"))),
        patch("VIRTUAL_HOST", "MERGE", conditional(
            if_absent("x-a", "host"), if_present("x-b", "host"), if_absent("content-type", "a/b"),
            if_present("x-c", "%REQ(:path)%"), option("x-d", "host"),
        )),
    ],
    "renamed": [route_patch("admin", {"name": "new"}), route_patch("new", {"direct_response": {"status": 410}})],
    "decorator": [route_patch("admin", {"decorator": {"operation": "own name"}})],
    "logs": [manager({"access_log": [
        logger("audit all %REQ(:path)% %REQ(x-tenant)% %RESPONSE_CODE%\n"),
        logger("audit some %REQ(:path)%\n", {"or_filter": {"filters": [
            {"and_filter": {"filters": [ERRORS, TENANT, FAST, {"not_health_check_filter": {}}]}},
            {"extension_filter": named("cel", CEL)},
        ]}}),
        logger({"audit": "%REQ(:path)%", "status": "%RESPONSE_CODE%"}, ERRORS),
    ]})],
}  # fmt: skip
PROVIDERS = [
    {"name": "login", "envoyExtAuthzHttp": {"service": "helper.test", "port": 80}},
    {"name": "traces", "zipkin": {"service": "helper.test", "port": 80}},
]
MESH = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "istio", "namespace": "istio-system"}}
LOGIN = {
    "to": [{"operation": {"ports": [str(FIRST_PORT + at) for at in range(len(CUSTOM))]}}],
    "when": [{"key": "request.headers[x-internal]", "notValues": ["yes"]}],
}
RESOURCES = (
    json.dumps({**MESH, "data": {"mesh": json.dumps({"extensionProviders": PROVIDERS})}})
    + "\n---\n"
    + resource("AuthorizationPolicy", "login", {"action": "CUSTOM", "provider": {"name": "login"}, "rules": [LOGIN]}, "security")
    + resource("Telemetry", "traces", {"tracing": [{"providers": [{"name": "traces"}], "randomSamplingPercentage": 0}]}, "telemetry")
)  # fmt: skip
SPANS: list[dict[str, Any]] = []


class Helper(Handler):
    """An authorizer that refuses everybody, and a collector of spans."""

    def do_GET(self) -> None:
        self.reply(401)

    def do_POST(self) -> None:
        SPANS.extend(json.loads(self.read_body()))
        self.reply(202)


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GatewayPair]:
    with ThreadedServer(Helper) as helper:
        resources = RESOURCES + service("helper.test", helper.server_port)
        with gateway_pair(tmp_path_factory.mktemp("pair"), CASES, resources, access_log="-") as found:
            yield found


@pytest.mark.parametrize(
    ("case", "expected"),
    [("before the rules", [401, 401]), ("after the rules", [401, 200]), ("before the authorizer", [401, 200])],
)
def test_the_order_beside_a_custom_policy(pair: GatewayPair, case: str, expected: list[int]) -> None:
    assert [pair.compare(case, headers=each, ignore=TRACE).status for each in ({}, {"x-internal": "yes"})] == expected


def test_tls_params(pair: GatewayPair) -> None:
    for port in pair.ports["old tls"]:
        with pair.connect(port) as connection:
            assert connection.cipher()[:2] == (SUITE, "TLSv1.2")
    assert pair.compare("new tls", ignore=TRACE).status == 200
    for port in pair.ports["new tls"]:
        pair.tls[port].maximum_version = ssl.TLSVersion.TLSv1_2
        with pytest.raises((ssl.SSLError, ConnectionError)):
            pair.connect(port)


@pytest.mark.parametrize(("case", "status"), [("allowed", 200), ("not allowed", 0), ("denied", 0)])
def test_the_network_filter_rbac(pair: GatewayPair, case: str, status: int) -> None:
    assert pair.compare(case, ignore=TRACE).status == status


def test_request_timeout_ends_a_slow_request_but_not_a_slow_response(pair: GatewayPair) -> None:
    for port in pair.ports["slow body"]:
        sent = REQUEST.replace(b"\r\n\r\n", b"\r\ncontent-length: 9\r\n\r\npart")
        assert until_closed(pair, port, sent, 20).startswith(b"HTTP/1.1 408")
        assert until_closed(pair, port, REQUEST.removesuffix(b"\r\n"), 20).startswith(b"HTTP/1.1 408")
    assert pair.compare("slow body", headers={"x-delay": "1.2"}, ignore=TRACE).status == 200


@pytest.mark.parametrize("sent", [{}, dict.fromkeys(("x-a", "x-b", "x-c", "x-d"), "client")])
def test_headers_with_conditions(pair: GatewayPair, sent: dict[str, str]) -> None:
    pair.compare("headers", "GET /admin", headers=sent, ignore=TRACE)
    seen = pair.compare("headers", headers=sent, ignore=TRACE)
    assert (seen.headers["content-type"], seen.headers["x-a"]) == ("text/plain", "host")
    assert (seen.upstream["x-a"], seen.upstream.get("x-c")) == (("client", "/") if sent else ("host", None))


def test_a_later_patch_matches_the_new_name_of_a_route(pair: GatewayPair) -> None:
    assert pair.compare("renamed", "GET /admin", ignore=TRACE).status == 410


def test_a_decorator_names_the_span(pair: GatewayPair) -> None:
    # Envoy sends its spans at once when it has five. One proxy alone cannot send more than five with the name.
    for _ in range(5):
        pair.both("decorator", "GET /admin", headers=dict(zip(TRACE, ("1" * 16, "2" * 16, "3" * 16, "1"), strict=True)))
    until(lambda: sum(each["name"] == "own name" for each in SPANS) > 5)


def test_the_access_log_of_a_tcp_proxy(pair: GatewayPair) -> None:
    sent = REQUEST.replace(b"\r\n\r\n", b"\r\nconnection: close\r\n\r\n")
    for port in pair.ports["tcp log"]:
        assert until_closed(pair, port, sent, 20).startswith(b"HTTP/1.1 200")
    for gateway in pair.gateways:
        until(lambda gateway=gateway: f"\nbytes {len(sent)}\n" in gateway.text)


def test_access_logs(pair: GatewayPair) -> None:
    pair.both("allowed", "GET /other-port")
    for target, tenant, status in (("/a", "blue", 200), ("/b", "blue", 404), ("/c", "red", 404), ("/cel", "red", 200)):
        pair.both("logs", f"GET {target}", headers={"x-tenant": tenant, "x-status": str(status)})
    for gateway in pair.gateways:
        until(lambda gateway=gateway: len(re.findall(r'(?m)^(?:audit|\{"audit")', gateway.text)) >= 8)
        assert sorted(re.findall(r"(?m)^audit (.*)", gateway.text)) == [
            *("all /a blue 200", "all /b blue 404", "all /c red 404", "all /cel red 200"),
            *("some /b", "some /cel"),
        ]
        entries = [json.loads(each) for each in re.findall(r'(?m)^\{"audit".*', gateway.text)]
        assert entries == [{"audit": "/b", "status": 404}, {"audit": "/c", "status": 404}]
