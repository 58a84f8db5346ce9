"""``meshd check`` says which containers do not serve and why, and warns about no others.

``test_instances.py`` has the killed containers.
"""

from __future__ import annotations

import json
import re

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
  stopped: *server
  local: {<<: *server, command: [httpd, -f, -p, "127.0.0.1:8080"]}
  debugged: {<<: *server, command: [sh, -c, "httpd -p 127.0.0.1:9229; exec httpd -f -p 8080"]}
  looping: {<<: *server, command: [sh, -c, "sleep 12; exit 3"], restart: always}
  migration: {<<: *server, command: [sleep, "5"], expose: []}
"""
CHECK = "docker compose exec -T mesh meshd check -o json || true"
FACTS = {
    "stopped": "it was stopped",
    "local": "it listens only on loopback (127.0.0.1 or ::1), at port 8080",
    "looping": "restarts, and last exited with code 3",
}
UNREADY = """
  unchecked: {<<: *server, healthcheck: {test: [CMD-SHELL, curl localhost], interval: 2s, retries: 2}}
  waiting: {<<: *server, depends_on: {unchecked: {condition: service_healthy}}}
  unstartable: {<<: *server, init: false, command: [nothing]}
  moved: {<<: *server, command: [httpd, -f, -p, "3000"], labels: {sidecar.istio.io/inject: "true", meshd.dev/host: a.test}}
  misspelt: {<<: *server, labels: {sidecar.istio.io/inject: "true", meshd.dev/stiky: "true"}}
  worker: {<<: *server, command: [sleep, "900"]}
"""
REASONS = {
    "unchecked": "its health check fails: exit code 127: /bin/sh: curl: not found",
    "waiting": "it depends on store-unchecked-1, which is unhealthy",
    "unstartable": 'Docker cannot start it: exec: "nothing": executable file not found',
    "moved": "routes to port 8080, but the application listens at 3000",
    "misspelt": "did you mean meshd.dev/sticky?",
}


def wait_facts(engine, facts):
    """Return the warnings and errors, once each container has its fact. No other container may be in them."""
    pattern = "".join(
        rf"(?=.*store-{name}-1 on [^\n]*?{re.escape(json.dumps(fact)[1:-1])})" for name, fact in facts.items()
    )
    problems = [line for line in json.loads(engine.until(CHECK, rf"(?s)\A{pattern}")) if line["state"] != "ok"]
    assert set(re.findall(r"store-(\w+)-1", json.dumps(problems))) == facts.keys(), json.dumps(problems)
    return problems


def test_check_names_the_containers_that_do_not_serve(tmp_path):
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    with started(tmp_path, RELEASE) as engine:
        engine.run("docker compose up --detach")
        engine.until("docker compose exec -T mesh meshd proxy-status", r"stopped.* SYNCED")
        engine.run("docker compose stop stopped")
        engine.run("docker compose up --detach --no-deps --force-recreate debugged; docker compose restart debugged")
        assert not re.search("start a proxy|Start a sidecar", json.dumps(wait_facts(engine, FACTS)))


def test_check_has_the_reason_why_a_container_is_not_ready(tmp_path):
    (tmp_path / "compose.yaml").write_text(f"{COMPOSE.partition('services:')[0]}services:{UNREADY}")
    with started(tmp_path, RELEASE) as engine:
        engine.run("docker compose up --detach moved misspelt worker")
        engine.run("! docker compose up --detach waiting; ! docker compose up --detach unstartable")
        assert {line["state"] for line in wait_facts(engine, REASONS)} == {"error"}
