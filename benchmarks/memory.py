"""A gateway in a memory cgroup, while the backend of one host hangs. Needs root.

Each wave of clients tries to fill the memory in another way. Another host must be served during the wave,
the first host must be back within 5 s after it, and the kernel must not kill the gateway.
"""

from __future__ import annotations

import argparse
import os
import re
import select
import selectors
import socket
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from multiprocessing import Process
from pathlib import Path

from benchmarks.lab import Lab, Terms, free_port, resident_kib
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
LONG_POLLS = 30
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


def wait_served(port: int, host: bytes) -> float:
    """The seconds until a host responds, at most about twice ``MAX_RECOVERY_TIME``."""
    began = time.monotonic()
    while time.monotonic() - began < 2 * MAX_RECOVERY_TIME:
        with send(port, b"GET / HTTP/1.1\r\nhost: %b\r\n\r\n" % host) as sock, suppress(OSError):
            if sock.recv(999).startswith(b"HTTP/1.1 200"):
                break
        time.sleep(0.1)
    return time.monotonic() - began


def run_wave(name: str, port: int, pid: int, limit: int) -> bool:
    """Print the result of a wave, and return whether it is good."""
    count, polls = min(MAX_CLIENTS, 3 * limit // 2 // (20_000 + len(WAVES[name]))), select.poll()
    if name == "http2":
        count = min(MAX_CLIENTS, 2 * count) // STREAMS
    with ExitStack() as bystanders:
        with ExitStack() as clients:
            for number in range(count):
                clients.enter_context(send(port, WAVES[name], number))
                if number % max(1, count // LONG_POLLS) == 0:
                    poll = send(port, WAVES["requests"].replace(b"a.test", b"b.test"))
                    polls.register(bystanders.enter_context(poll), select.POLLIN)
            time.sleep(2)
            during, full = wait_served(port, b"b.test"), resident_kib(pid)
        after, lost = wait_served(port, b"a.test"), len(polls.poll(1000))
        print(
            f"{count} {name}: {full / 1024:.0f} MiB, then {resident_kib(pid) / 1024:.0f}; the other host responds after "
            f"{during:.1f} s and loses {lost} long polls; this host is back after {after:.1f} s"
        )
    return max(during, after) <= MAX_RECOVERY_TIME


def make_cgroup(limit: int) -> Path:
    """With cgroup version 1 it is below that of this process. Version 2 allows that only for an empty cgroup."""
    own = re.search(r"^\d+:memory:/(.*)", Path("/proc/self/cgroup").read_text(), re.MULTILINE)
    cgroup = Path("/sys/fs/cgroup", f"memory/{own[1]}" if own else "", f"meshd-benchmark-{os.getpid()}")
    cgroup.mkdir()
    (cgroup / ("memory.limit_in_bytes" if own else "memory.max")).write_text(str(limit))
    return cgroup


def main() -> None:
    """Send all waves to one gateway. The exit code is 1 if a result is bad."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.memory", description=__doc__)
    parser.add_argument("--mib", type=int, default=64, help="the limit of the cgroup")
    parser.add_argument("--waves", default=",".join((*WAVES, "requests")))
    arguments = parser.parse_args()
    raise_limit()
    listener, port, limit = socket.create_server(("127.0.0.1", 0), backlog=4096), free_port(), arguments.mib * MIB
    Process(target=serve, args=(listener,), daemon=True).start()
    team = TEAM.replace("PORT", str(listener.getsockname()[1]))
    with tempfile.TemporaryDirectory(prefix="meshd-memory-") as scratch:
        lab, cgroup, config = Lab(Terms(), Path(scratch), print), make_cgroup(limit), Path(scratch, "store/mesh.yaml")
        config.parent.mkdir()
        config.write_text(GATEWAY + "".join(team.replace("NAME", name) for name in "ab"))
        try:
            control = free_port()
            flags = f"--store={config.parent}", "--console=off", f"--listen=127.0.0.1:{control}"
            lab.start("control", [sys.executable, "-m", "meshd", "control", *flags], control)
            lab.wrap = lambda command: ["sh", "-c", f'echo $$ >{cgroup}/cgroup.procs && exec "$@"', "sh", *command]
            pid = lab.start("gateway", meshd("gateway", f"--port=80=127.0.0.1:{port}"), port)
            print(f"at the start: {resident_kib(pid) / 1024:.0f} MiB")
            is_good = all(run_wave(name, port, pid, limit) for name in arguments.waves.split(","))
            for peak in (*cgroup.glob("memory.max_usage_in_bytes"), *cgroup.glob("memory.peak")):
                print(f"peak of the cgroup: {int(peak.read_text()) // MIB} MiB")
            if not is_good:
                print((lab.folder / "gateway.log").read_text()[-2000:])
        finally:
            lab.close()
            cgroup.rmdir()
    raise SystemExit(int(not is_good))


if __name__ == "__main__":
    main()
