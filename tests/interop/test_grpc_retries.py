"""Which calls of grpcio are repeated, with meshd's proxy or Envoy as the gateway and as the server's sidecar."""

from __future__ import annotations

import socketserver
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import grpc
import h2.config
import h2.connection
import h2.errors
import h2.events
import pytest

from tests.support.builders.resources import http_gateway, resource
from tests.support.servers.envoy import envoy_path
from tests.support.servers.web import grpc_server
from tests.support.system.ports import free_port
from tests.support.system.programs import (
    NO_SERVERS,
    ONLY_ADMIN,
    PATIENCE,
    running_control,
    running_forked,
    until,
)

ISTIO_LIST = "connect-failure,refused-stream,unavailable,cancelled,retriable-status-codes"
RETRIES = {
    "default": None,
    "attempts": {"attempts": 3},
    "statuses": {"attempts": 2, "retryOn": "5xx"},
    "asked": {"attempts": 2, "retryOn": "unavailable,cancelled"},
    "istio": {"attempts": 2, "retryOn": ISTIO_LIST},
}


class Shop(grpc.GenericRpcHandler):
    """Counts its calls by their message. It answers with the status that the method names."""

    def __init__(self):
        self.calls = Counter()

    def service(self, details):
        def handle(request, context):
            self.calls[request] += 1
            code = grpc.StatusCode[details.method.rpartition("/")[2]]
            if code is not grpc.StatusCode.OK:
                context.abort(code, "the application says so")
            return request

        return grpc.unary_unary_rpc_method_handler(handle)


@contextmanager
def refusing_server(refused):
    """An HTTP/2 server that refuses each stream. Gives its port."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self):
            connection = h2.connection.H2Connection(h2.config.H2Configuration(client_side=False))
            connection.initiate_connection()
            self.request.settimeout(0.05)
            while not stopped.is_set():
                with suppress(TimeoutError):
                    if not (data := self.request.recv(65536)):
                        return
                    for event in connection.receive_data(data):
                        if isinstance(event, h2.events.RequestReceived):
                            refused.append(event.stream_id)
                            connection.reset_stream(event.stream_id, h2.errors.ErrorCodes.REFUSED_STREAM)
                    self.request.sendall(connection.data_to_send())

    stopped = threading.Event()
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server.server_address[1]
        finally:
            stopped.set()
            server.shutdown()


def configuration(working, failing):
    """The host "one" has the working sidecar, and "two" both. A ServiceEntry keeps an endpoint that is down."""
    text = http_gateway("door")
    for name, ports in (("one", [working]), ("two", [working, failing])):
        endpoints = [{"address": "127.0.0.1", "ports": {"grpc": port}} for port in ports]
        entry = {"hosts": [f"{name}.test"], "ports": [{"number": 80, "name": "grpc", "protocol": "GRPC"}]}
        entry |= {"location": "MESH_INTERNAL", "resolution": "STATIC", "endpoints": endpoints}
        policy = {"tls": {"mode": "ISTIO_MUTUAL"}, "loadBalancer": {"simple": "ROUND_ROBIN"}}
        text += resource("ServiceEntry", name, entry)
        text += resource("DestinationRule", name, {"host": f"{name}.test", "trafficPolicy": policy})
    rules = [
        {"match": [{"uri": {"prefix": f"/{name}/"}}], "route": [{"destination": {"host": "one.test"}}]}
        | ({"retries": retries} if retries else {})
        for name, retries in RETRIES.items()
    ]
    rules.append({"route": [{"destination": {"host": "two.test"}}]})
    return text + resource("VirtualService", "shop", {"hosts": ["*"], "gateways": ["door"], "http": rules})


@pytest.mark.parametrize("protocol", ["grpc", pytest.param("http2", marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "envoys",
    [
        *(pytest.param(each, marks=pytest.mark.slow) for each in ((), ("gateway", "sidecar"))),
        *(pytest.param(each, marks=pytest.mark.long) for each in (("gateway",), ("sidecar",))),
    ],
    ids=str,
)
def test_only_undelivered_calls_are_repeated_by_default(tmp_path, envoys, protocol):
    def start(role, *flags):
        envoy = ("--envoy", envoy_path(), "--workers", "1") if role in envoys else ()
        program = stack.enter_context(running_forked(tmp_path, role, *flags, *envoy))
        program.wait_for("INFO ready")
        return program

    def start_sidecar(name, app, inbound):
        ports = ("--upstream", f":{app}", "--inbound", f"127.0.0.1:{inbound}", "--outbound", "127.0.0.1:0")
        return start("sidecar", "--service", name, "--protocol", protocol, *ports, *NO_SERVERS)

    def call(method, message):
        return channel.unary_unary(method).future(message.encode(), timeout=PATIENCE).code()

    def assert_each_runs_once(label):
        messages = [f"{label} {number}" for number in range(8)]
        assert {call("/both/OK", message) for message in messages} == {grpc.StatusCode.OK}, label
        assert {shop.calls[message.encode()] for message in messages} == {1}, label

    shop, refused = Shop(), []
    working, failing, door = free_port(), free_port(), free_port()
    with ExitStack() as stack, ExitStack() as second_app:
        stack.enter_context(running_control(tmp_path, config=configuration(working, failing)))
        start_sidecar("working", stack.enter_context(grpc_server(shop)), working)
        second = start_sidecar("failing", second_app.enter_context(refusing_server(refused)), failing)
        start("gateway", "--namespace", "default", "--port", f"80=127.0.0.1:{door}", *ONLY_ADMIN)
        channel = stack.enter_context(grpc.insecure_channel(f"127.0.0.1:{door}"))
        until(lambda: call("/default/OK", "first") is grpc.StatusCode.OK, "the gateway does not serve")

        for code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.CANCELLED):
            assert {call(f"/{name}/{code.name}", f"{name} {code.name}") for name in RETRIES} == {code}
            runs = {name: shop.calls[f"{name} {code.name}".encode()] for name in RETRIES}
            assert runs == {"default": 1, "attempts": 1, "statuses": 1, "asked": 3, "istio": 3}

        assert_each_runs_once("the application refuses the stream")
        assert refused
        second_app.close()
        # A call can meet the closed connection before the sidecar has read its end. It then counts as delivered.
        for number in range(8):
            call("/both/OK", f"the application has just closed {number}")
        assert_each_runs_once("the application is down")
        with ThreadPoolExecutor(1) as pool:
            stopping, rounds = pool.submit(second.stop), 0
            while not stopping.done():
                rounds += 1
                assert_each_runs_once(f"the sidecar drains, round {rounds}")
        assert_each_runs_once("the sidecar is gone")
