"""``python -m benchmarks.tunnels [SSHD]``: a service 30 ms away, through a tunnel and through ``ssh -R``.

Two network namespaces are connected by TUN devices, between which this process delays each packet. So TCP has its real
handshakes and windows. It needs root, curl and OpenSSH.
"""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import struct
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from queue import SimpleQueue
from statistics import median

from tests.support.system.machines import NetworkMachine
from tests.support.system.namespaces import Namespace, alone_with, make, unmake
from tests.support.system.programs import output_of

ROUND_TRIP = 0.03
MEGABYTES = 200
ROUNDS = 5
SERVER, HOME = "198.51.100.1", "198.51.100.2"
SSH_USER = 54321
MTU = 65000
"""Large packets keep the cost of the delay low."""
TUNSETIFF, IFF_TUN_NO_PI = 0x400454CA, 0x1001
CURL = "curl -sSf --proxy 127.0.0.1:15001"
NO_SERVERS = "--admin off --health off --stats off --access-log off"


def open_tun(namespace: Namespace, address: str) -> int:
    """The other end of a new interface of a namespace."""
    with alone_with():
        tun = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(tun, TUNSETIFF, struct.pack("16sH22x", b"far", IFF_TUN_NO_PI))
        output_of(["ip", "link", "set", "far", "netns", namespace.name])
    namespace.run("ip", "addr", "add", f"{address}/24", "dev", "far")
    namespace.run("ip", "link", "set", "far", "up", "mtu", str(MTU), "txqueuelen", "10000")
    return tun


def delay_packets(source: int, sink: int) -> None:
    """Forward one direction in the background."""
    packets: SimpleQueue[tuple[float, bytes]] = SimpleQueue()

    def receive() -> None:
        with suppress(OSError):
            while packet := os.read(source, MTU):
                packets.put((time.monotonic() + ROUND_TRIP / 2, packet))

    def send() -> None:
        with suppress(OSError):
            while True:
                arrival, packet = packets.get()
                if (wait := arrival - time.monotonic()) > 0:
                    time.sleep(wait)
                os.write(sink, packet)

    for function in (receive, send):
        threading.Thread(target=function, daemon=True).start()


def start_ssh(server: NetworkMachine, home: NetworkMachine, sshd: str, keys: Path) -> None:
    """The server's port 16006 leads to that of the home machine.

    sshd runs as a user that exists only in its own mount namespace, so the machine needs no account for it.
    """
    (keys / "passwd").write_text(f"benchmark:x:{SSH_USER}:{SSH_USER}::{keys}:/bin/false\n")
    server.run(f"ssh-keygen -q -N '' -t ed25519 -f {keys}/key && cp {keys}/key {home.home}")
    server.run(f"chown -R {SSH_USER} {keys}")
    settings = (
        f"AuthorizedKeysFile={keys}/key.pub StrictModes=no GatewayPorts=yes PidFile=none PasswordAuthentication=no"
    )
    options = " ".join(f"-o {each}" for each in (*settings.split(), f"ListenAddress={SERVER}:2222"))
    become = f"setpriv --reuid {SSH_USER} --regid {SSH_USER} --clear-groups"
    command = f"mount --bind {keys}/passwd /etc/passwd && exec {become} {sshd} -De -f /dev/null -h {keys}/key {options}"
    server.start(f"exec unshare --mount --propagation private sh -c '{command}'")
    server.run("ss -tln | grep -q :2222")
    client = "-F /dev/null -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -c aes128-gcm@openssh.com"
    home.start(f"exec ssh -N -i key -p 2222 {client} -R 16006:127.0.0.1:16006 benchmark@{SERVER}")


def start_mesh(server: NetworkMachine, home: NetworkMachine) -> None:
    """One application is the service ``tunnel``, and with another sidecar the service ``ssh``."""
    (server.home / "store").mkdir()
    server.start("exec meshd control --store store")
    server.run("test -e run/control.json")
    server.start(f"exec meshd gateway --tunnels 15009 {NO_SERVERS}")
    server.start(f"exec meshd sidecar --service client {NO_SERVERS}")
    with (home.home / "large").open("wb") as file:
        file.truncate(MEGABYTES * 1_000_000)
    (home.home / "small").touch()
    home.start("exec python -m http.server --protocol HTTP/1.1 --bind 127.0.0.1 8080")
    for service, flags in (("tunnel", "--tunnel"), ("ssh", f"--port-offset 1000 --advertise {SERVER}:16006")):
        token = json.loads(server.output(f"meshd token create --service-account {service} -o json"))
        access = f"--control https://{SERVER}:15012 --ca-hash {token['ca_hash']} --token {token['token']}"
        home.start(f"exec meshd sidecar --upstream :8080 --service {service} {access} {flags} {NO_SERVERS}")
        server.run(f"{CURL} http://{service}/small")


def measure(server: NetworkMachine, path: str, rounds: int) -> dict[str, list[float]]:
    """The seconds of requests on each way. The server's sidecar keeps its connections open."""
    times: dict[str, list[float]] = {"tunnel": [], "ssh": []}
    for _ in range(rounds):
        for way, found in times.items():
            found.append(float(server.output(f"{CURL} -o /dev/null -w '%{{time_total}}' http://{way}/{path}")))
    return times


def main(sshd: str) -> None:
    """Print the figures. Each round measures both ways."""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        keys = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        machines, tuns = [], []
        for name, address in (("server", SERVER), ("home", HOME)):
            namespace = make()
            stack.callback(unmake, namespace)
            tuns.append(open_tun(namespace, address))
            machines.append(NetworkMachine(namespace, directory / name))
            stack.callback(machines[-1].end_programs)
        delay_packets(*tuns)
        delay_packets(*reversed(tuns))
        server, home = machines
        start_ssh(server, home, sshd, keys)
        start_mesh(server, home)
        for way, times in measure(server, "small", 10 * ROUNDS).items():
            print(f"{way}: a request takes at least {min(times) * 1000:.1f} ms, median {median(times) * 1000:.1f} ms")
        for way, times in measure(server, "large", ROUNDS).items():
            print(f"{way}: a download of {MEGABYTES} MB has {MEGABYTES / median(times):.1f} MB/s")


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) > 1 else shutil.which("sshd") or "/usr/sbin/sshd")
