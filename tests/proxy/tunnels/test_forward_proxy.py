"""Real programs: a laptop whose only way out is a forward proxy, which alone resolves the server's name."""

from __future__ import annotations

import json
import re
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from tests.support.system.machines import NetworkMachine
from tests.support.system.namespaces import PATH
from tests.support.system.nat import GATEWAY, SERVER, SIDECAR, SITE, HomeNetwork, network

__all__ = ["network"]

pytestmark = pytest.mark.slow

PROXY = "192.168.1.1"
CONTROL = "https://mesh.test:15012"
FILES = {
    "hosts": f"127.0.0.1 localhost\n{SERVER} mesh.test\n",
    "tinyproxy.conf": "Port 3128\nBasicAuth anna secret\nConnectPort 15012\nConnectPort 15009\n",
    "squid.conf": """
http_port 3128
dns_nameservers 127.0.0.1
visible_hostname squid
pid_filename none
pinger_enable off
cache_log /dev/null
access_log none
shutdown_lifetime 0 seconds
auth_param basic program /usr/lib/squid/basic_fake_auth
acl known proxy_auth anna
acl mesh port 15012 15009
http_access deny !mesh
http_access allow known
http_access deny all
""",
    "haproxy.cfg": "listen tls\n mode tcp\n maxconn 100\n bind :3129 ssl crt proxy.pem\n server plain 127.0.0.1:3128\n",
}
PROGRAMS = {"tinyproxy": "tinyproxy -d -c tinyproxy.conf", "squid": "squid -N -d1 -f squid.conf"}
NAMESPACE = '{apiVersion: v1, kind: Namespace, metadata: {name: default, labels: {meshd.dev/intercept: "true"}}}'


@pytest.fixture
def router(network: HomeNetwork) -> Iterator[NetworkMachine]:
    network.router.run("iptables", "-I", "FORWARD", "-j", "DROP")
    network.router.run("iptables", "-F", "INPUT")
    # Squid changes its user, who cannot read the directory of the test.
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        machine = NetworkMachine(network.router, Path(name))
        for file, text in FILES.items():
            (machine.home / file).write_text(text)
        authority = trustme.CA()
        authority.issue_cert(PROXY).private_key_and_cert_chain_pem.write_to_path(machine.home / "proxy.pem")
        authority.cert_pem.write_to_path(network.home.home / "company.pem")
        yield machine
        machine.stop()


@pytest.mark.parametrize(
    ("program", "url"),
    [
        ("tinyproxy", f"http://anna:secret@{PROXY}:3128"),
        pytest.param("squid", f"http://anna:secret@{PROXY}:3128", marks=pytest.mark.long),
        pytest.param("squid", f"https://anna:secret@{PROXY}:3129", marks=pytest.mark.long),
    ],
)
def test_join_login_tunnel_and_intercept(network: HomeNetwork, router: NetworkMachine, program: str, url: str) -> None:
    for each in (program, "haproxy"):
        if shutil.which(each, path=PATH) is None:
            pytest.skip(f"{each} is not installed")
    server, home = network.server, network.home
    # `ip netns exec` gives each command its own mounts.
    router.start(
        f"mount --bind hosts /etc/hosts; mount -t tmpfs none /dev/shm; ulimit -n 1024; exec {PROGRAMS[program]}"
    )
    router.start("exec haproxy -db -f haproxy.cfg")
    router.run("ss -tln | grep -q :3128")
    (server.home / "store/namespace.yaml").write_text(NAMESPACE)
    # The server has a proxy for its calls to the internet, which does not reach the mesh.
    server.start(f"HTTPS_PROXY=http://{SERVER}:9 exec {GATEWAY}")
    server.start(f"exec {SITE} serve 8080")
    server.start("exec meshd sidecar --service api --upstream :8080 --port-offset 1000")
    home.environment |= {"HTTPS_PROXY": url, "SSL_CERT_FILE": "company.pem", "NO_PROXY": "", "no_proxy": ""}
    token = json.loads(server.output("meshd token create --service-account site -o json"))
    join = f"meshd join {CONTROL}#{token['ca_hash']} {token['token']} 2>&1"

    refused = home.output(join.replace(":15012", ":15013"))
    assert "status 403, its rules must allow CONNECT to this host and to the port 15013" in refused
    assert "secret" not in refused
    assert "it needs a valid USER:PASSWORD@" in home.output(f"HTTPS_PROXY=http://{PROXY}:3128 {join}")
    assert "forward proxy" not in home.output(f"NO_PROXY=.test {join}")

    home.run(join)
    home.start(f"exec {SITE} serve 8080")
    home.start(f"exec {SIDECAR}")
    server.run("curl -sS --max-time 20 --proxy 127.0.0.1:16001 http://site/", "at home")
    home.run("curl -sS --max-time 20 --proxy 127.0.0.1:15001 http://api/", "at home")

    operator = json.loads(server.output("meshd operator add anna --role editor -o json"))
    home.run(f"echo {operator['credential']} | meshd login {CONTROL} --ca-hash {token['ca_hash']} --credential-file -")
    home.run("meshd proxy-status")
    (home.home / "laptop").write_text("on the laptop")
    home.start("exec meshd intercept api --upstream :8081 -- python -m http.server --bind 127.0.0.1 8081 2> intercept")
    home.run("grep -q baggage: intercept")
    header = re.search(r"baggage: \S+", (home.home / "intercept").read_text())[0]
    server.run(f"curl -sS --max-time 20 --proxy 127.0.0.1:16001 -H '{header}' http://api/laptop", "on the laptop")
    server.run("meshd check")
