"""meshd as a user meets it: a process with flags, ports, signals and an exit code."""

from __future__ import annotations

import json
import os
import signal
import socket
from pathlib import Path
from urllib.error import HTTPError

import pytest

from tests.support.builders.resources import app_policy, static_service
from tests.support.system.http import application, fetch, get
from tests.support.system.programs import (
    MAX_SIDECAR_KIB,
    NO_SERVERS,
    answering,
    finished_forked,
    needs_linux,
    replace_file,
    resident_kib,
    running,
    running_forked,
    running_gateway,
)

PLAIN = ("sidecar", "--upstream", ":1", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0")

HEAVY = {"yaml", "cryptography", "pydantic", "rich", "httpx2", "opentelemetry", "asyncio", "watchfiles"}

INGRESS = answering(8080)
DENIED = "action: DENY, rules: [{to: [{operation: {paths: [/not/there]}}]}]"
NOT_THERE = app_policy("AuthorizationPolicy", "istio-ingressgateway", DENIED, namespace="istio-system")


@pytest.fixture
def taken() -> object:
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


def start_error(home: Path, code: int, *arguments: str) -> str:
    """The only error line of a program that ends with this exit code."""
    found, text = finished_forked(home, *arguments)
    assert found == code, text
    return one_line(text)


def one_line(text: str) -> str:
    assert "Traceback" not in text
    lines = [line for line in text.splitlines() if line.startswith("meshd: ")]
    assert len(lines) == 1, text
    return lines[0]


@pytest.mark.slow
@needs_linux
def test_a_plain_sidecar_is_small(tmp_path: Path) -> None:
    with running(tmp_path, *PLAIN, *NO_SERVERS, python=("-X", "importtime")) as program:
        program.wait_for(r"INFO ready")
        loaded = {line.rpartition("|")[2].strip() for line in program.text.splitlines() if "|" in line}
        assert "meshd.proxy.engine" in loaded, "the look at what is imported works"
        assert {name for name in loaded if name.partition(".")[0] in HEAVY} == set()
        assert "meshd.protocol.messages.proxy" not in loaded, "its classes are for a control plane"
        assert not [name for name in loaded if name.endswith(("proxy.tunnels", "proxy.http.intercepts"))]
        assert resident_kib(program.process.pid) < MAX_SIDECAR_KIB
        assert program.stop() == 0


@pytest.mark.slow
def test_a_plain_sidecar_says_so_and_lets_through(tmp_path: Path) -> None:
    with (
        application(text="hello") as app,
        running(tmp_path, *PLAIN, "--upstream", f":{app.server_port}", *NO_SERVERS) as program,
    ):
        inbound = program.wait_for(r"virtualInbound=(\S+)")[1]
        assert program.text.count("this is a plain proxy, without mutual TLS or policies") == 1
        assert get(f"http://{inbound}/hello") == "hello"


@pytest.mark.slow
def test_default_ports_give_way(tmp_path: Path) -> None:
    with running_forked(tmp_path, "sidecar", "--upstream", ":1") as first:
        first.wait_for("INFO ready")
        with running_forked(tmp_path, "sidecar", "--upstream", ":1") as second:
            second.wait_for("INFO ready")
            second.wait_for(r"port 15001 is in use; outbound listens at 127\.0\.0\.1:\d+ .*--port-offset 1000")
            assert second.stop() == 0
        assert first.stop() == 0


@pytest.mark.slow
def test_a_sidecar_keeps_the_ports_of_its_offset(tmp_path: Path) -> None:
    sidecar = ("sidecar", "--port-offset", "2000", "--upstream")
    with running_forked(tmp_path, *sidecar, ":1") as first:
        ready = first.wait_for("INFO ready.*")[0]
        assert all(f":{port}" in ready for port in (17000, 17001, 17006, 17021, 17090)), ready
        assert "needs its own --port-offset" in start_error(tmp_path, 78, *sidecar, ":2")
        with running_forked(tmp_path, *sidecar, ":1", "--takeover") as second:
            assert ":17006" in second.wait_for("INFO ready.*")[0]
            assert first.wait() == 0
            assert second.stop() == 0


@pytest.mark.parametrize("flag", ["--inbound", "--outbound", "--admin", "--health", "--stats"])
@pytest.mark.slow
def test_a_port_that_was_asked_for_is_had_or_refused(tmp_path: Path, taken: int, flag: str) -> None:
    line = start_error(tmp_path, 78, "sidecar", "--upstream", ":1", flag, f"127.0.0.1:{taken}")
    assert f"{flag} 127.0.0.1:{taken}: address already in use" in line


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
@pytest.mark.slow
def test_signals_stop_it(tmp_path: Path, number: int) -> None:
    with running_forked(tmp_path, *PLAIN, *NO_SERVERS) as program:
        program.wait_for("INFO ready")
        program.signal(number)
        assert program.wait() == 0
        assert "Traceback" not in program.text


@pytest.mark.slow
def test_the_admin_interface_can_stop_it(tmp_path: Path) -> None:
    admin = ("--admin", "127.0.0.1:0", "--health", "off", "--stats", "off", "--access-log", "off")
    with running_forked(tmp_path, *PLAIN, *admin, "--log-format", "json") as program:
        program.wait_for('"message": "ready"')
        where = program.wait_for(r'"admin": "(\S+)"')[1]
        assert "meshd_build_info" in get(f"http://{where}/stats/prometheus")
        assert fetch(f"http://{where}/quitquitquit", "POST").status == 200
        assert program.wait() == 0


@pytest.mark.slow
def test_logs_and_access_logs_as_json(tmp_path: Path) -> None:
    with running_forked(tmp_path, *PLAIN, *NO_SERVERS, "--log-format", "json") as program:
        where = program.wait_for(r'"virtualInbound": "(\S+)"')[1]
        with pytest.raises(OSError, match="503"):
            get(f"http://{where}/")
        assert program.stop() == 0
        lines = [json.loads(line) for line in program.text.splitlines()]
    assert {"ready", "stopping"} <= {line.get("message") for line in lines}
    assert [line["response_code"] for line in lines if "response_code" in line] == [503]


@pytest.mark.slow
def test_a_second_signal_stops_it_at_once(tmp_path: Path) -> None:
    with running_forked(tmp_path, *PLAIN, *NO_SERVERS, "--drain-timeout", "600") as program:
        outbound = program.wait_for(r"virtualOutbound=127\.0\.0\.1:(\d+)")[1]
        with (
            socket.create_server(("127.0.0.1", 0)) as silent,
            socket.create_connection(("127.0.0.1", int(outbound))) as client,
        ):
            host = f"127.0.0.1:{silent.getsockname()[1]}"
            client.sendall(f"GET http://{host}/ HTTP/1.1\r\nhost: {host}\r\n\r\n".encode())
            upstream, _ = silent.accept()
            program.signal(signal.SIGTERM)
            program.wait_for("INFO stopping")
            program.signal(signal.SIGTERM)
            assert program.wait() == 128 + signal.SIGTERM
            upstream.close()


@pytest.mark.slow
def test_a_gateway_from_one_file(tmp_path: Path) -> None:
    config = tmp_path / "ingress.yaml"
    with running_gateway(tmp_path, config=answering(8080, "one")) as (program, where, _):
        assert get(f"http://{where}/") == "one"

        replace_file(config, INGRESS.replace("TEXT", "two").replace("directResponse", "directRespons"))
        program.signal(signal.SIGHUP)
        program.wait_for(r"ERROR .*ingress\.yaml:\d+:5: error \w+ VirtualService default/answer: .*directResponse")
        assert get(f"http://{where}/") == "one", "a document that is broken changes nothing"

        # Istio's pages mean a gateway by the label app, which is its name.
        replace_file(config, INGRESS.replace("TEXT", "three") + NOT_THERE)
        program.signal(signal.SIGHUP)
        program.wait_for(r"(?s)configuration applied.*configuration applied")
        assert get(f"http://{where}/") == "three"
        with pytest.raises(HTTPError, match="403"):
            get(f"http://{where}/not/there")
        assert program.stop() == 0


@pytest.mark.slow
def test_a_sidecar_from_one_file(tmp_path: Path) -> None:
    """Without a control plane there is no certificate, and it is ready all the same; ``--bind`` has a port of its own."""
    config = tmp_path / "mesh.yaml"
    with application(text="hello") as backend:
        config.write_text(static_service("hello.example", target=backend.server_port))
        flags = ("--config", str(config), "--bind", "hello.example:80=127.0.0.1:0")
        with running_forked(tmp_path, *PLAIN, *flags, *NO_SERVERS) as program:
            program.wait_for("INFO ready")
            bound = program.wait_for(r"bind_hello\.example_80=(\S+)")[1]
            outbound = program.wait_for(r"virtualOutbound=(\S+)")[1]
            assert get(f"http://{bound}/") == "hello"
            assert get("http://hello.example/", proxy=outbound) == "hello"


@pytest.mark.slow
def test_a_gateway_needs_something_to_do(tmp_path: Path) -> None:
    assert "needs --config FILE_OR_DIR, --publish HOST=ADDR, --control URL" in start_error(tmp_path, 78, "gateway")


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("a: [", r"MD0001"),
        ("[" * 100_000, r"MD0001"),
        (INGRESS.replace("servers:", "severs:"), "severs"),
        (INGRESS.replace("number: 8080", "number: eighty"), "number"),
        ("", "no configuration in"),
    ],
    ids=["malformed", "nested", "unknown field", "wrong type", "empty"],
)
@pytest.mark.slow
def test_unusable_configuration(tmp_path: Path, content: str, message: str) -> None:
    config = tmp_path / "ingress.yaml"
    config.write_text(content)
    code, text = finished_forked(
        tmp_path, "gateway", "--config", str(config), "--port", "8080=127.0.0.1:0", *NO_SERVERS
    )
    assert code == 65
    assert message in text
    assert str(config) in text
    one_line(text)


@pytest.mark.slow
def test_configuration_that_is_not_there(tmp_path: Path) -> None:
    code, text = finished_forked(tmp_path, "gateway", "--config", str(tmp_path / "none.yaml"), *NO_SERVERS)
    assert code == 65
    assert "none.yaml" in text
    one_line(text)


@pytest.mark.slow
def test_a_gateway_port_that_is_taken(tmp_path: Path, taken: int) -> None:
    config = tmp_path / "ingress.yaml"
    config.write_text(INGRESS)
    arguments = ("gateway", "--config", str(config), *NO_SERVERS)
    line = start_error(tmp_path, 78, *arguments, "--port", f"8080=127.0.0.1:{taken}")
    assert f"127.0.0.1:{taken}: address already in use" in line

    config.write_text(INGRESS.replace("number: 8080", f"number: {taken}"))
    assert str(taken) in start_error(tmp_path, 78, *arguments)


@pytest.mark.parametrize(("make", "message"), [(False, "no such directory"), (True, "not a directory")])
@pytest.mark.slow
def test_a_store_that_is_none(tmp_path: Path, make: bool, message: str) -> None:
    store = tmp_path / "store"
    if make:
        store.write_text("")
    assert message in start_error(tmp_path, 78, "control", "--store", str(store))


@pytest.mark.skipif(os.geteuid() == 0, reason="root can read everything")
def test_a_store_that_cannot_be_read(tmp_path: Path) -> None:
    store = tmp_path / "store"
    store.mkdir(mode=0o000)
    assert f"run `chmod u+rwX {store}`" in start_error(tmp_path, 78, "control", "--store", str(store))


@pytest.mark.slow
def test_nobody_to_ask(tmp_path: Path) -> None:
    assert "no running control plane on this machine" in start_error(tmp_path, 69, "proxy-status")
    assert "did not respond" in start_error(tmp_path, 69, "proxy-status", "--control", "http://127.0.0.1:1")
