"""A gateway in a memory cgroup, while the backend of one host hangs. Needs root.

Each wave of clients tries to fill the memory in another way. Another host must be served during the wave,
the first host must be back within 5 s after it, and the kernel must not kill the gateway.
``test_memory.py`` checks the same without the times.
"""

from __future__ import annotations

import argparse
import math
import os
import re
import select
import selectors
import socket
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from multiprocessing import get_context
from pathlib import Path

import attrs

from benchmarks.lab import Lab, Terms, free_port, process_seconds, resident_kib
from benchmarks.targets import meshd
from meshd.net.open_files import raise_limit
from meshd.units import MIB

GATEWAY = """
{apiVersion: networking.istio.io/v1, kind: Gateway, metadata: {name: shared},
 spec: {selector: {istio: ingressgateway}, servers: [{port: {number: 80, name: http, protocol: HTTP}, hosts: ["*"]}]}}
"""
TEAM = """---
{apiVersion: networking.istio.io/v1, kind: VirtualService, metadata: {name: NAME},
 spec: {hosts: [NAME.test], gateways: [shared], http: [{route: [{destination: {host: NAME.test}}]}]}}
---
{apiVersion: networking.istio.io/v1, kind: ServiceEntry, metadata: {name: NAME}, spec: {hosts: [NAME.test],
 resolution: STATIC, ports: [{number: PORT, name: http, protocol: HTTP}], endpoints: [{address: 127.0.0.1}]}}
"""
HEAD = b"POST /hang HTTP/1.1\r\nhost: a.test\r\n"
STREAMS = 200
"""Requests on each HTTP/2 connection."""
WAVES = {
    "requests": HEAD + b"\r\n",
    "uploads": HEAD + b"content-length: 900000\r\n\r\n" + bytes(900_000),
    "unread-responses": HEAD.replace(b"POST", b"PUT") + b"\r\n",
    "http2": b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
    + b"".join(b"\0\0\x0b\1\5%b\x83\x86\x84\1\6a.test" % (2 * each + 1).to_bytes(4) for each in range(STREAMS)),
    "large-heads": HEAD + b"cookie: " + b"x" * 50_000 + b"\r\n\r\n",
    "unfinished-heads": HEAD + b"cookie: " + b"x" * 50_000,
}
MAX_CLIENTS = 11_000
"""More than a listener accepts."""
MAX_UNREAD_RESPONSES = 1500
"""More would fill the TCP buffers of the whole machine."""
MAX_STREAMS = 22_000
LONG_POLLS = 30
PROBES = 20
MAX_RECOVERY_TIME = 5


def serve(listener: socket.socket) -> None:
    """Read everything, respond to ``GET``, and begin a large response to ``PUT``."""
    selector = selectors.DefaultSelector()
    selector.register(listener, selectors.EVENT_READ, listener)
    while True:
        for key, _ in selector.select():
            sock, data = key.data, b""
            if sock is listener:
                sock = listener.accept()[0]
                selector.register(sock, selectors.EVENT_READ, sock)
                continue
            with suppress(OSError):
                if (data := sock.recv(MIB)).startswith(b"GET "):
                    sock.sendall(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")
                elif data.startswith(b"PUT "):
                    sock.send(
                        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nffffff\r\n" + bytes(MIB // 2),
                        socket.MSG_DONTWAIT,
                    )
            if not data:
                selector.unregister(sock)
                sock.close()


def send(port: int, data: bytes, number: int = 0) -> socket.socket:
    """A new client that has sent this, unless it was refused."""
    sock = socket.socket()
    sock.settimeout(5)
    # With the large segments of loopback, the kernel would buffer whole responses.
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
    with suppress(OSError):
        sock.bind((f"127.0.1.{number % 200 + 1}", 0))
        sock.connect(("127.0.0.1", port))
        sock.sendall(data)
    return sock


@attrs.frozen
class Gateway:
    """A running gateway, with the limit of its cgroup in bytes."""

    port: int
    pid: int
    cgroup: Path
    limit: int
    log: Path

    def count_oom_kills(self) -> int:
        """The processes that the kernel has killed in the cgroup."""
        (events,) = (*self.cgroup.glob("memory.oom_control"), *self.cgroup.glob("memory.events"))
        return int(dict(line.split() for line in events.read_text().splitlines())["oom_kill"])


def wait_served(gateway: Gateway, host: bytes, timeout: float) -> float:
    """The seconds until a host responds; infinite if it does not."""
    began = time.monotonic()
    while time.monotonic() - began < timeout and not gateway.count_oom_kills():
        with send(gateway.port, b"GET / HTTP/1.1\r\nhost: %b\r\n\r\n" % host) as sock, suppress(OSError):
            if sock.recv(999).startswith(b"HTTP/1.1 200"):
                return time.monotonic() - began
        time.sleep(0.1)
    return math.inf


def run_wave(name: str, gateway: Gateway, timeout: float) -> tuple[float, float]:
    """Print the result of a wave. Returns the waits for the other host during it, and for its own host after it."""
    port, pid = gateway.port, gateway.pid
    count, polls = 3 * gateway.limit // 2 // (20_000 + len(WAVES[name])), select.poll()
    if name == "unread-responses":
        count = min(MAX_UNREAD_RESPONSES, count)
    count = min(MAX_STREAMS, 2 * count) // STREAMS if name == "http2" else min(MAX_CLIENTS, count)
    with ExitStack() as bystanders:
        with ExitStack() as clients:
            for number in range(count):
                clients.enter_context(send(port, WAVES[name], number))
                if number % max(1, count // LONG_POLLS) == 0:
                    poll = send(port, WAVES["requests"].replace(b"a.test", b"b.test"))
                    polls.register(bystanders.enter_context(poll), select.POLLIN)
            during = busy = 0.0
            for _ in range(PROBES):
                before = process_seconds(pid)
                during = max(during, wait_served(gateway, b"b.test", timeout))
                busy = max(busy, process_seconds(pid) - before)
                if during == math.inf:
                    break
                time.sleep(0.1)
            full = resident_kib(pid)
        after, lost = wait_served(gateway, b"a.test", timeout), len(polls.poll(1000))
        print(
            f"{count} {name}: {full / 1024:.0f} MiB, then {resident_kib(pid) / 1024:.0f}; the other host waits at most "
            f"{during:.1f} s ({busy:.1f} s of CPU time) and loses {lost} long polls; this host is back after {after:.1f} s"
        )
    return during, after


def count_lost_streams(gateway: Gateway) -> int:
    """Start the usual long requests of the other host, which need a tenth of the limit. Returns how many fail."""
    polls, count = select.poll(), min(MAX_CLIENTS // 2, gateway.limit // 10 // 22_000)
    with ExitStack() as clients:
        for number in range(count):
            client = send(gateway.port, WAVES["requests"].replace(b"a.test", b"b.test"), number)
            polls.register(clients.enter_context(client), select.POLLIN)
            if number % 20 == 0 and wait_served(gateway, b"b.test", MAX_RECOVERY_TIME) == math.inf:
                return count - number
        return len(polls.poll(1000))


def make_cgroup(limit: int) -> Path:
    """With cgroup version 1 it is below that of this process. Version 2 allows that only for an empty cgroup."""
    own = re.search(r"^\d+:memory:/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    cgroup = Path("/sys/fs/cgroup", f"memory/{own[1]}" if own else "", f"meshd-benchmark-{os.getpid()}")
    cgroup.mkdir()
    try:
        (cgroup / ("memory.limit_in_bytes" if own else "memory.max")).write_text(str(limit))
        # Swap would hide a lack of memory.
        for swap in cgroup.glob("memory.swappiness" if own else "memory.swap.max"):
            swap.write_text("0")
    except OSError:
        cgroup.rmdir()
        raise
    return cgroup


@contextmanager
def open_gateway(limit: int) -> Iterator[Gateway]:
    """Run a gateway in a new cgroup, and its backend and control plane outside of it."""
    raise_limit()
    with ExitStack() as stack:
        cgroup = make_cgroup(limit)
        stack.callback(cgroup.rmdir)
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=4096))
        backend = get_context("spawn").Process(target=serve, args=(listener,), daemon=True)
        backend.start()
        stack.callback(backend.join)
        stack.callback(backend.kill)
        lab = Lab(Terms(), Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="meshd-memory-"))), print)
        stack.callback(lab.close)
        team, store = TEAM.replace("PORT", str(listener.getsockname()[1])), lab.folder / "store"
        store.mkdir()
        (store / "mesh.yaml").write_text(GATEWAY + "".join(team.replace("NAME", name) for name in "ab"))
        port = free_port()
        flags = f"--store={store}", "--console=off", f"--listen=127.0.0.1:{port}"
        lab.start("control", [sys.executable, "-m", "meshd", "control", *flags], port)
        lab.wrap = lambda command: ["sh", "-c", f'echo $$ >{cgroup}/cgroup.procs && exec "$@"', "sh", *command]
        port = free_port()
        pid = lab.start("gateway", meshd("gateway", f"--port=80=127.0.0.1:{port}"), port)
        yield Gateway(port, pid, cgroup, limit, lab.folder / "gateway.log")


def main() -> None:
    """Send all waves to one gateway. The exit code is 1 if a result is bad."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.memory", description=__doc__)
    parser.add_argument("--mib", type=int, default=64, help="the limit of the cgroup")
    parser.add_argument("--waves", default=",".join((*WAVES, "requests")))
    arguments = parser.parse_args()
    with open_gateway(arguments.mib * MIB) as gateway:
        print(f"at the start: {resident_kib(gateway.pid) / 1024:.0f} MiB")
        waits = [run_wave(name, gateway, 2 * MAX_RECOVERY_TIME) for name in arguments.waves.split(",")]
        is_good = all(max(each) <= MAX_RECOVERY_TIME for each in waits)
        time.sleep(MAX_RECOVERY_TIME)
        lost = count_lost_streams(gateway)
        is_good &= not lost
        print(f"afterwards the other host loses {lost} long requests; OOM kills: {gateway.count_oom_kills()}")
        for peak in (*gateway.cgroup.glob("memory.max_usage_in_bytes"), *gateway.cgroup.glob("memory.peak")):
            print(f"peak of the cgroup: {int(peak.read_text()) // MIB} MiB")
        if not is_good:
            print(gateway.log.read_text()[-2000:])
    raise SystemExit(int(not is_good))


if __name__ == "__main__":
    main()
