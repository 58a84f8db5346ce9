"""The sidecars of a namespace share one process, and each still has only the network of its own container."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE)
pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

MESHD = "docker exec store-mesh-1 meshd"
PROXY = "store-mesh-proxy-store"
WORKER = f"$(docker top {PROXY} -o pid,args | awk '/programs.shared/ {{print $1}}')"
SUPERVISOR = f"$(docker inspect --format '{{{{.State.Pid}}}}' {PROXY})"
LABELS = {"sidecar.istio.io/inject": "true"}
SERVER = r"""
cd /tmp; mkdir -p cgi-bin; echo $0 >index.html
cat >cgi-bin/caller <<'END'
#!/bin/sh
printf 'HTTP/1.0 200 OK\r\n\r\nfrom:%s\n' $REMOTE_ADDR
END
chmod +x cgi-bin/caller; exec httpd -f
"""


def service(name, labels=LABELS, **fields):
    command = ["sh", "-c", SERVER.replace("$", "$$"), name]
    common = {"image": "busybox:local", "init": True, "command": command, "expose": [80], "depends_on": ["mesh-ready"]}
    return {name: common | {"labels": labels} | fields}


PROJECT = {
    "services": service("shop", networks=["default", "back", "apart"])
    | service("client", extra_hosts=["outside.test:10.77.0.7"], networks=["default", "fixed"])
    | service("db", networks=["back"])
    | service("apart", networks=["apart"])
    | service("busy", LABELS | {"meshd.dev/own-proxy": "true"})
    | service("other", LABELS | {"meshd.dev/namespace": "other"})
    | service("intruder", {})
    | service("outside", {}, networks={"fixed": {"ipv4_address": "10.77.0.7"}}),
    "networks": {
        "back": {},
        "apart": {"driver_opts": {"com.docker.network.bridge.enable_icc": "false"}},
        "fixed": {"ipam": {"config": [{"subnet": "10.77.0.0/24"}]}},
    },
}
OUTSIDE = """{hosts: [outside.example], resolution: DNS, endpoints: [{address: outside.test}],
  ports: [{number: 80, name: http, protocol: HTTP}]}"""


def call(caller, url, seconds=30):
    return f"docker exec store-{caller}-1 timeout {seconds} wget -qO- http://{url} 2>&1 || echo failed"


def address_of(engine, name, network="default"):
    template = f'{{{{(index .NetworkSettings.Networks "store_{network}").IPAddress}}}}'
    return engine.run(f"docker inspect --format '{template}' store-{name}-1").strip()


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("shared"), RELEASE) as engine:
        engine.run("umask 022; cat >mesh/strict.yaml", example("install/compose.md", "PeerAuthentication"))
        engine.run("umask 022; cat >mesh/outside.yaml", resource("ServiceEntry", "outside", OUTSIDE, namespace="store"))
        engine.run("cat >compose.yaml; docker compose up --detach", json.dumps(PROJECT))
        engine.until(f"{MESHD} check", "7 proxies, all connected")
        yield engine


def test_each_namespace_has_one_proxy_whose_traffic_has_no_capabilities(engine):
    proxies = engine.run("docker ps --filter label=meshd.dev/owner --format '{{.Names}}' | sort").split()
    assert proxies == ["store-busy-1-sidecar", "store-mesh-proxy-other", PROXY]
    for process, capabilities in ((WORKER, 0), (SUPERVISOR, 1 << 21)):
        status = engine.run(f"cat /proc/{process}/status")
        assert set(re.findall(r"^Cap(?:Prm|Eff):\s(\w+)", status, re.MULTILINE)) == {f"{capabilities:016x}"}
        assert set(re.findall(r"^[UG]id:(.*)", status, re.MULTILINE)[0].split()) == {"65523"}
    for name in ("shop", "busy", "other.other"):
        engine.until(call("client", name), f"^{name.partition('.')[0]}$")


def test_a_sidecar_has_the_address_and_the_names_of_its_container(engine):
    for _ in range(3):
        engine.until(call("client", "shop/cgi-bin/caller"), rf":{re.escape(address_of(engine, 'client'))}\b")
        engine.until(call("db", "shop/cgi-bin/caller"), rf":{re.escape(address_of(engine, 'db', 'back'))}\b")
    engine.until(call("client", "outside.example"), "^outside$")
    assert "failed" in engine.run(call("shop", "outside.example", 5))


def test_a_call_inside_the_process_sends_no_packet(engine):
    def sent_packets(url):
        count = "docker exec store-db-1 cat /sys/class/net/eth0/statistics/tx_packets"
        engine.until(call("db", url), "^shop$")
        before, after = engine.run(
            f"{count}; for _ in $(seq 20); do {call('db', url)}; done >/dev/null; {count}"
        ).split()
        return int(after) - int(before)

    # A check of the path may come between.
    assert max(sent_packets("shop"), sent_packets(address_of(engine, "shop", "back"))) < 20


def test_containers_that_docker_keeps_apart_cannot_call_each_other(engine):
    engine.until(call("shop", "db"), "^db$")
    for caller, url in (("client", "db.store"), ("client", address_of(engine, "db", "back")), ("apart", "shop.store")):
        assert "failed" in engine.run(call(caller, url, 5)), (caller, url)
    engine.run("docker network disconnect store_back store-shop-1")
    engine.until(call("shop", "db.store", 5), "failed")
    engine.run("docker network connect store_back store-shop-1")
    engine.until(call("shop", "db"), "^db$")


@pytest.mark.parametrize(("ports", "expected"), [("--dport 80", "failed"), ("--syn ! --dport 80", "^db$")])
def test_a_firewall_rule_for_one_port_keeps_its_effect(engine, ports, expected):
    rule = f"FORWARD -t mangle -d {address_of(engine, 'db', 'back')} -p tcp {ports} -j DROP"
    engine.until(call("shop", "db"), "^db$")
    engine.run(f"iptables -I {rule}")
    try:
        # An open connection ends within this time.
        engine.run("sleep 31")
        assert re.search(expected, engine.run(call("shop", "db", 5)))
    finally:
        engine.run(f"iptables -D {rule}")
    engine.until(call("shop", "db"), "^db$")


def test_an_ended_container_leaves_no_socket_behind(engine):
    def held_networks():
        """Unlike the number of descriptors, this does not depend on spare sockets."""
        files = f"/proc/{WORKER}/fd/* /proc/{SUPERVISOR}/fd/*"
        return engine.run(f"ls -l {files} 2>&1 | grep -Ec 'net:|/hosts|/resolv.conf' || true")

    before = held_networks()
    for _ in range(3):
        engine.run("docker restart --time 1 store-db-1")
        engine.until(call("shop", "db"), "^db$")
        engine.until(call("db", "shop"), "^shop$")
    assert held_networks() == before
    assert engine.run(f"docker logs {PROXY} 2>&1 | grep -c 'starts again' || true") == "0\n"


@pytest.mark.parametrize("has_agent", [True, False])
def test_connections_wait_for_the_next_process_and_nothing_is_open_meanwhile(engine, has_agent):
    engine.until(call("client", "shop"), "^shop$")
    intruder = f"for _ in $(seq 10); do {call('intruder', address_of(engine, 'shop'), 5)}; done"
    if not has_agent:
        engine.run("docker kill store-mesh-agent-1")
    output = engine.run(f"kill -9 {WORKER}; ({intruder}) >intruder & {call('client', 'shop')}; wait")
    assert (output, engine.run("grep -c failed intruder")) == ("shop\n", "10\n")
    if has_agent:
        engine.until(f"{MESHD} check || true", f"{PROXY}: its process was killed by signal 9")
    engine.run("docker start store-mesh-agent-1")
    engine.until(f"{MESHD} check", "7 proxies, all connected")


def test_a_new_agent_keeps_the_ports_when_the_whole_proxy_is_killed(engine):
    engine.run("docker restart store-mesh-agent-1")
    engine.until("docker inspect --format '{{.State.Health.Status}}' store-mesh-agent-1", "^healthy")
    engine.until(f"{MESHD} check", "6 containers captured")
    assert engine.run(f"docker kill {PROXY} >/dev/null; {call('client', 'shop')}") == "shop\n"
    kept = "docker exec store-mesh-agent-1 cat /agent/state/logs/shop.store/all.log"
    lines = engine.until(kept, r'Z store-shop-1-sidecar \[\S+ "GET / HTTP/1.1" 200').splitlines()
    assert len(set(lines)) == len(lines)


def test_a_proxy_ends_with_its_last_sidecar(engine):
    engine.run("docker kill store-mesh-agent-1; docker stop store-other-1")
    engine.until("docker ps --all --quiet --filter name=proxy-other", r"\A\Z")
    engine.run("docker start store-mesh-agent-1; docker compose down")
    engine.until("docker ps --all --quiet", r"\A\Z")
