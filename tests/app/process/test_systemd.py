"""What systemd does for a service, done by a few lines of our own."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
import trio.testing

from meshd.app.process.runtime import ProcessDependencies, open_dependencies
from meshd.app.process.systemd import Notifier, Service, log_unclaimed, take_activated_sockets
from meshd.errors import StartError
from meshd.net.address import Address
from meshd.net.handover import TransferableResources
from tests.support.system.http import get
from tests.support.system.programs import NO_SERVERS, PATIENCE, answering, environment, needs_linux, run_command

pytestmark = needs_linux


def unused_descriptor() -> int:
    """A number above all open descriptors of this process."""
    return max(map(int, os.listdir("/dev/fd"))) + 1  # noqa: PTH208 - the names are numbers


def given(*sockets: socket.socket, names: str = "", pid: int | None = None) -> tuple[dict[str, str], int]:
    """Sockets as systemd passes them: in a row, and told of in the environment."""
    first = unused_descriptor()
    for at, sock in enumerate(sockets):
        os.dup2(sock.fileno(), first + at)
    return {
        "LISTEN_PID": str(os.getpid() if pid is None else pid),
        "LISTEN_FDS": str(len(sockets)),
        "LISTEN_FDNAMES": names,
        "OTHER": "stays",
    }, first


def test_sockets_are_taken_by_address_and_name() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as one,
        socket.create_server(("", 0), family=socket.AF_INET6, dualstack_ipv6=True) as every,
        socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as udp,
    ):
        udp.bind(("127.0.0.1", 0))
        environ, first = given(one, every, udp, names="admin:meshd.socket:dns")
        resources = TransferableResources()
        take_activated_sockets(resources, environ, first=first)
        assert environ == {"OTHER": "stays"}, "children are not to take them"
        addresses = [
            Address("127.0.0.1", one.getsockname()[1]),
            Address("", every.getsockname()[1]),
            Address("127.0.0.1", udp.getsockname()[1]),
        ]
        assert resources.assigned == {"admin": addresses[0], "dns": addresses[2]}
        assert [bound.address for bound in resources.unclaimed] == addresses
        assert all(bound.lasting and not bound.sock.get_inheritable() for bound in resources.unclaimed)
        resources.close()


def test_sockets_for_another_process_are_left_alone() -> None:
    resources = TransferableResources()
    take_activated_sockets(resources, {})
    environ, first = given(pid=1)
    take_activated_sockets(resources, environ, first=first)
    assert not resources.unclaimed


def test_what_cannot_be_listened_at_is_told() -> None:
    ours, theirs = socket.socketpair()
    with ours, theirs, socket.socket() as silent, open(os.devnull) as file:  # noqa: PTH123 - any file will do
        for sock, message in ((ours, "only IP sockets"), (silent, "needs Accept=no")):
            environ, first = given(sock)
            with pytest.raises(StartError, match=message):
                take_activated_sockets(TransferableResources(), environ, first=first)
        first = os.dup2(file.fileno(), unused_descriptor())
        with pytest.raises(StartError, match=f"descriptor {first} is not a socket"):
            take_activated_sockets(
                TransferableResources(), {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1"}, first=first
            )
        os.close(first)


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[socket.socket]:
    """Who wants to know how the service stands."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        os.chdir(tmp_path)
        sock.bind("notify")
        sock.settimeout(PATIENCE)
        yield sock


def test_notifications(listener: socket.socket) -> None:
    environ = {"NOTIFY_SOCKET": listener.getsockname()}
    notifier = Notifier.of(environ)
    assert environ == {}
    notifier.ready()
    notifier.reloading()
    notifier.stopping()
    assert listener.recv(100) == b"READY=1"
    assert listener.recv(100).startswith(b"RELOADING=1\nMONOTONIC_USEC=")
    assert listener.recv(100) == b"STOPPING=1"
    Notifier("/nobody/there").ready()
    Notifier().ready()


def test_an_abstract_name() -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
        sock.bind(f"\0meshd-{os.getpid()}")
        Notifier(f"@meshd-{os.getpid()}").ready()
        assert sock.recv(100) == b"READY=1"


async def test_silence_is_broken_in_time(listener: socket.socket, autojump_clock: trio.testing.MockClock) -> None:
    environ = {"NOTIFY_SOCKET": listener.getsockname(), "WATCHDOG_USEC": "10000000", "WATCHDOG_PID": str(os.getpid())}
    notifier = Notifier.of(environ)
    assert environ == {}
    with trio.move_on_after(11):
        await notifier.keep_alive()
    listener.setblocking(False)
    assert [listener.recv(100) for _ in range(3)] == [b"WATCHDOG=1"] * 3
    with pytest.raises(BlockingIOError):
        listener.recv(100)
    for others in ({}, {"WATCHDOG_USEC": "1", "WATCHDOG_PID": "1"}, {"WATCHDOG_USEC": "soon"}):
        with trio.move_on_after(30):
            await Notifier.of({"NOTIFY_SOCKET": "notify", **others}).keep_alive()
    with pytest.raises(BlockingIOError):
        listener.recv(100)


async def test_a_full_socket_loses_no_report(
    listener: socket.socket, nursery: trio.Nursery, autojump_clock: trio.testing.MockClock
) -> None:
    listener.setblocking(False)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as others, contextlib.suppress(BlockingIOError):
        others.setblocking(False)
        while True:
            others.sendto(b"STATUS=others", listener.getsockname())
    notifier = Notifier.of({"NOTIFY_SOCKET": listener.getsockname(), "WATCHDOG_USEC": "10000000"})
    nursery.start_soon(notifier.keep_alive)
    await trio.sleep(1)
    notifier.ready()
    notifier.reloading()
    notifier.ready()
    await trio.sleep(1)
    message = []
    for _ in range(2):
        with contextlib.suppress(BlockingIOError):
            while True:
                message.append(listener.recv(100).partition(b"\n")[0])
        await trio.sleep(1)
    assert [each for each in message if each != b"STATUS=others"] == [b"READY=1", b"RELOADING=1", b"READY=1"]


class FakeProgram:
    """Is ready at once."""

    async def run(self, deps: ProcessDependencies) -> None:
        deps.on_ready()
        await trio.sleep(1)

    async def drain(self) -> None: ...

    def reload(self) -> None: ...


async def test_a_service_says_how_it_stands(listener: socket.socket, autojump_clock: trio.testing.MockClock) -> None:
    service = Service(FakeProgram(), {"NOTIFY_SOCKET": listener.getsockname()})
    async with open_dependencies() as deps:
        service.reload()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(service.run, deps)
            await trio.testing.wait_all_tasks_blocked()
            service.reload()
            await service.drain()
    message = [listener.recv(100).partition(b"\n")[0] for _ in range(4)]
    assert message == [b"READY=1", b"RELOADING=1", b"READY=1", b"STOPPING=1"]


def test_a_socket_that_fits_no_listener_is_told(caplog: pytest.LogCaptureFixture) -> None:
    resources = TransferableResources()
    with socket.create_server(("127.0.0.1", 0)) as admin, socket.create_server(("127.0.0.1", 0)) as other:
        environ, first = given(admin, other, names="admin:helth")
        take_activated_sockets(resources, environ, first=first)
    taken = resources.take(resources.assigned["admin"])
    assert taken is not None
    taken.close()
    resources.named = {"admin": resources.assigned["admin"], "health": Address("", 15021)}
    log_unclaimed(resources)
    resources.close()
    [warning] = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert warning.startswith(f"systemd's socket {resources.assigned['helth']} (helth) matches no listener")
    port = resources.assigned["admin"].port
    assert warning.endswith(
        f"set in its unit ListenStream= with the port of a listener ({port}) or FileDescriptorName=admin or FileDescriptorName=health"
    )


@pytest.mark.parametrize(
    ("is_gateway", "has_listener", "name", "level"),
    [
        (True, False, "meshd.socket", "INFO"),
        (True, True, "meshd.socket", "WARNING"),
        (True, False, "helth", "WARNING"),
        (False, False, "meshd.socket", "WARNING"),
    ],
)
def test_only_a_gateway_without_listeners_expects_unused_sockets(caplog, is_gateway, has_listener, name, level):
    caplog.set_level("INFO")
    resources = TransferableResources()
    with socket.create_server(("127.0.0.1", 0)) as used, socket.create_server(("127.0.0.1", 0)) as unused:
        environ, first = given(used, unused, names=f"meshd.socket:{name}")
        take_activated_sockets(resources, environ, first=first)
        address = Address(*used.getsockname())
    taken = resources.take(address)
    assert taken is not None
    taken.close()
    resources.named = {} if has_listener else {"admin": address}
    log_unclaimed(resources, is_gateway=is_gateway)
    resources.close()
    assert [each.levelname for each in caplog.records if "systemd's socket" in each.getMessage()] == [level]


UNITS = Path(__file__).parents[3] / "examples" / "systemd"


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("systemd-analyze") is None, reason="systemd is not installed")
def test_the_units_are_right_and_safe(tmp_path: Path) -> None:
    for unit in UNITS.glob("*.s[eo]*"):
        name = unit.name.replace("@", "@reviews") if "@" in unit.name else unit.name
        text = unit.read_text().replace("/usr/local/bin/meshd", sys.executable)
        (tmp_path / name).write_text(text)
    services = sorted(tmp_path.glob("*.service"))
    assert len(services) == 5
    for unit in services:
        assert "Type=notify\n" in unit.read_text()
        verify = ["systemd-analyze", "verify", "--man=no", str(unit)]
        done = run_command(verify)
        assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
        # The agent of a machine looks at the programs of all users, which only root may.
        most = {"meshd-agent.service": 30, "meshd-docker.service": 40}.get(unit.name, 15)
        judge = ["systemd-analyze", "security", "--offline=yes", f"--threshold={most}", str(unit)]
        assert subprocess.run(judge, capture_output=True, check=False).returncode == 0, f"{unit.name} is laxer"


def test_the_units_flags_are_ours() -> None:
    for unit in UNITS.glob("*.service"):
        [command] = re.findall(r"^ExecStart=/usr/local/bin/meshd (.*)$", unit.read_text(), re.MULTILINE)
        mode, *words = command.split()
        section = (UNITS.parents[1] / f"docs/reference/cli/{mode}.md").read_text()
        flags = [word for word in words if word.startswith("--")]
        assert flags
        assert all(f"`{flag}`" in section for flag in flags)
        assert all(
            f"`{name}`" in section
            for name in re.findall(r"MESHD_[A-Z]+_[A-Z_]+", unit.read_text())
            if mode.upper() in name
        )


def test_the_file_of_a_sidecar_can_name_its_service() -> None:
    """A flag has priority over a variable, and in systemd ``EnvironmentFile=`` has priority over ``Environment=``."""
    text = (UNITS / "meshd-sidecar@.service").read_text()
    assert "--service" not in text
    assert "\nEnvironment=MESHD_SIDECAR_SERVICE=%i\n" in text
    assert "\nEnvironmentFile=/etc/meshd/sidecar-%i.env\n" in text


# What stands for systemd: the socket becomes descriptor 3, and this process the service.
ACTIVATE = """
import os, sys
os.dup2(int(sys.argv[1]), 3)
os.environ |= {"LISTEN_PID": str(os.getpid()), "LISTEN_FDS": "1", "LISTEN_FDNAMES": "meshd.socket"}
os.execv(sys.executable, [sys.executable, "-m", "meshd", *sys.argv[2:]])
"""


@pytest.mark.slow
def test_connections_wait_while_the_service_restarts(tmp_path: Path, listener: socket.socket) -> None:
    with socket.create_server(("127.0.0.1", 0)) as door:
        port = door.getsockname()[1]

        def start(text: str) -> subprocess.Popen[bytes]:
            (tmp_path / "ingress.yaml").write_text(answering(port, text))
            return subprocess.Popen(
                [
                    sys.executable,
                    "-c",
                    ACTIVATE,
                    str(door.fileno()),
                    "gateway",
                    "--config",
                    "ingress.yaml",
                    *NO_SERVERS,
                ],
                pass_fds=[door.fileno()],
                env=environment(tmp_path) | {"NOTIFY_SOCKET": str(tmp_path / "notify")},
                cwd=tmp_path,
            )

        for text in ("one", "two"):
            with socket.create_connection(("127.0.0.1", port), timeout=PATIENCE) as early:
                early.sendall(b"GET / HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n")
                service = start(text)
                try:
                    assert listener.recv(100) == b"READY=1"
                    assert early.recv(1000).startswith(b"HTTP/1.1 200 ")
                    assert get(f"http://127.0.0.1:{port}/") == text
                    service.terminate()
                    assert listener.recv(100) == b"STOPPING=1"
                    assert service.wait(PATIENCE) == 0
                finally:
                    service.kill()
                    service.wait()
