"""A server prepares for other machines while it serves, and a machine behind NAT joins it."""

from __future__ import annotations

import json

import pytest

from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

COMPOSE = """
x-server: &server
  image: busybox:local
  init: true
  command: [sh, -c, "mkdir /www; echo $$NAME >/www/index.html; exec httpd -f -p 8080 -h /www"]
  labels: {sidecar.istio.io/inject: "true"}
services:
  clock:
    <<: *server
    command: [nc, -ll, -p, "7000", -e, sh, -c, "while date; do sleep 1; done"]
    networks: [back]
  reader:
    <<: *server
    command: [sh, -c, "sleep 3600 | { nc clock 7000; echo cut; }"]
    depends_on: [clock]
    networks: [back]
  shop: {<<: *server, environment: {NAME: shop}}
  photos:
    <<: *server
    environment: {NAME: photos}
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: photos.test}
  thumbnails: {<<: *server, environment: {NAME: thumbnails}}
networks:
  back: {internal: true}
"""
MESHD = "docker compose exec -T mesh meshd"
UP = "docker compose up --detach --wait mesh"
SIDECARS = "docker ps --quiet --filter label=meshd.dev/role=proxy | sort"
ONLY_OUTGOING = """
    nft -f - <<'END'
table inet home {
    chain inbound {
        type filter hook prerouting priority -150
        ip saddr 10.200.0.1 ct state new drop
    }
}
END
"""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    directory = tmp_path_factory.mktemp("tunnels")
    (directory / "compose.yaml").write_text(COMPOSE)
    with started(directory, RELEASE) as running:
        running.run(f"{UP}; docker compose up --detach clock reader shop")
        running.until("docker compose logs reader", "UTC")
        yield running


def call(caller, host):
    return f"docker compose exec -T {caller} timeout 20 wget -qO- http://{host}:8080/"


def machine_ports(engine):
    return engine.run("ss -Hltn 'sport >= :15100 and sport < :16000' | awk '{print $4}' | sort").split()


def test_an_address_for_the_server_cuts_no_connection(server):
    sidecars = server.run(SIDECARS)
    assert "MESHD_ADDRESS" in server.run(f"{MESHD} token create shop 2>&1")
    server.run(f"MESHD_ADDRESS=10.200.0.1 {UP}")
    server.until(f"{MESHD} proxy-status -o json", r'(?s)("10\.200\.0\.1.*){3}')
    assert "meshd join https://10.200.0.1:15012#" in server.run(f"{MESHD} token create shop 2>&1")
    ports = machine_ports(server)
    assert len(ports) == 3
    server.run(f"MESHD_ADDRESS=10.200.0.1 {UP} --force-recreate mesh-agent")
    assert server.until(call("shop", "shop.store"), "shop")
    assert machine_ports(server) == ports
    server.run(UP)
    server.until("ss -Hltn 'sport >= :15100 and sport < :16000' | wc -l", "^0")
    assert server.run(SIDECARS) == sidecars
    assert "cut" not in server.run("docker compose logs reader")


def test_a_machine_behind_nat_serves_and_calls(server):
    server.run(f"MESHD_TUNNEL_ADDRESS=10.200.0.1 {UP}")
    token = json.loads(server.until(f"{MESHD} token create --node home -o json"))
    settings = f"MESHD_CONTROL={token['control']} MESHD_CA_HASH={token['ca_hash']} MESHD_TOKEN={token['token']}"
    with started(server.directory, RELEASE, 2) as home:
        home.run(ONLY_OUTGOING)
        home.run(f"MESHD_TUNNEL=true {settings} docker compose up --detach photos thumbnails mesh")
        server.until("curl --silent --fail --max-time 20 --header 'Host: photos.test' http://10.200.0.1/", "photos")
        # The container of the second call has no route to the published port of the gateway.
        for caller in ("shop", "clock"):
            server.until(call(caller, "photos"), "photos")
        home.until(call("photos", "shop"), "shop")
        home.until("docker compose exec -T photos sh -c 'sleep 3 | timeout 3 nc clock 7000; true'", "UTC")
        server.until(f"{MESHD} check")
        assert not machine_ports(server) + machine_ports(home)

        server.run("docker pause store-mesh-gateway")
        assert home.run(call("photos", "thumbnails.store")) == "thumbnails\n"
        server.run("docker unpause store-mesh-gateway; docker kill store-mesh-gateway")
        server.until(call("shop", "photos"), "photos")
    assert "cut" not in server.run("docker compose logs reader")
