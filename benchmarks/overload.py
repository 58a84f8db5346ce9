"""Goodput of a gateway that gets more new TLS clients than it can serve.

Clients arrive at a fixed rate, make a full handshake, send one request, and leave after a timeout. One more client
sends requests on an open connection. The gateway is stopped for a part of each 20 ms, like a container with a CPU
limit, because a load generator on one CPU cannot overload a whole other one threefold.
"""

from __future__ import annotations

import argparse
import os
import select
import signal
import socket
import ssl
import tempfile
import time
from collections import deque
from contextlib import suppress
from multiprocessing import Process
from pathlib import Path

from benchmarks.lab import LOAD_CPU, PROXY_CPU, Lab, Terms
from benchmarks.targets import gateways
from meshd.net.open_files import raise_limit

REQUEST = b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n"
PERIOD = 0.02
CONCURRENCY = 32
"""Clients at the same time, for measuring the capacity."""
MIN_GOODPUT = 0.7


class Clients:
    """The clients of one run."""

    def __init__(self, port: int, timeout: float) -> None:
        self._port, self._timeout = port, timeout
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname, self._context.verify_mode = False, ssl.CERT_NONE
        self._context.set_ecdh_curve("prime256v1")
        self._epoll = select.epoll()
        self._open: dict[int, ssl.SSLSocket] = {}
        self._sent: set[int] = set()
        self._deadlines: deque[tuple[float, ssl.SSLSocket]] = deque()
        self.started = self.served = 0
        self.longest_response = 0.0
        """Seconds, on the open connection."""

    def run(self, seconds: float, rate: float = 0.0) -> None:
        """Without a rate, each finished client is followed by a new one."""
        with self._epoll, self._context.wrap_socket(socket.create_connection(("127.0.0.1", self._port))) as kept:
            self._epoll.register(kept, select.EPOLLIN)
            kept.settimeout(0)
            began = sent_at = time.monotonic()
            is_answered = True
            while (now := time.monotonic()) < began + seconds:
                due = int((now - began) * rate) - self.started if rate else CONCURRENCY - len(self._open)
                for _ in range(min(due, CONCURRENCY)):
                    self._start(now)
                while self._deadlines and self._deadlines[0][0] <= now:
                    self._close(self._deadlines.popleft()[1])
                if not is_answered:
                    self.longest_response = max(self.longest_response, now - sent_at)
                elif now > sent_at + 0.2:
                    kept.send(REQUEST)
                    sent_at, is_answered = now, False
                for descriptor, _ in self._epoll.poll(0.002):
                    if descriptor in self._open:
                        self._step(self._open[descriptor])
                        continue
                    with suppress(ssl.SSLWantReadError):
                        is_answered |= kept.recv(65536).startswith(b"HTTP/1.1 200")
            for sock in list(self._open.values()):
                self._close(sock)

    def _start(self, now: float) -> None:
        sock = self._context.wrap_socket(socket.socket(), server_hostname="localhost", do_handshake_on_connect=False)
        sock.settimeout(0)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # ``SSLSocket.connect`` drops its TLS state if the connection is not open at once.
        self.started += 1
        socket.socket.connect_ex(sock, ("127.0.0.1", self._port))
        self._open[sock.fileno()] = sock
        self._deadlines.append((now + self._timeout, sock))
        self._epoll.register(sock, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)

    def _step(self, sock: ssl.SSLSocket) -> None:
        try:
            if sock.fileno() not in self._sent:
                if sock.session_reused is None:
                    sock.connect(("127.0.0.1", self._port))
                sock.do_handshake()
                sock.send(REQUEST)
                self._sent.add(sock.fileno())
            self.served += sock.recv(65536).startswith(b"HTTP/1.1 200")
        except ssl.SSLWantReadError:
            return
        except OSError:
            pass
        self._close(sock)

    def _close(self, sock: ssl.SSLSocket) -> None:
        self._open.pop(sock.fileno(), None)
        self._sent.discard(sock.fileno())
        sock.close()


def throttle(pid: int, share: float) -> None:
    """Let a process run for a share of each period."""
    os.sched_setaffinity(0, {int(PROXY_CPU)})
    while share < 1:
        os.kill(pid, signal.SIGSTOP)
        time.sleep(PERIOD * (1 - share))
        os.kill(pid, signal.SIGCONT)
        time.sleep(PERIOD * share)


def measure(name: str, port: int, arguments: argparse.Namespace) -> float:
    """Print the results of one gateway, and return its goodput as a share of its capacity."""
    for seconds in (1, arguments.seconds / 4):
        clients = Clients(port, 10)
        clients.run(seconds)
    capacity = clients.served / seconds
    clients = Clients(port, arguments.timeout)
    clients.run(arguments.seconds, arguments.load * capacity)
    load, goodput = (each / arguments.seconds / capacity for each in (clients.started, clients.served))
    print(
        f"{name}: capacity {capacity:.0f} clients/s; at {load:.1f} times as many, goodput {goodput:.0%}; "
        f"longest response on an open connection {clients.longest_response * 1000:.0f} ms"
    )
    return float(goodput)


def main() -> None:
    """Measure the gateways in turn. The exit code is 1 if meshd's goodput is too low."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.overload", description=__doc__)
    parser.add_argument("--peers", default="meshd,envoy")
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--load", type=float, default=3, help="as a multiple of the capacity")
    parser.add_argument("--timeout", type=float, default=1, help="seconds after which a client leaves")
    parser.add_argument("--cpu", type=float, default=0.25, help="the gateway's share of one CPU")
    arguments = parser.parse_args()
    raise_limit()
    os.sched_setaffinity(0, {int(LOAD_CPU)})
    goodputs = {}
    with tempfile.TemporaryDirectory(prefix="meshd-overload-") as scratch:
        lab = Lab(Terms(), Path(scratch), print)
        try:
            for name, gateway in gateways(lab, "https", *arguments.peers.split(",")).items():
                for pid in gateway.pids:
                    throttler = Process(target=throttle, args=(pid, arguments.cpu))
                    throttler.start()
                    try:
                        goodputs[name] = measure(name, gateway.ports["https"], arguments)
                    finally:
                        throttler.kill()
                        throttler.join()
                        os.kill(pid, signal.SIGCONT)
        finally:
            lab.close()
    raise SystemExit(int(goodputs.get("meshd", 1) < MIN_GOODPUT))


if __name__ == "__main__":
    main()
