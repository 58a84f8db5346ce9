"""Behind real NAT: what a sidecar without a tunnel is told, and tunnels with the last release and with Envoy."""

from __future__ import annotations

import shutil

import pytest

from tests.support.servers.envoy import envoy_path
from tests.support.system.namespaces import reason_against
from tests.support.system.nat import GATEWAY, HOME, open_home_network
from tests.support.system.programs import until
from tests.support.system.releases import LAST_COMMIT, released

pytestmark = [pytest.mark.slow, pytest.mark.long]

SIDECAR = "meshd sidecar --upstream :8080 --service site --access-log off"


@pytest.fixture
def network(tmp_path, pytestconfig):
    if reason := reason_against() or ("" if shutil.which("curl") else "needs curl"):
        pytest.skip(reason)
    with open_home_network(tmp_path) as opened:
        (opened.server.home / "old").write_text(released(LAST_COMMIT, pytestconfig.cache.mkdir("releases")))
        (opened.home.home / "index.html").write_text("at home")
        opened.home.start("exec python -m http.server 8080 --bind 127.0.0.1")
        yield opened


def call(port):
    return f"curl -sS --max-time 20 --proxy 127.0.0.1:{port} http://site/"


def test_check_leads_to_a_tunnel_that_all_callers_can_use(network):
    server, home = network.server, network.home
    network.join("site")
    home.start(f"echo $$ >pid; exec {SIDECAR}")
    server.start("exec meshd sidecar --service client --port-offset 1000")
    server.run("meshd proxy-status | grep -c SYNCED", "2")
    until(lambda: f"connect to {HOME}:15006" in server.output(f"{call(16001)}; meshd check; true"))
    assert "--tunnel" in server.output("meshd check; true")

    home.run("kill $(cat pid)")
    until(lambda: home.has_ended(1))
    home.start(f"exec {SIDECAR} --tunnel")
    until(lambda: "no gateway takes tunnels" in server.output("meshd check; true"))

    server.start(f"exec {GATEWAY}")
    server.start("exec sh old sidecar --service old --port-offset 2000")
    server.start(f"exec meshd sidecar --service envoy --port-offset 3000 --envoy {envoy_path()} --workers 1")
    for port in (16001, 17001, 18001):
        server.run(call(port), "at home")
