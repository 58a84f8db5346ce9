"""A machine at home serves, calls and intercepts through the chart's two gateways and two control planes."""

from __future__ import annotations

import json
import re
import sys
from contextlib import contextmanager

import pytest

from tests.kubernetes.shop import SYSTEM
from tests.kubernetes.workloads import (
    APPLICATION,
    CONTROL,
    PROGRAM,
    root_hash,
    server,
    template,
    wait_replaced,
    workload,
)
from tests.support.builders.resources import http_gateway, peer_authentication, route_to
from tests.support.servers.node import IMAGE, REASON, blocks, started

pytestmark = [
    pytest.mark.slow,
    pytest.mark.long,
    pytest.mark.timeout(1500),
    pytest.mark.skipif(bool(REASON), reason=REASON),
]

GUIDE, FIRST_STEP = "../install/behind-nat", "1. Let the gateway take tunnels"
BALANCERS = {"meshd-control-outside": "198.51.100.1", "meshd-gateway": "198.51.100.2"}
# The machine has routes only to the load balancers, and accepts no connection.
HOME_NETWORK = """
ip netns add home; ip link add wan up type veth peer name eth0 netns home
ip address add 10.201.0.1/24 dev wan; ip -n home address add 10.201.0.2/24 dev eth0
for link in lo eth0; do ip -n home link set $link up; done
ip -n home route add 198.51.100.0/30 via 10.201.0.1
ip netns exec home iptables -A INPUT -i eth0 -p tcp --syn -j DROP
printf '198.51.100.1 mesh.example.com\\n198.51.100.2 edge.example.com\\n' >>/etc/hosts
mkdir -p www; echo photos from home >www/index.html; mkdir -p laptop; echo api on the laptop >laptop/index.html
"""
HOME = "ip netns exec home env -i HOME=$PWD/home-machine PATH=/usr/bin:/bin"
MESHD = f"{HOME} {sys.executable} -m meshd"
WEB_SERVER = f"{sys.executable} -m http.server --bind 127.0.0.1"
SERVICES = """
apiVersion: v1
kind: Service
metadata: {name: api}
spec: {selector: {app: api}, ports: [{name: http, port: 80, targetPort: 8080}]}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec: {selector: {app: api}, ports: [{name: tcp, port: 5432, targetPort: 9090}]}
"""
DATABASE = {
    "name": "db",
    "image": "busybox:local",
    "command": ["sh", "-c", "echo rows >/tmp/index.html; exec httpd -f -p 9090 -h /tmp"],
    "securityContext": {"runAsUser": 1000},
}
CALL_PHOTOS = f"kubectl exec deployment/api -c web -- {' '.join(PROGRAM)} get http://photos/"
CALL_DATABASE = f"{HOME} curl --silent --show-error --max-time 30 http://127.0.0.1:5432/"


def visit(host):
    return f"{HOME} curl --silent --show-error --max-time 30 --header 'Host: {host}' http://edge.example.com/"


def install(node):
    values, *_ = blocks(GUIDE, FIRST_STEP, "yaml")
    (node.directory / "meshd-values.yaml").write_text(f"image: {IMAGE}\n{values}")
    for step in blocks("install", "2. Install the mesh"):
        node.run(step)


def add_load_balancers(node):
    """The node has no load balancer, but kube-proxy spreads the connections to an address in a Service's status."""
    for service, address in BALANCERS.items():
        status = json.dumps({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}})
        node.run(f"{SYSTEM} patch service {service} --subresource=status --type=merge -p '{status}'")


def deploy(node):
    node.run("kubectl label namespace default istio-injection=enabled")
    node.run(f"kubectl create configmap application --from-file={APPLICATION}")
    api = workload("Deployment", "api", template({"app": "api"}, server("real"), DATABASE))
    routes = (route_to(name, f"{name}.example.com", name, gateway="door") for name in ("photos", "api"))
    strict = peer_authentication("{mtls: {mode: STRICT}}")
    node.apply("\n---\n".join((SERVICES, api, strict, http_gateway("door"), *routes)), "default")
    wait_replaced(node, "default")


def join(node):
    _values, service = blocks(GUIDE, FIRST_STEP, "yaml")
    node.apply(service, "default")
    token = node.run(blocks(GUIDE, FIRST_STEP)[-1]).strip()
    # The node has no systemd, which `meshd join --upstream` needs.
    node.run(f"{MESHD} join https://mesh.example.com:15012#{root_hash(node)} {token}")
    sidecar = f"{MESHD} sidecar --upstream :8080 --tunnel --bind db:5432=127.0.0.1:5432"
    node.run(f"setsid --fork {HOME} {WEB_SERVER} --directory www 8080 >photos.log 2>&1 </dev/null")
    node.run(f"setsid --fork {sidecar} >sidecar.log 2>&1 </dev/null")
    node.until(f"{CONTROL} meshd proxy-status", "photos.*SYNCED")


def expect_calls(node):
    for command in (CALL_PHOTOS, visit("photos.example.com")):
        node.until(command, "photos from home")
    node.until(CALL_DATABASE, "rows")
    assert node.run(f"for _ in $(seq 60); do {CALL_DATABASE}; done") == "rows\n" * 60
    assert node.run(f"for _ in $(seq 20); do {visit('photos.example.com')}; done") == "photos from home\n" * 20
    node.until(f"{CONTROL} meshd check")


@contextmanager
def calls_in_both_directions(node):
    """New connections from the home machine and to it, of which none may fail."""
    calls = f"{CALL_DATABASE}; {visit('photos.example.com')}"
    loop = f"for _ in $(seq 2000); do [ -e stop ] && break; {calls}; sleep 0.2; done; echo end"
    node.run("rm -f stop; cat >calls.sh; setsid --fork bash calls.sh >calls.log 2>&1 </dev/null", loop)
    try:
        yield
    finally:
        node.run("touch stop")
    assert set(node.until("cat calls.log", "end\n").splitlines()) == {"rows", "photos from home", "end"}


def restart_gateways(node):
    with calls_in_both_directions(node):
        node.run(f"{SYSTEM} rollout restart deployment/meshd-gateway")
        wait_replaced(node, "meshd-system")


def intercept(node):
    (label,) = blocks("../start/intercept", "1. Prepare the environment, once")
    node.run(label.replace("staging", "default"))
    added = node.run(f"{CONTROL} meshd operator add ann --role editor 2>&1")
    credential, root = re.search(r"meshdop1\.\S+", added)[0], re.search(r"sha256:\w+", added)[0]
    node.run(f"{MESHD} login https://mesh.example.com:15012 --ca-hash {root} --credential-file -", credential)
    command = f"{MESHD} intercept api.default -- {WEB_SERVER} --directory laptop 0"
    node.run(f"setsid --fork {command} >intercept.log 2>&1 </dev/null")
    (header,) = re.findall(r"header: +(.*)", node.until("cat intercept.log", "Requests go to your process"))
    marked = f"{visit('api.example.com')} --header '{header}'"
    assert node.run(f"for _ in $(seq 20); do {marked}; done") == "api on the laptop\n" * 20
    assert '"version": "real"' in node.run(visit("api.example.com"))
    node.until(f"{CONTROL} meshd check", "ann intercepts")
    return marked


def test_a_home_machine_serves_calls_and_intercepts_behind_load_balancers(tmp_path):
    with started(tmp_path) as node:
        install(node)
        add_load_balancers(node)
        node.run(HOME_NETWORK)
        deploy(node)
        join(node)
        expect_calls(node)
        marked = intercept(node)
        restart_gateways(node)
        expect_calls(node)
        node.until(marked, "api on the laptop")
