"""Access logs that collectors are told: what they hear, through whole proxies, and what it costs when they do not listen."""

from __future__ import annotations

import attrs
import pytest
import trio

from meshd.errors import ResponseFlag
from meshd.net.grpc.wire import FrameDecoder, frame
from meshd.net.http.handler import IDLE_GRACE
from meshd.net.http.headers import Headers
from meshd.protocol.snapshot.cluster import Peer
from meshd.protocol.snapshot.matches import Direction
from meshd.protocol.snapshot.root import BothAccessLogs, LogCollector, LogForm, LogTarget, Snapshot
from meshd.telemetry.collectors import sender
from meshd.telemetry.collectors.logs import entry_of, envoy_batches
from tests.support.builders.exchanges import finished, opaque, refused
from tests.support.builders.snapshots import NODE, cluster, forward, gateway, route, tcp
from tests.support.fakes.backends import Behaviour, FakeUpstream, answer, hang, reset
from tests.support.fakes.telemetry import Record, read_entries, read_records
from tests.support.mesh.engine import EPOCH, RunningProxy

APP, COLLECTOR = "10.0.0.1:9080", "10.0.0.2:4317"
TRACE, SPAN = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
YES = answer(200, b"", [(b"content-type", b"application/grpc")], trailers=[(b"grpc-status", b"0")])


def collector(form: LogForm = LogForm.OTLP, **more: object) -> LogCollector:
    """One that all proxies reach."""
    return LogCollector("otel", form, "all", "collector", "otel.test", **more)  # type: ignore[arg-type]


def snapshot_of(target: LogTarget, direction: Direction = Direction.GATEWAY, *, opaque: bool = False) -> Snapshot:
    """A gateway with one route, or one that relays bytes; ``direction``: where it believes to stand."""
    clusters, endpoints = (cluster("collector", http2=True),), {"app": [APP], "collector": [COLLECTOR]}
    if opaque:
        made = tcp(("app", 1), endpoints=endpoints, more=clusters)
    else:
        made = gateway(route(forward("app")), clusters=["app", *clusters], endpoints=endpoints)  # type: ignore[arg-type]
    listeners = tuple(attrs.evolve(each, direction=direction) for each in made.listeners)
    logs = BothAccessLogs((target,), (target,))
    return attrs.evolve(made, listeners=listeners, telemetry=attrs.evolve(made.telemetry, access_logs=logs))


class LoggingProxy:
    """One proxy between a client and a backend, and a collector."""

    def __init__(self, proxy: RunningProxy, heard: FakeUpstream) -> None:
        self.proxy = proxy
        self.collector = heard

    @classmethod
    async def open(
        cls, nursery: trio.Nursery, snapshot: Snapshot, behaviour: Behaviour = YES, **options: object
    ) -> LoggingProxy:
        proxy = await RunningProxy.start(nursery, snapshot, **options)
        await proxy.upstream(APP, "app")
        return cls(proxy, await proxy.upstream(COLLECTOR, "collector", behaviour))

    async def heard(self) -> list[bytes]:
        """The messages that the collector has got once all has come."""
        await trio.sleep(2)
        return [message_of(each.body) for each in self.collector.requests]

    def count(self, outcome: str) -> float:
        """Logs that came to something."""
        return self.proxy.sample(f'meshd_collected_logs_total{{provider="otel",outcome="{outcome}"}}')


def message_of(body: bytes) -> bytes:
    """The only one of a call."""
    unframer = FrameDecoder()
    unframer.feed(body)
    message = unframer.next()
    assert message is not None
    unframer.end()
    return message


async def records(nursery: trio.Nursery, target: LogTarget, **headers: str) -> list[Record]:
    """What is told of one request."""
    logged = await LoggingProxy.open(nursery, snapshot_of(target))
    await logged.proxy.get("/a?b=c", headers=[(name.encode(), value.encode()) for name, value in headers.items()])
    return [record for message in await logged.heard() for record in read_records(message)]


async def test_opentelemetry_is_told_a_line_and_labels(nursery, autojump_clock) -> None:
    labels = (("path", "%REQ(:PATH)%"), ("who", "%REQ(X-WHO)% %REQ(X-ABSENT)%"))
    target = LogTarget(layout="%REQ(:METHOD)% %RESPONSE_CODE%", collector=collector(labels=labels))
    traceparent = f"00-{TRACE}-{SPAN}-01"
    (logged,) = await records(nursery, target, **{"x-who": 'é"', "traceparent": traceparent})
    assert (logged.body, logged.attributes) == ("GET 200", {"path": "/a?b=c", "who": 'é" -'})
    assert logged.resource == {"service.name": "gw", "service.namespace": "istio-system", "log_name": "all"}
    assert (logged.trace, logged.span) == (TRACE, SPAN)
    assert logged.at == pytest.approx(EPOCH, abs=1)


async def test_istios_line_where_there_is_no_format(nursery, autojump_clock) -> None:
    (logged,) = await records(nursery, LogTarget(collector=collector()), b3=f"{TRACE[:16]}-{SPAN}-1")
    assert '"GET /a?b=c HTTP/1.1" 200 - via_upstream' in logged.body
    assert logged.body.endswith(" r\n"), "as Envoy tells it"
    assert (logged.trace, logged.span) == (f"{0:016}{TRACE[:16]}", SPAN)


async def test_a_call_says_whom_and_what(nursery, autojump_clock) -> None:
    logged = await LoggingProxy.open(nursery, snapshot_of(LogTarget(collector=collector())))
    await logged.proxy.get()
    await logged.proxy.get()
    await logged.heard()
    (call,) = logged.collector.requests
    assert (call.authority, call.target) == (
        b"otel.test",
        b"/opentelemetry.proto.collector.logs.v1.LogsService/Export",
    )
    assert call.headers.get(b"traceparent").endswith(b"-00"), "or the collector's own sidecar would tell of it"
    assert (logged.count("sent"), logged.count("lost")) == (2, 0)


async def test_envoys_service_is_told_of_requests(nursery, autojump_clock) -> None:
    wanted = {
        "request_headers": ("X-Who", "x-absent"),
        "response_headers": ("Date",),
        "node": "sidecar~10.0.0.1~gw.ns~ns.svc.cluster.local",
    }
    logged = await LoggingProxy.open(nursery, snapshot_of(LogTarget(collector=collector(LogForm.ENVOY_HTTP, **wanted))))
    await logged.proxy.get("/a?b=c", headers=[(b"x-who", b"\xff"), (b"user-agent", b"curl")])
    (message,) = await logged.heard()
    found = read_entries(message)
    assert found["identifier"]["log_name"] == "all"
    node = found["identifier"]["node"]
    assert (node["id"], node["cluster"], node["metadata"]["WORKLOAD_NAME"]) == (wanted["node"], "gw.istio-system", "gw")
    (entry,) = found["http_logs"]["log_entry"]
    request, response, common = entry["request"], entry["response"], entry["common_properties"]
    assert (request["request_method"], request["path"], request["authority"]) == (1, "/a?b=c", "example.com")
    assert (request["request_headers"], request["user_agent"]) == ({"x-who": "\ufffd"}, "curl")
    assert (response["response_code"], response["response_body_bytes"]) == (200, "3")
    assert response["response_code_details"] == "via_upstream"
    assert response["response_headers"].keys() == {"date"}
    assert (common["upstream_cluster"], common["route_name"], common["access_log_type"]) == ("app", "r", 6)
    assert common["upstream_remote_address"] == {"socket_address": {"address": "10.0.0.1", "port_value": 9080}}
    assert common["stream_id"] == request["request_id"]


async def test_trailers_are_told(nursery, autojump_clock) -> None:
    specification = collector(LogForm.ENVOY_HTTP, response_trailers=("X-Sum",))
    proxy = await RunningProxy.start(nursery, snapshot_of(LogTarget(collector=specification)))
    await proxy.upstream(APP, "app", answer(200, b"x", trailers=[(b"x-sum", b"7")]))
    logged = LoggingProxy(proxy, await proxy.upstream(COLLECTOR, "collector", YES))
    await proxy.get()
    (message,) = await logged.heard()
    assert read_entries(message)["http_logs"]["log_entry"][0]["response"]["response_trailers"] == {"x-sum": "7"}


async def test_envoys_service_is_told_of_connections(nursery, autojump_clock) -> None:
    logged = await LoggingProxy.open(
        nursery, snapshot_of(LogTarget(collector=collector(LogForm.ENVOY_TCP)), opaque=True)
    )
    await logged.proxy.get()
    await trio.sleep(4000)
    (message,) = await logged.heard()
    (entry,) = read_entries(message)["tcp_logs"]["log_entry"]
    assert entry["common_properties"]["access_log_type"] == 3
    assert int(entry["connection_properties"]["received_bytes"]) > 20


def test_what_envoys_service_hears_of_failures_and_of_peers() -> None:
    logged = collector(LogForm.ENVOY_HTTP, states=("upstream_peer", "downstream_peer", "other"))
    exchange = refused()
    exchange.flags.append(ResponseFlag.UNAUTHORIZED_EXTERNAL)
    exchange.upstream_peer = Peer("reviews-v1", "default", "reviews", "v1")
    exchange.connection = attrs.evolve(
        exchange.connection, principal="cluster.local/ns/a/sa/b", tls=True, mtls=True, server_name="sni"
    )
    exchange.note({"envoy.filters.http.ext_authz": {"a": [1, True, None, {"b": "c"}]}})
    encode, batches = entry_of(logged, NODE), envoy_batches(logged, NODE)
    question = batches([encode(exchange, 100.25, 1_800_000_000.5)])
    (entry,) = read_entries(message_of(question.body))["http_logs"]["log_entry"]
    common = entry["common_properties"]
    assert common["response_flags"] == {
        "delay_injected": True,
        "fault_injected": True,
        "unauthorized_details": {"reason": 1},
    }
    assert common["filter_state_objects"].keys() == {"upstream_peer"}
    assert common["filter_state_objects"]["upstream_peer"]["value"]["workload"] == "reviews-v1"
    assert common["metadata"]["filter_metadata"]["envoy.filters.http.ext_authz"] == {"a": [1.0, True, None, {"b": "c"}]}
    assert common["tls_properties"]["tls_sni_hostname"] == "sni"
    (name,) = common["tls_properties"]["peer_certificate_properties"]["subject_alt_name"]
    assert name["uri"] == "spiffe://cluster.local/ns/a/sa/b"
    assert (common["start_time"], common["duration"]) == ("2027-01-15T08:00:00.250Z", "0.250s")
    assert common["upstream_transport_failure_reason"] == "delayed connect error: Connection refused"


def test_a_connection_has_no_request() -> None:
    logged = collector(LogForm.ENVOY_HTTP)
    question = envoy_batches(logged, NODE)([entry_of(logged, NODE)(opaque(), 101.0, 1_800_000_000.0)])
    (entry,) = read_entries(message_of(question.body))["http_logs"]["log_entry"]
    assert (entry["request"], entry["response"]) == ({"request_body_bytes": "12"}, {"response_body_bytes": "295"})
    assert entry["common_properties"]["connection_termination_details"].startswith("rbac_access_denied")


async def test_a_collector_is_not_told_of_what_it_is_told(nursery, autojump_clock) -> None:
    own = LogTarget(collector=collector(own_ports=(80,)))
    logged = await LoggingProxy.open(nursery, snapshot_of(own, Direction.INBOUND))
    await logged.proxy.get()
    assert await logged.heard() == []


async def test_a_proxy_without_a_log_of_its_own_tells_collectors(nursery, autojump_clock) -> None:
    logged = await LoggingProxy.open(nursery, snapshot_of(LogTarget(collector=collector())), log_writer=None)
    await logged.proxy.get()
    assert len(await logged.heard()) == 1


@pytest.mark.parametrize("behaviour", [YES, hang()], ids=["answers", "hangs"])
async def test_the_last_requests_are_told_before_a_proxy_ends(nursery, autojump_clock, behaviour) -> None:
    logged = await LoggingProxy.open(nursery, snapshot_of(LogTarget(collector=collector())), behaviour)
    await logged.proxy.get()
    began = trio.current_time()
    await logged.proxy.engine.drain()
    assert [len(read_records(message_of(each.body))) for each in logged.collector.requests] == [1]
    assert trio.current_time() - began == IDLE_GRACE + (0 if behaviour is YES else 1)


@pytest.mark.fast_sample(3)
@pytest.mark.parametrize(
    ("behaviour", "why"),
    [
        (answer(503), "HTTP status 503"),
        (answer(200, b"", trailers=[(b"grpc-status", b"8"), (b"grpc-message", b"too much")]), "too much"),
        (answer(200, frame(b"x" * 2_000_000), trailers=[(b"grpc-status", b"0")]), "has more than"),
        (reset(), "at 10.0.0.2:4317"),
        (hang(), "did not respond within 10 s"),
    ],
    ids=["refuses", "fails", "floods", "resets", "hangs"],
)
@pytest.mark.parametrize("form", [LogForm.OTLP, LogForm.ENVOY_HTTP])
async def test_a_collector_that_does_not_take_them(nursery, autojump_clock, caplog, behaviour, why, form) -> None:
    logged = await LoggingProxy.open(nursery, snapshot_of(LogTarget(collector=collector(form))), behaviour)
    began = trio.current_time()
    for _ in range(3):
        assert (await logged.proxy.get()).status == 200
    assert trio.current_time() == began, "no request has waited"
    await trio.sleep(sender.RETRY_PERIOD + 40)
    assert (logged.count("sent"), logged.count("lost")) == (0, 3)
    (line,) = [each for each in caplog.records if "logs were lost" in each.message]
    assert line.logs == 3
    assert why in line.reason


def test_a_record_of_strange_bytes() -> None:
    exchange = finished()
    exchange.request.headers = Headers.of([(b"user-agent", b"\xff")])
    exchange.request.target = b"/\xff"
    logged = collector(LogForm.ENVOY_HTTP)
    question = envoy_batches(logged, NODE)([entry_of(logged, NODE)(exchange, 101.0, 1_800_000_000.0)])
    (entry,) = read_entries(message_of(question.body))["http_logs"]["log_entry"]
    assert (entry["request"]["path"], entry["request"]["user_agent"]) == ("/\ufffd", "\ufffd")
