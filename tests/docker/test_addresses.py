"""The addresses that applications and the gateway see on a real engine."""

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
  command: httpd -f -p 8080 -h /www
  volumes: ["./index.cgi:/www/cgi-bin/index.cgi:ro"]
services:
  web:
    <<: *server
    ports: ["8080:8080"]
    networks: {default: {ipv4_address: 172.30.0.100, ipv6_address: "fd00:30::100"}}
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: web.test}
  redirected:
    <<: *server
    networks: {default: {ipv4_address: 172.30.0.101, ipv6_address: "fd00:30::101"}}
    labels: {sidecar.istio.io/inject: "true", sidecar.istio.io/interceptionMode: REDIRECT}
  remote:
    <<: *server
    networks: [back]
    labels: {sidecar.istio.io/inject: "true"}
networks:
  default: {enable_ipv6: true, ipam: {config: [{subnet: 172.30.0.0/24}, {subnet: "fd00:30::/64"}]}}
  back: {internal: true}
"""
SCRIPT = r"""#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n'
echo "from $REMOTE_ADDR for $HTTP_X_FORWARDED_FOR" | sed 's/[][]//g; s/::ffff://'
"""
VISITOR = """
    ip netns add visitor; ip link add visit0 up type veth peer name eth0 netns visitor; ip -n visitor link set eth0 up
    ip addr add 198.51.100.1/24 dev visit0; ip addr add 2001:db8::1/64 dev visit0 nodad
    ip -n visitor addr add 198.51.100.7/24 dev eth0; ip -n visitor addr add 2001:db8::7/64 dev eth0 nodad
"""
VISIT = "ip netns exec visitor curl --globoff --silent --fail --max-time 20 --header 'Host: web.test'"


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("addresses")
    (directory / "compose.yaml").write_text(COMPOSE)
    (directory / "index.cgi").write_text(SCRIPT)
    (directory / "index.cgi").chmod(0o755)
    with started(directory, RELEASE) as running:
        running.run(VISITOR)
        running.run("MESHD_ADDRESS=10.200.0.1 docker compose up --detach web redirected mesh")
        yield running


def call(caller, host):
    return f"docker compose exec -T {caller} timeout 20 wget -qO- http://{host}:8080/"


@pytest.mark.parametrize(
    ("command", "seen"),
    [
        (call("redirected", "web"), {"172.30.0.101", "fd00:30::101"}),
        (call("web", "web"), {"172.30.0.100", "fd00:30::100"}),
        (call("web", "web.store"), {"172.30.0.100"}),
        (call("web", "redirected"), {"127.0.0.6", "::6"}),
        (f"{VISIT} http://198.51.100.1:8080/", {"198.51.100.7"}),
        ("curl --globoff --silent --fail 'http://[fd00:30::100]:8080/'", {"fd00:30::1"}),
    ],
    ids=["mesh", "itself", "its-service", "redirect", "published-port", "ipv6"],
)
def test_the_application_sees_its_caller(engine, command, seen):
    assert engine.until(command, "^from").split()[1] in seen


@pytest.mark.parametrize("event", ["true", "docker restart store-mesh-agent-1", "docker kill store-mesh-gateway"])
def test_the_gateway_sees_its_visitors(engine, event):
    engine.run(event)
    for host, visitor in (("198.51.100.1", "198.51.100.7"), ("[2001:db8::1]", "2001:db8::7")):
        assert engine.until(f"{VISIT} 'http://{host}/'", "^from").split()[3] == visitor


def test_a_container_in_an_internal_network_sees_another_machine(engine):
    token = json.loads(engine.until("docker compose exec -T mesh meshd token create --node web-2 -o json"))
    settings = f"MESHD_CONTROL=https://10.200.0.1:15012 MESHD_CA_HASH={token['ca_hash']} MESHD_TOKEN={token['token']}"
    with started(engine.directory, RELEASE, 2) as second:
        second.run(f"MESHD_ADDRESS=10.200.0.2 {settings} docker compose up --detach remote mesh")
        assert engine.until(call("web", "remote"), "^from").split()[1] == "10.200.0.1"
