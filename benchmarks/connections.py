"""200 clients that open a connection, send one request and disconnect, again and again.

With TLS, all gateways use the same certificate (P-256), TLS 1.3, the key exchange P-256 and the same cipher. Envoy
contains BoringSSL. nginx uses the machine's OpenSSL, as meshd does, so it shows what that library allows.

- *Resumed*: wrk sends the ticket of its previous connection, and all gateways accept it. wrk cannot choose the key
  exchange, so each gateway asks it for a second ClientHello with P-256.
- *In full*: wrk and h2load always resume, so this module is the client. It offers only P-256.
"""

from __future__ import annotations

import os
import selectors
import socket
import ssl
import time
from collections.abc import Generator
from functools import partial
from urllib.parse import urlsplit

from benchmarks.figures import Figure, Goal, Sample, ratio, table
from benchmarks.lab import LOAD_CPU, PATIENCE, Lab, cpu_seconds
from benchmarks.load import TYPICAL_HEADERS, Door, wrk
from benchmarks.targets import gateways

CLIENTS = 200
STRETCH = 4
"""Runs are longer than elsewhere, because no connection is open at their beginning."""
OVER_ENVOY = Goal(0.5, 0.8)


def cost(lab: Lab) -> list[Figure]:
    """Connections per CPU second, over Envoy's; without TLS, with resumed sessions, and with full handshakes."""
    running = gateways(lab, "https", "meshd", "envoy", "nginx")
    del running["direct"]
    figures = []
    for kind, scheme, load in (
        ("HTTP", "http", wrk),
        ("TLS resumed", "https", wrk),
        ("TLS in full", "https", full_handshakes),
    ):
        # The clients verify no certificates, but they need a name for TLS.
        doors = {
            peer: Door(f"{scheme}://localhost:{each.ports[scheme]}/", each.pids, headers=("Connection: close",))
            for peer, each in running.items()
        }
        samples = lab.interleaved(doors, partial(load, connections=CLIENTS, seconds=STRETCH * lab.terms.seconds))
        what = f"{CLIENTS} clients that connect for each request, {kind}"
        lab.say(table(what, samples))
        share = ratio(samples, "meshd", "envoy")
        if share is not None:
            figures.append(Figure(what, share, "of envoy's", OVER_ENVOY))
    return figures


def full_handshakes(door: Door, *, connections: int, seconds: int) -> Sample:
    """Clients without a session, in groups of ``connections``, on the processor for load."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ecdh_curve("prime256v1")
    processors = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {int(LOAD_CPU)})
    responses: list[tuple[float, bytes]] = []
    before, began = cpu_seconds(*door.pids), time.monotonic()
    try:
        while time.monotonic() - began < seconds:
            _run_together([_call(door, context, responses) for _ in range(connections)])
    finally:
        os.sched_setaffinity(0, processors)
    responses.sort()
    return Sample(
        done=len(responses),
        seconds=time.monotonic() - began,
        cpu=cpu_seconds(*door.pids) - before,
        p50_ms=1000 * responses[len(responses) // 2][0],
        p99_ms=1000 * responses[int(len(responses) * 0.99)][0],
        errors=sum(not each.startswith(b"HTTP/1.1 200 ") for _, each in responses),
    )


Call = Generator[socket.socket, None, None]
"""One connection. It yields its socket whenever it must wait for data."""


def _call(door: Door, context: ssl.SSLContext, responses: list[tuple[float, bytes]]) -> Call:
    url, began = urlsplit(door.url), time.monotonic()
    lines = (f"GET {url.path} HTTP/1.1", f"Host: {url.netloc}", *TYPICAL_HEADERS, *door.headers, "", "")
    plain = socket.create_connection(("127.0.0.1", url.port or 443), timeout=PATIENCE)
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    plain.settimeout(0)
    with context.wrap_socket(plain, server_hostname=url.hostname, do_handshake_on_connect=False) as sock:
        request, response = "\r\n".join(lines).encode(), b""
        while True:
            try:
                if request:
                    sock.do_handshake()
                    request = request[sock.send(request) :]
                elif data := sock.recv(65536):
                    response += data
                else:
                    break
            except ssl.SSLWantReadError:
                yield sock
    responses.append((time.monotonic() - began, response))


def _run_together(calls: list[Call]) -> None:
    with selectors.DefaultSelector() as selector:
        for call in calls:
            if (sock := next(call, None)) is not None:
                selector.register(sock, selectors.EVENT_READ, call)
        while selector.get_map():
            ready = selector.select(PATIENCE)
            if not ready:
                raise SystemExit("the gateway has not answered; is the machine busy?")
            for key, _ in ready:
                if next(key.data, None) is None:
                    selector.unregister(key.fd)
