"""Other users of a machine or a container cannot use the Unix sockets of meshd."""

from __future__ import annotations

import os
import socket
from unittest.mock import AsyncMock, Mock

import pytest
import trio
import trio.testing

from meshd.app.control.local import SOCKET, serve_owner
from meshd.app.process.reload import serve_reloads, socket_name
from meshd.app.process.runtime import open_dependencies
from tests.support.features import needs_features
from tests.support.system.programs import eventually, needs_linux


@pytest.fixture(params=[True, False])
def is_root(request, monkeypatch):
    monkeypatch.setattr("meshd.net.handover.Channel.peer_user", 0 if request.param else 54321)
    return request.param


def is_listening(name):
    with socket.socket(socket.AF_UNIX) as sock:
        return sock.connect_ex(name) == 0


@needs_linux
async def test_who_may_reload(nursery, is_root):
    nursery.start_soon(serve_reloads, reload := Mock(), (), {})
    await eventually(lambda: is_listening(socket_name(os.getpid())))
    async with await trio.open_unix_socket(socket_name(os.getpid())) as stream:
        assert bool(await stream.receive_some()) == reload.called == is_root


@needs_features("docker")
@needs_linux
async def test_an_application_cannot_act_as_the_agent_of_its_sidecar(autojump_clock, monkeypatch, is_root):
    from meshd.features.docker.programs import proxy as program

    monkeypatch.setattr(program, "receive_sockets", receive := AsyncMock())
    with socket.socket(socket.AF_UNIX) as listener, trio.move_on_after(program.RECONNECT_INTERVAL / 2):
        listener.bind("")
        listener.listen()
        monkeypatch.setattr(program.messages, "AGENT_SOCKET", listener.getsockname())
        (await program._connect("")).channel.close()
    assert receive.called == is_root


@needs_linux
async def test_the_socket_of_the_owner_is_private(tmp_path_factory):
    state = tmp_path_factory.mktemp("s")
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        nursery.start_soon(serve_owner, deps, None, state)
        await trio.testing.wait_all_tasks_blocked()
        assert (state / SOCKET).stat().st_mode & 0o777 == 0o600
        nursery.cancel_scope.cancel()
