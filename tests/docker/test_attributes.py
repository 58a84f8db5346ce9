"""The attributes of Compose on a real engine, under STRICT. Each test continues with the stack of the previous one."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.servers.docker import commands_of, reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.pages import example

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.skipif(bool(REASON), reason=REASON)]

CHECK = "docker compose exec -T mesh meshd check"
PAGE = '#!/bin/sh\nprintf "Content-Type: text/plain\\r\\n\\r\\n%s %s" "$NAME" "$HTTP_X_FORWARDED_CLIENT_CERT"\n'
# The control plane starts more slowly than a health check may take.
OVERRIDE = """
services: {mesh: {entrypoint: [sh, -c, 'sleep $$(cat /mesh/.delay); exec meshd "$$@"', meshd], command: [control, --store, /mesh]}}
networks: {default: {ipam: {config: [{subnet: 10.77.0.0/24}]}}}
"""
EGRESS = """
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: {name: default, namespace: store}
spec: {outboundTrafficPolicy: {mode: REGISTRY_ONLY}}
"""
SHARED = """
include: [{path: deploy/compose.yaml, project_directory: .}]
services:
  app:
    image: busybox:local
    init: true
    command: [httpd, -f]
    ports: ["127.0.0.1:18080:80"]
    networks: [shared]
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: app.localhost}
    depends_on: [mesh-ready]
networks: {shared: {name: shared, external: %s}}
"""


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("attributes")
    shutil.copy(Path(__file__).with_name("attributes.yaml"), directory / "compose.yaml")
    with started(directory, RELEASE) as running:
        running.run("sed -i /COMPOSE_FILE/d .env; mkdir -m 777 work; install /dev/stdin index.cgi", PAGE)
        running.run("umask 022; echo 30 >mesh/.delay; cat >compose.override.yaml", OVERRIDE)
        running.run("umask 022; cat >mesh/strict.yaml", example("install/compose.md", "PeerAuthentication"))
        running.run("docker compose pull; docker compose up --detach; echo 0 >mesh/.delay")
        yield running


def test_the_applications_have_waited_for_the_control_plane(engine):
    started_at = "date +%s --date $(docker inspect --format '{{.State.StartedAt}}' $each)"
    control, application = engine.run(f"for each in store-mesh-1 store-primary-1; do {started_at}; done").split()
    assert int(application) >= int(control) + 30


@pytest.mark.parametrize(
    ("caller", "host", "server"),
    [
        *(("client", each, "replica") for each in ("reader", "db.example.test", "My_Replica", "second", "10.77.0.100")),
        ("client", "replica.store", "replica"),
        ("client", "app.test", "app.test"),
        ("client", "replica:8081", "part"),
        ("client", "hidden", "outside"),
        ("part", "primary", "primary"),
        ("legacy", "primary", "replica"),
        ("legacy", "client", "outside"),
        ("app.test", "store-hidden-1", "hidden"),
    ],
)
def test_a_name_means_the_same_container_as_without_the_mesh(engine, caller, host, server):
    url = f"http://{host}{'' if ':' in host else ':8080'}/"
    response = engine.run(f"docker compose exec -T {caller} timeout 60 wget -qO- {url}")
    assert (response.split()[0], "spiffe://" in response) == (server, server != "outside")


def test_hooks_and_jobs_use_the_mesh(engine):
    assert engine.until(
        "cat work/post_start work/job; test -e work/started", r"(?s)primary .*sa/client.*replica .*sa/job"
    )


def test_only_the_permissive_port_accepts_visitors(engine):
    assert engine.run("curl --silent --fail http://127.0.0.1:18080/") == "primary "
    assert engine.run("docker compose exec -T legacy wget -qO- http://host.docker.internal:18080/") == "primary "
    assert engine.attempt("docker compose exec -T outside wget -qO- http://replica:8080/").returncode
    engine.run("echo query >/dev/udp/127.0.0.1/18053")
    # No program listens there, so the kernel counts the packet.
    engine.until("docker compose exec -T primary cat /proc/net/snmp", r"\nUdp: \d+ [1-9]")


def test_check_has_no_warning(engine):
    engine.run("docker wait store-job-1")
    report = engine.until(f"{CHECK} --output json", r"\A(?![\s\S]*\"(warning|error)\")")
    assert "as after a reboot" in report


def test_restricted_egress_holds_for_ping_and_for_each_user(engine):
    ping = "docker compose exec -T client ping -c1 -W5"
    call = "docker compose exec -T legacy wget -qO- http://10.77.0.200:8080/"
    engine.run(f"{call}; for each in outside replica.store 10.200.0.1; do {ping} $each; done")
    engine.run(
        "docker compose exec -T outside ping -c1 -W5 client; docker compose exec -T app.test ping -c1 -W5 store-hidden-1"
    )
    engine.run("umask 022; cat >mesh/egress.yaml", EGRESS)
    engine.until(f"! {ping} outside")
    engine.until(f"! {call}")
    engine.run(f"{ping} primary")
    assert engine.attempt(f"{ping} 10.200.0.1").returncode
    engine.until(CHECK, "ping reaches only labelled containers")
    engine.run("rm mesh/egress.yaml")
    engine.until(f"{ping} outside")


def test_the_last_hook_uses_the_mesh(engine):
    assert "sa/client" in engine.run("docker compose down; cat work/pre_stop")


@pytest.mark.parametrize(("is_external", "command"), [("false", "stop"), ("true", "stop"), ("true", "kill")])
def test_down_removes_the_rules_also_without_an_agent(engine, is_external, command):
    engine.run("rm -f compose.override.yaml; cat >compose.yaml", SHARED % is_external)
    engine.run(f"! {is_external} || docker network create shared; docker compose up --detach")
    engine.until(f"! {CHECK}", "STRICT refuses all external clients at its published port 80")
    engine.run(f"docker compose {command}")
    assert "meshd_" in engine.run("docker top store-mesh-cleaner; nft list tables")
    engine.run("docker compose down")
    engine.until("docker ps --all --quiet", r"\A\Z")
    assert "meshd" not in engine.run("iptables-save; ip6tables-save; nft list tables").lower()
    assert not engine.run("docker network rm --force shared >/dev/null; docker network ls --quiet --filter type=custom")


def test_the_manual_removes_the_rules_of_a_removed_agent(engine):
    engine.run("rm -f compose.override.yaml; cat >compose.yaml", SHARED % "false")
    engine.run("docker compose up --detach")
    engine.until("nft list tables", "meshd_")
    engine.run("docker compose kill mesh-agent; docker compose rm --force mesh-agent")
    remove_rules = commands_of("reference/compose.md", "nft list tables").replace("sudo ", "")
    engine.run(f"set +o pipefail\n{remove_rules}")
    assert "meshd" not in engine.run("iptables-save; ip6tables-save; nft list tables").lower()
