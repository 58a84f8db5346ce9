"""Open ports, misplaced policies and secrets in logs, on a real engine."""

from __future__ import annotations

import re
import shlex

import pytest

from tests.support.builders.resources import resource
from tests.support.builders.secrets import MARKER, PATHS, QUERIES
from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

PROJECT = """
services:
  web:
    image: busybox:local
    command: sh -c "echo Hello >/tmp/index.html; exec httpd -f -p 8080 -h /tmp"
    init: true
    ports: ["8080:8080"]
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: shop.test}
"""
VISITOR = """
    ip netns add visitor; ip link add visit0 up type veth peer name eth0 netns visitor; ip -n visitor link set eth0 up
    ip addr add 198.51.100.1/24 dev visit0; ip -n visitor addr add 198.51.100.7/24 dev eth0
"""
CURL = "ip netns exec visitor curl --globoff --silent --max-time 5 --write-out ' status=%{http_code}'"
SITE = f"{CURL} --header 'Host: shop.test' http://198.51.100.1"
PUBLISHED_PORT = f"{CURL} http://198.51.100.1:8080/ || true"
MESHD = "docker compose exec -T mesh meshd"
GATEWAY = "selector: {matchLabels: {istio: ingressgateway}}"
ENTRY = "admin:$2b$10$W.0i1IYfTTkww05VOSN82uucof/DfMEaVaOU5xG/whB2kDsO2Ljxm"


@pytest.fixture(scope="module")
def started_engine(tmp_path_factory):
    with started(tmp_path_factory.mktemp("protections"), RELEASE) as running:
        running.run(VISITOR)
        running.run(
            "echo COMPOSE_PROJECT_NAME=meshd >.env; mv deploy/compose.yaml .; docker compose up --detach --wait"
        )
        running.run("mkdir my_app; cd my_app; cat >compose.yaml; docker compose up --detach", PROJECT)
        yield running


@pytest.fixture
def engine(started_engine):
    started_engine.until(SITE, "Hello")
    yield started_engine
    started_engine.run("rm -f mesh/test.yaml")
    started_engine.until(f"{MESHD} wait --timeout 5 && echo done || true", "done")


def apply(engine, text):
    engine.run("umask 022; cat >mesh/test.yaml", text)


def test_a_published_port_does_not_bypass_a_password(engine):
    engine.until(PUBLISHED_PORT, "Hello")
    apply(engine, resource("Password", "login", f"{{{GATEWAY}, users: ['{ENTRY}']}}", namespace="istio-system"))
    engine.until(SITE, "status=401")
    engine.until(PUBLISHED_PORT, "status=(000|403)")
    engine.until(f"{SITE} --user admin:a-long-random-password", "Hello")


def test_a_policy_in_a_misspelt_namespace_is_an_error(engine):
    spec = "{selector: {matchLabels: {app: web}}, action: DENY, rules: [{}]}"
    apply(engine, resource("AuthorizationPolicy", "closed", spec, namespace="myapp"))
    engine.until(f"{MESHD} check >check.txt || cat check.txt", "the configuration has 1 error\n.*myapp/closed")
    engine.until(f"{MESHD} wait --timeout 5 >wait.txt 2>&1 || cat wait.txt", "MD0068")


@pytest.mark.parametrize(("port", "path"), [(15000, "/requests"), (15090, "/stats/prometheus")])
def test_a_route_publishes_no_port_of_the_gateway(engine, port, path):
    ports = f"[{{name: http, number: {port}, protocol: HTTP}}]"
    entry = f"{{hosts: [own.internal], resolution: STATIC, ports: {ports}, endpoints: [{{address: 127.0.0.1}}]}}"
    server = "{port: {number: 80, name: http, protocol: HTTP}, hosts: [own.test]}"
    rule = "{rewrite: {authority: localhost}, route: [{destination: {host: own.internal}}]}"
    text = resource("ServiceEntry", "own", entry)
    text += resource("Gateway", "own", f"{{selector: {{istio: ingressgateway}}, servers: [{server}]}}")
    text += resource("VirtualService", "own", f"{{hosts: [own.test], gateways: [own], http: [{rule}]}}")
    apply(engine, text)
    response = engine.until(f"{CURL} --header 'Host: own.test' http://198.51.100.1{path}", "status=(?!404|000)")
    assert response.endswith("status=403"), response


def test_no_log_of_a_container_has_a_secret(engine):
    targets = (*PATHS, *(f"/search?{query}" for query in QUERIES), "/last-request")
    engine.run("\n".join(f"{SITE}{shlex.quote(target)}" for target in targets))
    logs = "for id in $(docker ps --all --quiet); do docker logs $id 2>&1; done"
    outputs = [engine.until(logs, "(?s)/last-request.*/last-request")]
    for command in ("tap --mesh --since 5m -o json", "graph -o json", "propose policies"):
        outputs.append(engine.until(f"{MESHD} {command} 2>&1", "web"))
    assert re.search(r"/cart;jsessionid=\*\*\*", outputs[0])
    assert MARKER.findall("".join(outputs)) == []
