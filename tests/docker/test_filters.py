"""Python filters in labelled containers and their gateway, with the steps of the manual."""

from __future__ import annotations

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE
from tests.support.system.key_filter import ADAPTER, MARKS, manual_steps, run_scenario, write_files

REASON = reason_against(RELEASE)
pytestmark = [*MARKS, pytest.mark.skipif(bool(REASON), reason=REASON)]

# This project's settings for adapters must have no effect on a proxy.
SHOP = """
services:
  web:
    image: busybox:local
    command: sh -c "echo Hello >/tmp/index.html; exec httpd -f -h /tmp"
    init: true
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: shop.localhost}
    environment: {MESHD_ADAPTERS: /etc/meshd/adapters}
    volumes: [".:/etc/meshd/adapters"]
  db:
    image: busybox:local
    command: httpd -f -p 5432 -h /etc
    init: true
"""
CONNECT = """
import socket
from meshd.policy import Answer

def adapter(request, settings):
    socket.create_connection((settings["host"], 5432), timeout=5).close()
    return Answer(200, "connected to " + settings["host"])
"""
VISIT = "curl --silent http://shop.localhost/"


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    directory = tmp_path_factory.mktemp("filters")
    write_files(directory, "10.200.0.1", "Containers")
    (directory / "adapters/connect.py").write_text(CONNECT)
    with started(directory, RELEASE) as running:
        running.run(
            "echo COMPOSE_PROJECT_NAME=meshd >.env; mv deploy/compose.yaml .; docker compose up --detach --wait"
        )
        running.run("mkdir shop; cd shop; cat >compose.yaml; touch own.py; docker compose up --detach", SHOP)
        running.until(VISIT, "Hello")
        running.run(*manual_steps("Install a filter", "Containers"))
        running.run(*manual_steps("Add a password", "Containers"))
        running.run("docker restart shop-web-1")
        yield running


def apply(engine, text):
    engine.run("umask 022; cat >mesh/adapter.yaml", text)


@pytest.mark.parametrize(
    ("namespace", "label", "host"), [("shop", "app: web", "db"), ("istio-system", "istio: ingressgateway", "shop-db-1")]
)
def test_a_proxy_runs_only_the_filters_of_the_mesh(engine, namespace, label, host):
    def select(file):
        spec = f"file: {file}, threaded: true, timeout: 10s, settings: {{host: {host}}}"
        apply(
            engine, resource("Adapter", "a", f"{{{spec}, selector: {{matchLabels: {{{label}}}}}}}", namespace=namespace)
        )

    select("probe.py")
    engine.until(VISIT, "driver: binary")
    select("connect.py")
    engine.until(VISIT, f"connected to {host}")
    select("own.py")
    engine.until(VISIT, "policy error")
    engine.until("docker compose exec -T mesh meshd check || true", "own.py: no such file")


@pytest.mark.usefixtures("expected_restarts")
def test_the_filter_survives_reloads_and_outages(engine):
    apply(engine, ADAPTER)
    run_scenario(engine, "http://127.0.0.1 adapters/keys.py")
