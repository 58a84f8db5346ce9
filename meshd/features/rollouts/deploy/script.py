"""The script that runs in the network of a container, to send probes or to wait for its last requests.

The image may have another release than the command. So the command passes this file as text, and it imports nothing of meshd.
"""

# ruff: noqa: TID251 - a script without Trio

from __future__ import annotations

import itertools
import json
import random
import select
import socket
import ssl
import sys
import threading
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException
from typing import Any
from urllib.parse import urljoin, urlsplit, urlunsplit

ADMIN_PORT = 15000
DRAIN_INTERVAL = 0.2
PROBE_TIMEOUT = 15.0
"""Longer than the 10 seconds after which a Rollout counts a request as failed."""
MAX_PARALLEL_PROBES = 32
MAX_SILENCE = 60.0
"""Seconds without a line of input after which the command counts as disconnected."""
CHUNK_SIZE = 65536
REDIRECTS = (301, 302, 303, 307, 308)
MIN_SAME_REDIRECTS = 30
"""Among so many responses, the new version has probably sent one."""


def count_active(port: int) -> int:
    """Return the number of calls that the application is handling."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=PROBE_TIMEOUT)) as connection:
        connection.request("GET", "/clusters")
        lines = connection.getresponse().read().decode().splitlines()
    inbound = [line for line in lines if line.lower().startswith("inbound") and "::rq_active::" in line]
    return sum(int(line.rpartition("::")[2]) for line in inbound)


def drain(seconds: float, port: int = ADMIN_PORT) -> int:
    """Wait until the application is idle. Return the number of calls that remain."""
    deadline = time.monotonic() + seconds
    while (active := count_active(port)) and time.monotonic() < deadline:
        time.sleep(DRAIN_INTERVAL)
    return active


def connect(probe: dict[str, Any]) -> socket.socket:
    """Use HTTPS if the gateway has a certificate for the host, because HTTP then only redirects."""
    if probe["tls_port"]:
        # The peer is the gateway in this network, and its certificate may be a private one.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        with suppress(OSError):
            sock = socket.create_connection((probe["address"], probe["tls_port"]), PROBE_TIMEOUT)
            return context.wrap_socket(sock, server_hostname=probe["host"])
    return socket.create_connection((probe["address"], probe["port"]), PROBE_TIMEOUT)


def path_within_site(probe: dict[str, Any], location: str) -> str:
    """Return the path and the query of a redirect; "" if it leads to another host."""
    with suppress(ValueError):
        target = urlsplit(urljoin(f"http://{probe['host']}{probe['path']}", location))
        if target.hostname == probe["host"].partition(":")[0].lower():
            return urlunsplit(("", "", target.path or "/", target.query, ""))
    return ""


class Redirect:
    """Where a path leads. Only a page to which both versions redirect can judge both."""

    def __init__(self) -> None:
        self._targets: set[str] = set()
        self._responses = 0

    def follow(self, target: str) -> str:
        """Note the target of a response, "" for none. Return it if all responses so far had the same."""
        if len(self._targets) < 2:
            self._targets.add(target)
        self._responses += 1
        return target if len(self._targets) == 1 and self._responses >= MIN_SAME_REDIRECTS else ""


def fetch(probe: dict[str, Any], redirect: Redirect | None = None) -> str:
    """Send one request, and return its status or error. With ``redirect``, a second one may follow it."""
    agent = "meshd-probe"
    if probe["visitors"] > 1:
        agent += f"/{random.randrange(probe['visitors'])}"
    try:
        with closing(HTTPConnection(probe["address"])) as connection:
            connection.sock = connect(probe)
            headers = {"Host": probe["host"], "User-Agent": agent, "Meshd-Probe": "1"}
            connection.request("GET", probe["path"], headers=headers)
            response = connection.getresponse()
            while response.read(CHUNK_SIZE):
                pass
    except (OSError, HTTPException) as error:
        return str(error)
    location = response.getheader("location", "") if response.status in REDIRECTS else ""
    if redirect is not None and (path := redirect.follow(location and path_within_site(probe, location))):
        return fetch({**probe, "path": path})
    return str(response.status)


def send_probes(probes: list[dict[str, Any]], rate: float) -> None:
    """Send requests until the input ends. Answer each line with the last result of each path that never succeeded."""
    slots = threading.Semaphore(MAX_PARALLEL_PROBES)
    results: dict[str, str] = {}
    working: set[str] = set()

    redirects = {probe["host"] + probe["path"]: Redirect() for probe in probes}

    def send(probe: dict[str, Any]) -> None:
        url = probe["host"] + probe["path"]
        result = results[url] = fetch(probe, redirects[url])
        if result.startswith("2"):
            working.add(url)
        slots.release()

    def send_all() -> None:
        for probe in itertools.cycle(probes):
            slots.acquire()
            threading.Thread(target=send, args=(probe,), daemon=True).start()
            time.sleep(1 / rate)

    threading.Thread(target=send_all, daemon=True).start()
    while select.select([sys.stdin], [], [], MAX_SILENCE)[0] and sys.stdin.readline():
        failing = {url: result for url, result in results.copy().items() if url not in working}
        print(json.dumps(failing), flush=True)


if __name__ == "__main__":
    if sys.argv[1] == "drain":
        print(drain(float(sys.argv[2])))
    else:
        send_probes(json.loads(sys.argv[2]), float(sys.argv[3]))
