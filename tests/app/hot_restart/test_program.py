"""What a process and its successor do for each other, with programs of a few lines."""

from __future__ import annotations

import os
import socket
from collections.abc import Awaitable, Callable
from pathlib import Path

import attrs
import pytest
import trio

from meshd.app.hot_restart import program as hot_restart_program
from meshd.app.hot_restart import takeover as hot_restart_takeover
from meshd.app.hot_restart.program import RestartableProgram, handover_socket_directory
from meshd.app.hot_restart.protocol import (
    MAX_SOCKET_PATH_LENGTH,
    PROTOCOL,
    Greeting,
    HandedOverResources,
    ProcessIdentity,
    connect_running_processes,
    create_handover_socket,
)
from meshd.app.process.runtime import ProcessDependencies, listen, open_dependencies
from meshd.app.settings import ListenAddress
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.handover import Channel
from tests.support.system.programs import PATIENCE, eventually, needs_linux

WHO = ProcessIdentity("gateway", "default", "door")


@attrs.define(eq=False)
class Host:
    """A program that greets whoever connects by its name."""

    name: str
    ready: trio.Event = attrs.field(factory=trio.Event)
    """When it may say that it is ready."""
    address: Address | None = None
    calls: list[str] = attrs.field(factory=list)
    has_long_request: bool = False

    async def run(self, deps: ProcessDependencies) -> None:
        listener = listen(deps, ListenAddress(Address("127.0.0.1", 0), explicit=True), "door")
        assert listener is not None
        self.address = listener.address
        self.calls.append("listening")
        async with trio.open_nursery() as nursery:

            async def tell() -> None:
                await self.ready.wait()
                deps.on_ready()

            nursery.start_soon(tell)
            try:
                while True:
                    connection = await listener.accept()
                    await connection.send(self.name.encode())
                    connection.close()
            except trio.ClosedResourceError:
                await trio.sleep_forever()
            finally:
                listener.close()

    async def drain(self) -> None:
        self.calls.append("drain")

    async def hand_over(self, *, renamed: bool = False) -> None:
        self.calls.append("hand over to another name" if renamed else "hand over")
        if self.has_long_request:
            await trio.sleep_forever()

    def reload(self) -> None:
        self.calls.append("reload")


async def greet(address: Address | None) -> str:
    assert address is not None
    with trio.fail_after(30):
        stream = await trio.open_tcp_stream(address.host, address.port)
        async with stream:
            return bytes(await stream.receive_some()).decode()


@pytest.fixture
def environ(tmp_path: Path) -> dict[str, str]:
    return {"MESHD_RUNTIME_DIR": str(tmp_path / "run")}


Start = Callable[..., Awaitable[tuple[Host, trio.Event]]]


@pytest.fixture
async def start(nursery: trio.Nursery, environ: dict[str, str]) -> Start:
    """Start a host as if in a process of its own."""

    async def start(
        name: str, *, takeover: bool = False, ready: bool = True, who: ProcessIdentity = WHO
    ) -> tuple[Host, trio.Event]:
        host, ended = Host(name), trio.Event()
        if ready:
            host.ready.set()

        async def process() -> None:
            async with open_dependencies() as deps:
                program = RestartableProgram(host, who, takeover=takeover, former=WHO, environ=environ)
                await program.run(deps)
            ended.set()

        nursery.start_soon(process)
        await eventually(lambda: host.address)
        return host, ended

    return start


async def test_the_old_one_serves_until_the_new_one_can(start: Start) -> None:
    old, ended = await start("old")
    assert await greet(old.address) == "old"
    new, _ = await start("new", takeover=True, ready=False)
    assert new.address == old.address
    assert [await greet(old.address) for _ in range(5)] == ["old"] * 5
    new.ready.set()
    await ended.wait()
    assert old.calls == ["listening", "hand over"]
    assert [await greet(old.address) for _ in range(5)] == ["new"] * 5


async def test_a_successor_with_a_new_name(start: Start) -> None:
    """The old process unregisters, because its successor has a registration of its own."""
    old, ended = await start("old")
    new, _ = await start("new", takeover=True, who=ProcessIdentity("gateway", "default", "door-v1"))
    await ended.wait()
    assert old.calls == ["listening", "hand over to another name"]
    assert await greet(old.address) == "new"
    assert new.address == old.address


@needs_linux
async def test_systemd_hears_who_the_service_is_now(start: Start, environ: dict[str, str], tmp_path: Path) -> None:
    """Before the old process goes, or its end would be the service's."""
    await start("old")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        systemd.settimeout(PATIENCE)
        environ["NOTIFY_SOCKET"] = str(tmp_path / "notify")
        await start("new", takeover=True)
        message = [await trio.to_thread.run_sync(systemd.recv, 100) for _ in range(2)]
    assert message == [f"MAINPID={os.getpid()}".encode(), b"READY=1"]


async def test_a_process_that_still_drains_does_not_prevent_the_next_takeover(start, environ):
    first, _ = await start("first")
    first.has_long_request = True
    _, ended = await start("second", takeover=True)
    await eventually(lambda: len(list(handover_socket_directory(environ).glob("*.sock"))) == 2)
    await start("third", takeover=True)
    await ended.wait()
    assert await greet(first.address) == "third"


async def test_a_successor_that_ends_before_its_time(start: Start, environ: dict[str, str]) -> None:
    old, _ = await start("old")
    async with open_dependencies() as deps, trio.open_nursery() as nursery:
        host = Host("new")
        nursery.start_soon(RestartableProgram(host, WHO, takeover=True, environ=environ).run, deps)
        await eventually(lambda: host.address)
        with pytest.raises(StartError, match="another process is already taking over from"):
            await hot_restart_takeover.find(handover_socket_directory(environ), WHO)
        nursery.cancel_scope.cancel()
    assert await greet(old.address) == "old"
    new, _ = await start("new", takeover=True)
    assert new.address == old.address


async def test_a_place_deep_in_a_tree(tmp_path: Path) -> None:
    directory = tmp_path / ("x" * MAX_SOCKET_PATH_LENGTH) / "takeover"
    path, sock = create_handover_socket(directory)
    (found,) = connect_running_processes(directory)
    found.close()
    sock.close()
    assert connect_running_processes(directory) == []
    assert not path.exists(), "nobody is there any more"


async def greeted(directory: Path, greeting: Greeting) -> None:
    """Somebody else's process, as far as it goes."""
    _, sock = create_handover_socket(directory)
    visitor, _ = await trio.to_thread.run_sync(sock.accept)
    channel = Channel(visitor)
    await channel.send(greeting.write())
    await channel.receive()
    channel.close()
    sock.close()


@pytest.mark.parametrize(
    ("protocol", "successor", "message"),
    [(PROTOCOL + 1, False, r"process 7 is meshd 9\.9, which cannot hand over to"), (PROTOCOL, True, "already")],
)
async def test_who_cannot_hand_over_is_told_of(tmp_path: Path, protocol: int, successor: bool, message: str) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(greeted, tmp_path / "t", Greeting(WHO, protocol, "9.9", 7, successor))
        await eventually(lambda: list((tmp_path / "t").glob("*.sock")))
        with pytest.raises(StartError, match=message):
            await hot_restart_takeover.find(tmp_path / "t", WHO)


async def test_a_process_that_gives_nothing(tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        nursery.start_soon(greeted, tmp_path / "t", Greeting(WHO, PROTOCOL, "9.9", 7))
        await eventually(lambda: list((tmp_path / "t").glob("*.sock")))
        found = await hot_restart_takeover.find(tmp_path / "t", WHO)
        assert found is not None
        async with open_dependencies() as deps:
            with pytest.raises(StartError, match="process 7 did not hand over"):
                await found.take(deps.resources)
        found.channel.close()


async def test_a_place_that_cannot_be_had(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    (tmp_path / "file").write_text("")
    async with open_dependencies() as deps:
        await hot_restart_program.Handover(WHO, deps.resources).run(tmp_path / "file")
    assert "hot restart (--takeover) is not available for this process" in caplog.text


def test_words_keep_their_meaning() -> None:
    greeting = Greeting(WHO, 3, "1.0", 42, successor=True)
    assert Greeting.read(greeting.write()) == greeting
    belongings = HandedOverResources({"admin": Address("::1", 80), "port 80=": Address("", 8080)}, ("/a/lock",))
    assert HandedOverResources.read(belongings.write()) == belongings


async def test_another_user_gets_no_sockets(start: Start, tmp_path: Path, monkeypatch) -> None:
    await start("old")
    await eventually(lambda: list(tmp_path.rglob("*.sock")))
    (path,) = await trio.Path(tmp_path).rglob("*.sock")
    assert (await path.stat()).st_mode & 0o777 == 0o600
    monkeypatch.setattr("meshd.net.handover.Channel.peer_user", 54321)
    monkeypatch.chdir(path.parent)
    async with await trio.open_unix_socket(path.name) as stream:
        assert await stream.receive_some() == b""
