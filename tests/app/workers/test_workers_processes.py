"""``--workers N`` as a user meets it: real processes that answer as one."""

from __future__ import annotations

import itertools
import os
import re
import select
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from meshd.app.process.resources import processors
from tests.support.builders.resources import http_gateway, resource, route_to, static_service
from tests.support.system.http import Load, fetch, get
from tests.support.system.programs import (
    NO_SERVERS,
    PATIENCE,
    Program,
    answering,
    finished_forked,
    needs_linux,
    running_gateway,
    until,
)

pytestmark = needs_linux


HELLO = answering(8080, "hello")


@contextmanager
def gateway(
    home: Path, *flags: str, workers: int | str = 2, expected: int = 0, text: str = HELLO
) -> Iterator[tuple[Program, str, str]]:
    """A gateway that answers ``hello``; where it listens, and where its admin interface is."""
    with running_gateway(home, "--workers", str(workers), *flags, config=text) as (program, address, admin):
        assert len(workers_of(program)) == (expected or workers)
        yield program, address, admin


def workers_of(program: Program) -> list[int]:
    """Process ids. Each thread has a list of its own of those it started."""
    lists = Path(f"/proc/{program.process.pid}/task").glob("*/children")
    children = sorted(int(pid) for each in lists for pid in each.read_text().split())
    return [pid for pid in children if b"workers.program" in Path(f"/proc/{pid}/cmdline").read_bytes()]


def alive(pid: int) -> bool:
    try:
        return "State:\tZ" not in Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return False


def metric(admin: str, name: str) -> float:
    page = get(f"http://{admin}/stats/prometheus")
    return sum(float(line.rpartition(" ")[2]) for line in page.splitlines() if re.match(rf"{name}(\{{| )", line))


@pytest.mark.slow
def test_two_workers_answer_as_one_proxy(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    with gateway(tmp_path, "--access-log", str(log)) as (program, address, admin):
        pids = workers_of(program)
        assert [get(f"http://{address}/") for _ in range(40)] == ["hello"] * 40
        assert metric(admin, "istio_requests_total") == 40
        assert metric(admin, "meshd_workers") == 2
        assert get(f"http://{admin}/listeners") == f"0.0.0.0_8080::{address}\n"
        assert '"connections": ' in get(f"http://{admin}/listeners?format=json")
        assert "PassthroughCluster::no hosts\n" in get(f"http://{admin}/clusters")
        assert get(f"http://{admin}/ready") == "LIVE\n"
        get(f"http://{admin}/logging?level=debug", method="POST")
        assert program.stop() == 0
        assert not any(map(alive, pids))
        assert {f"worker={number}" for number in (1, 2)} <= set(program.text.split())
    lines = log.read_text().splitlines()
    assert len(lines) == 40
    assert all(re.fullmatch(r'\[\S+\] "GET / HTTP/1\.1" 200 .* -', line) for line in lines)


CONCURRENCY = resource(
    "ProxyConfig", "edge", "{concurrency: 1}", api="networking.istio.io/v1beta1", namespace="istio-system"
)


@pytest.mark.slow
@pytest.mark.skipif(processors() < 2, reason="there is one processor for this")
def test_the_configuration_says_how_many_there_are(tmp_path: Path) -> None:
    with gateway(tmp_path, workers="auto", expected=1, text=HELLO + CONCURRENCY) as (program, address, _):
        assert get(f"http://{address}/") == "hello"
        (tmp_path / "ingress.yaml").write_text(HELLO)
        program.wait_for("but 1 run: restart the proxy")
        assert len(workers_of(program)) == 1
    with gateway(tmp_path, workers="auto", expected=processors()) as (_, address, _):
        assert get(f"http://{address}/") == "hello"


@pytest.mark.slow
@pytest.mark.usefixtures("expected_restarts")
def test_a_killed_worker_takes_only_its_own_connections_along(tmp_path: Path) -> None:
    with gateway(tmp_path, "--access-log", "off") as (program, address, admin):
        first, second = workers_of(program)
        with Load(address, keep=False, threads=4) as load:
            load.wait_for(100)
            counted = metric(admin, "istio_requests_total")
            os.kill(first, signal.SIGKILL)
            program.wait_for(r"a worker has exited; a new process replaces it worker=\d reason=SIGKILL")
            until(lambda: len(workers_of(program)) == 2, what="a successor")
            assert get(f"http://{admin}/ready") == "LIVE\n", "the other one serves meanwhile"
            assert metric(admin, "istio_requests_total") >= counted, "counters never go back"
            until(lambda: metric(admin, "meshd_workers") == 2, what="a successor that serves")
            load.wait_for(100)
        # Each of four clients has one connection at a time; those that waited in the queue were served.
        assert len(load.failed) <= 4, load.failed
        assert second in workers_of(program)
        assert metric(admin, "meshd_workers_restarted_total") == 1
        assert program.stop() == 0


@pytest.mark.slow
def test_reloads_fail_no_request(tmp_path: Path) -> None:
    with gateway(tmp_path, "--access-log", "off") as (program, address, _):
        config = tmp_path / "ingress.yaml"
        text = config.read_text()
        with Load(address, threads=4) as load:
            for number in range(10):
                config.write_text(text.replace("hello", f"hello {number}"))
                program.signal(signal.SIGHUP)
                until(lambda: get(f"http://{address}/") == f"hello {number}", what="the new answer")  # noqa: B023
        assert load.failed == []
        assert sum(each.text.startswith("hello") for each in load.good) > 10
        config.write_text(text.replace("directResponse", "directRespons"))
        program.signal(signal.SIGHUP)
        program.wait_for(r"ERROR .*directResponse")
        assert {get(f"http://{address}/") for _ in range(20)} == {"hello 9"}
        assert program.stop() == 0


@contextmanager
def busy(address: str) -> Iterator[socket.socket]:
    """A request that never ends: its body does not come."""
    host, _, port = address.rpartition(":")
    with socket.create_connection((host, int(port))) as client:
        client.sendall(b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 5\r\n\r\n")
        yield client


@pytest.mark.slow
def test_workers_end_when_their_supervisor_is_killed(tmp_path: Path) -> None:
    with gateway(tmp_path) as (program, _, _):
        pids = workers_of(program)
        program.kill()
        until(lambda: not any(map(alive, pids)), what="no orphans")
        assert program.text.count("WARNING the supervisor has ended: draining") == 2


@pytest.mark.slow
def test_a_second_signal_ends_all_at_once(tmp_path: Path) -> None:
    with gateway(tmp_path, "--drain-timeout", "600") as (program, address, _), busy(address):
        pids = workers_of(program)
        program.signal(signal.SIGTERM)
        program.wait_for("INFO stopping")
        program.signal(signal.SIGTERM)
        assert program.wait() == 128 + signal.SIGTERM
        until(lambda: not any(map(alive, pids)), what="no orphans")


@pytest.mark.slow
def test_signals_to_workers_are_the_supervisors_business(tmp_path: Path) -> None:
    """A terminal's Ctrl-C and systemd's SIGTERM reach every process."""
    with gateway(tmp_path) as (program, address, _):
        pids = workers_of(program)
        for pid in pids:
            for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
                os.kill(pid, number)
        assert {get(f"http://{address}/") for _ in range(10)} == {"hello"}
        assert workers_of(program) == pids
        assert program.stop() == 0


@pytest.mark.slow
def test_a_taken_port_is_told_by_the_supervisor(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        flags = ("--inbound", f"127.0.0.1:{port}", "--workers", "2", *NO_SERVERS)
        code, text = finished_forked(tmp_path, "sidecar", "--upstream", ":1", *flags)
    assert code == 78
    assert f"--inbound 127.0.0.1:{port}: address already in use" in text
    assert "Traceback" not in text


@pytest.mark.slow
def test_connections_are_limited_together(tmp_path: Path) -> None:
    """The kernel shares them out by chance: a share of the limit for each worker would refuse some too early."""
    flags = ("--limit", "connections=8", "--drain-timeout", "0")
    with gateway(tmp_path, *flags) as (program, address, admin), ExitStack() as clients:
        host, _, port = address.rpartition(":")

        def connect() -> socket.socket:
            """In the middle of a request, so that it is not idle and gives way to nobody."""
            client = clients.enter_context(socket.create_connection((host, int(port)), timeout=PATIENCE))
            client.sendall(b"GET / HTTP/1.1\r\n")
            return client

        for number in range(1, 9):
            connect()
            until(lambda: metric(admin, "meshd_downstream_connections") == number, what="it is open")  # noqa: B023
        for client in (connect(), connect()):
            with suppress(ConnectionError):
                assert client.recv(1) == b""
        assert metric(admin, "meshd_downstream_connections") == 8
        assert metric(admin, "meshd_downstream_connections_refused_total") == 2
        program.stop()


def limited(limit: str) -> str:
    return HELLO + resource("RateLimit", "door", f"{{limits: [{limit}]}}", namespace="istio-system")


@pytest.mark.slow
def test_requests_are_limited_together(tmp_path: Path) -> None:
    with gateway(tmp_path, text=limited("{requests: 10, per: hour}")) as (program, address, admin):
        # Each has its own connection, so that the kernel gives them to both workers.
        assert [fetch(f"http://{address}/").status for _ in range(40)] == [200] * 10 + [429] * 30
        assert metric(admin, "meshd_rate_limited_requests_total") == 30
        program.stop()


@pytest.mark.slow
def test_a_limit_holds_within_two_percent_at_ten_times_the_load(tmp_path: Path) -> None:
    seconds, question = 5.0, b"GET / HTTP/1.1\r\nHost: a\r\nX-Key: ann\r\n\r\n"
    config = limited('{requests: 60, per: second, burst: 30, by: ["request.headers[x-key]"]}')
    with gateway(tmp_path, text=config) as (program, address, _), ExitStack() as stack:
        host, _, port = address.rpartition(":")
        clients = [stack.enter_context(socket.create_connection((host, int(port)), PATIENCE)) for _ in range(12)]
        statuses: list[bytes] = []
        rounds: list[tuple[float, float]] = []
        # A busy machine needs more time for these requests.
        while len(statuses) <= 10 * 60 * seconds:
            sent = time.monotonic()
            for client in clients:
                client.sendall(question)
            for client in clients:
                answer = client.recv(65536)
                assert b"\r\n\r\n" in answer
                statuses.append(answer[9:12])
            rounds.append((sent, time.monotonic()))
            # Ten times the limit is enough; the machine has other things to do.
            time.sleep(max(0.0, rounds[0][0] + len(statuses) / 620 - time.monotonic()))
        # The gateway counts each request at an unknown moment of its round. A full bucket gains no tokens in a long pause.
        lost = sum(max(0.0, 60 * (ended - sent) - 15) for (sent, _), (_, ended) in itertools.pairwise(rounds))
        least = 30 + 60 * (rounds[-1][0] - rounds[0][1]) - lost
        most = 30 + 60 * (rounds[-1][1] - rounds[0][0])
        assert set(statuses) == {b"200", b"429"}
        assert 0.98 * least <= statuses.count(b"200") <= 1.02 * most
        program.stop()


@pytest.mark.slow
def test_circuit_breakers_are_common(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, ExitStack() as clients:
        pool = "{host: silent.example, trafficPolicy: {connectionPool: {http: {http2MaxRequests: 5}}}}"
        text = http_gateway("door", port=8080) + route_to("silent", "*", "silent.example", gateway="door")
        text += static_service("silent.example", target=silent.getsockname()[1])
        text += resource("DestinationRule", "silent", pool)
        with gateway(tmp_path, "--drain-timeout", "0", text=text) as (program, address, admin):
            host, _, port = address.rpartition(":")
            waiting = []
            for _ in range(9):
                client = clients.enter_context(socket.create_connection((host, int(port)), timeout=PATIENCE))
                client.sendall(b"GET / HTTP/1.1\r\nhost: a\r\n\r\n")
                waiting.append(client)
                # Answered, or on its way to the silent server: that is settled before the next one asks.
                until(
                    lambda: len(select.select(waiting, [], [], 0)[0]) + active(admin) == len(waiting),
                    what="a request to be somewhere",
                )
            answered = select.select(waiting, [], [], 0)[0]
            assert len(answered) == 4
            assert all(b" 503 " in client.recv(4096).partition(b"\r\n")[0] for client in answered)
            program.stop()


def active(admin: str) -> int:
    """Requests under way to the silent server."""
    page = get(f"http://{admin}/clusters")
    return sum(
        int(line.rpartition("::")[2]) for line in page.splitlines() if "silent" in line and "::rq_active::" in line
    )


@pytest.mark.slow
def test_all_workers_follow_a_proxy_config(tmp_path: Path) -> None:
    variables = "{MESHD_GATEWAY_LIMIT: max-head=8k, MESHD_GATEWAY_LOG_FORMAT: json, MESHD_GATEWAY_LOG_LEVEL: debug}"
    spec = f"{{environmentVariables: {variables}}}"
    config = resource("ProxyConfig", "a", spec, namespace="istio-system", api="networking.istio.io/v1beta1")
    with gateway(tmp_path) as (program, address, admin):

        def statuses() -> set[int]:
            return {fetch(f"http://{address}/", x_large="a" * 20_000).status for _ in range(10)}

        assert statuses() == {200}
        (tmp_path / "ingress.yaml").write_text(f"{HELLO}\n---\n{config}")
        for worker in (1, 2):
            program.wait_for(rf'"message": "configuration applied".*"worker": {worker}')
        assert statuses() == {431}
        assert "debug" in fetch(f"http://{admin}/logging", "POST").text
