"""grpcio on both sides: what a gRPC program expects of the way between, through a gateway and through two sidecars."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from queue import SimpleQueue
from typing import Any

import attrs
import grpc
import pytest
import trio

from meshd.net.address import Address
from meshd.net.grpc.wire import frame
from meshd.net.http.headers import Headers, ResponseHead
from meshd.protocol.snapshot.filters import Authorization
from meshd.protocol.snapshot.listener import DownstreamTls
from meshd.protocol.snapshot.route import DirectResponse, RetryPolicy
from tests.support.builders.snapshots import cluster, forward, gateway, route
from tests.support.fakes.backends import GRPC, FakeUpstream
from tests.support.mesh.engine import RunningProxy
from tests.support.mesh.sidecars import LOOPBACK, WEB_TLS, LoopbackMesh
from tests.support.servers.web import grpc_server
from tests.support.system.programs import PATIENCE

pytestmark = pytest.mark.slow


LARGE = 3 * 2**20
UNLIMITED = (("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1))


class GrpcService(grpc.GenericRpcHandler):
    """A service whose messages are bytes. Its methods are named for what they do."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.metadata: dict[str, str | bytes] = {}
        self.left: float | None = None
        """Seconds until the deadline, as the last call's handler saw it."""
        self.began = threading.Event()
        self.cancelled = threading.Event()

    def service(self, call: Any) -> Any:
        _, _, name = call.method.rpartition("/")
        self.calls.append(name)
        self.metadata = {each.key: each.value for each in call.invocation_metadata}
        return {
            "Reverse": grpc.unary_unary_rpc_method_handler(self.reverse),
            "Join": grpc.stream_unary_rpc_method_handler(self.join),
            "Split": grpc.unary_stream_rpc_method_handler(self.split),
            "Answer": grpc.stream_stream_rpc_method_handler(self.answer),
            "Refuse": grpc.unary_unary_rpc_method_handler(self.refuse),
            "Busy": grpc.unary_unary_rpc_method_handler(self.busy),
            "Break": grpc.unary_stream_rpc_method_handler(self.break_off),
            "Hang": grpc.unary_unary_rpc_method_handler(self.hang),
        }.get(name)

    def reverse(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        self.left = context.time_remaining()
        context.send_initial_metadata((("x-first", "hello"),))
        context.set_trailing_metadata((("x-last", "bye"), ("x-last-bin", b"\0\xff")))
        return request[::-1]

    def join(self, requests: Iterator[bytes], context: grpc.ServicerContext) -> bytes:
        return b"".join(requests)

    def split(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        for at in range(len(request)):
            yield request[at : at + 1]

    def answer(self, requests: Iterator[bytes], context: grpc.ServicerContext) -> Iterator[bytes]:
        for request in requests:
            yield request.upper()
        yield b"bye"

    def refuse(self, request: bytes, context: grpc.ServicerContext) -> None:
        context.set_trailing_metadata((("x-why", "because"),))
        context.abort(grpc.StatusCode.FAILED_PRECONDITION, "not today: 100 % \u00fcber")

    def busy(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        if self.calls.count("Busy") <= int(request):
            context.abort(grpc.StatusCode.UNAVAILABLE, "busy")
        return b"%d" % self.calls.count("Busy")

    def break_off(self, request: bytes, context: grpc.ServicerContext) -> Iterator[bytes]:
        yield b"half"
        context.abort(grpc.StatusCode.DATA_LOSS, "that was all")

    def hang(self, request: bytes, context: grpc.ServicerContext) -> bytes:
        context.add_callback(self.cancelled.set)
        self.left = context.time_remaining()
        self.began.set()
        self.cancelled.wait(PATIENCE)
        return b""


@pytest.fixture
def service() -> GrpcService:
    return GrpcService()


@pytest.fixture
def port(service: GrpcService) -> Iterator[int]:
    """Of a server that runs in threads of its own."""
    with grpc_server(service, options=UNLIMITED) as port:
        yield port
        service.cancelled.set()


@attrs.frozen
class GrpcClient:
    """Where a client's channel goes, and the proxies behind it, the first one first."""

    target: str
    proxies: tuple[RunningProxy, ...]
    credentials: grpc.ChannelCredentials | None = None

    async def call(self, use: Callable[[grpc.Channel], Any]) -> Any:
        """What ``use`` makes of a channel, in a thread."""
        with trio.fail_after(3 * PATIENCE):
            return await trio.to_thread.run_sync(self._use, use)

    async def error_of(self, method: str) -> grpc.RpcError:
        with pytest.raises(grpc.RpcError) as refused:
            await self.call(lambda channel: channel.unary_unary(f"/talk.Talk/{method}")(b"", timeout=PATIENCE))
        return refused.value

    def _use(self, use: Callable[[grpc.Channel], Any]) -> Any:
        if self.credentials is None:
            with grpc.insecure_channel(self.target, options=UNLIMITED) as channel:
                return use(channel)
        with grpc.secure_channel(self.target, self.credentials, options=UNLIMITED) as channel:
            return use(channel)


async def open_gateway(loopback: LoopbackMesh, port: int, tls: DownstreamTls | None = None, **more: Any) -> GrpcClient:
    """A gateway before the server; ``more``: of its route, ``filters`` of its chain."""
    filters = more.pop("filters", ())
    snapshot = gateway(
        route(more.pop("action", None) or forward("talk", **more)),
        clusters=[cluster("talk", http2=True)],
        endpoints={"talk": [f"{LOOPBACK}:{port}"]},
        filters=filters,
        tls=tls,
    )
    proxy = await loopback.proxy(snapshot)
    credentials = grpc.ssl_channel_credentials(loopback.ca.root_pem.encode()) if tls is not None else None
    return GrpcClient(str(proxy.address()), (proxy,), credentials)


@pytest.fixture(
    params=["gateway", "gateway with TLS", "sidecars", "sidecars that are told nothing", "sidecars in one process"]
)
async def client(request: pytest.FixtureRequest, loopback: LoopbackMesh, port: int) -> GrpcClient:
    if "sidecars" in request.param:
        told = "told nothing" not in request.param
        if "one process" in request.param:
            loopback.share_process()
        proxies = await loopback.pair(port, http2=told, client_protocol=not told)
        return GrpcClient(str(proxies[0].address("virtualOutbound")), proxies)
    return await open_gateway(loopback, port, None if request.param == "gateway" else WEB_TLS)


async def test_all_four_kinds_of_call(client: GrpcClient, service: GrpcService) -> None:
    def use(channel: grpc.Channel) -> None:
        answer, call = channel.unary_unary("/talk.Talk/Reverse").with_call(
            b"abc", metadata=(("x-mine", "1"), ("x-mine-bin", b"\0\xfe")), timeout=PATIENCE
        )
        assert answer == b"cba"
        assert dict(call.initial_metadata())["x-first"] == "hello"
        assert dict(call.trailing_metadata()) == {"x-last": "bye", "x-last-bin": b"\0\xff"}
        assert channel.stream_unary("/talk.Talk/Join")(iter([b"a", b"", b"bc"]), timeout=PATIENCE) == b"abc"
        assert list(channel.unary_stream("/talk.Talk/Split")(b"abc", timeout=PATIENCE)) == [b"a", b"b", b"c"]

    await client.call(use)
    assert service.calls == ["Reverse", "Join", "Split"]


async def test_both_sides_speak_in_turn(client: GrpcClient) -> None:
    """Each question is asked only once the answer before it is here: nothing may be held back on the way."""

    def use(channel: grpc.Channel) -> None:
        more = threading.Semaphore(1)

        def questions() -> Iterator[bytes]:
            for each in (b"one", b"two", b"three"):
                assert more.acquire(timeout=PATIENCE)
                yield each

        heard = []
        for answer in channel.stream_stream("/talk.Talk/Answer")(questions(), timeout=PATIENCE):
            heard.append(answer)
            more.release()
        assert heard == [b"ONE", b"TWO", b"THREE", b"bye"]

    await client.call(use)


async def test_cancelled_watches_do_not_end_another_stream(loopback: LoopbackMesh, port: int) -> None:
    client = await open_gateway(loopback, port)

    def use(channel: grpc.Channel) -> None:
        def watch() -> tuple[SimpleQueue[bytes | None], Any]:
            questions: SimpleQueue[bytes | None] = SimpleQueue()
            questions.put(b"one")
            call = channel.stream_stream("/talk.Talk/Answer")(iter(questions.get, None), timeout=PATIENCE)
            assert next(call) == b"ONE"
            return questions, call

        lasting_questions, lasting = watch()
        try:
            for _ in range(300):
                questions, call = watch()
                call.cancel()
                questions.put(None)
        finally:
            lasting_questions.put(None)
        assert list(lasting) == [b"bye"]

    await client.call(use)


async def test_messages_larger_than_every_window(client: GrpcClient) -> None:
    message = bytes(range(256)) * (LARGE // 256)

    def use(channel: grpc.Channel) -> None:
        calls = [channel.unary_unary("/talk.Talk/Reverse").future(message, timeout=PATIENCE) for _ in range(3)]
        assert all(call.result() == message[::-1] for call in calls)

    await client.call(use)


async def test_a_refusal_comes_whole(client: GrpcClient) -> None:
    """A trailers-only answer: status, message and metadata in its one header section."""
    refused = await client.error_of("Refuse")
    assert (refused.code(), refused.details()) == (grpc.StatusCode.FAILED_PRECONDITION, "not today: 100 % \u00fcber")
    assert dict(refused.trailing_metadata())["x-why"] == "because"
    assert "content-length" not in dict(refused.trailing_metadata())
    assert (await client.error_of("Nothing")).code() is grpc.StatusCode.UNIMPLEMENTED


async def test_a_server_that_breaks_off_says_so_at_the_end(client: GrpcClient) -> None:
    def use(channel: grpc.Channel) -> None:
        call = channel.unary_stream("/talk.Talk/Break")(b"", timeout=PATIENCE)
        assert next(call) == b"half"
        with pytest.raises(grpc.RpcError) as broken:
            next(call)
        assert broken.value.code() is grpc.StatusCode.DATA_LOSS

    await client.call(use)
    assert 'grpc_response_status="15"' in client.proxies[0].metrics()


@pytest.mark.parametrize("rest", [b"", frame(b"second")[:-2]], ids=["between messages", "within a message"])
async def test_a_lost_server_is_unavailable(loopback: LoopbackMesh, rest: bytes) -> None:
    async def begin(stream, _received):
        await stream.respond(ResponseHead(200, Headers.of([GRPC]), length=None), frame(b"first") + rest, end=False)
        await trio.sleep_forever()

    server = FakeUpstream(behaviour=begin)
    address = await loopback.nursery.start(server.run, loopback.network, Address(LOOPBACK, 0))
    proxies = await loopback.pair(address.port, http2=True)

    def use(channel: grpc.Channel) -> None:
        call = channel.unary_stream("/talk.Talk/Watch")(b"", timeout=PATIENCE)
        assert next(call) == b"first"
        trio.from_thread.run_sync(server.stop)
        with pytest.raises(grpc.RpcError) as lost:
            next(call)
        assert lost.value.code() is grpc.StatusCode.UNAVAILABLE

    await GrpcClient(str(proxies[0].address("virtualOutbound")), proxies).call(use)


async def test_the_server_hears_of_a_client_that_cancels(client: GrpcClient, service: GrpcService) -> None:
    def use(channel: grpc.Channel) -> None:
        call = channel.unary_unary("/talk.Talk/Hang").future(b"", timeout=PATIENCE)
        assert service.began.wait(PATIENCE)
        assert not service.cancelled.is_set()
        call.cancel()
        assert service.cancelled.wait(PATIENCE)

    await client.call(use)


@pytest.mark.slow
async def test_a_deadline_reaches_the_server(client: GrpcClient, service: GrpcService) -> None:
    def use(channel: grpc.Channel) -> None:
        channel.unary_unary("/talk.Talk/Reverse")(b"", timeout=PATIENCE)
        assert service.left is not None
        assert PATIENCE / 2 < service.left <= PATIENCE
        with pytest.raises(grpc.RpcError) as late:
            channel.unary_unary("/talk.Talk/Hang")(b"", timeout=2)
        assert late.value.code() is grpc.StatusCode.DEADLINE_EXCEEDED
        assert service.cancelled.wait(PATIENCE)

    await client.call(use)


STATUSES = {
    400: grpc.StatusCode.INTERNAL,
    401: grpc.StatusCode.UNAUTHENTICATED,
    403: grpc.StatusCode.PERMISSION_DENIED,
    404: grpc.StatusCode.UNIMPLEMENTED,
    429: grpc.StatusCode.UNAVAILABLE,
    503: grpc.StatusCode.UNAVAILABLE,
    418: grpc.StatusCode.UNKNOWN,
}


@pytest.mark.parametrize("status", STATUSES)
async def test_what_a_proxy_answers_itself_is_a_grpc_status(loopback: LoopbackMesh, status: int) -> None:
    client = await open_gateway(loopback, 1, action=DirectResponse(status, "100 % sorry"))
    refused = await client.error_of("Reverse")
    assert (refused.code(), refused.details()) == (STATUSES[status], "100 % sorry")


async def test_policies_and_absent_servers_are_told_apart(
    loopback: LoopbackMesh, service: GrpcService, port: int
) -> None:

    nobody_may = await open_gateway(loopback, port, filters=(Authorization(allow=()),))
    assert (await nobody_may.error_of("Reverse")).code() is grpc.StatusCode.PERMISSION_DENIED
    nobody_there = await open_gateway(loopback, 1)
    assert (await nobody_there.error_of("Reverse")).code() is grpc.StatusCode.UNAVAILABLE
    assert service.calls == []


async def test_a_status_that_calls_for_another_try(loopback: LoopbackMesh, port: int, service: GrpcService) -> None:
    client = await open_gateway(loopback, port, retry=RetryPolicy(attempts=2, on=("unavailable",)))

    def use(channel: grpc.Channel) -> None:
        busy = channel.unary_unary("/talk.Talk/Busy")
        assert busy(b"2", timeout=PATIENCE) == b"3"
        service.calls.clear()
        with pytest.raises(grpc.RpcError) as refused:
            busy(b"3", timeout=PATIENCE)
        assert (refused.value.code(), refused.value.details()) == (grpc.StatusCode.UNAVAILABLE, "busy")

    await client.call(use)
    assert service.calls == ["Busy"] * 3


@pytest.mark.parametrize("client", ["sidecars"], indirect=True)
async def test_the_server_answers_keepalive_pings_and_does_not_count_them(client: GrpcClient) -> None:
    options = {"keepalive_time_ms": 600, "http2.ping_timeout_ms": 2500, "http2.max_pings_without_data": 0}

    def call() -> grpc.StatusCode:
        with grpc.insecure_channel(
            client.target, [(f"grpc.{key}", value) for key, value in options.items()]
        ) as channel:
            return channel.unary_unary("/talk.Talk/Hang").future(b"", timeout=5).code()

    assert await trio.to_thread.run_sync(call) is grpc.StatusCode.DEADLINE_EXCEEDED
