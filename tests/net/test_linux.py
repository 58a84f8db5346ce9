"""A peer whose machine has gone without a word, as the kernel sees it."""

from __future__ import annotations

import os
import socket
import struct
import sys
from pathlib import Path

import pytest

from meshd.net.address import Address
from meshd.net.keepalive import has_timed_out
from meshd.net.linux import (
    MAX_RETRANSMISSIONS,
    default_route_interface,
    is_local_directory,
    is_unacknowledged,
    may_bind,
    original_destination,
    parse_sockaddr,
)
from tests.support.system.namespaces import PATH, reason_against
from tests.support.system.programs import PATIENCE, needs_linux, run_command

WHY_NOT = reason_against()

TALK = """
import socket, subprocess, sys, time
from meshd.net.linux import is_unacknowledged
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
    client.send(b"heard")
    time.sleep(0.1)
    print(is_unacknowledged(client))
    subprocess.run(["iptables", "-A", "INPUT", "-p", "tcp", "-j", "DROP"], check=True)
    began = time.monotonic()
    client.send(b"lost")
    while not is_unacknowledged(client):
        time.sleep(0.1)
    print(time.monotonic() - began > 10)
"""


def test_whoever_is_there_is_not_forsaken() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        assert not is_unacknowledged(client)
        client.send(b"unread, and acknowledged")
        assert not is_unacknowledged(client)
    assert not is_unacknowledged(client), "it is closed"


@needs_linux
@pytest.mark.parametrize(
    ("probes", "backoff", "unacknowledged", "found"),
    [
        (0, MAX_RETRANSMISSIONS, 1, True),
        (0, 3, 1, False),
        (1, 9, 0, False),
        (MAX_RETRANSMISSIONS, MAX_RETRANSMISSIONS, 0, True),
    ],
)
def test_what_counts(probes: int, backoff: int, unacknowledged: int, found: bool) -> None:
    class Told(socket.socket):
        def getsockopt(self, *_: int) -> bytes:  # type: ignore[override]
            return bytes([1, 0, 0, probes, backoff, 0, 0, 0]) + bytes(16) + unacknowledged.to_bytes(4, sys.byteorder)

    with Told() as sock:
        assert is_unacknowledged(sock) is found


@pytest.mark.slow
@pytest.mark.skipif(bool(WHY_NOT), reason=WHY_NOT)
def test_a_machine_that_is_gone() -> None:
    done = run_command(
        ["unshare", "--net", sys.executable, "-c", TALK], timeout=PATIENCE, env={**os.environ, "PATH": PATH}
    )
    assert done.stdout.split() == ["False", "True"], done.stderr


# By which address others find this machine.


HEAD = "Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask\t\tMTU\tWindow\tIRTT\n"


def row(interface: str, destination: str, metric: int, mask: str) -> str:
    return f"{interface}\t{destination}\t00000000\t0001\t0\t0\t{metric}\t{mask}\t0\t0\t0\n"


def test_the_interface_that_leads_to_others() -> None:
    bridge = row("docker0", "000011AC", 0, "0000FFFF")
    wires = row("wlan0", "00000000", 600, "00000000") + row("eth0", "00000000", 100, "00000000")
    assert default_route_interface(HEAD + bridge + wires) == "eth0"
    assert default_route_interface(HEAD + bridge) == ""
    assert default_route_interface("") == ""


# Where a connection was going, as the kernel writes it. That it does is tested in network namespaces.


IPV4 = struct.pack("=H", socket.AF_INET) + struct.pack("!H", 9080) + bytes([10, 1, 2, 3]) + bytes(8)
IPV6 = (
    struct.pack("=H", socket.AF_INET6)
    + struct.pack("!HI", 443, 0)
    + socket.inet_pton(socket.AF_INET6, "fd00::1")
    + bytes(4)
)


def test_both_families_are_read() -> None:
    assert parse_sockaddr(IPV4) == Address("10.1.2.3", 9080)
    assert parse_sockaddr(IPV6) == Address("fd00::1", 443)


@pytest.mark.parametrize("raw", [b"", IPV4[:8], IPV6[:20], b"\xff\xff" + IPV4[2:]])
def test_what_is_no_address_is_none(raw: bytes) -> None:
    assert parse_sockaddr(raw) is None


class Tracked(socket.socket):
    """A socket whose original destination is known."""

    answer = b""

    def getsockopt(self, *arguments: int) -> bytes:  # type: ignore[override]
        assert arguments[1] == 80
        return self.answer


@needs_linux
def test_a_client_that_was_coming_here_was_not_captured() -> None:
    with Tracked() as sock:
        sock.answer = IPV4
        assert original_destination(sock, Address("127.0.0.1", 15001)) == Address("10.1.2.3", 9080)
        assert original_destination(sock, Address("10.1.2.3", 9080)) is None


def test_where_nothing_tracks_connections_nobody_knows() -> None:
    with socket.socket() as sock:
        assert original_destination(sock, Address("127.0.0.1", 1)) is None


def test_a_directory_is_local_unless_it_is_on_or_above_a_network_file_system(tmp_path: Path) -> None:
    mounts = tmp_path / "mounts"
    assert not is_local_directory(tmp_path, mounts)
    mounts.write_text(
        "/dev/a / ext4 rw 0 0\nhost:/ /no\\040such/shared nfs4 rw 0 0\ntmpfs /no\\040such/shared/own tmpfs rw 0 0\n"
    )
    names = ("/no such", "/no such/shared/config", "/no such/shared/own", "/no such/other")
    assert [is_local_directory(Path(each), mounts) for each in names] == [False, False, True, True]
    mounts.write_text(
        f"/dev/a / ext4 rw 0 0\n/dev/a {mounts} ext4 rw 0 0\n/run/host_mark/Users /no/mac fakeowner rw 0 0\n"
    )
    assert not is_local_directory(tmp_path, mounts)
    assert not is_local_directory(Path("/no/mac"), mounts)


def test_a_short_tcp_info_counts_as_unknown() -> None:
    class EmulatedSocket:
        def getsockopt(self, *_arguments):
            return b"\x01\x00\x09\x09"

    assert not is_unacknowledged(EmulatedSocket())  # type: ignore[arg-type]
    assert not has_timed_out(EmulatedSocket())  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("first", "capabilities", "expected"),
    [("1024", "0000000000000000", False), ("1024", "0000000000000400", True), ("0", "0", True), ("", "", True)],
)
def test_the_permission_for_low_ports(tmp_path, first, capabilities, expected):
    for name, text in (
        ("sys/net/ipv4/ip_unprivileged_port_start", first),
        ("self/status", f"Name:\ta\nCapEff:\t{capabilities}"),
    ):
        (tmp_path / name).parent.mkdir(parents=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert may_bind(80, tmp_path) == expected
