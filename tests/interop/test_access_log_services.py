"""A real Envoy and a meshd gateway before the same backend, and one service that both tell of the same requests."""

from __future__ import annotations

import http.client
import http.server
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest

from tests.interop.runs import real_gateway
from tests.support.builders.envoy import HTTP2, http_listener, static_cluster, tcp_listener
from tests.support.builders.resources import HTTP_AND_TCP
from tests.support.fakes.telemetry import read_entries, read_records
from tests.support.servers.envoy import real_envoy
from tests.support.servers.web import grpc_server
from tests.support.system.http import Handler, ThreadedServer

pytestmark = pytest.mark.slow

LOGGERS = "type.googleapis.com/envoy.extensions.access_loggers."
LINE, LABELS = "%REQ(:METHOD)% %REQ(:PATH)% %RESPONSE_CODE%", {"absent": "%REQ(ABSENT)%", "status": "%RESPONSE_CODE%"}
MESH = """
apiVersion: v1
kind: ConfigMap
metadata: {name: istio, namespace: istio-system}
data:
  mesh: |
    defaultProviders: {accessLogging: [otel, http, tcp]}
    extensionProviders:
    - name: otel
      envoyOtelAls:
        service: 127.0.0.1
        port: PORT
        logFormat: {text: "%REQ(:METHOD)% %REQ(:PATH)% %RESPONSE_CODE%", labels: {absent: "%REQ(ABSENT)%", status: "%RESPONSE_CODE%"}}
    - name: http
      envoyHttpAls:
        service: 127.0.0.1
        port: PORT
        additionalRequestHeadersToLog: [X-Who, x-absent]
        additionalResponseHeadersToLog: [x-up]
    - {name: tcp, envoyTcpAls: {service: 127.0.0.1, port: PORT, logName: mine}}
"""


class Service(grpc.GenericRpcHandler):
    """Keeps the messages of each method."""

    def __init__(self) -> None:
        self.messages: dict[str, list[bytes]] = defaultdict(list)

    def service(self, call: Any) -> Any:
        heard = self.messages[call.method.rpartition("/")[2]]

        def stream(messages: Iterator[bytes], _: object) -> bytes:
            heard.extend(messages)
            return b""

        def single(message: bytes, _: object) -> bytes:
            heard.append(message)
            return b""

        if call.method.endswith("/StreamAccessLogs"):
            return grpc.stream_unary_rpc_method_handler(stream)
        return grpc.unary_unary_rpc_method_handler(single)


class Backend(Handler):
    protocol_version = "HTTP/1.1"

    def do_POST(self) -> None:
        self.read_body()
        self.reply(200, b"hello", [("x-up", "1")])


@contextmanager
def serving() -> Iterator[tuple[Service, int, int]]:
    """A service for access logs, its port, and a backend's."""
    service = Service()
    with grpc_server(service) as port, ThreadedServer(Backend) as backend:
        yield service, port, backend.server_port


def loggers() -> list[dict[str, object]]:
    """As Istio configures Envoy for the three providers of ``MESH``."""

    def common(name: str) -> dict[str, object]:
        service = {"envoy_grpc": {"cluster_name": "logs", "authority": "127.0.0.1"}}
        return {"log_name": name, "grpc_service": service, "transport_api_version": "V3"}

    labels = [{"key": key, "value": {"string_value": value}} for key, value in LABELS.items()]
    wanted = {
        "additional_request_headers_to_log": ["X-Who", "x-absent"],
        "additional_response_headers_to_log": ["x-up"],
    }
    kinds = {
        "open_telemetry.v3.OpenTelemetryAccessLogConfig": {
            "common_config": common("otel_envoy_accesslog"),
            "disable_builtin_labels": True,
            "body": {"string_value": LINE},
            "attributes": {"values": labels},
        },
        "grpc.v3.HttpGrpcAccessLogConfig": {"common_config": common("http_envoy_accesslog"), **wanted},
        "grpc.v3.TcpGrpcAccessLogConfig": {"common_config": common("mine")},
    }
    return [
        {"name": kind, "typed_config": {"@type": f"{LOGGERS}{kind}", **settings}} for kind, settings in kinds.items()
    ]


def call(ports: Mapping[str, int]) -> None:
    """The same three requests for both: to the backend, to nobody, and over bytes."""
    for port, path in ((ports["http"], "/a?b=c"), (ports["http"], "/none"), (ports["tcp"], "/tcp")):
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as client:
            headers = {"x-who": "me", "user-agent": "test", "host": "shop.example", "referer": "/before"}
            # Envoy answers some before it has read the body.
            client.request("POST", path, b"" if path == "/none" else b"abc", headers)
            client.getresponse().read()


def heard(service: Service) -> dict[str, Any]:
    """What was told of the three, once all has come: by log, without what no two runs have in common."""
    for _ in range(200):
        found = [read_entries(each) for each in service.messages["StreamAccessLogs"]]
        logs: dict[str, Any] = {"otel": [each for one in service.messages["Export"] for each in read_records(one)]}
        name = ""
        for message in found:
            name = message.get("identifier", {}).get("log_name", name)
            for kind in ("http_logs", "tcp_logs"):
                logs.setdefault(name, []).extend(map(settled, message.get(kind, {}).get("log_entry", [])))
        if len(logs) == 3 and all(len(each) == 3 for each in logs.values()):
            return {**logs, "otel": sorted((each.body, dict(each.attributes)) for each in logs["otel"])}
        time.sleep(0.1)
    raise AssertionError(f"not all was told: {logs}")


def settled(entry: dict[str, Any]) -> dict[str, Any]:
    """Without what differs from run to run, and sizes of heads, to which each proxy adds its own."""
    common = entry["common_properties"]
    for name in ("start_time", "duration"):
        assert common.pop(name)
    for name, address in common.items():
        if name.endswith("_address") and name != "upstream_remote_address":
            assert address["socket_address"].pop("port_value")
    for name in ("route_name", "upstream_cluster"):
        common[name] = bool(common.get(name))
    # Envoy makes up an id for connections, and one without Istio's filters knows nobody.
    assert "stream_id" in common or common["access_log_type"] == 3
    common.pop("stream_id", None)
    common.pop("filter_state_objects", None)
    request, response = entry.get("request", {}), entry.get("response", {})
    # What Envoy writes there for a client on loopback is no address of it.
    request.pop("forwarded_for", None)
    for part, name in ((request, "request_headers_bytes"), (response, "response_headers_bytes")):
        part[name] = bool(part.get(name))
    request["request_id"] = bool(request.get("request_id"))
    return entry


def of_envoy(folder: Path) -> dict[str, Any]:
    with serving() as (service, port, backend):
        routes = [
            {"name": "none", "match": {"prefix": "/none"}, "direct_response": {"status": 404}},
            {"name": "all", "match": {"prefix": "/"}, "route": {"cluster": "back"}},
        ]
        resources = {
            "clusters": [
                static_cluster("logs", port, typed_extension_protocol_options=HTTP2),
                static_cluster("back", backend),
            ],
            "listeners": [
                http_listener("http", routes, access_log=loggers(), use_remote_address=True),
                tcp_listener("tcp", "back", access_log=loggers()),
            ],
        }
        with real_envoy(
            folder, resources, "--service-node", "router~1.1.1.1~a.b~b.c", "--service-cluster", "a"
        ) as ports:
            call(ports)
            return {"backend": backend, **heard(service)}


def of_meshd(folder: Path, *flags: str) -> dict[str, Any]:
    with serving() as (service, port, backend):
        text = MESH.replace("PORT", str(port)) + HTTP_AND_TCP.replace("BACK", str(backend))
        with real_gateway(folder, text, {"http": 80, "tcp": 81}, *flags) as ports:
            call(ports)
            return {"backend": backend, **heard(service)}


@pytest.mark.parametrize("flags", [(), ("--workers", "2")], ids=["one", "workers"])
def test_both_tell_the_same(tmp_path: Path, flags: tuple[str, ...]) -> None:
    ours, theirs = of_meshd(tmp_path, *flags), of_envoy(tmp_path)
    ports = ours.pop("backend"), theirs.pop("backend")
    assert ours["otel"] == theirs["otel"]
    for log in ("http_envoy_accesslog", "mine"):
        for one, other in zip(*(sorted(each[log], key=str) for each in (ours, theirs)), strict=True):
            for entry, port in ((one, ports[0]), (other, ports[1])):
                if there := entry["common_properties"].get("upstream_remote_address"):
                    assert there["socket_address"].pop("port_value") == port
            assert one == other
