"""The state of a captured container, and the creation of its sidecar."""

from __future__ import annotations

import os
import socket
import subprocess
from contextlib import contextmanager

import pytest
import trio

from meshd.app.docker import kernel
from meshd.app.docker.containers import workload_of
from meshd.app.docker.engine import EngineError
from meshd.app.docker.messages import ProxyPlan
from meshd.app.docker.proxies import ProxyContext, create_proxy
from meshd.app.docker.sidecar import SIDECAR_TIMEOUT, CapturedContainer
from meshd.net.address import Address
from meshd.net.handover import BoundSocket
from tests.app.docker.states import container


class EngineWithOneImage:
    async def request(self, _method, _path, body):
        if body["Image"] != "meshd:own":
            raise EngineError(404, "No such image")
        return {"Id": "created"}


async def authorize(plan):
    return plan


CONTEXT = ProxyContext(EngineWithOneImage(), None, "sha256:gone", 1, None, authorize, image_name="meshd:own")


async def test_a_proxy_uses_the_tag_when_the_image_of_the_agent_is_gone():
    plan = ProxyPlan(hostname="db", namespace="shop", service="db", service_account="db")
    assert await create_proxy(CONTEXT, "db-sidecar", plan, {"Labels": {}, "HostConfig": {}}) == "created"


@pytest.mark.parametrize(
    ("stop_signal", "sent", "expected"),
    [("SIGTERM", "15", True), ("SIGTERM", "3", False), ("quit", "3", True), ("28", "28", True), ("SIGINT", "9", True)],
)
async def test_a_container_counts_as_stopping_only_for_a_while_after_its_stop_signal(
    stop_signal, sent, expected, autojump_clock
):
    db = container("db", stop_signal=stop_signal, stop_timeout=20)
    captured = CapturedContainer(db, workload_of(db), CONTEXT, "", lambda: None)
    captured.note_signal(sent)
    await trio.sleep(19)
    assert captured.as_peer(db).is_stopping == expected
    await trio.sleep(5)
    assert not captured.as_peer(db).is_stopping


async def test_an_exposed_number_that_is_no_port_is_ignored():
    db = container("db", exposed=("0/tcp", "5432/tcp", "70000/tcp"))
    captured = CapturedContainer(db, workload_of(db), CONTEXT, "", lambda: None)
    captured.publish([captured], {})
    assert [each.number for each in captured.workload.ports] == [5432]


@contextmanager
def running_container(stderr):
    """Each list of control groups contains its ID."""
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stderr=stderr) as process:
        yield container("db", id=":/", pid=process.pid)


def test_the_agent_writes_to_no_file_that_a_container_chooses(tmp_path):
    (tmp_path / "file").touch()
    with (tmp_path / "file").open() as file, running_container(file) as db:
        kernel.write_stderr(db, "text")
    assert not (tmp_path / "file").read_text()


@pytest.mark.parametrize("open_output", [os.pipe, os.openpty])
async def test_without_a_sidecar_the_output_has_the_reason_and_connections_end(open_output, mock_clock, nursery):
    reader, writer = open_output()
    with running_container(writer) as db, socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(0)
        captured = CapturedContainer(db, workload_of(db), CONTEXT, "", lambda: None, problem="start the mesh")
        captured._link.sockets = [BoundSocket(Address("", 0), listener)]
        nursery.start_soon(captured._limit_waiting)
        async with await trio.open_tcp_stream(*listener.getsockname()) as caller:
            mock_clock.autojump_threshold = 0
            assert await caller.receive_some() == b""
    os.close(writer)
    async with trio.lowlevel.FdStream(reader) as output:
        assert (await output.receive_some()).splitlines() == [b"meshd: db: start the mesh"]
    assert trio.current_time() >= SIDECAR_TIMEOUT
