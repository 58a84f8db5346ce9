"""``meshd check`` says which containers have failed, restart or listen only on loopback, and warns about no others."""

from __future__ import annotations

import json

import pytest

from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

COMPOSE = """
x-server: &server
  image: busybox:local
  init: true
  command: [httpd, -f, -p, "8080"]
  expose: ["8080"]
  labels: {sidecar.istio.io/inject: "true"}
  depends_on: [mesh-ready]
services:
  killed: *server
  stopped: *server
  local: {<<: *server, command: [httpd, -f, -p, "127.0.0.1:8080"]}
  debugged: {<<: *server, command: [sh, -c, "httpd -p 127.0.0.1:9229; exec httpd -f -p 8080"]}
  looping: {<<: *server, command: [sh, -c, "sleep 12; exit 3"], restart: always}
  large: {<<: *server, command: [sh, -c, "sleep 5; exec tail /dev/zero"], mem_limit: 16m, memswap_limit: 16m}
  migration: {<<: *server, command: [sleep, "5"], expose: []}
"""
CHECK = "docker compose exec -T mesh meshd check -o json || true"
FACTS = (
    "store-killed-1 has exited with code 137",
    "store-large-1 has exited with code 137 (out of memory)",
    "store-local-1 listens only on loopback (127.0.0.1 or ::1), at port 8080",
)


def test_check_names_the_containers_that_do_not_serve(tmp_path):
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    with started(tmp_path, RELEASE) as engine:
        engine.run("docker compose up --detach")
        engine.until("docker compose exec -T mesh meshd proxy-status", "(?s)killed.*stopped")
        engine.run("docker compose stop stopped; docker compose kill killed")
        engine.run("docker compose up --detach --no-deps --force-recreate debugged; docker compose restart debugged")
        output = engine.until(CHECK, "(?s)(?=.*restarts, and last exited with code 3)(?=.*store-stopped-1 was stopped)")
        problems = [line for line in json.loads(output) if line["state"] != "ok"]
        details = [detail.partition("the container ")[2] for line in problems for detail in line["details"]]
        assert set(FACTS) <= set(details)
        assert not [
            detail for detail in details if detail.startswith(("store-stopped", "store-debugged", "store-migration"))
        ]
        assert "start a proxy" not in output
        assert "Start a sidecar" not in output
