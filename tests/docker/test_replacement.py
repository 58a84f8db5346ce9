"""``docker compose up`` replaces the only instance of a service under load, and no request fails.

A Rollout then releases new versions beside it.
"""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.support.builders.resources import resource
from tests.support.servers.docker import reason_against, started
from tests.support.servers.node import RELEASE

REASON = reason_against(RELEASE)
pytestmark = [pytest.mark.slow, pytest.mark.skipif(bool(REASON), reason=REASON)]

COMPOSE = """
x-python: &python
  image: busybox:local
  init: true
  entrypoint: [/usr/bin/python3, /replaced.py]
  volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", "./replaced.py:/replaced.py:ro"]
services:
  web:
    <<: *python
    image: web:local
    labels: {sidecar.istio.io/inject: "true", meshd.dev/host: web.localhost, meshd.dev/rollout: "true"}
  broken:
    <<: *python
    profiles: [later]
    environment: {VERSION: broken}
    labels: {sidecar.istio.io/inject: "true", meshd.dev/service: web, version: broken}
  next:
    <<: *python
    profiles: [later]
    environment: {VERSION: v100}
    labels: {sidecar.istio.io/inject: "true", meshd.dev/service: web, meshd.dev/host: web.localhost, version: v100}
  caller:
    <<: *python
    command: [web, "8080", "web:8080"]
    labels: {sidecar.istio.io/inject: "true"}
  visitor:
    <<: *python
    command: [127.0.0.1, "80", web.localhost]
    network_mode: host
"""
CLIENTS = 12
LOGS = "{ docker logs store-caller-1; docker logs store-visitor-1; }"
VISIT = "curl --silent --header 'Host: web.localhost' http://127.0.0.1/"


def build(version):
    return f"docker commit --change 'ENV VERSION=v{version}' $(docker create busybox:local true) web:local"


# Beside the slow tests, it takes five minutes.
@pytest.mark.timeout(900)
@pytest.mark.parametrize("updates", [1, pytest.param(8, marks=pytest.mark.long)])
def test_a_new_image_of_the_only_instance_loses_no_request(tmp_path, updates):
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    Path(shutil.copy(Path(__file__).with_name("replaced.py"), tmp_path)).chmod(0o644)
    with started(tmp_path, RELEASE) as engine:
        engine.run(f"{build(0)}; docker compose up --detach mesh web")
        engine.until(VISIT, "^v0")
        # test_deploy.py has whole releases. This checks that the exported command finds the mesh and the sidecar.
        engine.run("docker exec store-mesh-1 meshd-export | tar -x")
        assert "nothing has changed" in engine.run("bin/meshd rollout deploy web; rm -r bin/meshd lib/meshd-*")
        for version in range(updates + 1):
            if version:
                engine.run(build(version))
            engine.run("docker compose up --detach")
            engine.until(f"{LOGS} | grep ': 200 v{version}' | sort -u | wc -l", f"^{CLIENTS}$")
        failed = [each for each in engine.run(LOGS).splitlines() if ": 200 v" not in each]
        assert not failed, "\n".join(failed)
        release_versions(engine)


def release_versions(engine):
    status = "docker compose exec -T mesh meshd rollout status"
    engine.run("docker compose up --detach broken")
    engine.until(status, "broken was rolled back")
    # A busy machine delays one container more than another.
    spec = "{steps: [50], stepDuration: 2s, maxLatencyFactor: 1000}"
    (engine.directory / "mesh/rollout.yaml").write_text(resource("Rollout", "web", spec, namespace="store"))
    engine.run("docker compose up --detach next")
    engine.until(status, "v100 was promoted")
    engine.run("docker compose stop web")
    assert {engine.run(VISIT) for _ in range(5)} == {"v100"}
