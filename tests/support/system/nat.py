"""A public server, and a home machine behind a router with real NAT that drops all inbound connections."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import attrs
import pytest

from tests.support.system.machines import NetworkMachine
from tests.support.system.namespaces import Namespace, connect, make, reason_against, unmake
from tests.support.system.paths import ROOT

SERVER = "198.51.100.1"
ROUTER = "198.51.100.2"
HOME = "192.168.1.10"
TUNNEL_PORT = 15009
GATEWAY = f"meshd gateway --tunnels {TUNNEL_PORT} --access-log off"
SIDECAR = "meshd sidecar --tunnel --upstream :8080 --service site --access-log off"
SITE = f"python {ROOT}/tests/proxy/tunnels/home_site.py"


@attrs.frozen
class HomeNetwork:
    """The server runs a control plane. Only its ports 15012, 15009 and 443 are open."""

    server: NetworkMachine
    home: NetworkMachine
    router: Namespace

    def join(self, account: str) -> None:
        token = json.loads(self.server.output(f"meshd token create --service-account {account} -o json"))
        self.home.run(f"meshd join https://{SERVER}:15012#{token['ca_hash']} {token['token']}")

    def change_public_address(self, address: str) -> None:
        """As when the provider assigns another one. Packets of the old connections are lost."""
        self.router.run("ip", "addr", "flush", "dev", "mesh0")
        self.router.run("ip", "addr", "add", f"{address}/24", "dev", "mesh0")
        self.router.run("iptables", "-I", "FORWARD", "-m", "conntrack", "--ctrepldst", ROUTER, "-j", "DROP")


@contextmanager
def open_home_network(directory: Path) -> Iterator[HomeNetwork]:
    with ExitStack() as stack:
        namespaces = []
        for _ in range(3):
            namespaces.append(make())
            stack.callback(unmake, namespaces[-1])
        server, router, home = namespaces
        connect(server, SERVER, router, ROUTER)
        for namespace, command in (
            (router, f"ip link add lan type veth peer name lan netns {home.name}"),
            (router, "ip addr add 192.168.1.1/24 dev lan"),
            (router, "ip link set lan up"),
            (router, "sysctl -w net.ipv4.ip_forward=1"),
            (router, "iptables -t nat -A POSTROUTING -o mesh0 -j MASQUERADE --random"),
            (router, "iptables -A FORWARD -i mesh0 -m conntrack ! --ctstate ESTABLISHED,RELATED -j DROP"),
            (router, "iptables -A INPUT -j DROP"),
            (home, f"ip addr add {HOME}/24 dev lan"),
            (home, "ip link set lan up"),
            (home, "ip route add default via 192.168.1.1"),
            (server, f"iptables -A INPUT -i mesh0 -p tcp -m multiport ! --dports 15012,{TUNNEL_PORT},443 -j DROP"),
        ):
            namespace.run(*command.split())
        machines = HomeNetwork(
            NetworkMachine(server, directory / "server"), NetworkMachine(home, directory / "home"), router
        )
        stack.callback(machines.server.stop)
        stack.callback(machines.home.stop)
        (machines.server.home / "store").mkdir()
        machines.server.start("exec meshd control --store store")
        machines.server.run("test -e run/control.json")
        yield machines


@pytest.fixture
def network(tmp_path: Path) -> Iterator[HomeNetwork]:
    if reason := reason_against() or ("" if shutil.which("curl") else "needs curl"):
        pytest.skip(reason)
    with open_home_network(tmp_path) as opened:
        yield opened
