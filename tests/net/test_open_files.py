"""Real processes that start with a low limit of open files."""

import re
import resource
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest

from meshd.certs.workload_api.server import ServerLimits
from meshd.control.api.listener import ServingLimits
from tests.support.system.programs import NO_SERVERS, answering, needs_linux, running, until

pytestmark = needs_linux


def limited(soft, hard):
    """The arguments for Python that start the rest of the command line with these limits."""
    limit = f"import os, resource, sys; resource.setrlimit(resource.RLIMIT_NOFILE, ({soft}, {hard}))"
    return "-c", f"{limit}; os.execv(sys.executable, [sys.executable, *sys.argv[1:]])"


def gateway(home, python, *flags):
    (home / "gateway.yaml").write_text(answering(8080))
    config = ("--config", str(home / "gateway.yaml"), "--port", "8080=127.0.0.1:0")
    return running(home, "gateway", *config, *NO_SERVERS, *flags, python=python)


@pytest.mark.slow
def test_a_gateway_and_its_workers_get_the_hard_limit(tmp_path):
    with gateway(tmp_path, limited(100, 900), "--workers", "2") as program:
        program.wait_for("INFO ready")
        pid = program.process.pid
        children = " ".join(each.read_text() for each in Path(f"/proc/{pid}/task").glob("*/children")).split()
        assert [resource.prlimit(int(each), resource.RLIMIT_NOFILE) for each in (pid, *children)] == [(900, 900)] * 3


@pytest.mark.slow
def test_a_gateway_closes_idle_connections_before_it_runs_out_of_files(tmp_path):
    with gateway(tmp_path, limited(64, 64)) as program, ExitStack() as stack:
        port = int(program.wait_for(r"INFO ready.*127\.0\.0\.1:(\d+)")[1])
        for _ in range(64):
            client = stack.enter_context(socket.create_connection(("127.0.0.1", port), 60))
            client.sendall(b"GET / HTTP/1.1\r\nhost: example.com\r\n\r\n")
            assert client.recv(1000).startswith(b"HTTP/1.1 ")
        assert "allows only 28 connections" in program.text
        assert "Too many open files" not in program.text


@pytest.mark.slow
def test_an_application_gets_the_original_limit(tmp_path):
    flags = ("--upstream", ":1", "--inbound", "127.0.0.1:0", "--outbound", "127.0.0.1:0", *NO_SERVERS)
    script = "echo application $(ulimit -Sn) sidecar $(grep 'open files' /proc/$PPID/limits) >&2"
    with running(tmp_path, "run", *flags, "--", "sh", "-c", script, python=limited(100, 900)) as program:
        found = until(lambda: re.search(r"application (\d+) sidecar \D+(\d+) ", program.text))
        assert found.groups() == ("100", "900")


@pytest.mark.parametrize("limit", [256, 1024, 4096])
def test_the_control_plane_and_the_agent_stay_below_the_limit(limit):
    api, agent = ServingLimits().within(limit), ServerLimits().within(limit)
    assert 0 < api.max_anonymous < api.max_connections < limit - 2 * api.max_anonymous
    assert 0 < agent.max_connections_per_user < agent.max_connections < limit / 2
