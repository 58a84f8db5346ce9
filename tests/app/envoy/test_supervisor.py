"""``--envoy`` as a user meets it: one proxy, whoever carries its traffic."""

from __future__ import annotations

import errno
import json
import os
import re
import signal
import socket
import tempfile
import threading
from pathlib import Path

import pytest

from meshd.envoy.runtime.process import APPLY_TIMEOUT
from tests.app.envoy.modes import carriers
from tests.app.gateways import envoy_gateway
from tests.support.builders.resources import resource, static_service
from tests.support.servers.envoy import envoy_path
from tests.support.system.http import fetch, get, until_connected
from tests.support.system.programs import NO_SERVERS, ONLY_ADMIN, Program, finished_forked, needs_linux, running_gateway

pytestmark = needs_linux


def refused(address: str) -> bool:
    """The last thread of a process that ends closes its sockets: a moment after the first has gone."""
    host, _, port = address.rpartition(":")
    with socket.socket() as client:
        return client.connect_ex((host, int(port))) == errno.ECONNREFUSED


def folders(program: Program) -> list[Path]:
    return list(Path(tempfile.gettempdir()).glob(f"meshd-envoy-{program.process.pid}-*"))


@pytest.mark.slow
@pytest.mark.usefixtures("expected_restarts")
def test_a_gateway_whose_traffic_an_envoy_carries(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    with envoy_gateway(tmp_path, "--access-log", str(log)) as (program, address, admin):
        assert [get(f"http://{address}/") for _ in range(5)] == ["hello"] * 5
        assert get(f"http://{admin}/listeners") == f"0.0.0.0_8080::{address}\n"
        assert {"configs", "snapshot"} <= set(json.loads(get(f"http://{admin}/config_dump")))
        page = get(f"http://{admin}/stats/prometheus")
        assert re.search(r'istio_requests_total\{reporter="source",.*response_code="200".*\} 5', page)
        assert "envoy_server_concurrency{} 2" in page
        assert "process_" in page

        log.rename(tmp_path / "old.log")
        program.signal(signal.SIGHUP)
        until_connected(lambda: get(f"http://{address}/") and log.exists() and log.read_text())

        (first,) = carriers(program)
        os.kill(first, signal.SIGKILL)
        until_connected(lambda: carriers(program) not in ([first], []) and get(f"http://{address}/") == "hello")
        assert "meshd_envoy_restarted_total 1" in get(f"http://{admin}/stats/prometheus")
        (folder,) = folders(program)
        assert program.stop() == 0
        assert not folder.exists()
        assert program.text.count("WARNING") == 1, program.text
    assert (tmp_path / "old.log").read_text()


@pytest.mark.slow
@pytest.mark.usefixtures("expected_restarts")
def test_one_that_never_starts_ends_the_proxy(tmp_path: Path) -> None:
    broken = tmp_path / "envoy"
    version = "echo 'envoy  version: 9e55/1.40.0/Clean/RELEASE/BoringSSL'"
    broken.write_text(f'#!/bin/sh\n[ "$1" = --version ] && {version} && exit\necho no space left >&2\nexit 3\n')
    broken.chmod(0o755)
    flags = ("--upstream", ":1", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", *NO_SERVERS)
    code, text = finished_forked(tmp_path, "sidecar", *flags, "--envoy", str(broken))
    assert code != 0
    assert "meshd: Envoy failed to start (exit code 3): no space left" in text


@pytest.mark.slow
def test_an_envoy_ends_with_its_supervisor(tmp_path: Path) -> None:
    with envoy_gateway(tmp_path) as (program, address, _):
        (one,) = carriers(program)
        program.kill()
        until_connected(
            lambda: not Path(f"/proc/{one}").exists() or "State:\tZ" in Path(f"/proc/{one}/status").read_text()
        )
        until_connected(lambda: refused(address))


def forgetful(server: socket.socket, seen: list[str]) -> None:
    """Answers one request of each connection, and ends it when the next one comes."""

    def serve(connection: socket.socket) -> None:
        with connection, connection.makefile("rb") as requests:
            while line := requests.readline():
                if line == b"\r\n":
                    connection.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: 5\r\n\r\nhello")
                    requests.readline()
                    return

    while True:
        try:
            connection, peer = server.accept()
        except OSError:
            return
        seen.append(str(peer))
        threading.Thread(target=serve, args=(connection,), daemon=True).start()


@pytest.mark.slow
def test_a_request_that_is_lost_by_chance_is_sent_again(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, envoy_gateway(tmp_path) as (program, address, _):
        seen: list[str] = []
        threading.Thread(target=forgetful, args=(server, seen), daemon=True).start()
        config = tmp_path / "ingress.yaml"
        text = re.sub(r"directResponse: .*", "route: [{destination: {host: app.example}}]", config.read_text())
        config.write_text(text + static_service("app.example", target=server.getsockname()[1]))
        program.signal(signal.SIGHUP)
        until_connected(lambda: get(f"http://{address}/") == "hello" and seen)
        assert [get(f"http://{address}/") for _ in range(6)] == ["hello"] * 6


REWRITE = resource("HeaderPolicy", "old", "{rules: [{rewrite: {uri: /new}}]}", namespace="istio-system")


@pytest.mark.slow
def test_what_protects_and_envoy_does_not_do_is_refused(tmp_path: Path) -> None:
    with envoy_gateway(tmp_path) as (program, address, _):
        with (tmp_path / "ingress.yaml").open("a") as config:
            config.write(REWRITE)
        program.signal(signal.SIGHUP)
        program.wait_for(r"Envoy cannot rewrite .*HeaderPolicy istio-system/old")
        until_connected(lambda: fetch(f"http://{address}/").status == 403)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "why"),
    [
        (("--envoy", "envoy-of-nobody"), "it is not on PATH; install Envoy"),
    ],
)
def test_what_cannot_be_meant_is_told(tmp_path: Path, flags: tuple[str, ...], why: str) -> None:
    code, text = finished_forked(
        tmp_path, "sidecar", "--upstream", ":1", "--inbound", "127.0.0.1:0", *ONLY_ADMIN, *flags
    )
    assert code != 0
    assert why in re.sub(r"[\s│]+", " ", text)


@pytest.mark.slow
def test_an_envoy_that_starts_slowly_becomes_ready(tmp_path: Path) -> None:
    slow = tmp_path / "envoy"
    delay = f'case "$*" in *--version*) ;; *) sleep {APPLY_TIMEOUT + 2:g} ;; esac'
    slow.write_text(f'#!/bin/sh\n{delay}\nexec {envoy_path()} "$@"\n')
    slow.chmod(0o755)
    with running_gateway(tmp_path, "--envoy", str(slow), "--workers", "1") as (_, address, _):
        assert get(f"http://{address}/") == "hello"
