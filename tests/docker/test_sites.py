"""Chromium browses real sites while ``meshd rollout deploy`` releases them."""

from __future__ import annotations

import sys

import pytest

from tests.support.servers import docker, node
from tests.support.sites.builds import PYTHON, SERVERS, VERSIONS, build_site
from tests.support.sites.releases import release_all

pytestmark = [pytest.mark.slow, pytest.mark.long, pytest.mark.timeout(2400)]

NO_DOCKER = docker.reason_against(node.RELEASE)
PROJECT = """
services:
  web:
    image: site:${{TAG}}
    init: true
    command: {command}
    expose: [8000]
    volumes: ["/usr:/usr:ro", "/lib:/lib:ro", "/lib64:/lib64:ro", ".:/site:ro"]
    labels: {{sidecar.istio.io/inject: "true", meshd.dev/host: {kind}.localhost, meshd.dev/rollout: 10s}}
"""


@pytest.fixture(scope="module")
def engine(tmp_path_factory):
    with docker.started(tmp_path_factory.mktemp("sites"), node.RELEASE) as engine:
        engine.run("rm -f .env; mkdir -p -m 755 meshd meshd/mesh; cp deploy/compose.yaml meshd")
        engine.run("docker compose --project-directory meshd up --detach --wait")
        engine.run("docker create --name base busybox:local sh")
        for version in VERSIONS:
            engine.run(f"docker commit --change 'ENV VERSION={version}' base site:{version}")
        yield engine


@pytest.mark.skipif(bool(NO_DOCKER), reason=NO_DOCKER)
@pytest.mark.parametrize("kind", SERVERS)
def test_a_site_with_only_labels_in_compose(engine, kind):
    build_site(kind, engine.directory / kind)
    command = f"{PYTHON} {SERVERS[kind].format(port=8000, directory='/site/${TAG}')}"
    (engine.directory / kind / "compose.yaml").write_text(PROJECT.format(command=command, kind=kind))
    url, deploy = f"http://{kind}.localhost/", f"cd {kind}; {sys.executable} -m meshd rollout deploy web"
    try:
        engine.run(f"export TAG=v1; {deploy}")
        engine.until(f"curl --silent {url}", "<title>v1")
        release_all(engine, url, deploy)
    finally:
        engine.run(f"cd {kind}; TAG=v1 docker compose down")
